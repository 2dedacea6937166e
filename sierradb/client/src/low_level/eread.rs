//! The builder for `EREAD` requests.

use std::time::Duration;

use bytes::Bytes;
use sierradb_protocol::command::{ERead, FollowFrom, ReadSources, StreamSource};
use sierradb_protocol::reply::PulledEvents;
use sierradb_protocol::{PartitionSelector, PartitionSet, Quoted, StreamId};

use super::commands::SierraAsyncClientExt;
use crate::base::error::ClientError;
use crate::base::system::milliseconds;

/// A read of several streams or partitions, whose reply includes the positions to continue from. Nothing is sent until
/// you call [`EReadRequest::execute`].
#[derive(Debug)]
pub struct EReadRequest<'c, C: ?Sized> {
    client: &'c C,
    sources: Result<ReadSources, ClientError>,
    count: Option<u64>,
    max_bytes: Option<u64>,
    wait: Duration,
}

impl<'c, C: SierraAsyncClientExt + ?Sized> EReadRequest<'c, C> {
    pub(super) fn for_streams(client: &'c C, ids: &[&str]) -> Self {
        let source =
            |id: &&str| Ok(StreamSource { stream_id: StreamId::new(*id)?, partition_key: None });
        let sources = ids.iter().map(source).collect::<Result<_, ClientError>>();
        let of = |sources| ReadSources::Streams { sources, from: FollowFrom::At(0) };
        Self::new(client, sources.map(of))
    }

    pub(super) fn for_partitions(client: &'c C, partitions: PartitionSet) -> Self {
        Self::new(client, Ok(ReadSources::Partitions { partitions, from: FollowFrom::At(0) }))
    }

    fn new(client: &'c C, sources: Result<ReadSources, ClientError>) -> Self {
        Self { client, sources, count: None, max_bytes: None, wait: Duration::ZERO }
    }

    /// Continues after the events of an earlier read. Sources that `earlier` does not list start at 0.
    #[must_use]
    pub fn behind(self, earlier: &PulledEvents) -> Self {
        self.at(earlier.next.iter().map(|(name, position)| (name, *position)))
    }

    /// Starts at saved positions. Each is a stream id or partition with the next version or sequence to read, as in
    /// [`PulledEvents::next`]. Sources that are not listed start at 0.
    #[must_use]
    pub fn at(mut self, positions: impl IntoIterator<Item = (impl AsRef<[u8]>, u64)>) -> Self {
        let positions = positions.into_iter();
        let named = positions.map(|(name, at)| (Bytes::copy_from_slice(name.as_ref()), at));
        self.sources = self.sources.and_then(|sources| match sources {
            ReadSources::Streams { sources, .. } => {
                let stream = |(name, at)| Ok((StreamId::from_bytes(name)?, at));
                let from =
                    build_from_clause(named.map(stream).collect::<Result<_, ClientError>>()?);
                Ok(ReadSources::Streams { sources, from })
            }
            ReadSources::Partitions { partitions, .. } => {
                let from = partition_positions(named)?;
                Ok(ReadSources::Partitions { partitions, from })
            }
            ReadSources::Key { .. } => unreachable!("no constructor selects a key"),
        });
        self
    }

    /// Sets the maximum number of events in the reply. By default, only its size is limited.
    #[must_use]
    pub fn count(mut self, count: Option<u64>) -> Self {
        self.count = count;
        self
    }

    /// Limits the event data in the reply to this many bytes. The first event is returned even if it is larger.
    #[must_use]
    pub fn max_bytes(mut self, max_bytes: Option<u64>) -> Self {
        self.max_bytes = max_bytes;
        self
    }

    /// Waits up to this long for an event if none is available. By default the read returns immediately.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sends the request, and returns the events and the next positions.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Ahead`] if a position is past the end of its stream or partition. Also fails if a stream
    /// id or partition is invalid, the server rejects the request, or the connection fails.
    pub async fn execute(self) -> Result<PulledEvents, ClientError> {
        // `BLOCK 0` would wait forever.
        let block_ms = Some(milliseconds(self.wait)).filter(|wait| *wait > 0);
        let (count, bytes) = (self.count, self.max_bytes);
        self.client.eread(ERead { count, bytes, block_ms, ..ERead::new(self.sources?) }).await
    }
}

/// Converts the next positions from an earlier reply to the `FROM` clause of `EREAD PARTITIONS`.
fn partition_positions(
    positions: impl IntoIterator<Item = (impl AsRef<[u8]>, u64)>,
) -> Result<FollowFrom<PartitionSelector>, ClientError> {
    let entries = positions.into_iter().map(|(name, at)| {
        let invalid = || ClientError::PartitionName { word: Quoted::new(name.as_ref()) };
        Ok((PartitionSelector::from_word(name.as_ref()).ok_or_else(invalid)?, at))
    });
    Ok(build_from_clause(entries.collect::<Result<_, ClientError>>()?))
}

fn build_from_clause<Name>(entries: Vec<(Name, u64)>) -> FollowFrom<Name> {
    match entries.as_slice() {
        [] => FollowFrom::At(0),
        _ => FollowFrom::Map { entries, default: Some(0) },
    }
}

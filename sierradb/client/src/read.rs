//! The builder for `EREAD` requests.

use std::time::Duration;

use bytes::Bytes;
use sierradb_protocol::command::{
    EPSub, ERead, ESub, FollowFrom, PushKind, ReadSources, StreamSource,
};
use sierradb_protocol::reply::{PulledEvents, read_ahead};
use sierradb_protocol::{Command, PartitionSelector, PartitionSet, Quoted, StreamId};

use crate::commands::SierraAsyncClientExt;
use crate::error::ClientError;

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
    pub(crate) fn of_streams(client: &'c C, ids: &[&str]) -> Self {
        let source =
            |id: &&str| Ok(StreamSource { stream_id: StreamId::new(*id)?, partition_key: None });
        let sources = ids.iter().map(source).collect::<Result<_, ClientError>>();
        let (from, window, push) = (FollowFrom::At(0), None, PushKind::default());
        let of = |sources| ReadSources::Streams(ESub { sources, from, window, push });
        Self::new(client, sources.map(of))
    }

    pub(crate) fn of_partitions(client: &'c C, partitions: PartitionSet) -> Self {
        let (from, window, push) = (FollowFrom::At(0), None, PushKind::default());
        Self::new(client, Ok(ReadSources::Partitions(EPSub { partitions, from, window, push })))
    }

    fn new(client: &'c C, sources: Result<ReadSources, ClientError>) -> Self {
        Self { client, sources, count: None, max_bytes: None, wait: Duration::ZERO }
    }

    /// Continues after the events of an earlier read. Sources that it does not list start at 0.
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
            ReadSources::Streams(streams) => {
                let stream = |(name, at)| Ok((StreamId::from_bytes(name)?, at));
                let from = from(named.map(stream).collect::<Result<_, ClientError>>()?);
                Ok(ReadSources::Streams(ESub { from, ..streams }))
            }
            ReadSources::Partitions(partitions) => {
                let partition = |(name, at): (Bytes, u64)| {
                    let selector = PartitionSelector::from_word(&name);
                    let word = || ClientError::PartitionName { word: Quoted::new(&name) };
                    Ok((selector.ok_or_else(word)?, at))
                };
                let from = from(named.map(partition).collect::<Result<_, ClientError>>()?);
                Ok(ReadSources::Partitions(EPSub { from, ..partitions }))
            }
        });
        self
    }

    /// Sets the maximum number of events in the reply. The default is 100.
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
        let wait = u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX);
        let read = ERead {
            sources: self.sources?,
            count: self.count,
            bytes: self.max_bytes,
            block_ms: Some(wait).filter(|wait| *wait > 0),
        };
        let reply = self.client.run(Command::ERead(read)).await?;
        let pulled = PulledEvents::read(&reply)?;
        // Positions come from earlier replies: in the same database none of them lies beyond the end.
        let Some((name, end)) = read_ahead(&reply)?.into_iter().next() else { return Ok(pulled) };
        let next = pulled.next.iter().find(|(it, _)| *it == name).map_or(end, |(_, at)| *at);
        let name = String::from_utf8_lossy(&name).into_owned();
        Err(ClientError::Ahead { name, next, end })
    }
}

fn from<Name>(entries: Vec<(Name, u64)>) -> FollowFrom<Name> {
    match entries.as_slice() {
        [] => FollowFrom::At(0),
        _ => FollowFrom::Map { entries, default: Some(0) },
    }
}

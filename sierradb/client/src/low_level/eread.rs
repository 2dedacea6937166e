//! The builder for `EREAD` requests.

use std::time::Duration;

use bytes::Bytes;
use sierradb_protocol::command::{ERead, FollowFrom, ReadSources, StreamSource};
use sierradb_protocol::reply::{FoundEvents, PulledEvents, read_ahead};
use sierradb_protocol::{Command, PartitionSelector, PartitionSet, Quoted, StreamId, Value};

use crate::low_level::commands::SierraAsyncClientExt;
use crate::base::error::ClientError;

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
    pub(crate) fn for_streams(client: &'c C, ids: &[&str]) -> Self {
        let source =
            |id: &&str| Ok(StreamSource { stream_id: StreamId::new(*id)?, partition_key: None });
        let sources = ids.iter().map(source).collect::<Result<_, ClientError>>();
        let from = FollowFrom::At(0);
        let of = |sources| ReadSources::Streams { sources, from };
        Self::new(client, sources.map(of))
    }

    pub(crate) fn for_partitions(client: &'c C, partitions: PartitionSet) -> Self {
        let from = FollowFrom::At(0);
        Self::new(client, Ok(ReadSources::Partitions { partitions, from }))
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
            ReadSources::Key { .. } => unreachable!("no constructor reads a key"),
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
        let reply = self.send().await?;
        let pulled = PulledEvents::read(&reply)?;
        check_not_ahead(&reply, &pulled.next)?;
        Ok(pulled)
    }

    /// Sends the request like [`execute`](Self::execute), but the result also includes each event's tags, whether each
    /// event is erased, and the number of trimmed events.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as `execute`.
    pub async fn execute_tagged(self) -> Result<FoundEvents, ClientError> {
        let reply = self.send().await?;
        let mut found = FoundEvents::read(&reply)?;
        check_not_ahead(&reply, &found.next)?;
        // An unfiltered `EREAD` reply has no `has_more` field, so assume more events until a reply is empty.
        found.has_more = !found.events.is_empty();
        Ok(found)
    }

    async fn send(self) -> Result<Value, ClientError> {
        let (sources, block_ms) = (self.sources?, block_ms(self.wait));
        let read =
            ERead { count: self.count, bytes: self.max_bytes, block_ms, ..ERead::new(sources) };
        self.client.run(Command::ERead(read)).await
    }
}

/// Converts `wait` to the milliseconds for `BLOCK`. Returns `None` instead of 0, because `BLOCK 0` waits forever.
pub(crate) fn block_ms(wait: Duration) -> Option<u64> {
    Some(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)).filter(|wait| *wait > 0)
}

/// Fails if an `EREAD` reply reports a start position past the end of its stream or partition. Positions come from
/// earlier replies, so this happens only if the database was restored or replaced.
pub(crate) fn check_not_ahead(reply: &Value, next: &[(Bytes, u64)]) -> Result<(), ClientError> {
    let Some((name, end)) = read_ahead(reply)?.into_iter().next() else { return Ok(()) };
    let next = next.iter().find(|(it, _)| *it == name).map_or(end, |(_, at)| *at);
    Err(ClientError::Ahead { name: String::from_utf8_lossy(&name).into_owned(), next, end })
}

/// Converts the next positions from an earlier reply to the `FROM` clause of `EREAD PARTITIONS`.
pub(crate) fn partition_positions(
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

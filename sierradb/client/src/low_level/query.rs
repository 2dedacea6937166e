//! Builders for filtered reads: of one partition key, of partitions, and of all events.

use std::time::Duration;

use sierradb_protocol::command::{EAll, ERead, ReadSources};
use sierradb_protocol::reply::{FoundEvents, ReplyError, TaggedEvent};
use sierradb_protocol::{Command, Cursor, Filter, Key, PartitionSet, StreamId};
use uuid::Uuid;

use crate::low_level::any_command::SierraAnyCommandExt;
use crate::base::error::ClientError;
use crate::low_level::eread::{block_ms, check_not_ahead, partition_positions};

/// A read of the events that have one partition key (`EREAD KEY`). Pass it to
/// `eread_key` or `read_key`.
#[derive(Debug, Clone)]
pub struct KeyQuery {
    key: KeyArgument,
    from: Option<u64>,
    options: Options,
}

/// A filtered read of partitions (`EREAD PARTITIONS`). Pass it to
/// `eread_filtered`.
#[derive(Debug, Clone)]
pub struct PartitionQuery {
    partitions: PartitionSet,
    positions: Vec<(Vec<u8>, u64)>,
    options: Options,
}

/// A filtered read of all partitions (`EALL`). Pass it to `eall_filtered`.
#[derive(Debug, Clone)]
pub struct AllQuery {
    cursor: Cursor,
    is_ordered: bool,
    options: Options,
}

/// The events that a [`KeyQuery`] has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEvents {
    /// The matching events, in the order of their sequences.
    pub events: Vec<TaggedEvent>,
    /// The first sequence that the server has not examined. Continue reading from it, or pass it to
    /// [`EWriteRequest::check_none_from`](crate::EWriteRequest::check_none_from).
    pub next: u64,
    /// Whether there may be more matching events. This can be true even if `events` is empty.
    pub has_more: bool,
    /// The number of trimmed events that the read skipped in the partition, whether or not they would have matched.
    pub trimmed: u64,
}

/// A partition key as the application gave it: a UUID, or a name that has not been validated yet.
#[derive(Debug, Clone)]
pub(crate) enum KeyArgument {
    Name(String),
    Uuid(Uuid),
}

#[derive(Debug, Clone, Default)]
struct Options {
    filter: Filter,
    count: Option<u64>,
    max_bytes: Option<u64>,
    wait: Duration,
}

impl KeyArgument {
    pub(crate) fn into_key(self) -> Result<Key, ClientError> {
        Ok(match self {
            Self::Name(name) => Key::Name(StreamId::new(name)?),
            Self::Uuid(key) => Key::Uuid(key),
        })
    }
}

impl KeyQuery {
    /// Creates a query, from sequence 0, for the default partition key of a stream called `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { key: KeyArgument::Name(name.into()), from: Some(0), options: Options::default() }
    }

    /// Creates a query for the events with the partition key `key`, from sequence 0.
    pub fn of_partition_key(key: Uuid) -> Self {
        Self { key: KeyArgument::Uuid(key), from: Some(0), options: Options::default() }
    }

    /// Starts at `sequence` (inclusive), such as the [`KeyEvents::next`] of an earlier read.
    #[must_use]
    pub fn at(self, sequence: u64) -> Self {
        Self { from: Some(sequence), ..self }
    }

    /// Starts after the last event that is stored now.
    #[must_use]
    pub fn latest(self) -> Self {
        Self { from: None, ..self }
    }

    pub(crate) async fn read_page<C: SierraAnyCommandExt + ?Sized>(
        self,
        client: &C,
    ) -> Result<KeyEvents, ClientError> {
        let sources = ReadSources::Key { key: self.key.into_key()?, from: self.from };
        let found = self.options.read(client, sources).await?;
        let next = found.next.first().ok_or(ReplyError::Missing { name: "next" })?.1;
        let FoundEvents { events, has_more, trimmed, .. } = found;
        Ok(KeyEvents { events, next, has_more, trimmed })
    }

    pub(crate) async fn read_all_pages<C: SierraAnyCommandExt + ?Sized>(
        self,
        client: &C,
    ) -> Result<KeyEvents, ClientError> {
        let query = self.wait(Duration::ZERO);
        // Ignore a count of 0: every page would be empty, and the loop would never end.
        let count = query.options.count.filter(|count| *count > 0);
        let query = Self { options: Options { count, ..query.options }, ..query };
        let mut found = query.clone().read_page(client).await?;
        while found.has_more {
            let mut page = query.clone().at(found.next).read_page(client).await?;
            found.events.append(&mut page.events);
            found.trimmed += page.trimmed;
            (found.next, found.has_more) = (page.next, page.has_more);
        }
        Ok(found)
    }
}

impl PartitionQuery {
    /// Creates a query for the events in `partitions`, from sequence 0.
    pub fn new(partitions: PartitionSet) -> Self {
        Self { partitions, positions: Vec::new(), options: Options::default() }
    }

    /// Starts at saved positions. Each is a partition with the next sequence to read, as in [`FoundEvents::next`].
    /// Partitions that are not listed start at 0.
    #[must_use]
    pub fn at(self, positions: impl IntoIterator<Item = (impl AsRef<[u8]>, u64)>) -> Self {
        let positions = positions.into_iter().map(|(name, at)| (name.as_ref().to_vec(), at));
        Self { positions: positions.collect(), ..self }
    }

    pub(crate) async fn read_page<C: SierraAnyCommandExt + ?Sized>(
        self,
        client: &C,
    ) -> Result<FoundEvents, ClientError> {
        let from = partition_positions(self.positions)?;
        let sources = ReadSources::Partitions { partitions: self.partitions, from };
        let is_plain = self.options.filter.is_empty();
        let mut found = self.options.read(client, sources).await?;
        // Without a filter the reply has no `has_more`, and only an empty page marks the end.
        found.has_more |= is_plain && !found.events.is_empty();
        Ok(found)
    }
}

impl AllQuery {
    /// Reads from `cursor`. Start with [`Cursor::default`], and continue with the cursor of each page.
    pub fn new(cursor: Cursor) -> Self {
        Self { cursor, is_ordered: false, options: Options::default() }
    }

    /// Requests the events of all partitions in a single total order, as
    /// `eall_ordered` does.
    #[must_use]
    pub fn ordered(self) -> Self {
        Self { is_ordered: true, ..self }
    }

    pub(crate) fn into_command(self) -> Result<Command, ClientError> {
        let Options { filter, count, max_bytes, wait } = self.options;
        filter.check()?;
        let mut read = EAll { cursor: self.cursor, count, filter, ..EAll::default() };
        (read.is_ordered, read.bytes, read.block_ms) = (self.is_ordered, max_bytes, block_ms(wait));
        Ok(Command::EAll(read))
    }
}

impl Options {
    async fn read<C: SierraAnyCommandExt + ?Sized>(
        self,
        client: &C,
        sources: ReadSources,
    ) -> Result<FoundEvents, ClientError> {
        self.filter.check()?;
        let mut read = ERead { filter: self.filter, ..ERead::new(sources) };
        (read.count, read.bytes, read.block_ms) = (self.count, self.max_bytes, block_ms(self.wait));
        let reply = client.run_any(Command::ERead(read)).await?;
        let found = FoundEvents::read(&reply)?;
        check_not_ahead(&reply, &found.next)?;
        Ok(found)
    }
}

macro_rules! query_options {
    ($name:ident) => {
        impl $name {
            /// Returns only the events that match a [`Filter`] or a single [`Selector`](crate::Selector). This replaces
            /// any earlier filter.
            #[must_use]
            pub fn filter(mut self, filter: impl Into<Filter>) -> Self {
                self.options.filter = filter.into();
                self
            }

            /// Sets the maximum number of events in a reply. By default, only its size is limited.
            #[must_use]
            pub fn count(mut self, count: u64) -> Self {
                self.options.count = Some(count);
                self
            }

            /// Limits the event data in a reply to this many bytes. The first event is returned even if it is larger.
            #[must_use]
            pub fn max_bytes(mut self, max_bytes: u64) -> Self {
                self.options.max_bytes = Some(max_bytes);
                self
            }

            /// Waits up to this long for a matching event if none is available. By default the read does not wait.
            #[must_use]
            pub fn wait(mut self, wait: Duration) -> Self {
                self.options.wait = wait;
                self
            }
        }
    };
}

query_options!(KeyQuery);
query_options!(PartitionQuery);
query_options!(AllQuery);

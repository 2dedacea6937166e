//! Builders for `EGROUP` requests, and helpers for the methods that send them.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use sierradb_protocol::command::{EGroup, FollowFrom, GroupCreate, GroupRead};
use sierradb_protocol::{ConsumerName, Filter, GroupName, PartitionSelector, Value};

use crate::low_level::any_command::SierraAnyCommandExt;
use crate::base::error::ClientError;
use crate::low_level::eread::block_ms;

/// The definition of a consumer group. Pass it to `egroup_create`, which
/// validates it.
///
/// ```
/// use sierradb_client::{FollowFrom, GroupDefinition, Selector};
///
/// let mailer = GroupDefinition::new("mailer", FollowFrom::At(0))
///     .filter(Selector::new().prefix("order-").name("OrderPlaced"));
/// ```
#[derive(Debug, Clone)]
pub struct GroupDefinition {
    name: String,
    from: FollowFrom<PartitionSelector>,
    lease: Option<Duration>,
    max_tries: u32,
    filter: Filter,
}

/// A request for the next batch of a consumer group. Pass it to `egroup_read`.
#[derive(Debug, Clone)]
pub struct GroupQuery {
    group: String,
    consumer: String,
    count: u64,
    wait: Duration,
}

impl GroupDefinition {
    /// Defines a group that delivers all events of each partition from the sequence `from` on.
    pub fn new(name: impl Into<String>, from: FollowFrom<PartitionSelector>) -> Self {
        Self { name: name.into(), from, lease: None, max_tries: 0, filter: Filter::default() }
    }

    /// Sets how long a worker may keep a batch without acknowledging, from 100 ms to 1 hour. The default is 10 seconds.
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Sets how many times an event's lease may expire before the server parks (stops delivering) the event's stream.
    /// The default, 0, sets no limit.
    #[must_use]
    pub fn max_tries(self, max_tries: u32) -> Self {
        Self { max_tries, ..self }
    }

    /// Delivers only the events that match a [`Filter`] or a single [`Selector`](crate::Selector). This replaces any
    /// earlier filter.
    #[must_use]
    pub fn filter(self, filter: impl Into<Filter>) -> Self {
        Self { filter: filter.into(), ..self }
    }

    pub(crate) fn into_command(self) -> Result<EGroup, ClientError> {
        self.filter.check()?;
        let mut create = GroupCreate::new(parse_group_name(&self.name)?, self.from);
        create.lease_ms = self.lease.map_or(create.lease_ms, milliseconds);
        (create.tries, create.filter) = (NonZeroU32::new(self.max_tries), self.filter);
        Ok(EGroup::Create(create))
    }
}

impl GroupQuery {
    /// Reads from `group` as the worker `consumer`. No other worker of the group may use this name at the same time.
    pub fn new(group: impl Into<String>, consumer: impl Into<String>) -> Self {
        Self { group: group.into(), consumer: consumer.into(), count: 0, wait: Duration::ZERO }
    }

    /// Sets the maximum number of events in the batch, up to 10,000. 0 selects the default, which is 100.
    #[must_use]
    pub fn count(self, count: u64) -> Self {
        Self { count, ..self }
    }

    /// Waits up to this long for a batch if none is available. By default the read does not wait.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    pub(crate) fn into_command(self) -> Result<EGroup, ClientError> {
        let consumer = ConsumerName::new(self.consumer).map_err(ClientError::Name)?;
        let mut read = GroupRead::new(parse_group_name(&self.group)?, consumer);
        (read.count, read.block_ms) = (NonZeroU64::new(self.count), block_ms(self.wait));
        Ok(EGroup::Read(read))
    }
}

pub(crate) fn parse_group_name(group: &str) -> Result<GroupName, ClientError> {
    GroupName::new(group).map_err(ClientError::Name)
}

/// Converts a duration to milliseconds, capped at the largest number that the server accepts.
pub(crate) fn milliseconds(time: Duration) -> u64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX).unsigned_abs()
}

pub(crate) async fn run_expecting_ok<C: SierraAnyCommandExt + ?Sized>(
    client: &C,
    command: EGroup,
) -> Result<(), ClientError> {
    expect_ok(&client.run_any(command.into()).await?)
}

pub(crate) fn expect_ok(reply: &Value) -> Result<(), ClientError> {
    match reply.text()? {
        "OK" => Ok(()),
        _ => Err(reply.unexpected("OK").into()),
    }
}

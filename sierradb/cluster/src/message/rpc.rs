//! Requests between nodes, and their replies.
//!
//! They are encoded with `postcard`: fields in order, variants by number. Add new variants at the end, and send them
//! only to nodes whose greeting shows that they understand them.

use bytes::{Buf, Bytes, BytesMut, TryGetError};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sierradb::internal::BackupReports;
use sierradb::{
    AppendError, AppendResult, AppendedEvent, CurrentVersion, ExpectedVersion, PartitionId,
    ReadError, StreamId, Tenant,
};
use smallvec::SmallVec;
use uuid::Uuid;

use super::filter::WireConditions;
use super::greeting::MIN_PROTOCOL;
use super::{Greeting, NodeReport, ReadReply, ReadRequest};
use crate::topology::{Names, NodeTable, TableChange, TableError, Zones};

/// A request, or the answer to one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The request number, which the reply repeats.
    pub(crate) number: u64,
    pub(crate) content: Rpc,
}

/// The reason why bytes are not an [`Envelope`].
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum EnvelopeError {
    #[error("the lengths at the end of the message are missing or wrong")]
    Lengths,
    #[error("the message has transactions, but is not an append")]
    UnexpectedTransactions,
    #[error(
        "it runs a release before 0.8.0. A node works only with the previous release, so upgrade the cluster through each release in turn: first all nodes to 0.8.0, then to this one"
    )]
    OldRelease,
    #[error(transparent)]
    Content(#[from] postcard::DeserializerError<postcard::UnexpectedEnd, !>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "a message is encoded or handled at once")]
pub(crate) enum Rpc {
    /// Asks the leader of `term` to append transactions in order, provided that it has received request `after` for the
    /// same bucket (0 for none). The module [`transactions`](super::transactions) defines their encoding.
    Append {
        term: u64,
        after: u64,
        #[serde(skip)] // encoded separately, at the start of the message
        transactions: Bytes,
    },
    /// The reply to `Append` or `AppendIf`, with one result per transaction.
    Appended(Vec<Result<WireAppendResult, WireAppendError>>),
    /// Asks for the leader of a bucket.
    WhoLeads { bucket_id: u16 },
    /// The reply to `WhoLeads`: the leader's node and term, or 0 if none is known.
    Leads { leader: u64, term: u64 },
    /// Asks the leader of a bucket to transfer leadership to node `to`.
    HandOver { bucket_id: u16, to: u64 },
    /// Identifies the sender on this link.
    Greeting(Greeting),
    /// Asks for a bucket's log from index `from` on, to repair a replica that has lost it.
    Refill { bucket_id: u16, from: u64 },
    /// The reply to `Refill`; `None` if the node is not the leader.
    Refilled(Option<LogTail>),
    /// Forwards a read to a node that holds the bucket.
    Read(ReadRequest),
    /// The reply to `Read`.
    Found(ReadReply),
    /// A long poll for the watermarks of a bucket's partitions, answered once one exceeds `known`.
    Watch { bucket_id: u16, known: Vec<u64> },
    /// The reply to `Watch`, which is also sent when the poll times out.
    Watermarks(Vec<u64>),
    /// Asks for a committed entry that the sender cannot read.
    Entry { bucket_id: u16, index: u64 },
    /// The reply to `Entry`; `None` if this node cannot read it either.
    EntryIs(Option<EntryParts>),
    /// Tells the receiving node that the sender refuses to work with it, because the receiver's data directory does not
    /// match the sender's records.
    Dismissed { reason: String },
    /// Asks the leader of `term` which of the appends that `marks` identifies are stored. The leader replies only after
    /// answering the sender's earlier appends to the bucket.
    Stored { bucket_id: u16, term: u64, marks: Vec<AppendId> },
    /// The reply to `Stored`; `None` if the node does not lead in that term.
    StoredAre(Option<Vec<bool>>),
    /// The state of the sender's replicas. Reports have increasing numbers and get no reply.
    Report(NodeReport),
    /// Asks the leader of bucket 0 to change the node table.
    Amend(TableChange),
    /// The reply to `Amend`: the resulting table or an error; `None` if the node is not the leader.
    /// The other fields hold the table's zones and names.
    Amended(
        Option<Result<NodeTable, TableError>>,
        Option<Zones>,
        #[serde(deserialize_with = "default_if_missing", skip_serializing_if = "Names::is_empty")]
        Names,
    ),
    /// Sent by 0.8.0 to pause appends for a backup. It is ignored.
    Hold { is_on: bool },
    /// Asks for a linearizable count of a bucket's events.
    Count { bucket_id: u16 },
    /// The reply to `Count`; `None` if the node cannot determine it.
    Counted(Option<u64>),
    /// Asks for the committed frames after a log position, for a backup.
    Copy { bucket_id: u16, segment: u64, offset: u64, index: u64 },
    /// The reply to `Copy`: the segment number and the raw frames; `None` if they cannot be read.
    Copied(Option<(u64, Bytes)>),
    /// A repair request or reply.
    Repair(RepairCall),
    /// Asks a node that supports this feature to enable it.
    Enable { feature: String },
    /// The reply to `Enable`: the replying node's node table version once the feature is durably enabled, or `None` on
    /// failure.
    Enabled(Option<u64>),
    /// Asks the leader of a bucket to guarantee that no further event is committed with an append time at or before
    /// `time_ns`. Requires the feature `order`.
    Close { bucket_id: u16, time_ns: u64 },
    /// The reply to `Close`: the fields of a `ClosedBucket`, or `None` if the request failed.
    Closed(Option<(u64, Vec<u64>)>),
    /// Like `Append`, but with the conditions of each transaction.
    AppendIf {
        term: u64,
        after: u64,
        conditions: Vec<WireConditions>,
        #[serde(skip)]
        transactions: Bytes,
    },
    /// A request to the server's [coordinator](crate::Coordinator). It needs the feature `groups`.
    Coordinate(Bytes),
    /// The reply to `Coordinate`; `None` if the server is not ready.
    Coordinated(Option<Bytes>),
    /// The times of the last backups, as far as the sender knows. There is no reply.
    LastBackups(BackupReports),
}

impl Rpc {
    /// Returns true if the sender's order clock (the clock that orders events across buckets) is appended to this
    /// message's encoding, to preserve causal order between nodes. Never add optional trailing fields to such a
    /// message, because the clock's bytes would be decoded as those fields.
    fn carries_clock(&self) -> bool {
        matches!(
            self,
            Self::Append { .. }
                | Self::AppendIf { .. }
                | Self::Appended(_)
                | Self::Found(_)
                | Self::Coordinated(_)
        )
    }
}

/// The requests and replies that [`crate::repair`] uses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum RepairCall {
    /// Asks for the fingerprints of up to `count` entries from index `first` on.
    Sample { bucket_id: u16, authority: RequiredRole, first: u64, count: u32 },
    /// The reply to `Sample`; `None` if the replica does not have the role that `authority` requires.
    Sampled(Option<LogSample>),
    /// Asks for the file `history`.
    History,
    /// The reply to `History`: the id of the database that this one was restored or recovered from, and the first new
    /// sequence of each partition. `None` if the node has no `history` file.
    HistoryIs(Option<(Uuid, Vec<u64>)>),
    /// Reports why the sender, as a bucket's leader, cannot copy its log to other replicas. `reason` is `None` once
    /// copying works again. There is no reply.
    Blocked { bucket_id: u16, reason: Option<String> },
    /// Asks a replica in any state for the entries at a position in its files.
    Salvage { bucket_id: u16, index: u64, segment: u64, offset: u64 },
    /// The reply to `Salvage`. The entries need not be committed.
    Salvaged(Vec<EntryParts>),
}

/// The role that a replica must have to answer a request for log fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RequiredRole {
    /// The leader of this term.
    Leader { term: u64 },
    /// A leader that a majority has confirmed after the request arrived.
    Majority,
    /// Any replica that knows that the single requested entry is committed.
    Committed,
}

/// The fingerprints of a range of entries in a replica's log, for comparison with another replica's log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogSample {
    pub(crate) term: u64,
    /// The index of the last entry in the replica's log, whether or not it is durable.
    pub(crate) last_index: u64,
    /// The term, content hash and chain checksum of each entry.
    pub(crate) entries: Vec<(u64, u64, u32)>,
}

/// The number of bytes to reserve for an encoded envelope, excluding bulk content such as transactions or append
/// results.
pub(super) const ENVELOPE_BYTES: usize = 64;

/// The size of a message's trailer, which holds the envelope's length and the total length, each as a `u32`.
const TRAILER_BYTES: usize = 8;

/// The number of [`Rpc::Greeting`] on the wire.
const GREETING_VARIANT: u32 = 5;

/// The encoded size of the result of a one-event append, including its length prefix.
const APPENDED_BYTES: usize = 69;

/// An append's partition and the id of its first event. They identify the append when a node asks the leader whether
/// the append is stored.
pub(crate) type AppendId = (u16, Uuid);

/// Index, term and frame of a log entry.
pub(crate) type EntryParts = (u64, u64, Bytes);

/// Log entries that a leader sends to a replica that has lost the end of its log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogTail {
    pub(crate) term: u64,
    /// The index of the last committed entry.
    pub(crate) committed: u64,
    pub(crate) entries: Vec<EntryParts>,
    /// Whether `entries` reach the end of the leader's log.
    pub(crate) is_last: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum WireExpected {
    Any,
    Exists,
    Empty,
    Exact(u64),
}

/// The wire form of an `AppendResult`. It has a custom encoding for speed, because a three-node cluster forwards two of
/// every three appends. The fields are: partition key, partition u16, first and last sequence, duplicate flag u8, then
/// the id, stream version and time of each event. Little endian, except for ids.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct WireAppendResult {
    partition_key: Uuid,
    partition_id: u16,
    first_partition_sequence: u64,
    last_partition_sequence: u64,
    /// The id, stream version and timestamp of each event.
    events: SmallVec<(Uuid, u64, u64), 1>,
    duplicate: bool,
}

impl Serialize for WireAppendResult {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = SmallVec::<u8, 96>::new();
        out.extend_from_slice_copy(self.partition_key.as_bytes());
        out.extend_from_slice_copy(&self.partition_id.to_le_bytes());
        out.extend_from_slice_copy(&self.first_partition_sequence.to_le_bytes());
        out.extend_from_slice_copy(&self.last_partition_sequence.to_le_bytes());
        out.push(u8::from(self.duplicate));
        for (event_id, stream_version, timestamp_ns) in &self.events {
            out.extend_from_slice_copy(event_id.as_bytes());
            out.extend_from_slice_copy(&stream_version.to_le_bytes());
            out.extend_from_slice_copy(&timestamp_ns.to_le_bytes());
        }
        serializer.serialize_bytes(&out)
    }
}

impl<'de> Deserialize<'de> for WireAppendResult {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(<&[u8]>::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl WireAppendResult {
    fn decode(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        let mut appended = Self {
            partition_key: Uuid::from_u128(bytes.try_get_u128()?),
            partition_id: bytes.try_get_u16_le()?,
            first_partition_sequence: bytes.try_get_u64_le()?,
            last_partition_sequence: bytes.try_get_u64_le()?,
            duplicate: bytes.try_get_u8()? != 0,
            events: SmallVec::new(),
        };
        while !bytes.is_empty() {
            let event_id = Uuid::from_u128(bytes.try_get_u128()?);
            appended.events.push((event_id, bytes.try_get_u64_le()?, bytes.try_get_u64_le()?));
        }
        Ok(appended)
    }
}

/// The wire form of an `AppendError`: a refusal, or an unknown outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum WireAppendError {
    WrongVersion {
        current: Option<u64>,
        expected: WireExpected,
        partition_key: Uuid,
        stream_id: Bytes,
    },
    Duplicate {
        event_id: Uuid,
        partition_id: u16,
    },
    KeyMismatch {
        stream_id: Bytes,
        expected: Uuid,
        got: Uuid,
    },
    TooLarge {
        size_bytes: u64,
        limit_bytes: u64,
    },
    Busy {
        partition_id: u16,
    },
    DiskFull {
        free_bytes: u64,
        needed_bytes: u64,
    },
    NotLeader {
        bucket_id: u16,
    },
    Unknown {
        bucket_id: u16,
        cause: String,
    },
    Unread {
        bucket_id: u16,
        segment: u64,
        offset: u64,
        cause: String,
    },
    ConditionFailed {
        partition_id: u16,
        sequence: u64,
        matched: String,
        from: u64,
    },
    BeyondEnd {
        partition_id: u16,
        from: u64,
    },
    SlowConditions {
        partition_id: u16,
    },
    /// The claim of a stream id needs this other bucket. Requires support for the feature `pointers`.
    NoLeader {
        bucket_id: u16,
    },
    TenantClosed {
        tenant: String,
    },
}

impl From<ExpectedVersion> for WireExpected {
    fn from(expected: ExpectedVersion) -> Self {
        match expected {
            ExpectedVersion::Any => Self::Any,
            ExpectedVersion::Exists => Self::Exists,
            ExpectedVersion::Empty => Self::Empty,
            ExpectedVersion::Exact(version) => Self::Exact(version),
        }
    }
}

impl From<WireExpected> for ExpectedVersion {
    fn from(expected: WireExpected) -> Self {
        match expected {
            WireExpected::Any => Self::Any,
            WireExpected::Exists => Self::Exists,
            WireExpected::Empty => Self::Empty,
            WireExpected::Exact(version) => Self::Exact(version),
        }
    }
}

impl From<AppendResult> for WireAppendResult {
    fn from(result: AppendResult) -> Self {
        let event = |it: &AppendedEvent| (it.event_id, it.stream_version, it.timestamp_ns);
        Self {
            partition_key: result.partition_key,
            partition_id: result.partition_id.get(),
            first_partition_sequence: result.first_partition_sequence,
            last_partition_sequence: result.last_partition_sequence,
            events: result.events.iter().map(event).collect(),
            duplicate: result.duplicate,
        }
    }
}

impl From<WireAppendResult> for AppendResult {
    fn from(appended: WireAppendResult) -> Self {
        let event = |(event_id, stream_version, timestamp_ns)| AppendedEvent {
            event_id,
            stream_version,
            timestamp_ns,
        };
        Self {
            partition_key: appended.partition_key,
            partition_id: PartitionId::new(appended.partition_id),
            first_partition_sequence: appended.first_partition_sequence,
            last_partition_sequence: appended.last_partition_sequence,
            events: appended.events.into_iter().map(event).collect(),
            duplicate: appended.duplicate,
        }
    }
}

impl WireAppendError {
    /// Converts `error` for the wire. An error without its own variant becomes an unknown outcome, which is always safe
    /// to report.
    pub(crate) fn new(error: AppendError, bucket_id: u16) -> Self {
        match error {
            AppendError::WrongVersion { current, expected, partition_key, stream_id } => {
                let current = match current {
                    CurrentVersion::Empty => None,
                    CurrentVersion::Current(version) => Some(version),
                };
                let stream_id = stream_id.to_bytes();
                Self::WrongVersion { current, expected: expected.into(), partition_key, stream_id }
            }
            AppendError::Duplicate { event_id, partition_id } => {
                Self::Duplicate { event_id, partition_id }
            }
            AppendError::KeyMismatch { stream_id, expected, got } => {
                Self::KeyMismatch { stream_id: stream_id.to_bytes(), expected, got }
            }
            AppendError::Misplaced { stream_id, expected, transaction } => {
                let (stream_id, got) = (stream_id.to_bytes(), transaction.partition_key());
                Self::KeyMismatch { stream_id, expected, got }
            }
            AppendError::NoLeader { bucket_id, .. } => Self::NoLeader { bucket_id },
            AppendError::TenantClosed { tenant } => {
                Self::TenantClosed { tenant: tenant.to_string() }
            }
            AppendError::TooLarge { size_bytes, limit_bytes } => {
                Self::TooLarge { size_bytes, limit_bytes }
            }
            AppendError::ConditionFailed { partition_id, sequence, matched, from } => {
                Self::ConditionFailed { partition_id, sequence, matched, from }
            }
            AppendError::BeyondEnd { partition_id, from } => Self::BeyondEnd { partition_id, from },
            AppendError::Busy { partition_id } => Self::Busy { partition_id },
            AppendError::SlowConditions { partition_id } => Self::SlowConditions { partition_id },
            AppendError::DiskFull { free_bytes, needed_bytes } => {
                Self::DiskFull { free_bytes, needed_bytes }
            }
            AppendError::NotLeader { bucket_id } => Self::NotLeader { bucket_id },
            // Report these errors as `NotLeader`, so that the append is retried: nothing was stored, and another node
            // may lead soon.
            AppendError::FileLimit | AppendError::ReadOnly { .. } | AppendError::Closing => {
                Self::NotLeader { bucket_id }
            }
            AppendError::Read(ReadError::Damaged { bucket_id, segment, offset, cause }) => {
                Self::Unread { bucket_id, segment, offset, cause }
            }
            AppendError::Read(_) => Self::NotLeader { bucket_id },
            other => Self::Unknown { bucket_id, cause: other.to_string() },
        }
    }

    /// Converts back to an `AppendError`. Returns `None` if a stream id is invalid.
    pub(crate) fn into_error(self) -> Option<AppendError> {
        Some(match self {
            Self::WrongVersion { current, expected, partition_key, stream_id } => {
                AppendError::WrongVersion {
                    current: current.map_or(CurrentVersion::Empty, CurrentVersion::Current),
                    expected: expected.into(),
                    partition_key,
                    stream_id: StreamId::from_bytes(stream_id).ok()?,
                }
            }
            Self::Duplicate { event_id, partition_id } => {
                AppendError::Duplicate { event_id, partition_id }
            }
            Self::KeyMismatch { stream_id, expected, got } => AppendError::KeyMismatch {
                stream_id: StreamId::from_bytes(stream_id).ok()?,
                expected,
                got,
            },
            Self::TooLarge { size_bytes, limit_bytes } => {
                AppendError::TooLarge { size_bytes, limit_bytes }
            }
            Self::ConditionFailed { partition_id, sequence, matched, from } => {
                AppendError::ConditionFailed { partition_id, sequence, matched, from }
            }
            Self::BeyondEnd { partition_id, from } => AppendError::BeyondEnd { partition_id, from },
            Self::Busy { partition_id } => AppendError::Busy { partition_id },
            Self::SlowConditions { partition_id } => AppendError::SlowConditions { partition_id },
            Self::DiskFull { free_bytes, needed_bytes } => {
                AppendError::DiskFull { free_bytes, needed_bytes }
            }
            Self::NotLeader { bucket_id } => AppendError::NotLeader { bucket_id },
            Self::NoLeader { bucket_id } => {
                AppendError::NoLeader { bucket_id, waited: std::time::Duration::ZERO }
            }
            Self::TenantClosed { tenant } => {
                AppendError::TenantClosed { tenant: Tenant::new(tenant).ok()? }
            }
            Self::Unread { bucket_id, segment, offset, cause } => {
                AppendError::Read(ReadError::Damaged { bucket_id, segment, offset, cause })
            }
            Self::Unknown { bucket_id, cause } => {
                AppendError::OutcomeUnknown { bucket_id, waited: std::time::Duration::ZERO, cause }
            }
        })
    }
}

impl Envelope {
    /// Encodes the message as the transactions (for an append request), the other envelope fields, the length of those
    /// fields, and the total length. Both lengths are little-endian `u32`s. With this layout the receiver never copies
    /// the transactions, and neither does the sender if their buffer has [`ENVELOPE_BYTES`] of spare capacity.
    pub(crate) fn encode(self) -> Bytes {
        self.encode_with_clock(0)
    }

    /// Like `encode`, but adds the sender's order clock if the content carries one.
    pub(crate) fn encode_with_clock(mut self, clock_ns: u64) -> Bytes {
        let transactions = match &mut self.content {
            Rpc::Append { transactions, .. } | Rpc::AppendIf { transactions, .. } => {
                std::mem::take(transactions)
            }
            _ => Bytes::new(),
        };
        let answers = if let Rpc::Appended(answers) = &self.content { answers.len() } else { 0 };
        let mut rest = Vec::with_capacity(ENVELOPE_BYTES + answers * APPENDED_BYTES);
        postcard::to_extend(&self, &mut rest).expect("every envelope can be encoded");
        if clock_ns > 0 && self.content.carries_clock() {
            rest.extend(clock_ns.to_le_bytes());
        }
        let lens = [rest.len(), transactions.len() + rest.len() + TRAILER_BYTES];
        for len in lens.map(u32::try_from) {
            rest.extend(len.expect("a frame is far below 4 GiB").to_le_bytes());
        }
        if transactions.is_empty() {
            return rest.into();
        }
        let mut whole = BytesMut::from(transactions);
        whole.extend_from_slice(&rest);
        whole.freeze()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, EnvelopeError> {
        Self::decode_with_clock(bytes).map(|(envelope, _)| envelope)
    }

    /// Decodes a message, and returns it with the sender's order clock, or 0 if there is none.
    pub(crate) fn decode_with_clock(bytes: &Bytes) -> Result<(Self, u64), EnvelopeError> {
        let parts = bytes.split_last_chunk::<TRAILER_BYTES>().and_then(|(before, end)| {
            let mut end = end.as_slice();
            let lens = [end.get_u32_le(), end.get_u32_le()].map(usize::try_from);
            let [Ok(len), Ok(whole)] = lens else { return None };
            Some((before, before.len().checked_sub(len).filter(|_| whole == bytes.len())?))
        });
        let (before, start) = parts.ok_or(EnvelopeError::Lengths)?;
        let fields = before.get(start..).unwrap_or_default();
        let (mut envelope, mut rest): (Self, _) =
            postcard::take_from_bytes(fields).map_err(|error| {
                match postcard::take_from_bytes::<(u64, u32)>(fields) {
                    // The greeting of an old release lacks fields.
                    Ok(((_, GREETING_VARIANT), _)) => EnvelopeError::OldRelease,
                    _ => error.into(),
                }
            })?;
        let clock_ns = rest.try_get_u64_le().ok().filter(|_| envelope.content.carries_clock());
        match &mut envelope.content {
            Rpc::Append { transactions, .. } | Rpc::AppendIf { transactions, .. } => {
                *transactions = bytes.slice(..start);
            }
            _ if start > 0 => return Err(EnvelopeError::UnexpectedTransactions),
            Rpc::Greeting(greeting) if greeting.protocol < MIN_PROTOCOL => {
                return Err(EnvelopeError::OldRelease);
            }
            _ => {}
        }
        Ok((envelope, clock_ns.unwrap_or(0)))
    }
}

/// Deserializes a field at the end of a message. Returns the default if the sender has left it out.
pub(super) fn default_if_missing<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// Encodes a field that the wire format declares as an `Option`, but that always has a value.
pub(super) mod always_some {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer, T: Serialize>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_some(value)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        Option::deserialize(deserializer)?.ok_or_else(|| D::Error::custom("a field is missing"))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn append_replies_round_trip() {
        let event = |number: u64| (Uuid::from_u64_pair(7, number), number, u64::MAX - number);
        let appended = |count: u64| WireAppendResult {
            partition_key: Uuid::from_u128(1 << 100),
            partition_id: 1_023,
            first_partition_sequence: 5,
            last_partition_sequence: 4 + count,
            events: (1..=count).map(event).collect(),
            duplicate: count == 2,
        };
        let answers = vec![
            Ok(appended(1)),
            Err(WireAppendError::NotLeader { bucket_id: 3 }),
            Ok(appended(2)),
            Ok(appended(300)),
        ];
        let sent = Envelope { number: 9, content: Rpc::Appended(answers) };
        assert_eq!(Envelope::decode(&sent.clone().encode()), Ok(sent));
        let one = Envelope { number: 0, content: Rpc::Appended(vec![Ok(appended(1))]) };
        let bytes = one.encode();
        for len in 0..bytes.len() {
            assert!(Envelope::decode(&bytes.slice(..len)).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn envelopes_encode_and_decode_without_copying_transactions() {
        let made = BytesMut::with_capacity(300 + ENVELOPE_BYTES);
        let mut made = [made, BytesMut::new()];
        made[0].extend_from_slice(&[7; 300]);
        for transactions in made.map(BytesMut::freeze) {
            let (place, len) = (transactions.as_ptr(), transactions.len());
            let content = Rpc::Append { term: u64::MAX, after: u64::MAX, transactions };
            let sent = Envelope { number: u64::MAX, content };
            let frame = sent.encode();
            assert!(len == 0 || frame.as_ptr() == place);
            let read = Envelope::decode(&frame).unwrap();
            assert_matches!(read.content, Rpc::Append { term: u64::MAX, after: u64::MAX, transactions }
                    if transactions == [7; 300][..len] && (len == 0 || transactions.as_ptr() == place));
        }
        let mut greeting =
            Envelope { number: 1, content: Rpc::WhoLeads { bucket_id: 3 } }.encode().to_vec();
        greeting.insert(0, 0);
        let whole = greeting.len() - 4;
        greeting[whole] += 1;
        assert!(Envelope::decode(&greeting.into()).is_err(), "it brings no transactions");
    }

    #[test]
    fn the_error_of_a_forwarded_append_reaches_the_node_that_forwarded_it() {
        let forwarded = |error: AppendError| WireAppendError::new(error, 3).into_error().unwrap();
        let cause = "bad checksum".to_owned();
        for error in [
            AppendError::TooLarge { size_bytes: 9, limit_bytes: 8 },
            AppendError::Busy { partition_id: 7 },
            AppendError::ConditionFailed {
                partition_id: 7,
                sequence: 9,
                matched: "tag 'a'".into(),
                from: 8,
            },
            AppendError::BeyondEnd { partition_id: 7, from: 900 },
            AppendError::DiskFull { free_bytes: 1, needed_bytes: 2 },
            AppendError::Read(ReadError::Damaged { bucket_id: 3, segment: 2, offset: 64, cause }),
        ] {
            assert_eq!(forwarded(error.clone()), error);
        }
        // These errors mean that nothing was stored, so they become `NotLeader`: another leader may accept the append.
        for error in [
            AppendError::FileLimit,
            AppendError::Closing,
            AppendError::ReadOnly { bucket_id: 3, cause: String::new() },
            AppendError::Read(ReadError::Closed),
        ] {
            assert_eq!(forwarded(error), AppendError::NotLeader { bucket_id: 3 });
        }
        let (waited, cause) = (std::time::Duration::ZERO, String::new());
        let unknown = forwarded(AppendError::OutcomeUnknown { bucket_id: 3, waited, cause });
        assert_matches!(unknown, AppendError::OutcomeUnknown { bucket_id: 3, .. });
    }
}

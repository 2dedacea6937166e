//! The consumer group requests that a node sends to a bucket's leader, and their results. They are encoded with
//! postcard, which identifies variants by index, so add new variants only at the end.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb_protocol::{ErrorCode, Refusal};
use uuid::Uuid;

/// The id of a group and the version of its definition.
pub(super) type GroupId = (Uuid, u64);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks the node to reload its cached group definitions.
    Refresh,
    /// Asks which of the buckets that the node leads may have a batch for the consumer.
    Peek { group: GroupId, consumer: String, wait_ms: u64 },
    /// Runs the `EGROUP` request with these arguments in one bucket.
    Run { group: GroupId, bucket_id: u16, args: Vec<Bytes>, is_resp3: bool },
    /// A placeholder that reserves the variant index `coordinator::REFRESH_USERS`. That request is handled before it
    /// reaches the groups service.
    RefreshUsers,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Done,
    Number(u64),
    /// For `READ`, no batch is available. For `WAIT`, the group has not processed the event yet.
    NotYet,
    /// The encoded reply of `READ`.
    Batch(Bytes),
    Peeked(PeekReply),
    /// Both options always have a value.
    Partitions(Vec<PartitionRow>, Option<Vec<BackoffRow>>, Option<Vec<LanesRow>>),
    Parked(Vec<ParkedRow>),
}

/// One node's reply to `Peek`: the buckets in which a consumer can get a batch.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PeekReply {
    /// A bucket in which the consumer already has a leased batch.
    pub(super) own: Option<u16>,
    /// A bucket with an unleased partition that may have events to deliver.
    pub(super) free: Option<u16>,
    /// The number of buckets that were checked.
    pub(super) buckets: usize,
    /// The error from a bucket that the node leads but could not check.
    pub(super) fault: Option<GroupError>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PartitionRow {
    pub(super) partition: u16,
    pub(super) next: u64,
    pub(super) lag: u64,
    pub(super) consumer: Option<String>,
    pub(super) tries: u32,
    pub(super) parked: u64,
}

/// The wait of the partition whose `PartitionRow` has the same index.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BackoffRow {
    pub(super) resumes_in: Duration,
    pub(super) last_error: Option<String>,
}

/// The lanes of the partition whose `PartitionRow` has the same index.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct LanesRow {
    /// The main position of each lane, and then the positions of the failing tenants.
    pub(super) positions: Vec<u64>,
    /// When the oldest waiting event became due, by the wall clock.
    pub(super) waiting_since_ms: Option<u64>,
    pub(super) failing: Option<WaitingEvent>,
}

/// An event that a group has yet to finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WaitingEvent {
    pub(super) stream: String,
    pub(super) version: u64,
    pub(super) sequence: u64,
    pub(super) appended_ns: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ParkedRow {
    pub(super) partition: u16,
    pub(super) stream: String,
    pub(super) version: u64,
    pub(super) sequence: u64,
    pub(super) reason: String,
    pub(super) is_retrying: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum GroupError {
    /// The node does not lead the bucket, or has not replied. The request may have had its effect.
    NotLeader,
    Deleted,
    /// The code and the text of an error reply.
    Refused(String, String),
}

impl From<Refusal> for GroupError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::PartitionUnavailable | Refusal::ShuttingDown => Self::NotLeader,
            refusal => Self::Refused(refusal.code().as_str().to_owned(), refusal.to_string()),
        }
    }
}

impl GroupError {
    pub(super) fn into_refusal(self, group: &super::Definition) -> Refusal {
        match self {
            Self::NotLeader => Refusal::PartitionUnavailable,
            Self::Deleted => Refusal::NoSuchGroup { group: group.create.group.clone() },
            Self::Refused(code, text) => Refusal::Relayed {
                code: ErrorCode::from_word(&code).unwrap_or(ErrorCode::Err),
                text,
            },
        }
    }
}

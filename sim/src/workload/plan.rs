//! The clients' plans. They are fixed before the run, so that the shrinker can remove any part.

use serde::{Deserialize, Serialize};

/// The plan of one client, which reconnects whenever its connection breaks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientPlan {
    /// Subscriptions, which share the connection with the requests and require RESP3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows: Vec<SubscriptionPlan>,
    /// Whether the client uses RESP2.
    #[serde(default)]
    pub is_resp2: bool,
    /// Whether the client sends without waiting for replies, outwaits the server's timeouts, and stops when the faults end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_steady: bool,
    /// The steps to execute, in order.
    pub steps: Vec<Step>,
}

/// A batch of pipelined requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The step's index before shrinking. Event ids are derived from it, so they stay the same when the shrinker
    /// removes other steps.
    pub number: u32,
    /// Idle time before the step.
    pub wait_ms: u64,
    /// The requests, which are sent in one socket write.
    pub requests: Vec<Request>,
    /// Whether the client closes the connection without reading the replies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs_up: bool,
}

/// A planned request. `key` and `stream` are indexes into the run's keys and streams, and wrap around.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// EAPPEND, or EMAPPEND for several events.
    Append {
        /// Index of the partition key.
        key: u32,
        /// The events to append; at least one.
        events: Vec<EventPlan>,
        /// Whether each event is an EAPPEND between MULTI and EXEC.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_queued: bool,
        /// Number of small padding events to append after `events`. Half of them each go to a new stream.
        #[serde(default, skip_serializing_if = "is_zero")]
        more: u32,
    },
    /// A retry of the transaction that this client sent `back` appends ago.
    Repeat {
        /// How many appends to go back; 0 is the most recent.
        back: usize,
    },
    /// An append that reuses an earlier append's event ids with different content.
    Conflict {
        /// How many appends to go back; 0 is the most recent.
        back: usize,
    },
    /// `EGET` of an event that any client has submitted.
    Get {
        /// How many submitted events to go back; 0 is the most recent.
        back: usize,
    },
    /// ESCAN.
    ScanStream {
        /// Index of the partition key.
        key: u32,
        /// Index into the partition key's list of streams.
        stream: u32,
        /// How many events before the stream's known end the scan starts. The start is clamped to version 0.
        back: u64,
        /// Maximum number of events.
        count: u64,
    },
    /// EPSCAN.
    ScanPartition {
        /// The key whose partition is scanned.
        key: u32,
        /// How many events before the partition's known end the scan starts. The start is clamped to sequence 0.
        back: u64,
        /// Maximum number of events.
        count: u64,
    },
    /// ESVER.
    StreamVersion {
        /// Index of the partition key.
        key: u32,
        /// Index into the partition key's list of streams.
        stream: u32,
    },
    /// EPSEQ.
    PartitionSequence {
        /// The key whose partition is queried.
        key: u32,
    },
    /// `EALL` for this client's next page.
    EventPage {
        /// Maximum number of events.
        count: u64,
    },
    /// `ESTREAMS` for this client's next page.
    StreamPage {
        /// Maximum number of streams.
        count: u64,
    },
    /// ESEEK, or EPSEEK.
    Seek {
        /// Index of the partition key.
        key: u32,
        /// Index into the partition key's list of streams, or `None` to search the key's whole partition.
        stream: Option<u32>,
        /// The event whose timestamp is searched for, counted back from the most recently submitted.
        back: usize,
    },
    /// ESINFO.
    Describe {
        /// Index of the partition key.
        key: u32,
        /// Index into the partition key's list of streams.
        stream: u32,
    },
    /// PING.
    Ping,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Request {
    /// Returns the total size of the planned payloads.
    pub fn payload_bytes(&self) -> u64 {
        match self {
            Self::Append { events, .. } => {
                events.iter().fold(0, |all, event| all.saturating_add(event.len as u64))
            }
            _ => 0,
        }
    }
}

/// One event of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventPlan {
    /// Index into the partition key's list of streams.
    pub stream: u32,
    /// The expected stream version.
    #[serde(default, skip_serializing_if = "RelativeVersion::is_any")]
    pub expect: RelativeVersion,
    /// Payload size in bytes.
    pub len: usize,
}

/// An expected stream version, relative to the version known when the request is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelativeVersion {
    /// Any version.
    #[default]
    Any,
    /// The stream has at least one event.
    Exists,
    /// The last known version plus this offset.
    Last(i64),
}

impl RelativeVersion {
    /// Returns whether any version is accepted.
    pub fn is_any(&self) -> bool {
        *self == Self::Any
    }
}

/// A planned subscription. It resumes from its last position on each new connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscriptionPlan {
    /// The target of the subscription.
    pub what: SubscriptionTarget,
    /// Whether to start at the first event instead of after the last.
    pub from_start: bool,
    /// Maximum number of unacknowledged events; unlimited if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<u32>,
    /// Number of events per acknowledgement. It must not exceed the window.
    pub ack_every: u32,
    /// Number of events after which the client unsubscribes; never if `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_after: Option<u32>,
    /// Whether the client unsubscribes once the faults are over, while other subscriptions on the connection continue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_in_quiet: bool,
}

/// The target of a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SubscriptionTarget {
    /// `ESUB` to one stream, given by its key index and stream index.
    Stream(u32, u32),
    /// `EPSUB` to the partitions of the keys with these indexes.
    Partitions(Vec<u32>),
    /// All partitions: EPSUB.
    All,
    /// `ESUB` to several streams, each given by its key index and stream index.
    Streams(Vec<(u32, u32)>),
    /// `SUBSCRIBE` to the pub/sub channel of one partition, given by the index of a partition key. It is sent again
    /// after each reconnect.
    Channel(u32),
}

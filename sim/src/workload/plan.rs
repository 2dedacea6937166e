//! The clients' plans. They are fixed before the run, so that the shrinker can remove any part.

use serde::{Deserialize, Serialize};

/// One client: a connection that is made anew whenever it breaks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientPlan {
    /// What it follows, on the connection it sends requests on. Followers speak RESP3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows: Vec<Follow>,
    /// Whether it speaks RESP2.
    #[serde(default)]
    pub is_resp2: bool,
    /// What it does, one step after the other.
    pub steps: Vec<Step>,
}

/// Requests that are sent at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Its number when the plan was made: part of the ids of its events, whichever steps are left out later.
    pub number: u32,
    /// How long the client does nothing before.
    pub wait_ms: u64,
    /// The requests, in one write.
    pub requests: Vec<Request>,
    /// Whether it closes the connection without reading the replies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hangs_up: bool,
}

/// One request. Places are numbers into the keys and streams of the run, round and round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// EAPPEND, or EMAPPEND for several events.
    Append {
        /// Partition key.
        key: u32,
        /// At least one.
        events: Vec<EventPlan>,
        /// Whether each event is an EAPPEND between MULTI and EXEC.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_queued: bool,
        /// So many small events more, every other one to a stream of its own.
        #[serde(default, skip_serializing_if = "is_zero")]
        more: u32,
    },
    /// The transaction that this client sent `back` appends ago, again.
    Repeat {
        /// 0 is the last one.
        back: usize,
    },
    /// The same event ids with other content.
    Conflict {
        /// 0 is the last one.
        back: usize,
    },
    /// EGET of an event that anybody submitted, from the last one back.
    Get {
        /// 0 is the last one.
        back: usize,
    },
    /// ESCAN.
    ScanStream {
        /// Partition key.
        key: u32,
        /// Stream of it.
        stream: u32,
        /// First version, counted back from the end that is known; from 0 if it is larger than that.
        back: u64,
        /// Most events.
        count: u64,
    },
    /// EPSCAN.
    ScanPartition {
        /// Partition key whose partition it is.
        key: u32,
        /// First sequence, counted as above.
        back: u64,
        /// Most events.
        count: u64,
    },
    /// ESVER.
    StreamVersion {
        /// Partition key.
        key: u32,
        /// Stream of it.
        stream: u32,
    },
    /// EPSEQ.
    PartitionSequence {
        /// Partition key whose partition it is.
        key: u32,
    },
    /// EALL: the page behind the last one that this client got.
    EventPage {
        /// Most events.
        count: u64,
    },
    /// ESTREAMS: likewise.
    StreamPage {
        /// Most streams.
        count: u64,
    },
    /// ESEEK, or EPSEEK.
    Seek {
        /// Partition key.
        key: u32,
        /// Stream of it, or its partition.
        stream: Option<u32>,
        /// The time of this event, from the last one submitted back.
        back: usize,
    },
    /// ESINFO.
    Describe {
        /// Partition key.
        key: u32,
        /// Stream of it.
        stream: u32,
    },
    /// PING.
    Ping,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Request {
    /// Bytes of the payloads that it sends.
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
    /// Stream of the key.
    pub stream: u32,
    /// What the stream must be at.
    #[serde(default, skip_serializing_if = "Expect::is_any")]
    pub expect: Expect,
    /// Bytes of its payload.
    pub len: usize,
}

/// An expected version, relative to what is known when the request is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Expect {
    /// Anything.
    #[default]
    Any,
    /// At least one event.
    Exists,
    /// The last version known, plus this.
    Last(i64),
}

impl Expect {
    /// Whether nothing is expected.
    pub fn is_any(&self) -> bool {
        *self == Self::Any
    }
}

/// A subscription, made anew on each connection from where the one before ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Follow {
    /// What is followed.
    pub what: Followed,
    /// Whether it begins with the first event there is, or behind the last one.
    pub from_start: bool,
    /// Most events sent beyond the acknowledged ones; no limit if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<u32>,
    /// Events are acknowledged in groups of this many, at most a window.
    pub ack_every: u32,
    /// Events after which the client ends it; never if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_after: Option<u32>,
    /// Whether the client ends it once faults are over, while others on the same connection go on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_in_quiet: bool,
}

/// What a subscription is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Followed {
    /// One stream of a key: ESUB.
    Stream(u32, u32),
    /// The partitions of these keys: EPSUB.
    Partitions(Vec<u32>),
    /// All partitions: EPSUB.
    All,
    /// Several streams: ESUB.
    Streams(Vec<(u32, u32)>),
    /// The partition of this key: SUBSCRIBE, again by itself after each connection.
    Channel(u32),
}

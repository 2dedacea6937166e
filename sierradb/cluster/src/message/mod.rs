//! The wire format of messages between nodes.
//!
//! [`raft`] encodes messages between replicas. [`rpc`] wraps all other requests and replies, whose bodies are defined
//! there and in [`transactions`], [`read`], [`filter`] and [`report`].
//!
//! # Invariants
//!
//! - Lengths are checked before memory is allocated, and protobuf never decodes bytes from the network.
//! - Releases interoperate: new fields go at the end of a message, and new kinds of message are sent only to peers whose
//!   greeting shows that they understand them.

mod auth_settings;
mod filter;
pub(crate) mod greeting;
pub(crate) mod raft;
pub(crate) mod read;
mod report;
mod rpc;
pub(crate) mod transactions;
mod welcome;

pub(crate) use auth_settings::Secret;
pub use auth_settings::{Access, AccessSource, Anonymous, PeerAccess, SharedUsers};
pub(crate) use filter::{WireSearch, conditions_bytes};
pub(crate) use greeting::{
    Extras, Greeting, NODE_ID_TAKEN, PROTOCOL, Sequel, ZoneTrailer, reachable_client_address,
};
pub(crate) use read::{Question, Range, ReadReply};
pub use report::{CopyBytes, Movement, Stage};
pub(crate) use report::{DiskTrouble, Held, Lead, Report};
pub(crate) use rpc::{
    Appended, Authority, Content, EntryParts, Envelope, LogSample, Mark, Refill, Refused,
    RepairCall,
};
pub(crate) use welcome::Details;
pub use welcome::Welcome;

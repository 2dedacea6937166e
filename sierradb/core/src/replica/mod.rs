//! The log of a bucket for whoever agrees with other nodes about what belongs into it.
//!
//! A [`Database`](crate::Database) alone decides by itself: what it has synced is committed. In a cluster, consensus
//! decides. It gets a [`ReplicaLog`] per bucket, stores entries there in the order it wants them, learns when they are
//! durable, and says up to where they are committed. Only then are they in the index, below the watermark, and visible
//! to anybody; until then they can be replaced.

mod commit;
mod entry;
mod fetch;
mod fingerprint;
pub(crate) mod log;
mod members;
mod repair;
mod start;
pub(crate) mod tail;
mod writer;

pub use crate::base::membership::{MAX_CHANGED_MEMBERS, Membership};
pub use entry::{EntryError, ReplicaEntry};
pub use fingerprint::Fingerprint;
pub use log::{Order, ReplicaLog};
pub use members::Members;
pub use repair::{MendError, Mender};
pub use start::{LogStart, Standing};
pub(crate) use writer::ReplicaWriter;

#[cfg(test)]
mod tests;

//! What the server, the cluster and the simulator need beyond the API for applications. It can change in any release.

pub use crate::base::extension::encode_tags;
pub use crate::base::features::{Feature, Features};
pub use crate::base::note;
pub use crate::base::order::{ClosedBucket, Horizon};
pub use crate::base::pointer::{IdRequest, IdResolver, Verdict};
pub use crate::base::recompute::LoggedEvent;
pub use crate::base::removal;
pub use crate::base::transaction::{Arrival, DefaultKey, EventDraft, IdOrigin, KeyOrigin};
pub use crate::follow::{Source, Sources, Subject, Turn};
pub use crate::ids::{AmbiguousId, Backfill, Buckets, Ids, Location};
pub use crate::read::from_cache::Immediate;
pub use crate::store::engine::Engine;
pub use crate::store::last_backups::{BackupReports, LastBackup, LastBackups};
pub use crate::store::log_merge::{LogMerge, MergeStop};
pub use crate::store::ordered_reads::TimedEvent;

/// Copies of a data directory for debug bundles.
pub mod export {
    pub use crate::export::*;
}

/// The log of a bucket's replica, on which the cluster runs Raft.
pub mod replica {
    pub use crate::replica::*;
}

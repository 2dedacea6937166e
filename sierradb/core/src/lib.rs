//! Embeddable event store: gapless streams and partitions in one durable log per bucket.

mod append;
pub mod backup;
mod base;
mod bucket;
mod cache;
mod checkpoint;
#[doc(hidden)]
pub mod codecs;
mod directory;
pub mod export;
mod follow;
mod index;
mod maintain;
mod read;
mod recovery;
pub mod repair;
pub mod replica;
mod segment;
mod store;
mod verify;

pub use append::waiters::PendingAppend;
pub use base::error::{AppendError, InvalidTransaction, OpenError, ReadError};
pub use base::event::{
    AppendResult, AppendedEvent, Direction, EventBatch, EventPlace, EventRecord, EventRef,
    EventVisitor, ReadRange, Visited,
};
pub use base::extension::{Extension, ExtensionError};
pub use base::feed::{Watch, WatchAll};
pub use base::options::{DatabaseOptions, Preallocate};
pub use base::stats::{BucketStats, CacheStats, DamagedPlace, IndexStats, ScrubStats, Stats};
pub use base::transaction::{Arrival, DefaultKey, EventDraft, IdOrigin, NewEvent, Transaction};
pub use base::{id, limits};
pub use follow::{Follower, Source, Sources, Subject, Turn};
pub use sierradb_protocol::{
    CurrentVersion, EventName, ExpectedVersion, PartitionId, PartitionSelector, StreamId,
};
pub use store::database::Database;
pub use verify::dump::{DumpItem, OnItem, dump_segment};
pub use verify::report::{
    BucketReport, Finding, LogEnding, PartitionReport, Problem, Soundness, VerifyDepth,
    VerifyError, VerifyOptions, VerifyProgress, VerifyReport,
};
pub use verify::run::{OnProgress, verify};

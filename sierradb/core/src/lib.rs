//! Embeddable event store: gapless streams and partitions in one durable log per bucket.

pub mod backup;
mod bucket;
#[doc(hidden)]
pub mod codecs;
mod data_dir;
mod database;
mod error;
mod event;
pub mod export;
mod feed;
mod follow;
pub mod id;
mod index;
pub mod limits;
mod lines;
mod log_ends;
mod maintain;
mod manifest;
mod options;
mod read;
pub mod repair;
pub mod replica;
mod segment;
mod sorted;
mod stats;
mod store;
mod transaction;
mod verify;

pub use bucket::waiters::PendingAppend;
pub use database::Database;
pub use error::{AppendError, InvalidTransaction, OpenError, ReadError};
pub use event::{
    AppendResult, AppendedEvent, Direction, EventBatch, EventPlace, EventRecord, EventRef,
    EventVisitor, ReadRange, Visited,
};
pub use feed::{Watch, WatchAll};
pub use follow::{Follower, Source, Sources, Subject, Turn};
pub use options::{DatabaseOptions, Preallocate};
pub use segment::extension::{Extension, ExtensionError};

pub use sierradb_protocol::{
    CurrentVersion, EventName, ExpectedVersion, PartitionId, PartitionSelector, StreamId,
};
pub use stats::{BucketStats, CacheStats, DamagedPlace, IndexStats, ScrubStats, Stats};
pub use transaction::{Arrival, DefaultKey, EventDraft, IdOrigin, NewEvent, Transaction};
pub use verify::dump::{DumpItem, OnItem, dump_segment};
pub use verify::report::{
    BucketReport, Finding, LogEnding, PartitionReport, Problem, Soundness, VerifyDepth,
    VerifyError, VerifyOptions, VerifyProgress, VerifyReport,
};
pub use verify::run::{OnProgress, verify};

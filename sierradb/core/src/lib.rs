//! An embeddable event store. Events are appended to streams, get gapless versions, and are on disk before an append returns.
//!
//! ```no_run
//! use sierradb::{Database, EventData, StreamId};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let db = Database::open("./data")?;
//! let user = StreamId::new("user-1")?;
//! db.append(&user, EventData::new("UserRegistered", r#"{"name":"Alice"}"#)).await?;
//! for event in db.load_stream(&user).await? {
//!     println!("{}: {}", event.stream_version, String::from_utf8_lossy(&event.payload));
//! }
//! db.close().await;
//! # Ok(()) }
//! ```
//!
//! | Task | API |
//! |---|---|
//! | Append with an expected version, or several events atomically | [`Database::append_expecting`] |
//! | Append to several streams atomically, or with a custom partition key | [`Transaction`], [`Database::append_events`] |
//! | Read a range of events | [`Database::read_stream`], [`Database::read_partition`] |
//! | Find events by name, stream prefix, tag, time or key | [`Database::search`] |
//! | Append only if no event matches | [`Transaction::with_conditions`] |
//! | Subscribe to events | [`Database::follow_stream`], [`Database::follow_all`] |
//! | Change the settings | [`DatabaseOptions`] |
//! | Back up, check or repair a data directory | [`backup`], [`verify()`], [`repair`] |
//!
//! The database runs its own threads, so its futures work with any executor. A single-node SierraDB server can open the same
//! data directory after the application has closed it.
#![deny(clippy::missing_errors_doc, clippy::missing_panics_doc)]

mod append;
pub mod backup;
mod base;
mod bucket;
mod cache;
mod checkpoint;
mod directory;
mod export;
mod follow;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod ids;
mod index;
pub mod internal;
mod maintain;
mod read;
mod recovery;
pub mod repair;
mod replica;
mod segment;
mod store;
mod verify;

// Only the benchmarks use it, so Cargo would report it as unused.
#[cfg(feature = "bench")]
use criterion as _;

pub use append::waiters::PendingAppend;
pub use base::error::{AppendError, InvalidTransaction, OpenError, ReadError};
pub use base::event::{
    AppendResult, AppendedEvent, Direction, EventBatch, EventPlace, EventRecord, EventRef,
    EventVisitor, ReadRange, Visited,
};
pub use base::extension::{Extension, ExtensionError};
pub use base::feed::{Watch, WatchAll};
pub use base::options::{DatabaseOptions, Preallocate};
pub use base::search_query::{Matches, Search};
pub use base::stats::{
    BucketStats, CacheStats, DamagedPlace, IndexStats, ScrubStats, Stats, StreamCacheStats,
};
pub use base::transaction::{EventData, NewEvent, Transaction};
pub use base::{id, limits};
pub use follow::Follower;
pub use sierradb_protocol::{
    Condition, CurrentVersion, EventName, ExpectedVersion, Filter, FilterError, Key, KeyRule,
    PartitionId, PartitionSelector, Selector, StreamId, Tenant,
};
pub use store::database::Database;
pub use verify::dump::{DumpItem, OnItem, dump_segment};
pub use verify::report::{
    BucketReport, Finding, LogEnding, PartitionReport, Problem, Soundness, VerifyDepth,
    VerifyError, VerifyOptions, VerifyProgress, VerifyReport,
};
pub use verify::run::{OnProgress, verify};

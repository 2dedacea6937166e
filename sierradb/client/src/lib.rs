//! The Rust client for SierraDB, built on the [`redis`] crate and Tokio.
//!
//! [`SierraClient::connect`] connects to a server, and [`ClientOptions`] adds further cluster nodes and other settings.
//! The commands are methods of extension traits, which you must import:
//!
//! - [`SierraAsyncClientExt`] appends and reads events.
//! - [`SierraOperatorExt`] inspects the server and the cluster.
//! - [`SierraAnyCommandExt`] reads with filters or in one order, writes with conditions and tags, loads aggregates and
//!   saves their snapshots, manages consumer groups, and erases and trims events. It also sends other
//!   requests that [`Command`] has no variant for.
//!
//! [`SubscriptionManager`] subscribes to streams and partitions, [`SierraClient::run_worker`] processes the events of a
//! consumer group, and [`blocking`] is the synchronous API. The Cargo feature `tls` enables `rediss://` URLs.
//!
//! # Retries and errors
//!
//! The client handles lost connections, server restarts and leader changes. It retries requests for up to
//! [`ClientOptions::retry_for`] without storing an event twice, and it resumes subscriptions without gaps or
//! duplicates. The application must handle any [`ClientError`] that remains:
//!
//! | Error | What to do |
//! |---|---|
//! | [`ErrorCode::WrongVer`] | An expected version or a condition does not hold. Read again and repeat the decision. |
//! | [`ClientError::is_outcome_unknown`] | The append may be stored. Retry with the same event ids or write id, or read to find out. |
//! | [`ClientError::is_retryable`] | The same call may succeed later. |
//! | [`ClientError::OtherDatabase`] | The database was restored or replaced. Rebuild any state derived from its events. |
//! | Any other | Fix the request, or ask an operator to check the server. |
//!
//! # Example
//!
//! ```no_run
//! use sierradb_client::{ClientError, EAppendOptions, SierraAsyncClientExt, SierraClient};
//! use uuid::Uuid;
//!
//! # async fn example() -> Result<(), ClientError> {
//! let client = SierraClient::connect("redis://localhost:9090").await?;
//! let options = EAppendOptions::new().event_id(Uuid::new_v4()).payload(br#"{"name":"john"}"#);
//! let appended = client.eappend("user-123", "UserCreated", options).await?;
//! assert_eq!(appended.stream_version, 0);
//!
//! let batch = client.escan("user-123", "-", None, Some(50)).execute().await?;
//! assert!(!batch.has_more);
//!
//! let mut manager = client.subscription_manager().await?;
//! let mut subscription = manager.subscribe_to_stream_from_version("user-123", 0).await?;
//! while let Some(message) = subscription.next_message().await? {
//!     println!("{message:?}");
//! }
//! # Ok(())
//! # }
//! ```

mod ambient;
mod any_command;
pub mod blocking;
mod client;
mod commands;
mod convert;
mod dial;
mod error;
mod group;
mod identity;
pub mod limits;
mod load;
mod operate;
mod options;
mod positions;
mod query;
mod read;
mod repeat;
mod request;
mod routes;
mod snapshot;
mod subscription;
#[cfg(feature = "tls")]
mod tls;
mod worker;
mod write;

pub use any_command::SierraAnyCommandExt;
pub use client::{ClientOptions, SierraClient};
pub use commands::SierraAsyncClientExt;
#[doc(hidden)]
pub use dial::{Dial, Transport};
pub use error::ClientError;
pub use group::{GroupDefinition, GroupQuery};
pub use load::LoadedEvent;
pub use operate::SierraOperatorExt;
pub use options::{EAppendOptions, EMAppendEvent, EWriteEvent};
pub use query::{AllQuery, KeyEvents, KeyQuery, PartitionQuery};
pub use read::EReadRequest;
pub use request::{EPScanRequest, EScanRequest, ScanStart};
pub use sierradb_protocol::command::{
    AclDryRun, AclGenPass, AclShare, CheckedHello, EAll, EAllOrdered, EErase, EErasure, EPSub,
    ERetain, EScanFields, ESub, ETrim, EraseTarget, ErasureCursor, FollowFrom, PushKind,
    RetentionRule, StreamSource, TrimAction,
};
pub use sierradb_protocol::reply::{
    Appended, AppendedEvent, BucketLeader, BucketState, ClusterNode, ClusterStatus, Erased,
    Erasure, ErasurePage, Event, EventBatch, EventPage, EventRow, FoundEvents, FoundPage,
    GroupBatch, GroupInfo, GroupPartition, HelloReply, ListedEvent, ListedRule, ListedStream,
    MultiAppended, ParkedStream, PartitionPlace, PulledEvents, ReplicaState, RetentionEstimate,
    RowBatch, StreamInfo, StreamPage, TagPage, TaggedBatch, TaggedEvent, Written,
};
pub use sierradb_protocol::{
    AnyCommand, Command, Cursor, Delivery, ErrorCode, EventField, ExpectedVersion, FieldList,
    Filter, FilterError, Key, KeyRule, ParseError, PartitionId, PartitionSelector, PartitionSet,
    Selector, StreamId, Value,
};
pub use snapshot::{LastEvent, Loaded};
pub use subscription::{SierraMessage, Subscription, SubscriptionManager};
pub use worker::GroupEvent;
pub use write::EWriteRequest;

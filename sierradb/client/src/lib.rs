//! Rust client of SierraDB on the [`redis`] crate.
//!
//! [`SierraClient::connect`] opens a connection that speaks RESP3; [`SierraAsyncClientExt`] has the commands, typed, and
//! [`SierraOperatorExt`] those about the servers. [`SierraAnyCommandExt`] has the requests that were added later.
//! [`SubscriptionManager`] follows streams and partitions on a connection of its own. [`blocking`] has the same without
//! `async`.
//!
//! Lost connections, restarted servers and leaders that change are this crate's business: requests are sent again,
//! subscriptions go on where they were. What comes back as a [`ClientError`] needs a decision of the program:
//!
//! | error | what to do |
//! |---|---|
//! | [`ErrorCode::WrongVer`] | read the stream again, decide again |
//! | [`ClientError::is_outcome_unknown`] | the append may be stored: send it again with the same event ids, or look |
//! | [`ClientError::is_retryable`] | later, the very same call may succeed |
//! | [`ClientError::OtherDatabase`] | the database was restored or replaced: rebuild what was derived from its events |
//! | anything else | a bug of the program, or a case for an operator |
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
mod error;
mod identity;
pub mod limits;
mod operate;
mod options;
mod positions;
mod read;
mod repeat;
mod request;
mod routes;
mod subscription;
#[cfg(feature = "tls")]
mod tls;

pub use any_command::SierraAnyCommandExt;
pub use client::{ClientOptions, SierraClient};
pub use commands::SierraAsyncClientExt;
pub use error::ClientError;
pub use operate::SierraOperatorExt;
pub use options::{EAppendOptions, EMAppendEvent};
pub use read::EReadRequest;
pub use request::{EPScanRequest, EScanRequest, ScanStart};
pub use sierradb_protocol::command::{
    AclDryRun, AclGenPass, CheckedHello, EPSub, ESub, FollowFrom, PushKind, StreamSource,
};
pub use sierradb_protocol::reply::{
    Appended, AppendedEvent, BucketLeader, BucketState, ClusterNode, ClusterStatus, Event,
    EventBatch, EventPage, HelloReply, ListedStream, MultiAppended, PartitionPlace, PulledEvents,
    ReplicaState, StreamInfo, StreamPage,
};
pub use sierradb_protocol::{
    AnyCommand, Command, Cursor, ErrorCode, ExpectedVersion, PartitionId, PartitionSelector,
    PartitionSet, StreamId, Value,
};
pub use subscription::{SierraMessage, Subscription, SubscriptionManager};

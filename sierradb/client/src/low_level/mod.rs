//! [`SierraClient`], which has one method for each command on events, and its arguments and replies.
//!
//! Prefer [`Store`](crate::Store), unless you need raw payloads or [subscriptions](SubscriptionManager). Everything here
//! can also be imported from the root of the crate. The commands are the methods of [`SierraAsyncClientExt`], whose
//! [`run`](SierraAsyncClientExt::run) sends any other [`Command`].

mod append;
mod client;
mod commands;
mod eread;
mod escan;
mod limits;
mod positions;
mod push_routes;
mod retry;
mod subscription;

pub use append::{EAppendOptions, EMAppendEvent};
pub use client::{ClientOptions, SierraClient};
pub use commands::SierraAsyncClientExt;
pub use eread::EReadRequest;
pub use escan::{EPScanRequest, EScanRequest, ScanStart};
pub use sierradb_protocol::command::{
    AppendEvent, EAll, EPSub, ERead, ESub, EWrite, ErasureCursor, FollowFrom, PushKind,
    ReadSources, RetentionRule, StreamSource, WriteEvent,
};
pub use sierradb_protocol::reply::{
    Appended, AppendedEvent, BucketLeader, BucketState, ClusterNode, ClusterStatus, Erased,
    Erasure, ErasurePage, Event, EventBatch, EventPage, EventRow, FailingEvent, GroupInfo,
    GroupPartition, HelloReply, ListedEvent, ListedRule, ListedStream, MultiAppended, ParkedStream,
    PulledEvents, ReplicaState, RetentionEstimate, RowBatch, StreamInfo, StreamPage, TagPage,
    Written,
};
pub use sierradb_protocol::{
    Command, Condition, Cursor, ErrorCode, EventField, EventName, ExpectedVersion, FieldList,
    Filter, FilterError, Key, KeyRule, ParseError, PartitionId, PartitionSelector, PartitionSet,
    Selector, StreamId, Value,
};
pub use subscription::{SierraMessage, Subscription, SubscriptionManager};

pub use crate::base::error::ClientError;

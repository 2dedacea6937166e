//! [`SierraClient`], the older client with one method for each command, and its arguments and replies.
//!
//! Prefer [`Store`](crate::Store), unless you need [subscriptions](SubscriptionManager) or a server older than 0.7.0.
//! Everything here can also be imported from the root of the crate. The commands are the methods of three traits:
//!
//! - [`SierraAsyncClientExt`] appends and reads events.
//! - [`SierraAnyCommandExt`] has conditions, filters, snapshots, consumer groups, erasure and retention.
//! - [`SierraOperatorExt`] inspects a server and its cluster.
//!
//! [`blocking::SierraClient`](crate::blocking::SierraClient) is the synchronous form.

pub(crate) mod any_command;
pub(crate) mod append;
pub(crate) mod client;
pub(crate) mod commands;
pub(crate) mod connection;
pub(crate) mod eread;
pub(crate) mod escan;
pub(crate) mod group;
pub(crate) mod load;
pub(crate) mod operate;
pub(crate) mod positions;
pub(crate) mod push_routes;
pub(crate) mod query;
pub(crate) mod retry;
pub(crate) mod subscription;
pub(crate) mod worker;
pub(crate) mod write;

pub use crate::low_level::any_command::SierraAnyCommandExt;
pub use crate::low_level::client::{ClientOptions, SierraClient};
pub use crate::low_level::commands::SierraAsyncClientExt;
pub use crate::base::error::ClientError;
pub use crate::low_level::group::{GroupDefinition, GroupQuery};
pub use crate::low_level::load::LoadedEvent;
pub use crate::low_level::operate::SierraOperatorExt;
pub use crate::low_level::append::{EAppendOptions, EMAppendEvent, EWriteEvent};
pub use crate::low_level::query::{AllQuery, KeyEvents, KeyQuery, PartitionQuery};
pub use crate::low_level::eread::EReadRequest;
pub use crate::low_level::escan::{EPScanRequest, EScanRequest, ScanStart};
pub use crate::store::snapshot_format::{LastEvent, Loaded};
pub use crate::low_level::subscription::{SierraMessage, Subscription, SubscriptionManager};
pub use crate::low_level::worker::GroupEvent;
pub use crate::low_level::write::EWriteRequest;
pub use sierradb_protocol::command::{
    EAll, EErase, EErasure, EPSub, ERetain, ESub, ETrim, EraseTarget, ErasureCursor, FollowFrom,
    PushKind, RetentionRule, StreamSource, TrimAction,
};
pub use sierradb_protocol::reply::{
    Appended, AppendedEvent, BucketLeader, BucketState, ClusterNode, ClusterStatus, Erased,
    Erasure, ErasurePage, Event, EventBatch, EventPage, EventRow, FailingEvent, FoundEvents,
    FoundPage, GroupBatch, GroupInfo, GroupPartition, HelloReply, ListedEvent, ListedRule,
    ListedStream, MultiAppended, ParkedStream, PartitionPlace, PulledEvents, ReplicaState,
    RetentionEstimate, RowBatch, SeekPreview, StreamInfo, StreamPage, TagPage, TaggedBatch,
    TaggedEvent, Written,
};
pub use sierradb_protocol::{
    Command, Cursor, Delivery, ErrorCode, EventField, ExpectedVersion, FieldList, Filter,
    FilterError, Key, KeyRule, ParseError, PartitionId, PartitionSelector, PartitionSet, Selector,
    StreamId, Value,
};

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

pub use crate::any_command::SierraAnyCommandExt;
pub use crate::client::{ClientOptions, SierraClient};
pub use crate::commands::SierraAsyncClientExt;
pub use crate::error::ClientError;
pub use crate::group::{GroupDefinition, GroupQuery};
pub use crate::load::LoadedEvent;
pub use crate::operate::SierraOperatorExt;
pub use crate::options::{EAppendOptions, EMAppendEvent, EWriteEvent};
pub use crate::query::{AllQuery, KeyEvents, KeyQuery, PartitionQuery};
pub use crate::read::EReadRequest;
pub use crate::request::{EPScanRequest, EScanRequest, ScanStart};
pub use crate::snapshot::{LastEvent, Loaded};
pub use crate::subscription::{SierraMessage, Subscription, SubscriptionManager};
pub use crate::worker::GroupEvent;
pub use crate::write::EWriteRequest;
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

//! The methods of the blocking [`SierraClient`] that only wait for the async method of the same name.

use std::time::Duration;

use uuid::Uuid;

use super::SierraClient;
use crate::low_level::{
    AllQuery, Appended, ClientError, Command, Cursor, Delivery, EAppendOptions, EErase,
    EMAppendEvent, ETrim, EWriteRequest, Erased, ErasureCursor, ErasurePage, Event, EventPage,
    FoundEvents, FoundPage, GroupBatch, GroupDefinition, GroupInfo, GroupQuery, KeyEvents,
    KeyQuery, LastEvent, ListedRule, Loaded, LoadedEvent, MultiAppended, ParkedStream, PartitionId,
    PartitionQuery, PartitionSelector, RetentionEstimate, RetentionRule, SierraAnyCommandExt,
    SierraAsyncClientExt, StreamInfo, StreamPage, TagPage, TaggedEvent, Value, Written,
};

/// Defines blocking forms of the methods of a trait. Each returns its reply or a [`ClientError`].
macro_rules! blocking_methods {
    ($source:ident: $($(#[$doc:meta])* fn $name:ident(&self $(, $argument:ident: $type:ty)*) -> $reply:ty;)*) => {
        impl SierraClient {$(
            $(#[$doc])*
            #[doc = concat!(" See [`", stringify!($source), "::", stringify!($name), "`].")]
            ///
            /// # Errors
            ///
            /// Fails if an argument is invalid, the server rejects the request, or the connection fails. After a write,
            /// check [`ClientError::is_outcome_unknown`] before you assume that nothing was stored.
            pub fn $name(&self $(, $argument: $type)*) -> Result<$reply, ClientError> {
                self.block_on(self.client.$name($($argument),*))
            }
        )*}
    };
}

blocking_methods! {
    SierraAsyncClientExt:
    /// Sends one command and returns its reply.
    fn run(&self, command: Command) -> Value;
    /// Appends an event to a stream.
    fn eappend(&self, stream_id: &str, event_name: &str, options: EAppendOptions) -> Appended;
    /// Appends events to one or more streams atomically.
    fn emappend(&self, partition_key: Uuid, events: Vec<EMAppendEvent>) -> MultiAppended;
    /// Returns the event with this id.
    fn eget(&self, event_id: Uuid) -> Option<Event>;
    /// Reads all events of a stream from version `start`.
    fn read_stream(&self, stream_id: &str, start: u64) -> Vec<Event>;
    /// Returns a page of events from all partitions.
    fn eall(&self, cursor: Cursor, count: Option<u64>) -> EventPage;
    /// Returns a page of streams.
    fn estreams(&self, cursor: Cursor, prefix: &str, count: Option<u64>) -> StreamPage;
    /// Returns a summary of a stream.
    fn esinfo(&self, stream_id: &str, partition_key: Option<Uuid>) -> Option<StreamInfo>;
    /// Returns the last version of a stream.
    fn esver(&self, stream_id: &str, partition_key: Option<Uuid>) -> Option<u64>;
    /// Returns the last sequence of a partition.
    fn epseq(&self, partition: impl Into<PartitionSelector> + Send) -> Option<u64>;
    /// Finds the first event of a stream at or after a time.
    fn eseek(&self, stream_id: &str, timestamp_ms: u64, partition_key: Option<Uuid>) -> Option<u64>;
    /// Finds the first event of a partition at or after a time.
    fn epseek(&self, partition: impl Into<PartitionSelector> + Send, timestamp_ms: u64) -> Option<u64>;
    /// Checks that the server responds.
    fn ping(&self) -> ();
}

blocking_methods! {
    SierraAnyCommandExt:
    /// Sends any request and returns its reply.
    fn run_any(&self, command: Command) -> Value;
    /// Reads the version, name and payload of all events of a stream from version `start`.
    fn load_stream(&self, stream_id: &str, start: u64) -> Vec<LoadedEvent>;
    /// Returns a page of events from all partitions in a stable global order.
    fn eall_ordered(&self, cursor: Cursor, count: Option<u64>) -> EventPage;
    /// Stores events atomically if all conditions hold.
    fn ewrite(&self, write: EWriteRequest) -> Written;
    /// Saves the state of an aggregate.
    fn save_snapshot(&self, stream_id: &str, schema: &str, last: LastEvent, state: impl Into<Vec<u8>>) -> bool;
    /// Returns the newest snapshot of a stream and the events after it.
    fn load(&self, stream_id: &str, schema: &str, interval: u64) -> Loaded;
    /// Returns a page of the matching events of all partitions.
    fn eall_filtered(&self, query: AllQuery) -> FoundPage;
    /// Returns a page of the matching events of some partitions.
    fn eread_filtered(&self, query: PartitionQuery) -> FoundEvents;
    /// Returns a page of the matching events of one partition key.
    fn eread_key(&self, query: KeyQuery) -> KeyEvents;
    /// Reads all matching events of one partition key.
    fn read_key(&self, query: KeyQuery) -> KeyEvents;
    /// Returns the event with this id and its tags.
    fn eget_tagged(&self, event_id: Uuid) -> Option<TaggedEvent>;
    /// Creates a consumer group.
    fn egroup_create(&self, definition: GroupDefinition) -> ();
    /// Deletes a group with its positions and parked streams.
    fn egroup_delete(&self, group: &str) -> bool;
    /// Returns the sorted names of the groups that the user may read.
    fn egroup_list(&self) -> Vec<String>;
    /// Returns the definition of a group and its progress in each partition.
    fn egroup_info(&self, group: &str) -> GroupInfo;
    /// Fetches and leases the next batch of events for a consumer group.
    fn egroup_read(&self, query: GroupQuery) -> Option<GroupBatch>;
    /// Marks the events of a batch before the sequence `next` as done.
    fn egroup_ack(&self, group: &str, delivery: Delivery, next: u64) -> ();
    /// Acknowledges the events before `next`, and releases the rest of the batch for redelivery.
    fn egroup_release(&self, group: &str, delivery: Delivery, next: u64) -> ();
    /// Parks the stream that contains the event at `sequence`, and ends the batch. The group delivers no events from a
    /// parked stream until `EGROUP RETRY`.
    fn egroup_park(&self, group: &str, delivery: Delivery, sequence: u64, reason: &str) -> ();
    /// Returns up to 10,000 streams whose delivery the consumer group has suspended after a failure, sorted by
    /// partition and stream id.
    fn egroup_parked(&self, group: &str) -> Vec<ParkedStream>;
    /// Resumes delivery for all parked streams of a consumer group.
    fn egroup_retry(&self, group: &str) -> u64;
    /// Resumes delivery for one parked stream of a consumer group.
    fn egroup_retry_stream(&self, group: &str, partition: PartitionId, stream_id: &str, from_version: Option<u64>) -> bool;
    /// Waits until a consumer group has processed an event.
    fn egroup_wait(&self, group: &str, partition: PartitionId, sequence: u64, timeout: Duration) -> bool;
    /// Permanently erases the content of events.
    fn eerase(&self, request: EErase) -> Erased;
    /// Returns a page of the events tagged with `tag`, including trimmed events.
    fn eerasure_find(&self, tag: &str, cursor: ErasureCursor) -> TagPage;
    /// Returns a page of the erasure history.
    fn eerasure_list(&self, cursor: ErasureCursor) -> ErasurePage;
    /// Trims a stream or undoes a trim, and returns the stream's first untrimmed version.
    fn etrim(&self, request: ETrim) -> u64;
    /// Creates or replaces the retention rule for a prefix.
    fn eretain_set(&self, rule: RetentionRule) -> ();
    /// Counts the events that a retention rule would trim, without saving the rule.
    fn eretain_dry_run(&self, rule: RetentionRule) -> RetentionEstimate;
    /// Returns the retention rules, sorted by prefix.
    fn eretain_list(&self) -> Vec<ListedRule>;
    /// Deletes a retention rule.
    fn eretain_delete(&self, prefix: &str) -> ();
    /// Deletes a retention rule, and undoes any trims of its streams that are still reversible.
    fn eretain_undo(&self, prefix: &str) -> ();
}

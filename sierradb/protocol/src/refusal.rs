#![deny(clippy::wildcard_enum_match_arm)]
//! What can stand against a request that was understood. The texts are part of the wire contract.
//!
//! What is wrong with the words themselves is a [`ParseError`](crate::ParseError); errors of the RESP framing belong
//! to the decoder. Together the three are all error replies there are.

use uuid::Uuid;

use crate::error_code::ErrorCode;
use crate::parse_error::Meant;
use crate::partition::{NoSuchPartition, PartitionId};
use crate::quote::Quoted;
use crate::stream_id::StreamId;
use crate::value::Sink;
use crate::version::{CurrentVersion, ExpectedVersion};

/// Why a request was refused or failed. `Display` gives the text behind the code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum Refusal {
    // ---- in the form of Redis ----
    #[error(
        "AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
    )]
    NoPasswordConfigured,
    #[error("invalid username-password pair or user is disabled.")]
    WrongLogin,
    #[error("Authentication required.")]
    NotLoggedIn,
    #[error(
        "HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
    )]
    HelloNotLoggedIn,
    #[error(
        "Can't execute '{}': only ESUB / EPSUB / EACK / EUNSUB / (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        .command.to_ascii_lowercase()
    )]
    SubscriberMode { command: &'static str },
    #[error("This instance has cluster support disabled")]
    NoClusterSupport,
    #[error("No such client")]
    NoSuchClient,
    #[error("max number of clients reached")]
    TooManyClients,
    #[error("MULTI calls can not be nested")]
    NestedMulti,
    #[error("{command} without MULTI")]
    WithoutMulti { command: &'static str },
    #[error("WATCH is not supported: give the append an EXPECTED_VERSION instead")]
    NoWatch,
    #[error(
        "pattern {pattern} matches no channel: events come on es:stream:<id>, es:partition:<n> and es:all{}",
        Meant(.meant.as_ref())
    )]
    StrayPattern { pattern: Quoted, meant: Option<Quoted> },
    #[error("pattern {pattern} can only begin with from=0 or from=latest, and has no window")]
    PatternOption { pattern: Quoted },
    #[error("Transaction discarded because of previous errors.")]
    Discarded,
    #[error("Transaction discarded because of: {cause}")]
    DiscardedFor { cause: String },
    #[error("User {user} has no permissions to run the '{command}' command")]
    CommandDenied { user: String, command: String },
    #[error("User {user} has no permissions to {access} the stream {stream_id}")]
    StreamDenied { user: String, access: &'static str, stream_id: Quoted },
    #[error(
        "User {user} has no permissions to read all streams that this may show: name streams, or give the user ~*"
    )]
    StreamsDenied { user: String },
    #[error("User {user} has no permissions to read the stream of this event")]
    EventDenied { user: String },
    #[error("no user was changed: {cause}")]
    UsersUnchanged { cause: String },
    #[error("Unknown category {category}: ACL CAT lists them")]
    NoSuchCategory { category: Quoted },
    #[error("User {user} not found")]
    NoSuchUser { user: Quoted },
    #[error("Command {command} not found")]
    NoSuchCommand { command: Quoted },
    /// A bug of ours; the log has the same id.
    #[error("internal error {id}: a bug of the server, whose log says more under this number")]
    Internal { id: String },
    // ---- of SierraDB ----
    #[error(
        "current stream version is {current} but expected {expected} for partition key {partition_key} and stream id {stream_id}"
    )]
    WrongVersion {
        current: CurrentVersion,
        expected: ExpectedVersion,
        partition_key: Uuid,
        stream_id: StreamId,
    },
    #[error(
        "event id {event_id} is already used in partition {partition} by a different event{}",
        describe_first(.first.as_deref())
    )]
    DuplicateEvent { event_id: Uuid, partition: PartitionId, first: Option<Box<FirstEvent>> },
    #[error("event id {event_id} appears twice in this transaction")]
    RepeatedEvent { event_id: Uuid },
    #[error(transparent)]
    NoSuchPartition(#[from] NoSuchPartition),
    #[error(
        "transaction of {size_bytes} bytes exceeds the limit of {limit_bytes} bytes: append its events apart, or keep large data elsewhere and its address in the event"
    )]
    TransactionTooLarge { size_bytes: u64, limit_bytes: u64 },
    #[error("{count} events exceed the limit of {limit} per transaction: append them in several")]
    TooManyEvents { count: usize, limit: usize },
    #[error(
        "MULTI takes appends of one partition key: give EAPPENDs of different streams the same PARTITION_KEY or use EMAPPEND, and send everything else without MULTI (redis-py: pipeline(transaction=False))"
    )]
    NotInTransaction,
    #[error(
        "append.require_event_id is set: give each event an EVENT_ID, a new UUID that stays the same when the request is sent again"
    )]
    NoEventId,
    #[error("too many appends wait for EXEC on this node")]
    TooManyQueued,
    #[error(
        "strict versioning mode rejects EXPECTED_VERSION {expected}: name the version of the last event, or empty for a new stream"
    )]
    StrictVersioning { expected: ExpectedVersion },
    #[error(
        "partition key must be the same for all events in a stream: expected {expected}, got {got}: say PARTITION_KEY {expected}"
    )]
    OtherPartitionKey { expected: Uuid, got: Uuid },
    /// Any other rule the request breaks, in words.
    #[error("{rule}")]
    Invalid { rule: String },
    #[error(
        "the cursor belongs to a database of {cursor} partitions, this one has {count}: 0 begins anew"
    )]
    OtherDatabase { cursor: usize, count: u16 },
    #[error(
        "this server has database {found}, not {expected}: it was restored, recovered or replaced, so stored versions and sequences may now mean other events"
    )]
    WrongDatabaseId { expected: Uuid, found: Uuid },
    #[error("the cursor belongs to another database: 0 begins anew")]
    ForeignCursor,
    #[error(
        "the cursor is not as it was given out: send it back letter by letter, or begin anew with 0"
    )]
    ChangedCursor,
    #[error(
        "the cursor goes on from sequence {next} of partition {partition}, which ends before {end}: this database is an earlier copy of the one that gave it out. 0 begins anew"
    )]
    CursorAhead { partition: String, next: u64, end: u64 },
    #[error(
        "the cursor is from before this database was restored, and has seen events that it lacks: undo what came of them, and go on from {back}"
    )]
    CursorUndone { back: String },
    #[error(
        "channel {channel} begins with event {next}, but the next one will be {end}: it would pass over those in between; say from={end} or less"
    )]
    ChannelAhead { channel: Quoted, next: u64, end: u64 },
    #[error(
        "too many subscriptions on this connection: the limit is {limit}; EUNSUB ends one, and one ESUB or EPSUB takes many sources"
    )]
    TooManySubscriptions { limit: usize },
    #[error("cursor {cursor} is behind the acknowledged cursor {acknowledged}")]
    CursorBehind { cursor: u64, acknowledged: u64 },
    #[error("cursor {cursor} was not sent yet: {}", describe_last(*.last_sent))]
    CursorNotSent { cursor: u64, last_sent: Option<u64> },
    #[error("subscription not found: it ended, or another connection made it")]
    NoSuchSubscription,
    #[error(
        "too many appends in flight for partition {partition}: nothing was written, try again a little later"
    )]
    TooManyAppends { partition: PartitionId },
    #[error("a later append to partition {partition} came first: nothing was written, try again")]
    Outrun { partition: PartitionId },
    #[error(
        "the logs did not stand still for a moment: try again; ECLUSTER STATUS shows the nodes"
    )]
    NoMoment,
    #[error("server is shutting down")]
    ShuttingDown,
    #[error(
        "partition unavailable: too few of its nodes answer, and nothing was written; ECLUSTER STATUS shows the nodes"
    )]
    PartitionUnavailable,
    #[error(
        "write operation timed out, its outcome is unknown: send it again with the same EVENT_ID, and it is stored once"
    )]
    OutcomeUnknown,
    #[error(
        "disk is nearly full: {free_bytes} bytes free, {needed_bytes} needed; appends are refused"
    )]
    DiskNearlyFull { free_bytes: u64, needed_bytes: u64 },
    #[error(
        "files may not grow further: raise the limit of file sizes (ulimit -f) and restart; appends are refused"
    )]
    FileLimit,
    #[error("read error: {cause}")]
    Read { cause: String },
    #[error(
        "bucket {bucket} is read-only after a disk error: {cause}; nothing was written. Look at the disk, then start the server again"
    )]
    BucketReadOnly { bucket: u16, cause: String },
}

/// The event that has an id which somebody wants to use again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstEvent {
    /// What is different now; nothing if it is the rest of the transaction.
    pub differs: Vec<&'static str>,
    /// Its stream.
    pub stream_id: Quoted,
    /// Its place there.
    pub stream_version: u64,
    /// Its place in the partition.
    pub partition_sequence: u64,
}

impl Refusal {
    /// The code that goes before the text.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NoPasswordConfigured
            | Self::SubscriberMode { .. }
            | Self::NoClusterSupport
            | Self::NoSuchClient
            | Self::TooManyClients
            | Self::NestedMulti
            | Self::WithoutMulti { .. }
            | Self::NoWatch
            | Self::StrayPattern { .. }
            | Self::PatternOption { .. }
            | Self::UsersUnchanged { .. }
            | Self::NoSuchCategory { .. }
            | Self::NoSuchUser { .. }
            | Self::NoSuchCommand { .. }
            | Self::Internal { .. } => ErrorCode::Err,
            Self::Discarded | Self::DiscardedFor { .. } => ErrorCode::ExecAbort,
            Self::CommandDenied { .. }
            | Self::StreamDenied { .. }
            | Self::StreamsDenied { .. }
            | Self::EventDenied { .. } => ErrorCode::NoPerm,
            Self::WrongLogin => ErrorCode::WrongPass,
            Self::NotLoggedIn | Self::HelloNotLoggedIn => ErrorCode::NoAuth,
            Self::WrongVersion { .. } => ErrorCode::WrongVer,
            Self::DuplicateEvent { .. } | Self::RepeatedEvent { .. } => ErrorCode::DupEvent,
            Self::NoSuchPartition(_)
            | Self::TransactionTooLarge { .. }
            | Self::TooManyEvents { .. }
            | Self::NotInTransaction
            | Self::NoEventId
            | Self::StrictVersioning { .. }
            | Self::OtherPartitionKey { .. }
            | Self::Invalid { .. }
            | Self::OtherDatabase { .. }
            | Self::WrongDatabaseId { .. }
            | Self::ForeignCursor
            | Self::ChangedCursor
            | Self::CursorAhead { .. }
            | Self::CursorUndone { .. }
            | Self::ChannelAhead { .. }
            | Self::TooManySubscriptions { .. }
            | Self::CursorBehind { .. }
            | Self::CursorNotSent { .. } => ErrorCode::InvalidArg,
            Self::NoSuchSubscription => ErrorCode::NotFound,
            Self::TooManyAppends { .. }
            | Self::TooManyQueued
            | Self::Outrun { .. }
            | Self::NoMoment
            | Self::ShuttingDown => ErrorCode::TryAgain,
            Self::PartitionUnavailable => ErrorCode::ClusterDown,
            Self::OutcomeUnknown => ErrorCode::Timeout,
            Self::DiskNearlyFull { .. } | Self::FileLimit => ErrorCode::MisConf,
            Self::Read { .. } => ErrorCode::ReadErr,
            Self::BucketReadOnly { .. } => ErrorCode::WriteErr,
        }
    }

    /// Writes the error reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.error(self.code(), &self.to_string());
    }
}

fn describe_first(first: Option<&FirstEvent>) -> String {
    let Some(FirstEvent { differs, stream_id, stream_version, partition_sequence }) = first else {
        return String::new();
    };
    let what = match differs.as_slice() {
        [] => "the rest of its transaction".to_owned(),
        differs => differs.join(", "),
    };
    format!(
        ", version {stream_version} of stream {stream_id}, sequence {partition_sequence}: {what} differs. A retry sends the \
         same again; something new needs an id of its own"
    )
}

fn describe_last(cursor: Option<u64>) -> String {
    match cursor {
        Some(cursor) => format!("the last cursor sent is {cursor}"),
        None => "none was sent yet".to_owned(),
    }
}

#[cfg(test)]
mod tests;

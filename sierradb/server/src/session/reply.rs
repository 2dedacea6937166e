//! A pending reply, kept as a value and encoded when it is next in order.

use bytes::{Bytes, BytesMut};
use sierradb::{AppendResult, EventRecord, EventRef, Sources};
use sierradb_net::{Dialect, Encoder};
use sierradb_protocol::command::{CommandQuery, Spec};
use sierradb_protocol::reply::{
    Appended, AppendedEvent, EventFields, MultiAppended, Written, write_command_reply, write_help,
    write_position,
};
use sierradb_protocol::{ErrorCode, FieldList, Sink, StreamId, Value};
use uuid::Uuid;

use crate::handler::meter::{Long, Postponed};
use crate::memory::filters::HeldSearch;
use crate::metrics::Ended;
use crate::pubsub::Form;
use crate::subscription::window::Window;

/// Event times are kept in nanoseconds and shown in milliseconds.
const NANOS_PER_MILLI: u64 = 1_000_000;

/// What a request is answered with.
#[derive(Debug)]
pub(crate) enum Reply {
    /// A word such as `OK`.
    Word(&'static str),
    /// Anything small.
    Tree(Value),
    /// A command that ran and failed.
    Failed(ErrorCode, String),
    /// A request that was not run.
    Rejected(ErrorCode, String),
    /// EAPPEND was stored.
    Appended(AppendResult),
    /// EMAPPEND was stored; the stream ids as the client wrote them, in order.
    AppendedMany(AppendResult, Box<[StreamId]>),
    /// EWRITE was stored; its stream ids, in order.
    Written(AppendResult, Box<[StreamId]>),
    /// A long reply to EMAPPEND or EWRITE that is already encoded.
    AppendedLong(Box<(AppendResult, BytesMut)>),
    /// EXEC: where its events stand, if it has some, and how each command is answered.
    Executed(Option<AppendResult>, Vec<Part>),
    /// The command waits for EXEC.
    Queued,
    /// EGET.
    Event(Option<Box<EventRecord>>),
    /// ESCAN, EPSCAN: one value in the dialect of its request.
    Encoded(BytesMut),
    /// The same where it is long.
    Long(Box<Long>),
    /// A read that found no memory for its reply; never written.
    Postponed(Postponed),
    /// ESVER, EPSEQ.
    Position(Option<u64>),
    /// ESUB, EPSUB: the session answers with the id once the subscription is entered.
    Subscribed(Box<Prepared>),
    /// SUBSCRIBE, UNSUBSCRIBE: a frame for each channel, then those that are new begin.
    Joined(Vec<Value>, Vec<Prepared>),
    /// COMMAND.
    Commands(CommandQuery),
    /// Help of this command.
    Help(&'static str),
}

/// How an append is answered once it is stored.
#[derive(Debug)]
pub(crate) enum Answer {
    /// As EAPPEND.
    One,
    /// As EMAPPEND; the stream ids as the client wrote them, in order.
    Many(Box<[StreamId]>),
    /// As EWRITE; its stream ids, in order.
    Written(Box<[StreamId]>),
    /// As EXEC.
    Parts(Vec<Part>),
    /// It was none, and has run.
    Ready(Box<Reply>),
}

/// One command of a transaction.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) command: &'static Spec,
    pub(crate) answer: Answer,
}

/// A subscription that is about to begin.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) id: Uuid,
    pub(crate) sources: Sources,
    /// Its filter, if it has one.
    pub(crate) search: Option<HeldSearch>,
    pub(crate) window: Window,
    pub(crate) form: Form,
}

impl Reply {
    /// `+OK`.
    pub(crate) const OK: Self = Self::Word("OK");

    /// EMAPPEND was stored; `streams` are its stream ids, in order.
    pub(crate) fn appended_long(result: AppendResult, streams: &[StreamId], to: Dialect) -> Self {
        let mut bytes = BytesMut::new();
        many(&result, 0, streams).write_to(&mut Encoder::new(&mut bytes, to));
        Self::AppendedLong(Box::new((result, bytes)))
    }

    /// As [`Reply::appended_long`], for EWRITE.
    pub(crate) fn written_long(result: AppendResult, streams: &[StreamId], to: Dialect) -> Self {
        let mut bytes = BytesMut::new();
        written(&result, streams).write_to(&mut Encoder::new(&mut bytes, to));
        Self::AppendedLong(Box::new((result, bytes)))
    }

    /// A bulk string.
    pub(crate) fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Tree(Value::Bulk(bytes.into()))
    }

    /// A number.
    pub(crate) fn integer(number: u64) -> Self {
        Self::Tree(Value::Integer(i64::try_from(number).unwrap_or(i64::MAX)))
    }

    /// How the request ended, for counters.
    pub(crate) fn ended(&self) -> Ended {
        match self {
            Self::Failed(code, _) => Ended::Failed(*code),
            Self::Rejected(code, _) => Ended::Rejected(*code),
            _ => Ended::Well,
        }
    }

    /// Bytes of event data it holds in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        match self {
            Self::Event(Some(event)) => event.data_len(),
            Self::Encoded(bytes) => bytes.len(),
            Self::Long(long) => long.bytes.len(),
            Self::AppendedLong(appended) => appended.1.len(),
            _ => 0,
        }
    }

    /// Writes it: one value. A long one is taken out of it rather than copied, so this is done once.
    pub(crate) fn write(&mut self, sink: &mut Encoder<'_>) {
        match self {
            Self::Encoded(bytes) => sink.encoded(std::mem::take(bytes)),
            Self::Long(long) => sink.encoded(std::mem::take(&mut long.bytes)),
            Self::AppendedLong(appended) => sink.encoded(std::mem::take(&mut appended.1)),
            Self::Postponed(_) => unreachable!("it is carried out before its turn to be written"),
            Self::Word(word) => sink.word(word),
            Self::Tree(value) => value.write_to(sink),
            Self::Failed(code, text) | Self::Rejected(code, text) => sink.error(*code, text),
            Self::Appended(result) => write_appended(sink, result, 0),
            Self::AppendedMany(result, streams) => many(result, 0, streams).write_to(sink),
            Self::Written(result, streams) => written(result, streams).write_to(sink),
            Self::Executed(result, parts) => write_parts(sink, result.as_ref(), parts),
            Self::Queued => sink.word("QUEUED"),
            Self::Event(Some(event)) => write_record(sink, event, None),
            Self::Event(None) => sink.null(),
            Self::Position(position) => write_position(sink, *position),
            Self::Subscribed(prepared) => sink.uuid(prepared.id),
            Self::Joined(frames, _) => frames.iter().for_each(|frame| frame.write_to(sink)),
            Self::Commands(query) => write_command_reply(sink, query),
            Self::Help(command) => write_help(sink, command),
        }
    }
}

impl From<sierradb_protocol::Refusal> for Reply {
    fn from(refusal: sierradb_protocol::Refusal) -> Self {
        Self::Failed(refusal.code(), refusal.to_string())
    }
}

/// Writes the map of an event, or its `row` of selected fields.
pub(crate) fn write_record(sink: &mut Encoder<'_>, event: &EventRecord, row: Option<FieldList>) {
    match (row, event.is_erased()) {
        (None, false) => fields(event).write_tagged(event.tags(), sink),
        (None, true) => fields(event).write_erased(sink),
        (Some(row), false) => fields(event).write_row(row, event.tags(), sink),
        (Some(row), true) => fields(event).write_erased_row(row, sink),
    }
}

/// An event as the wire shows it.
pub(crate) fn fields(event: &EventRecord) -> EventFields<'_> {
    EventFields {
        event_id: event.event_id,
        partition_key: event.partition_key,
        partition_id: event.partition_id,
        transaction_id: event.transaction_id,
        partition_sequence: event.partition_sequence,
        stream_version: event.stream_version,
        timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
        stream_id: &event.stream_id,
        event_name: &event.event_name,
        metadata: &event.metadata,
        payload: &event.payload,
    }
}

/// The same of one that is only looked at.
pub(crate) fn fields_in_place<'a>(event: &EventRef<'a>) -> EventFields<'a> {
    EventFields {
        event_id: event.event_id,
        partition_key: event.partition_key,
        partition_id: event.partition_id,
        transaction_id: event.transaction_id,
        partition_sequence: event.partition_sequence,
        stream_version: event.stream_version,
        timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
        stream_id: event.stream_id,
        event_name: event.event_name,
        metadata: event.metadata,
        payload: event.payload,
    }
}

/// The commands of a transaction, each with its events.
fn write_parts(sink: &mut Encoder<'_>, result: Option<&AppendResult>, parts: &mut [Part]) {
    sink.array(parts.len());
    let mut first = 0;
    for part in parts {
        match (&mut part.answer, result) {
            (Answer::One, Some(result)) => {
                write_appended(sink, result, first);
                first += 1;
            }
            (Answer::Many(streams), Some(result)) => {
                many(result, first, streams).write_to(sink);
                first += streams.len();
            }
            (Answer::Ready(reply), _) => reply.write(sink),
            (Answer::One | Answer::Many(_) | Answer::Written(_) | Answer::Parts(_), _) => {
                unreachable!("appends have a result, and transactions do not nest")
            }
        }
    }
}

/// Event number `at` of a transaction, as EAPPEND answers.
fn write_appended<S: Sink>(sink: &mut S, result: &AppendResult, at: usize) {
    // An answered append has an event: a transaction without any is never made.
    let Some(event) = result.events.get(at) else { return sink.null() };
    let appended = Appended {
        event_id: event.event_id,
        partition_key: result.partition_key,
        partition_id: result.partition_id,
        partition_sequence: result.first_partition_sequence + to_u64(at),
        stream_version: event.stream_version,
        timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
    };
    appended.write_to(sink);
}

/// Events of a transaction from number `at` on, as EMAPPEND answers.
fn many(result: &AppendResult, at: usize, streams: &[StreamId]) -> MultiAppended {
    let first_partition_sequence = result.first_partition_sequence + to_u64(at);
    let events =
        result.events.iter().skip(at).zip(streams).map(|(event, stream_id)| AppendedEvent {
            event_id: event.event_id,
            stream_id: stream_id.clone(),
            stream_version: event.stream_version,
            timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
        });
    MultiAppended {
        partition_key: result.partition_key,
        partition_id: result.partition_id,
        first_partition_sequence,
        last_partition_sequence: first_partition_sequence + to_u64(streams.len()).saturating_sub(1),
        events: events.collect(),
    }
}

/// The reply to EWRITE.
fn written(result: &AppendResult, streams: &[StreamId]) -> Written {
    Written::new(many(result, 0, streams), result.duplicate)
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

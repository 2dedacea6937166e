//! Parses a server's replies and passes them to the checkers.

use sierradb_protocol::reply::{
    Appended, Event, FoundEvents, Frame, MultiAppended, ReplyError, StreamInfo, TaggedBatch,
    TaggedEvent, read_frame_erased, read_frame_tags, read_position,
};
use sierradb_protocol::{Cursor, ErrorCode, Value};
use uuid::Uuid;

use super::judge::{Attempt, Scan};
use super::stage::Stage;
use crate::config::Trouble;
use crate::history::{Acked, Failure, Seen, StreamKey};
use crate::oracle::times::Searched;
use crate::violation::{Checked, Violation};

/// A request that awaits its reply, with the context needed to check that reply.
#[derive(Debug)]
pub enum Awaited {
    /// HELLO 3.
    Hello,
    /// `ESUB` or `EPSUB`, with the index of the subscription in the client's `followers`.
    Subscription(usize),
    /// EACK.
    Acknowledgement,
    /// `EUNSUB`, with the index of the subscription in the client's `followers`.
    End(usize),
    /// EAPPEND or EMAPPEND.
    Append {
        /// The ledger's record of this append attempt.
        attempt: Attempt,
        /// Partition of the transaction.
        partition: u16,
        /// The commands used for the append.
        shape: Shape,
    },
    /// `MULTI`, or a command queued after it.
    Queued,
    /// EGET.
    Event {
        /// Event id.
        id: u128,
        /// The event's partition, if the event was known to be stored.
        pinned: Option<u16>,
    },
    /// ESCAN.
    Stream(Scan),
    /// EPSCAN.
    Partition(Scan),
    /// EREAD of one partition.
    Pull(Scan),
    /// `ESVER`, with the stream length observed before the request.
    StreamVersion(StreamKey, u64),
    /// `EPSEQ`, with the partition length observed before the request.
    PartitionSequence(u16, u64),
    /// `EALL` from this cursor.
    EventPage(Cursor),
    /// `ESTREAMS` from this cursor.
    StreamPage(Cursor),
    /// `ESEEK` or `EPSEEK`, with the requested time and the length observed before the request.
    Found(Searched, (u64, u64)),
    /// `ESINFO`, with the stream length observed before the request.
    Description(StreamKey, u64),
    /// PING.
    Pong,
}

impl Awaited {
    /// Returns whether this is the subscribe request for the client's subscription with index `of`.
    pub fn is_channel(&self, of: usize) -> bool {
        matches!(self, Self::Subscription(at) if *at == of)
    }
}

/// The commands used for an append, which determine the format of the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// EAPPEND.
    Single,
    /// EMAPPEND.
    Several,
    /// EAPPENDs between MULTI and EXEC.
    Queued,
}

/// Nanoseconds per millisecond.
const MS: u64 = 1_000_000;

/// Parses the subscription id from a reply to `ESUB` or `EPSUB`.
pub fn subscription_id(value: &Value) -> Option<Uuid> {
    match value {
        Value::Simple(text) => text.parse().ok(),
        Value::Bulk(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
        _ => None,
    }
}

/// Converts a protocol event to the checkers' representation.
pub fn seen(event: &TaggedEvent) -> Seen {
    Seen {
        id: event.event_id.as_u128(),
        partition: event.partition_id.get(),
        sequence: event.partition_sequence,
        version: event.stream_version,
        partition_key: event.partition_key.as_u128(),
        transaction_id: Some(event.transaction_id.as_u128()),
        timestamp_ns: event.timestamp_ms * MS,
        stream: event.stream_id.clone(),
        name: event.event_name.clone(),
        metadata: event.metadata.clone(),
        payload: event.payload.clone(),
        tags: event.tags.clone(),
        is_erased: event.is_erased,
    }
}

/// Returns the event in a subscription frame, or `None` for other kinds of frame.
///
/// # Errors
/// Fails if the frame is malformed.
pub fn pushed(frame: &Value) -> Checked<Option<Seen>> {
    let fault = unreadable(frame);
    let Frame::Event { event, .. } = Frame::read(frame).map_err(fault)? else { return Ok(None) };
    Ok(Some(framed(*event, frame)?))
}

/// Converts a pushed event for the checkers, adding the tags and the erased flag, which [`Frame`] does not parse.
pub(crate) fn framed(event: Event, frame: &Value) -> Checked<Seen> {
    let fault = unreadable(frame);
    let event = TaggedEvent::new(event, read_frame_tags(frame).map_err(fault)?);
    Ok(Seen { is_erased: read_frame_erased(frame).map_err(fault)?, ..seen(&event) })
}

/// Returns a function that converts a parse error into a violation. It formats `value` lazily, because most replies are
/// valid.
pub(crate) fn unreadable(value: &Value) -> impl Fn(ReplyError) -> Violation + Copy {
    move |error| Violation::new("wire", "reply", format!("{error}: {:.300}", format!("{value:?}")))
}

/// Checks the reply to one request.
///
/// # Errors
/// Fails if the reply violates a guarantee.
pub fn take(stage: &Stage, client: usize, awaited: Awaited, value: &Value) -> Checked {
    let world = &stage.world;
    let fault = unreadable(value);
    if let Value::Error { code, text } = value {
        return refused(stage, client, awaited, *code, text);
    }
    match awaited {
        Awaited::Append { attempt, partition, shape } => {
            let attempt = Attempt { boot: world.disks.boots(), ..attempt };
            let is_duplicate = world.ledger.borrow().op(attempt.op).attempts > 1;
            let (answered, acked) = match shape {
                Shape::Single => single(&Appended::read(value).map_err(fault)?, is_duplicate),
                Shape::Several => multi(&MultiAppended::read(value).map_err(fault)?, is_duplicate),
                Shape::Queued => executed(value, is_duplicate)?,
            };
            crate::violation::require(answered == partition, "acked", "partition", || {
                format!("submission {} went to partition {answered}, not {partition}", attempt.op)
            })?;
            let (op, first) = (attempt.op as u64, acked.sequences.start);
            stage.note(
                client,
                "op.ack",
                &[("op", op), ("p", u64::from(partition)), ("seq", first)],
            );
            stage.acks.set(stage.acks.get() + 1);
            // Skip the order check for retries, and for a disk that lies about fsync, where a sequence number may be
            // assigned twice.
            if !is_duplicate && world.trouble != Trouble::Lying {
                stage.in_order(client, partition, first)?;
            }
            world.appended(attempt, partition, &acked)
        }
        Awaited::Event { id, pinned } => {
            let found = (*value != Value::Null).then(|| TaggedEvent::read(value));
            let found = found.transpose().map_err(fault)?.as_ref().map(seen);
            world.looked_up(id, pinned.is_some(), found.as_ref())
        }
        Awaited::Stream(scan) => {
            let (events, has_more) = batch(value, scan.is_backward)?;
            world.stream_scanned(&scan, &events, has_more).map(drop)
        }
        Awaited::Partition(mut scan) => {
            // Pipelined requests must behave as if they ran sequentially, so the scan must see the client's earlier
            // appends.
            let own = stage.own_end(client, scan.partition);
            scan.floor = scan.floor.max(scan.last.map_or(own, |last| own.min(last + 1)));
            let (events, has_more) = batch(value, scan.is_backward)?;
            world.partition_scanned(&scan, &events, has_more).map(drop)
        }
        Awaited::Pull(scan) => {
            let pulled = FoundEvents::read(value).map_err(fault)?;
            let events: Vec<_> = pulled.events.iter().map(seen).collect();
            // The server chooses the batch size, so only an empty batch marks the end.
            let end = world.partition_scanned(&scan, &events, !events.is_empty())?;
            let next = pulled.next.first().map(|(_, next)| *next);
            let end = world.pass_trimmed(scan.partition, end, next.unwrap_or(end))?;
            crate::violation::require(next == Some(end), "wire", "position", || {
                format!("{}: the read ended at {end}, but its cursor is {next:?}", scan.what)
            })
        }
        Awaited::StreamVersion(stream, floor) => {
            let next = read_position(value).map_err(fault)?.map_or(0, |last| last + 1);
            world.stream_ends(&stream, next, floor)
        }
        Awaited::PartitionSequence(partition, floor) => {
            let next = read_position(value).map_err(fault)?.map_or(0, |last| last + 1);
            world.partition_ends(partition, next, floor.max(stage.own_end(client, partition)))
        }
        Awaited::Found(searched, (time_ms, floor)) => {
            let found = read_position(value).map_err(fault)?;
            world.sought(&searched, time_ms, floor, found, |_| Some(true))
        }
        Awaited::Description(stream, floor) => {
            let info = StreamInfo::read(value).map_err(fault)?;
            world.described(&stream, info.as_ref(), floor)
        }
        Awaited::EventPage(_) | Awaited::StreamPage(_) => Ok(()), // checked by the session
        Awaited::Acknowledgement => simple(value, "OK"),
        Awaited::Queued => simple(value, "OK").or_else(|_| simple(value, "QUEUED")),
        Awaited::Pong => simple(value, "PONG"),
        Awaited::Hello | Awaited::Subscription(_) | Awaited::End(_) => Ok(()),
    }
}

/// Parses a scan reply into its events in ascending order and its `has_more` flag. `is_backward` is true for a reverse
/// scan.
///
/// # Errors
/// Fails if `value` is not a scan reply.
pub fn batch(value: &Value, is_backward: bool) -> Checked<(Vec<Seen>, bool)> {
    let batch = TaggedBatch::read(value).map_err(unreadable(value))?;
    let mut events: Vec<_> = batch.events.iter().map(seen).collect();
    if is_backward {
        events.reverse();
    }
    Ok((events, batch.has_more))
}

fn simple(value: &Value, expected: &str) -> Checked {
    let is_right = matches!(value, Value::Simple(text) if text == expected);
    crate::violation::require(is_right, "wire", "reply", || format!("{value:?}, not {expected}"))
}

fn single(answer: &Appended, is_duplicate: bool) -> (u16, Acked) {
    let sequence = answer.partition_sequence;
    let event = (answer.event_id.as_u128(), answer.stream_version, answer.timestamp_ms * MS);
    let acked = Acked { sequences: sequence..sequence + 1, events: vec![event], is_duplicate };
    (answer.partition_id.get(), acked)
}

/// Returns the partition and the acknowledged events from a reply to `EMAPPEND` or `EWRITE`.
pub(crate) fn multi(answer: &MultiAppended, is_duplicate: bool) -> (u16, Acked) {
    let event = |it: &sierradb_protocol::reply::AppendedEvent| {
        (it.event_id.as_u128(), it.stream_version, it.timestamp_ms * MS)
    };
    let acked = Acked {
        sequences: answer.first_partition_sequence..answer.last_partition_sequence + 1,
        events: answer.events.iter().map(event).collect(),
        is_duplicate,
    };
    (answer.partition_id.get(), acked)
}

/// Combines the per-event replies of an `EXEC`, and checks that their sequences are consecutive.
fn executed(value: &Value, is_duplicate: bool) -> Checked<(u16, Acked)> {
    let fault = unreadable(value);
    let items = value.items().map_err(fault)?;
    let events = items.iter().map(Appended::read).collect::<Result<Vec<_>, _>>().map_err(fault)?;
    let Some(first) = events.first() else {
        return Err(Violation::new("wire", "reply", "EXEC stored nothing".to_owned()));
    };
    let (partition, mut acked) = single(first, is_duplicate);
    for event in events.iter().skip(1) {
        let (_, one) = single(event, is_duplicate);
        crate::violation::require(
            one.sequences.start == acked.sequences.end,
            "atomic",
            "exec",
            || format!("a transaction's events are not adjacent: {events:?}"),
        )?;
        acked.sequences.end = one.sequences.end;
        acked.events.extend(one.events);
    }
    Ok((partition, acked))
}

fn refused(stage: &Stage, client: usize, awaited: Awaited, code: ErrorCode, text: &str) -> Checked {
    let world = &stage.world;
    let unexpected = |awaited: &Awaited| {
        let detail = format!("{awaited:?} failed with {code:?} {text}");
        Err(Violation::new("wire", "unexpected-error", detail))
    };
    match &awaited {
        Awaited::Append { attempt, .. } => {
            let attempt = Attempt { boot: world.disks.boots(), ..*attempt };
            let Some(failure) = failure(code, text) else { return unexpected(&awaited) };
            stage.note(client, "op.fail", &[("op", attempt.op as u64), ("code", code as u64)]);
            world.refused(attempt, &failure, text)
        }
        // A stopping server rejects requests that it has not started, and a cluster may temporarily have no leader.
        _ if matches!(code, ErrorCode::TryAgain | ErrorCode::ClusterDown) => Ok(()),
        Awaited::Event { pinned, .. } if code == ErrorCode::ReadErr => {
            world.read_failed(pinned.map(|partition| partition % world.buckets), text)
        }
        Awaited::Stream(Scan { partition, .. })
        | Awaited::Partition(Scan { partition, .. })
        | Awaited::Pull(Scan { partition, .. })
        | Awaited::StreamVersion((partition, _), _)
        | Awaited::PartitionSequence(partition, _)
        | Awaited::Description((partition, _), _)
            if code == ErrorCode::ReadErr =>
        {
            world.read_failed(Some(partition % world.buckets), text)
        }
        Awaited::Found(searched, _) if code == ErrorCode::ReadErr => {
            world.read_failed(Some(searched.partition() % world.buckets), text)
        }
        Awaited::EventPage(_) | Awaited::StreamPage(_) if code == ErrorCode::ReadErr => {
            world.read_failed(None, text)
        }
        // Ignore these queuing errors here. They are checked when `EXEC` reports them again.
        Awaited::Queued if text.starts_with("too many appends wait") => Ok(()),
        Awaited::Queued if text.starts_with("transaction of") => Ok(()),
        // The subscription may have ended meanwhile.
        Awaited::Acknowledgement if code == ErrorCode::NotFound => Ok(()),
        _ => unexpected(&awaited),
    }
}

/// Classifies an error reply to an append. Returns `None` for errors that an append must not get.
pub(crate) fn failure(code: ErrorCode, text: &str) -> Option<Failure> {
    Some(match code {
        ErrorCode::WrongVer => {
            let (_, rest) = text.split_once("current stream version is ")?;
            let (version, rest) = rest.split_once(' ')?;
            let (_, stream) = rest.rsplit_once("stream id ")?;
            let next = if version == "empty" { 0 } else { version.parse::<u64>().ok()? + 1 };
            Failure::WrongVersion { stream: stream.to_owned(), next }
        }
        ErrorCode::DupEvent => Failure::Duplicate,
        ErrorCode::InvalidArg if text.starts_with("partition key must") => Failure::KeyMismatch,
        ErrorCode::InvalidArg if text.starts_with("transaction of") => Failure::TooLarge,
        ErrorCode::ExecAbort if text.contains("because of: transaction of") => Failure::TooLarge,
        ErrorCode::ExecAbort if text.contains("because of: too many appends") => Failure::Busy,
        ErrorCode::TryAgain | ErrorCode::ClusterDown => Failure::Busy,
        ErrorCode::MisConf | ErrorCode::WriteErr => Failure::Unavailable,
        ErrorCode::ReadErr => Failure::Unreadable,
        ErrorCode::Timeout => Failure::Unknown,
        ErrorCode::Err
        | ErrorCode::NoProto
        | ErrorCode::NoAuth
        | ErrorCode::WrongPass
        | ErrorCode::InvalidArg
        | ErrorCode::NotFound
        | ErrorCode::ExecAbort
        | ErrorCode::NoPerm => return None,
    })
}

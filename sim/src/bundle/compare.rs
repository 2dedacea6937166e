//! Compares a reply of the replay with what the request log says about the original reply.

use std::fmt::Debug;

use sierradb_protocol::Value;
use sierradb_protocol::reply::{Appended, Event, Fields, MultiAppended};
use sierradb_server::limits::OP_LOG_REPLY_VALUES;
use uuid::Uuid;

use super::connection::Exchange;
use super::record::{EventPosition, RecordedRequest};

/// What a reply has in common with the record. The record never has the whole reply.
pub(super) enum ReplyMatch {
    /// The record has only the outcome, and that is the same.
    Outcome,
    /// The recorded positions or sizes are the same too.
    Details,
}

/// Compares the reply with the record. The error describes the first difference.
pub(super) fn compare_reply(
    op: &RecordedRequest,
    exchange: &Exchange,
) -> Result<ReplyMatch, String> {
    let reply = &exchange.reply;
    require_equal("the outcome", op.outcome.as_str(), exchange.outcome())?;
    if op.sequence.is_some() {
        let places: Vec<_> = acked_events(reply).into_iter().map(|(_, place)| place).collect();
        require_equal("the partition", op.partition, places.first().map(|it| it.partition))?;
        require_equal("the sequence", op.sequence, places.first().map(|it| it.sequence))?;
        let versions: Vec<_> = places.iter().map(|it| it.version).collect();
        require_equal("the list of versions", &op.versions, &versions)?;
    } else if let Some(found) = &op.found {
        let place = Event::read(reply).ok().map(|it| EventPosition {
            partition: it.partition_id.get(),
            sequence: it.partition_sequence,
            version: it.stream_version,
        });
        require_equal("the event", found.first(), place.as_ref())?;
    } else if let Some(position) = op.position {
        require_equal("the position", position, reply.number().ok())?;
    } else if let Some(len) = op.reply_len.filter(|_| op.resp.is_some()) {
        // Each server numbers its deliveries in its own way.
        let own = Fields::of(reply).and_then(|it| it.get("delivery")?.number::<u64>()).ok();
        let recorded = op.delivery().map(|(it, _)| it.number);
        let numbers =
            leading_numbers(reply).map(|it| recorded.filter(|_| Some(it) == own).unwrap_or(it));
        require_equal("the start of the reply", &op.numbers, &numbers.collect())?;
        require_equal("the length of the reply", len, exchange.reply_len)?;
    } else {
        return Ok(ReplyMatch::Outcome);
    }
    Ok(ReplyMatch::Details)
}

/// Returns the ids and places of the events that the reply to an append or to `EXEC` acknowledges.
pub(super) fn acked_events(reply: &Value) -> Vec<(Uuid, EventPosition)> {
    if let Ok(many) = MultiAppended::read(reply) {
        let (partition, events) =
            (many.partition_id.get(), (many.first_partition_sequence..).zip(many.events));
        let place = |sequence, version| EventPosition { partition, sequence, version };
        events.map(|(sequence, it)| (it.event_id, place(sequence, it.stream_version))).collect()
    } else if let Ok(one) = Appended::read(reply) {
        let (partition, sequence) = (one.partition_id.get(), one.partition_sequence);
        vec![(one.event_id, EventPosition { partition, sequence, version: one.stream_version })]
    } else {
        reply.items().unwrap_or_default().iter().flat_map(acked_events).collect()
    }
}

/// Returns the integers that the request log has in its field `numbers`.
fn leading_numbers(reply: &Value) -> impl Iterator<Item = u64> {
    let values: Vec<&Value> = match reply {
        Value::Map(entries) => entries.iter().flat_map(|(key, value)| [key, value]).collect(),
        Value::Array(items) => items.iter().collect(),
        other => vec![other],
    };
    // The header of the array or map counts as one value.
    let values = values.into_iter().take(OP_LOG_REPLY_VALUES - 1);
    let scalars = values.take_while(|it| !matches!(it, Value::Map(_) | Value::Array(_)));
    scalars.filter_map(|it| it.number().ok())
}

fn require_equal<T: Debug + PartialEq>(what: &str, recorded: T, replayed: T) -> Result<(), String> {
    if recorded == replayed {
        return Ok(());
    }
    Err(format!("{what} is {recorded:?} in the record and {replayed:?} in the replay"))
}

//! Replaces the values that the original server chose with those of the replay's server: ids, cursors, positions and
//! deliveries.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::command::{
    AllStart, EAll, EGroup, EWrite, GroupCreate, GroupSeek, GroupStart, Properties,
};
use sierradb_protocol::{Command, Cursor, Delivery, GroupName, PartitionId};

use super::checker::ReplayChecker;
use super::compare::acked_events;
use super::connection::Exchange;
use super::record::RecordedRequest;
use crate::oracle::group::Batch;

#[derive(Debug, Default)]
pub(super) struct IdTranslator {
    /// The ids of events and subscriptions, by their recorded text.
    ids: BTreeMap<Bytes, Bytes>,
    /// The recorded `next` and the replay's batch, by group, recorded partition and recorded delivery number.
    deliveries: BTreeMap<(String, PartitionId, u64), (u64, Batch)>,
}

impl IdTranslator {
    /// Returns the request to send, or the reason why there is none.
    pub(super) fn translate_request(
        &self,
        op: &RecordedRequest,
        mut command: Command,
        judge: &ReplayChecker,
    ) -> Result<Command, &'static str> {
        let has_succeeded = op.outcome == "ok";
        match &mut command {
            Command::Hello(it) if has_succeeded => it.database_id = None,
            // The restored events have ids that were derived from the real write id, so this would not be a retry.
            Command::EWrite(it)
                if op.repeated
                    && it.write_id.is_some()
                    && !op.ids.iter().all(|id| self.ids.contains_key(id.as_bytes())) =>
            {
                return Err("repeats a write that is not in the record");
            }
            Command::EWrite(EWrite { after: Some(position), .. })
            | Command::EGroup(
                EGroup::Create(GroupCreate { start: Some(GroupStart::After(position)), .. })
                | EGroup::Seek(GroupSeek { start: Some(GroupStart::After(position)), .. }),
            )
            | Command::EAll(EAll { start: Some(AllStart::Position(position)), .. })
                if has_succeeded =>
            {
                position.time_ns =
                    judge.append_time_ns(position.partition.get(), position.sequence).unwrap_or(0);
            }
            Command::EGroup(
                EGroup::Ack { group, delivery, next }
                | EGroup::Release { group, delivery, next }
                | EGroup::Park { group, delivery, sequence: next, .. },
            ) => self.translate_delivery(op, group, delivery, Some(next))?,
            Command::EGroup(EGroup::Fail { group, delivery, sequence, .. }) => {
                self.translate_delivery(op, group, delivery, sequence.as_mut())?
            }
            _ => {}
        }
        let mut words = command.to_args();
        if let Some(ms) = Properties::of(&command).block_ms {
            // The request is sent at the time of its original reply, when its wait was over.
            let at = words.windows(2).rposition(|it| *it == ["BLOCK", &ms.to_string()]);
            let at = at.map_or(words.len() - 1, |at| at + 1);
            words.splice(at..=at, [Bytes::from_static(b"1")]);
        }
        for word in &mut words {
            let known = self.ids.get(word).cloned();
            if let Some(own) = known.or_else(|| strip_cursor_seal(word).filter(|_| has_succeeded)) {
                *word = own;
            }
        }
        Ok(Command::from_args(&words).unwrap_or(command))
    }

    /// Replaces a recorded delivery, and a sequence in its batch, with those of the replay.
    fn translate_delivery(
        &self,
        op: &RecordedRequest,
        group: &GroupName,
        delivery: &mut Delivery,
        next: Option<&mut u64>,
    ) -> Result<(), &'static str> {
        let Some((end, batch)) =
            self.deliveries.get(&(group.to_string(), delivery.partition, delivery.number))
        else {
            return if op.outcome == "ok" {
                Err("the replay has no such delivery")
            } else {
                Ok(())
            };
        };
        if let Some(next) = next
            && (delivery.partition.get(), *end) != (batch.partition, batch.next)
        {
            *next = similar_position(batch, end.saturating_sub(*next));
        }
        *delivery = Delivery { partition: PartitionId(batch.partition), number: batch.number };
        Ok(())
    }

    /// Pairs the values in a reply with those in the record.
    pub(super) fn record_reply(
        &mut self,
        op: &RecordedRequest,
        exchange: &Exchange,
        judge: &ReplayChecker,
    ) {
        let events = op.ids.iter().zip(acked_events(&exchange.reply).into_iter().map(|(id, _)| id));
        let pairs = events.chain(op.subscription.iter().zip(exchange.reply.uuid()));
        self.ids
            .extend(pairs.map(|(recorded, own)| (recorded.clone().into(), own.to_string().into())));
        if let Command::EGroup(EGroup::Read(read)) = &exchange.command
            && let Some((delivery, next)) = op.delivery()
            && let Ok(Some(batch)) = judge.decode_batch(read, &exchange.reply)
        {
            let key = (read.group.to_string(), delivery.partition, delivery.number);
            self.deliveries.insert(key, (next, batch));
        }
    }
}

/// Returns the sequence that leaves about `left` events of `batch` unfinished. A server is free to deliver the partitions
/// in another order, and the worker then treats its batch as it treated the recorded one.
fn similar_position(batch: &Batch, left: u64) -> u64 {
    let done = batch.events.len().saturating_sub(usize::try_from(left).unwrap_or(usize::MAX));
    batch.events.get(done).map_or(batch.next, |it| it.sequence)
}

/// If `word` is a cursor, returns it without the seal that ties it to the original database.
fn strip_cursor_seal(word: &[u8]) -> Option<Bytes> {
    let mut cursor = Cursor::from_word(word)?;
    cursor.next.pop_if(|last| *last >> 63 == 1)?;
    Some(cursor.to_string().into())
}

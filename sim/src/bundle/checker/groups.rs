//! Drives the model of each consumer group with the successful `EGROUP` requests of a replay.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_protocol::command::{EGroup, FollowFrom, GroupCreate, GroupRead, GroupSeek};
use sierradb_protocol::reply::{EventRow, GroupBatch, GroupInfo, ParkedStream};
use sierradb_protocol::{Delivery, GroupName, PartitionId, PartitionSelector, Value};

use super::ReplayChecker;
use crate::oracle::group::{Batch, GroupModel};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::replies::{parse_violation, to_seen_event};

#[derive(Default)]
pub(super) struct Group {
    model: GroupModel,
    /// The batches by partition and delivery number.
    batches: BTreeMap<(u16, u64), Batch>,
    /// The deliveries that have ended. Repeating their last request has no effect.
    ended: BTreeSet<(u16, u64)>,
    /// Whether the model has lost track of the group, after a violation or a batch whose events are unknown.
    is_lost: bool,
}

impl ReplayChecker {
    pub(super) fn check_group(&mut self, command: &EGroup, reply: &Value) -> Option<CheckResult> {
        let name = command.group()?.to_string();
        let mut group = match (command, self.groups.remove(&name)) {
            (EGroup::Delete(_), _) => return None,
            (EGroup::Create(create), None) => self.new_group(create),
            (_, known) => known?,
        };
        group.model.clock_ms = Some(self.now_ms());
        let checked =
            if group.is_lost { None } else { self.check_group_command(&mut group, command, reply) };
        group.is_lost |= matches!(checked, Some(Err(_)));
        self.groups.insert(name, group);
        checked
    }

    pub(in crate::bundle) fn has_group(&self, name: &GroupName) -> bool {
        self.groups.contains_key(name.as_str())
    }

    /// Returns the names of the groups whose models are up to date.
    pub(in crate::bundle) fn group_names(&self) -> Vec<GroupName> {
        let known = self.groups.iter().filter(|(_, group)| !group.is_lost);
        known.filter_map(|(name, _)| GroupName::new(name).ok()).collect()
    }

    /// Checks from the replies to `EGROUP INFO` and `EGROUP PARKED` that a group has skipped no event.
    pub(in crate::bundle) fn check_group_positions(
        &self,
        name: &GroupName,
        info: &Value,
        parked: &Value,
    ) -> CheckResult {
        let Some(Group { model, .. }) = self.groups.get(name.as_str()) else { return Ok(()) };
        let parked = ParkedStream::read_all(parked).map_err(parse_violation(parked))?;
        let info = GroupInfo::read(info).map_err(parse_violation(info))?;
        info.partitions.iter().try_for_each(|it| {
            model.check_position(&self.disk_log, it.partition.get(), it.next, &parked)
        })
    }

    /// Decodes the reply to `read`. The batch has no events if its rows do not identify them.
    pub(in crate::bundle) fn decode_batch(
        &self,
        read: &GroupRead,
        reply: &Value,
    ) -> CheckResult<Option<Batch>> {
        let batch = |it: Delivery, lane, next, events| {
            let (partition, number) = (it.partition.get(), it.number);
            Batch { lane, partition, number, next, events }
        };
        let Some(fields) = read.fields else {
            let maps = GroupBatch::read(reply).map_err(parse_violation(reply))?;
            return Ok(maps.map(|it| {
                batch(it.delivery, it.lane, it.next, it.events.iter().map(to_seen_event).collect())
            }));
        };
        Ok(GroupBatch::read_rows(reply, fields).map_err(parse_violation(reply))?.map(|rows| {
            let stored = |row: &EventRow| match row.event_id {
                Some(id) => self.stored_event(id),
                None => self
                    .disk_log
                    .events_from(rows.delivery.partition.get(), row.partition_sequence?)
                    .next(),
            };
            let events = rows.events.iter().filter_map(stored).cloned().collect();
            batch(rows.delivery, rows.lane, rows.next, events)
        }))
    }

    fn new_group(&self, create: &GroupCreate) -> Group {
        let mut model = GroupModel::new(create);
        let starts = match create.start {
            Some(start) => model.start_sequences(&self.disk_log, self.partitions, start),
            None => self.start_sequences(&create.from),
        };
        model.on_seek_ok(Some(&starts), create.lanes);
        Group { model, ..Group::default() }
    }

    fn start_sequences(&self, from: &FollowFrom<PartitionSelector>) -> Vec<u64> {
        let start = |partition| {
            let mut entries = from.entries().iter();
            let listed =
                entries.find(|(it, _)| it.resolve(self.partitions) == Ok(PartitionId(partition)));
            let start = listed.map(|it| it.1).or(from.otherwise());
            start.unwrap_or_else(|| self.partition_end(partition))
        };
        (0..self.partitions).map(start).collect()
    }

    fn apply_seek(&self, group: &mut Group, seek: &GroupSeek) {
        let model = &mut group.model;
        model.wanted.filter = seek.resulting_filter(&model.wanted.filter);
        let starts = match seek.start {
            Some(start) => Some(model.start_sequences(&self.disk_log, self.partitions, start)),
            None => seek.from.as_ref().map(|it| self.start_sequences(it)),
        };
        model.on_seek_ok(starts.as_deref(), seek.lanes.unwrap_or(model.lanes));
        // The model does not know the positions that the group keeps, and these requests depend on them.
        group.is_lost = match &seek.from {
            Some(from) => matches!(from, FollowFrom::Map { default: None, .. }),
            None => seek.clears_filter || !seek.filter.is_empty(),
        };
    }

    fn check_group_command(
        &self,
        group: &mut Group,
        command: &EGroup,
        reply: &Value,
    ) -> Option<CheckResult> {
        match command {
            EGroup::Read(read) => {
                group.model.on_read_sent(read.consumer.as_str());
                let batch = self.decode_batch(read, reply).transpose()?;
                group.is_lost = batch.as_ref().is_ok_and(|it| it.events.is_empty());
                (!group.is_lost).then(|| self.check_delivery(group, read, batch?, reply))
            }
            EGroup::Ack { delivery, next, .. }
            | EGroup::Release { delivery, next, .. }
            | EGroup::Park { delivery, sequence: next, .. } => {
                Some(self.check_finish(group, command, *delivery, *next))
            }
            EGroup::Fail { delivery, sequence, reason, .. } => {
                group.model.has_fail_reasons |= reason.is_some();
                Some(self.check_finish(group, command, *delivery, sequence.unwrap_or(0)))
            }
            EGroup::Update(update) => {
                group.model.on_update_sent(update);
                None
            }
            EGroup::Skip { partition, sequence, .. } => {
                let event = self.disk_log.events_from(partition.get(), *sequence).next()?;
                group.model.on_skip_sent(event);
                None
            }
            EGroup::Seek(seek) if !seek.is_dry_run => {
                self.apply_seek(group, seek);
                None
            }
            EGroup::Retry { stream, .. } => {
                let from = stream.as_ref().and_then(|it| it.from_version).unwrap_or(0);
                let stream =
                    stream.as_ref().map(|it| (it.partition.get(), it.stream_id.to_bytes()));
                let number = group.model.on_retry_sent(stream, from);
                group.model.on_retry_ok(number);
                None
            }
            EGroup::Parked(_) => {
                let listed = ParkedStream::read_all(reply).map_err(parse_violation(reply));
                Some(listed.and_then(|it| group.model.check_parked(&it, self.sent_ms)))
            }
            _ => None,
        }
    }

    fn check_delivery(
        &self,
        group: &mut Group,
        read: &GroupRead,
        batch: Batch,
        reply: &Value,
    ) -> CheckResult {
        if let (None, Ok(Some(maps))) = (read.fields, GroupBatch::read(reply)) {
            self.check_events(&maps.events, &group.model.wanted)?;
        }
        group.model.check_delivery(&self.disk_log, &batch, read.consumer.as_str(), self.sent_ms)?;
        group.batches.insert((batch.partition, batch.number), batch);
        Ok(())
    }

    fn check_finish(
        &self,
        group: &mut Group,
        command: &EGroup,
        delivery: Delivery,
        next: u64,
    ) -> CheckResult {
        let Group { model, batches, ended, .. } = group;
        let key = (delivery.partition.get(), delivery.number);
        if ended.contains(&key) {
            return Ok(());
        }
        let batch = batches.get(&key);
        let batch = batch.ok_or_else(|| {
            Violation::new("group", "invented", format!("nobody has received {delivery:?}"))
        })?;
        let ends = !matches!(command, EGroup::Ack { .. }) || next == batch.next;
        ended.extend(ends.then_some(key));
        require(model.on_finish_sent(batch, next, ends), "group", "replaced-accepted", || {
            format!("{delivery:?}")
        })?;
        if let EGroup::Park { .. } = command
            && let Some(event) = batch.events.iter().find(|it| it.sequence == next)
        {
            // The model trusts only parks of an earlier millisecond, but here the order of requests is certain.
            model.on_park_sent(batch, event);
            model.clock_ms = Some(self.now_ms().saturating_sub(1));
            model.on_park_ok(batch);
        }
        model.on_finish_ok(batch, next, self.sent_ms)
    }
}

//! Checks the positions and sums of retention cursors against the log in simulation.

use std::collections::{BTreeMap, BTreeSet};

use sierradb::internal::LoggedEvent;
use sierradb::internal::note::NoteStream;
use sierradb::internal::removal::{Removal, Targets};
use sierradb_io::{Probe, site};

use super::{Leader, Rule, RuleCursor, RuleCursors};

impl RuleCursors {
    /// `notes` is the number of removal records that the cursors reflect.
    pub(in crate::services::removal) fn check_against_log(
        &self,
        probe: &dyn Probe,
        leader: Leader<'_>,
        notes: u64,
    ) {
        let all =
            self.0.iter().flat_map(|(partition, it)| std::iter::repeat(partition.get()).zip(it));
        let has_sum = all.clone().any(|(_, (_, it))| it.bytes > 0);
        let site =
            if has_sum { site!("recompute.retention_sum") } else { site!("recompute.retention") };
        if all.clone().next().is_none() || !leader.is_current() {
            return;
        }
        let Some(log) = LoggedEvent::read_all(probe, site, leader.bucket_id) else { return };
        let Some(visible) = visible_events(&log, notes) else { return };
        for (partition, (rule, cursor)) in all {
            let end =
                log.iter().rfind(|it| it.partition == partition).map_or(0, |it| it.sequence + 1);
            if cursor.unreadable.is_none() && !cursor.is_sum_stale && cursor.measured <= end {
                let events = visible
                    .iter()
                    .filter(|(it, _)| it.partition == partition && rule.covers(&it.stream_id));
                cursor.check_against_log(rule, events.copied());
            }
        }
    }
}

impl RuleCursor {
    fn check_against_log<'a>(
        &self,
        rule: &Rule,
        events: impl Iterator<Item = (&'a LoggedEvent, u64)>,
    ) {
        let (mut bytes, mut counts) = (0, BTreeMap::new());
        for (&LoggedEvent { sequence, ref stream_id, .. }, size) in events {
            assert!(sequence >= self.oldest, "recomputed retention: {rule:?} skipped {sequence}");
            bytes += if sequence < self.measured { size } else { 0 };
            *counts.entry(stream_id).or_insert(0) += u64::from(sequence < self.counted);
        }
        assert_eq!(self.bytes, bytes, "recomputed retention sum of {rule:?}");
        let is_within = counts.values().all(|it| *it <= rule.count.unwrap_or(0));
        assert!(is_within, "recomputed retention: {rule:?} left {counts:?}");
    }
}

/// Returns the events that the first `notes` removal records leave untrimmed, each with its size. Returns `None` if
/// such a record is lost or corrupt.
fn visible_events(log: &[LoggedEvent], notes: u64) -> Option<Vec<(&LoggedEvent, u64)>> {
    let (mut erased, mut trimmed, stream) =
        (BTreeSet::new(), BTreeSet::new(), NoteStream::Removals.id());
    let mut records = log.iter().filter(|it| it.is_note && it.stream_id == stream.as_bytes());
    let places = |it: Targets| std::iter::repeat(it.partition.get()).zip(it.sequences);
    for _ in 0..notes {
        match records.next().and_then(|it| Removal::decode(&it.name, &it.payload))? {
            Removal::Erase(targets) => erased.extend(places(targets)),
            Removal::Trim(targets) => trimmed.extend(places(targets)),
            Removal::Restore(targets) => places(targets).for_each(|it| _ = trimmed.remove(&it)),
            _ => {}
        }
    }
    let size = |it: &LoggedEvent| match erased.contains(&(it.partition, it.sequence)) {
        true => 0,
        false => (it.payload.len() + it.metadata.len()) as u64,
    };
    let events = log.iter().filter(|it| !trimmed.contains(&(it.partition, it.sequence)));
    Some(events.map(|it| (it, size(it))).collect())
}

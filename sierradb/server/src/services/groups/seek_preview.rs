//! `EGROUP SEEK … DRYRUN`: counts the events that a seek would drop or repeat.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use sierradb::{EventRecord, Search};
use sierradb_io::Mono;
use sierradb_protocol::command::GroupSeek;
use sierradb_protocol::reply::SeekPreview;
use sierradb_protocol::{Filter, PartitionId, Refusal};

use super::{GroupRouter, GroupService};
use crate::base::event_view::NANOS_PER_MILLI;

/// How long a preview examines events. All others count as affected, which makes the result an upper bound.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_EVENTS: usize = 1_024;

struct EventCounter<'a> {
    service: &'a GroupService,
    deadline: Mono,
    is_exact: bool,
}

impl GroupRouter<'_> {
    /// Makes the checks of `seek`, and returns what it would do now.
    pub(crate) async fn preview_seek(self, seek: &GroupSeek) -> Result<SeekPreview, Refusal> {
        let Self { service, group, .. } = self;
        let (create, starts) = service.plan_seek(self, seek).await?;
        service.check_limits(&service.definitions.lock_cache(), &create, Some(group))?;
        let (rows, parked) = (self.partition_progress().await?, self.parked_streams().await?);
        let [old, new] =
            [&group.create, &create].map(|it| Search::new(it.filter.clone().without_payload()));
        let deadline = service.io.clock().now() + COUNT_TIMEOUT;
        let mut counter = EventCounter { service, deadline, is_exact: true };
        let mut preview = SeekPreview::default();
        for ((row, lanes), start) in rows.into_iter().zip(starts) {
            let parks = parked.iter().filter(|it| it.partition == row.partition);
            let parks: BTreeMap<_, _> =
                parks.map(|it| (&*it.stream_id, it.partition_sequence)).collect();
            preview.unparked += row.parked;
            // The list of parked streams has a limit, and failing tenants are not listed.
            if (parks.len() as u64) < row.parked || lanes.len() > group.lane_count() {
                counter.is_exact = false;
                preview.dropped +=
                    if old.filter() == new.filter() { start } else { row.next + row.lag };
                preview.repeated += (row.next + row.lag).saturating_sub(start);
                continue;
            }
            let is_waiting = |it: &EventRecord| {
                let next =
                    parks.get(&*it.stream_id).or_else(|| lanes.get(group.lane_of(&it.stream_id)));
                it.partition_sequence >= *next.unwrap_or(&row.next)
            };
            let low = parks.values().copied().fold(row.next, u64::min);
            let high = parks.values().chain(&lanes).copied().fold(row.next, u64::max);
            preview.dropped += counter.count(row.partition, &old, low..start, is_waiting).await;
            if old.filter() != new.filter() {
                let is_excluded =
                    |it: &EventRecord| is_waiting(it) && !matches_filter(new.filter(), it);
                let rest = start.max(low)..row.next + row.lag;
                preview.dropped += counter.count(row.partition, &old, rest, is_excluded).await;
            }
            preview.repeated +=
                counter.count(row.partition, &new, start..high, |it| !is_waiting(it)).await;
        }
        (preview.filter, preview.is_exact) = (create.filter_args(), counter.is_exact);
        Ok(preview)
    }
}

impl EventCounter<'_> {
    async fn count(
        &mut self,
        partition: PartitionId,
        search: &Search,
        mut sequences: Range<u64>,
        is_counted: impl Fn(&EventRecord) -> bool,
    ) -> u64 {
        let mut count = 0;
        while !sequences.is_empty() && self.service.io.clock().now() < self.deadline {
            let page = self.service.search_page(partition, search, sequences.clone(), PAGE_EVENTS);
            // Unreadable events must not fail the preview, because a seek is the way past them.
            let Ok(page) = page.await else { break };
            count += page.events.iter().filter(|it| is_counted(it)).count() as u64;
            sequences.start = page.next;
        }
        self.is_exact &= sequences.is_empty();
        count + sequences.end.saturating_sub(sequences.start)
    }
}

fn matches_filter(filter: &Filter, event: &EventRecord) -> bool {
    let has_tag = |tag: &[u8]| event.tags().any(|it| it == tag);
    let mut alternatives = filter.alternatives.iter();
    filter.since_ms.is_none_or(|since| event.timestamp_ns / NANOS_PER_MILLI >= since)
        && (filter.alternatives.is_empty()
            || alternatives.any(|it| it.matches(&event.stream_id, &event.event_name, has_tag)))
}

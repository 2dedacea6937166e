//! Checks what a bucket keeps in memory against its log in simulation.
//!
//! A live index comes from the checkpoint at startup, so this also checks checkpoints.

use std::collections::BTreeMap;

use sierradb_io::{Probe, Site};
use sierradb_protocol::StreamId;
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::tenant::local_name;
use uuid::Uuid;

use super::state::Bucket;
use crate::base::hash::{TermKind, check_word, event_id_hash, term_hash};
use crate::base::recompute::LoggedEvent;
use crate::index::lookup::{LiveSegment, Segments, live_hash};
use crate::index::memory::live::{EventOffset, LiveIndex};
use crate::index::secondary::rows::{PrefixQuery, RowQuery};
use crate::index::secondary::terms::class_hash;

impl Bucket {
    pub(super) fn recompute(&self, probe: &dyn Probe, site: Site) {
        let committed = self.next_sequences();
        self.admission().recompute(&committed);
        let (segments, count) = (self.segment_set.read(), committed.iter().sum::<u64>());
        let Some(active) =
            segments.live.last().filter(|_| segments.corruption.is_none() && count > 0)
        else {
            return;
        };
        let Some(mut log) = LoggedEvent::read_all(probe, site, self.id) else { return };
        log.retain(|it| (it.segment, it.frame_offset) < (active.file.number, active.used_len));
        if (log.len() as u64) < count {
            return; // a frame is corrupt
        }
        assert_eq!(count, log.len() as u64, "recomputed sum of the watermarks");
        let before = |segment| log.partition_point(|it| it.segment < segment);
        let within = |first, last| log.get(before(first)..before(last + 1)).unwrap_or_default();
        for segment in &segments.live {
            let events = within(segment.file.number, segment.file.number);
            recompute_live(&segment.index, events);
            self.recompute_secondary(segment, events);
        }
        self.recompute_sealed(&segments, within(0, segments.last_sealed()));
        self.segment_set.streams.recompute(&log);
        self.removals.state().recompute(&log);
    }

    /// Checks that the live secondary index offers each event that it covers as a candidate.
    fn recompute_secondary(&self, segment: &LiveSegment, events: &[LoggedEvent]) {
        let Some(index) = segment.secondary.index() else { return };
        let seed = self.segment_set.hash_seed();
        for event @ &LoggedEvent { partition, sequence, .. } in events {
            if !index.sequences(partition).contains(&sequence) {
                continue;
            }
            let query = RowQuery {
                names: vec![class_hash(seed, TermKind::Name, &event.name)],
                prefixes: [&event.stream_id, local_name(&event.stream_id)]
                    .map(|it| PrefixQuery::new(seed, it))
                    .into(),
                since_ns: event.timestamp_ns,
            };
            let has_row = index.find_by_rows(partition, &query, sequence).contains(&sequence);
            assert!(has_row, "recomputed secondary index: no row for {partition}:{sequence}");
            let mut hashes =
                event.tags.iter().map(|it| term_hash(seed, TermKind::Tag, partition, it));
            let has_tags =
                hashes.all(|it| index.find_by_term(partition, it, sequence).contains(&sequence));
            let is_erased = || {
                self.removals
                    .for_partition(partition)
                    .is_some_and(|it| it.erased.contains(sequence))
            };
            assert!(
                has_tags || is_erased(),
                "recomputed secondary index: no tag for {partition}:{sequence}"
            );
        }
    }

    /// Checks the head cache, the loaded filters and the counts of the sealed segments.
    fn recompute_sealed(&self, segments: &Segments, events: &[LoggedEvent]) {
        let (set, sealed) = (&self.segment_set, &segments.sealed);
        for id in events.iter().map(|it| Uuid::from_u128(it.id)) {
            assert!(!set.rules_out_event(sealed, id), "recomputed filters: {id} is ruled out");
        }
        let heads = last_events(events);
        let streams: u64 = sealed.iter().map(|it| it.index.new_streams_at_most()).sum();
        assert!(
            streams >= heads.len() as u64,
            "recomputed count of sealed streams: {streams} is too low"
        );
        for last in heads.into_values() {
            let Ok(id) = StreamId::from_bytes(last.stream_id.clone()) else { continue };
            // Sealing updates the cache before it moves its segment to the sealed ones.
            let mut rolled = segments.live.iter().filter(|it| it.is_rolled);
            if rolled.any(|it| it.index.stream(last.partition, id.as_bytes()).is_some()) {
                continue;
            }
            let wanted = set.stream_query(last.partition, &id, Uuid::from_u128(last.partition_key));
            let with_key = set
                .try_sealed_head(sealed, &wanted)
                .map(|it| it.map_or(0, |head| head.next_version));
            let without_key = set.heads.get(wanted.hash, check_word(wanted.second_hash, None));
            for next_version in with_key.into_iter().chain(without_key) {
                assert_eq!(next_version, last.version + 1, "recomputed head of {id:?}");
            }
        }
    }
}

/// Checks that a live index has exactly `events`, and finds each by id, by sequence and by version.
fn recompute_live(index: &LiveIndex, events: &[LoggedEvent]) {
    let heads = last_events(events);
    let counts =
        [index.len(), index.stream_count(), index.new_stream_count()].map(|it| it as usize);
    let new_streams = events.iter().filter(|it| it.version == 0).count();
    let expected = [events.len(), heads.len(), new_streams];
    assert_eq!(counts, expected, "recomputed counts of a live index");
    for ((partition, id), last) in heads {
        let key =
            Some(Uuid::from_u128(last.partition_key)).filter(|it| *it != default_partition_key(id));
        let head = index.stream(partition, id).map(|it| (it.next_version, it.chosen_key));
        let expected = Some((last.version + 1, key));
        assert_eq!(head, expected, "recomputed live head of {:?}", last.stream_id);
    }
    for event in events {
        let (id, offset, mut found) = (Uuid::from_u128(event.id), event.frame_offset, Vec::new());
        let by_id = index.event_offsets(live_hash(event_id_hash(index.hash_seed(), &id)));
        assert!(by_id.contains(&offset), "recomputed live index: {id} is missing");
        index.partition_offsets(event.partition, event.sequence, 1, &mut found);
        if let Some(span) = index.stream(event.partition, &event.stream_id) {
            index.stream_offsets(span.stream, event.version, 1, &mut found);
        }
        let expected =
            [event.sequence, event.version].map(|position| EventOffset { position, offset });
        assert_eq!(found, expected, "recomputed live index: the places of {id}");
    }
}

fn last_events(events: &[LoggedEvent]) -> BTreeMap<(u16, &[u8]), &LoggedEvent> {
    let mut last = BTreeMap::new();
    last.extend(events.iter().map(|it| ((it.partition, &*it.stream_id), it)));
    last
}

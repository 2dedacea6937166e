//! A filtered scan of a partition. It reads the events that the secondary index cannot rule out, and checks each
//! against the filter.
//!
//! Each call does a fixed amount of work, and returns the sequence at which to continue. A corrupt event stops the scan
//! only if it is a candidate. Where at most one event in 32 is a candidate, the scan reads and caches single frames
//! instead of blocks.

use std::ops::Range;

use sierradb_protocol::PartitionId;

use super::candidates::{Candidates, ScanStep, WorkBudget};
use super::first_events::FirstEvents;
use super::scan::scan;
use super::select_events::ScanSource;
use super::visibility::Visibility;
use crate::base::error::ReadError;
use crate::base::event::{EventRef, EventVisitor, ReadRange};
use crate::base::knobs::{
    SCAN_CHUNK_EVENTS, SCAN_TURN_BYTES, SEARCH_GAP_EVENTS, SEARCH_SCATTER_FACTOR,
};
use crate::base::limits::SEARCH_UNIT_BYTES;
use crate::base::search_query::{Matches, Search};
use crate::index::lookup::SegmentSet;
use crate::segment::event_codec::append_time_of_body;

/// A search for first events counts one unit of work for this many index entries.
const ENTRIES_PER_UNIT: u64 = 32;

/// Returns the events in `range` that match `search`, stopping after about `work` units of work. Each call advances by
/// at least one sequence.
///
/// # Errors
/// Fails with [`ReadError`] if the first event is unreadable and the index does not rule it out.
pub(crate) async fn search(
    segment_set: &SegmentSet,
    partition: PartitionId,
    visibility: &Visibility,
    search: &Search,
    range: ReadRange,
    work: u64,
) -> Result<Matches, ReadError> {
    let (watermark, corruption) = segment_set.partition_end(partition);
    let end = watermark.min(range.end.saturating_add(1));
    // If the readable log ends at corruption, more events may exist beyond it. A search that reaches the corruption
    // must not be reported as complete.
    let hides_more = corruption.filter(|_| range.end >= watermark && range.start <= range.end);
    if let Some(corruption) = hides_more.as_ref().filter(|_| range.start >= end) {
        return Err(segment_set.corruption_error(corruption));
    }
    let mut candidates = Candidates::new(segment_set, partition, search);
    let (mut found, mut work) = (MatchCollector::new(search, range), WorkBudget::new(work));
    // Start with a small batch of candidates and double it each time, because a search for a few events usually finds
    // them early.
    let mut run_events = range.max_events.clamp(1, SCAN_CHUNK_EVENTS.get());
    // The index can only guess what a corrupt frame contains, so the search must come across that frame.
    let mut first_events =
        (search.wants_first_events() && !segment_set.has_corruption()).then(FirstEvents::default);
    if first_events.is_some() {
        run_events = SCAN_CHUNK_EVENTS.get();
    }
    let first = visibility.first_visible(range.start..end);
    found.matches.next = first;
    while found.matches.next < end && !found.is_full && !work.is_spent() {
        let (mut run, mut after) =
            next_range(&mut candidates, found.matches.next..end, run_events as u64, &mut work)
                .await;
        let covered = after - found.matches.next;
        let is_scattered = covered / SEARCH_SCATTER_FACTOR.get() >= run.end - run.start;
        found.matches.next = run.start;
        // A few candidates cost less to read than the marks of their segment.
        let is_long = 2 * (run.end - run.start) >= SCAN_CHUNK_EVENTS.get() as u64;
        if let Some(first_events) = first_events.as_mut().filter(|_| is_long) {
            let read_bytes = &mut found.matches.scanned_bytes;
            let marked_end =
                first_events.load(segment_set, partition.get(), run.start, read_bytes).await;
            if marked_end < run.end {
                (run.end, after) = (marked_end, marked_end);
                // The index cursors cannot go back.
                candidates = Candidates::new(segment_set, partition, search);
            }
        }
        if first_events.is_some() {
            let units = (run.end - run.start).div_ceil(ENTRIES_PER_UNIT);
            found.matches.scanned_bytes += usize::try_from(units).unwrap_or(0) * SEARCH_UNIT_BYTES;
            work.spend(units).await;
        }
        let source = ScanSource::Partition {
            partition: partition.get(),
            is_scattered: is_scattered || first_events.is_some(),
            first_events: first_events.as_ref(),
        };
        // The read is boxed, because each level of a search copies its future, even if there is no candidate.
        let read = match run.is_empty() {
            true => Ok(()),
            false => {
                Box::pin(read_range(
                    segment_set,
                    partition,
                    visibility,
                    run.end,
                    source,
                    &mut found,
                    &mut work,
                ))
                .await
            }
        };
        match read {
            Ok(()) if found.matches.next == run.end => found.matches.next = after,
            Err(error) if found.matches.next == first => return Err(error),
            Ok(()) | Err(_) => break,
        }
        found.matches.next = visibility.first_visible(found.matches.next..end);
        run_events = (2 * run_events).min(SCAN_CHUNK_EVENTS.get());
    }
    let next = visibility.first_visible(found.matches.next..end);
    let trimmed =
        visibility.trims().map_or(0, |it| it.trimmed.range_cardinality(range.start..next));
    Ok(Matches { next, has_more: next < end || hides_more.is_some(), trimmed, ..found.matches })
}

/// Returns the next range of candidate sequences to read, which may be empty, and the sequence at which the search
/// continues. No event between the end of the range and that sequence can match.
async fn next_range(
    candidates: &mut Candidates<'_>,
    left: Range<u64>,
    max_events: u64,
    work: &mut WorkBudget,
) -> (Range<u64>, u64) {
    let (mut run, mut position) = (left.start..left.start, left.start);
    loop {
        match candidates.next_step(position, work).await {
            ScanStep::Read(end) => {
                position = end.min(left.end).min(run.start + max_events);
                run.end = position;
            }
            ScanStep::Skip(end) => {
                position = end.min(left.end);
                if run.is_empty() {
                    run = position..position;
                }
            }
        }
        let is_complete =
            position - run.end > SEARCH_GAP_EVENTS.get() || position - run.start >= max_events;
        if is_complete || position == left.end || work.is_spent() {
            return (run, position);
        }
    }
}

/// Reads the events from `found.matches.next` up to `end` and collects the matches, until the result page is full or
/// the work budget is spent.
async fn read_range(
    segment_set: &SegmentSet,
    partition: PartitionId,
    visibility: &Visibility,
    end: u64,
    source: ScanSource<'_>,
    found: &mut MatchCollector<'_>,
    work: &mut WorkBudget,
) -> Result<(), ReadError> {
    while found.matches.next < end {
        let part = ReadRange::from(found.matches.next, SCAN_CHUNK_EVENTS.get());
        let part = ReadRange { end: end - 1, max_bytes: SCAN_TURN_BYTES.get(), ..part };
        let partition_end = segment_set.partition_end(partition);
        let visited = scan(segment_set, source, partition_end, part, visibility, found).await?;
        if !visited.has_more && !found.is_full {
            found.matches.next = end; // the last events may be trimmed
        }
        work.spend(std::mem::take(&mut found.work)).await;
        if found.is_full || work.is_spent() {
            break;
        }
    }
    Ok(())
}

/// A visitor that collects the events matching a search. `matches.next` is the sequence at which the search continues.
struct MatchCollector<'a> {
    search: &'a Search,
    range: ReadRange,
    matches: Matches,
    bytes: usize,
    is_full: bool,
    /// The units of work that have not yet been charged to the search's budget.
    work: u64,
}

impl<'a> MatchCollector<'a> {
    fn new(search: &'a Search, range: ReadRange) -> Self {
        let matches = Matches { next: range.start, ..Matches::default() };
        Self { search, range, matches, bytes: 0, is_full: range.max_events == 0, work: 0 }
    }
}

impl EventVisitor for MatchCollector<'_> {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.work += 1 + (event.data_len() / SEARCH_UNIT_BYTES) as u64;
        self.matches.scanned_bytes += event.data_len();
        if self.is_full {
            return;
        }
        if self.search.matches(event) {
            let record = self.search.record(event);
            self.bytes = self.bytes.saturating_add(record.data_len());
            if self.bytes > self.range.max_bytes && !self.matches.events.is_empty() {
                self.is_full = true;
                return;
            }
            self.matches.events.push(record);
            self.matches
                .append_times_ns
                .push(append_time_of_body(event.body).expect("the frame was decoded"));
            self.is_full = self.matches.events.len() >= self.range.max_events
                || self.bytes >= self.range.max_bytes;
        }
        self.matches.next = event.partition_sequence + 1;
    }
}

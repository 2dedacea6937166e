//! Tracks a subscription's position in each stream or partition, the same way for stored and for live events.
//!
//! Each source (a stream, or a whole partition) has a position: the next version or sequence to deliver. A subscriber
//! reads from there up to the partition's watermark, and only ever waits for the watermark to rise. There is no switch
//! from catch-up to live delivery at which an event could be lost, duplicated or reordered.
//!
//! Sources are served round-robin, one batch per turn. A source that cannot be read does not block the others, and its
//! error is reported once they have caught up.
//!
//! A subscriber calls [`Sources::next_turn`], reads from that source, and then calls [`Turn::delivered`] or
//! [`Turn::failed`]. If there is no turn, it waits for the feed.
//!
//! A stream that was named without a key is *unplaced* until it is known to exist. [`Sources::place`] moves it to the
//! partition that its [pointer](crate::base::pointer) names, whenever its home's bucket has new notes.
//!
//! Invariant: a source's `seen` never exceeds the watermark of its partition, and all of the source's events below
//! `seen` have been delivered.

use futures_util::{StreamExt, stream};
use sierradb_protocol::{PartitionId, StreamId};

use crate::base::error::ReadError;
use crate::base::event::EventBatch;
use crate::base::feed::WatchAll;
use crate::base::knobs::PLACE_LOOKUPS_AT_ONCE;
use crate::ids::Ids;
use crate::store::engine::Engine;

/// The stream or partition that a source follows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// Follows one stream. Positions are stream versions.
    Stream(StreamId),
    /// Follows a whole partition. Positions are partition sequences.
    Partition,
}

/// A followed stream or partition, with the subscriber's position in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The partition that contains the events.
    pub partition: PartitionId,
    /// Whether one stream or the whole partition is followed.
    pub subject: Subject,
    /// The next version or sequence to deliver.
    pub next: u64,
    /// The partition sequence below which all of the source's events have been delivered.
    seen: u64,
    /// Whether a read of this source has failed.
    is_cut: bool,
    unplaced: Option<Unplaced>,
}

/// The known place of a stream that may not exist yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Unplaced {
    home: PartitionId,
    /// The hidden partition with the stream's pointers, or the home if the database has no notes.
    notes: PartitionId,
    /// The watermark of `notes` before the last lookup. `None` if the source must be looked up before it is read.
    seen: Option<u64>,
}

/// All sources of a subscription.
#[derive(Debug)]
pub struct Sources {
    all: Vec<Source>,
    /// The index of the source that the round-robin tries first for the next read.
    turn: usize,
    /// The first read error that has not been reported yet.
    error: Option<ReadError>,
}

/// A handle for reading one batch from a followed stream or partition. Dropping it without reporting a result leaves
/// the position unchanged, so the same events can be read again.
#[derive(Debug)]
pub struct Turn<'a> {
    source: &'a mut Source,
    error: &'a mut Option<ReadError>,
    feed: &'a WatchAll,
    /// The partition's watermark before this read. Events committed after that point are picked up by a later read.
    seen: u64,
}

impl Turn<'_> {
    /// Returns the source to read from.
    pub fn source(&self) -> &Source {
        self.source
    }

    /// Marks `batch` as delivered, and advances the source's position past it. Returns whether the read reached the end
    /// but more events were committed in the meantime.
    pub fn delivered(self, batch: &EventBatch) -> bool {
        let next = self.source.next_after(batch);
        self.passed(next, batch.has_more)
    }

    /// Like [`Self::delivered`], but for a filtered read that has examined all versions or sequences below `next`.
    pub fn passed(self, next: u64, has_more: bool) -> bool {
        let is_overtaken = !has_more && self.feed.watermark(self.source.partition) > self.seen;

        self.source.advance(next, has_more, self.seen);
        is_overtaken
    }

    /// Records a read error. The other sources continue without this one.
    pub fn failed(self, error: ReadError) {
        self.source.cut();
        self.error.get_or_insert(error);
    }
}

impl Source {
    /// Creates a source that starts delivering at version or sequence `next`.
    pub fn new(partition: PartitionId, subject: Subject, next: u64) -> Self {
        // A partition source never delivers sequences below `next`, so treat them as already delivered.
        let seen = if subject == Subject::Partition { next } else { 0 };
        Self { partition, subject, next, seen, is_cut: false, unplaced: None }
    }

    /// Creates a source for the stream `id`, whatever its key. Call [`Sources::place`] before reading it.
    pub fn without_key(database: &Engine, id: StreamId, next: u64) -> Self {
        let home = database.home_of(&id);
        let notes = database.pointer_partition(home).unwrap_or(home);
        let is_here = database.partition_count() == 1
            || !database.may_have_ambiguous_ids()
                && database.known_stream_len(home, &id).is_some_and(|len| len > 0);
        let seen = (database.has_all_pointers() && !database.may_have_ambiguous_ids()).then_some(0);
        let unplaced = (!is_here).then_some(Unplaced { home, notes, seen });
        Self { unplaced, ..Self::new(home, Subject::Stream(id), next) }
    }

    /// Returns this source, which has not been read yet, with another start.
    #[must_use]
    pub fn starting_at(self, next: u64) -> Self {
        Self { unplaced: self.unplaced, ..Self::new(self.partition, self.subject, next) }
    }

    /// The partitions whose watermarks concern this source.
    pub fn watched(&self) -> impl Iterator<Item = PartitionId> + use<> {
        std::iter::once(self.partition).chain(self.unplaced.map(|it| it.home))
    }

    /// Whether the source is a stream that may be in another partition.
    pub fn is_unplaced(&self) -> bool {
        self.unplaced.is_some()
    }

    /// Whether the stream must be [placed](Self::place) before it is read.
    pub fn needs_place(&self, feed: &WatchAll) -> bool {
        !self.is_cut && self.unplaced.is_some_and(|it| it.seen < Some(feed.watermark(it.notes)))
    }

    /// Whether there may be something to read, given the watermark of the partition.
    pub fn is_behind(&self, watermark: u64) -> bool {
        watermark > self.seen
    }

    /// Returns the version or sequence that follows a batch which was read from `self.next`.
    pub fn next_after(&self, batch: &EventBatch) -> u64 {
        let last = batch.events.last().map(|event| match self.subject {
            Subject::Stream(_) => event.stream_version,
            Subject::Partition => event.partition_sequence,
        });
        last.map_or(self.next, |last| last + 1)
    }

    /// Marks the source as failed, so that it is no longer read. The subscription's other sources continue.
    pub fn cut(&mut self) {
        self.is_cut = true;
    }

    /// Whether a read of this source has failed.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Advances the position to `next` after a read that started at `self.next`. `watermark` is the partition's
    /// watermark before the read, and `has_more` says whether the read stopped early.
    ///
    /// # Panics
    /// Panics if `next` is less than `self.next`.
    pub fn advance(&mut self, next: u64, has_more: bool, watermark: u64) {
        assert!(next >= self.next, "a source never goes back");
        let found = next > self.next;
        self.next = next;
        self.unplaced.take_if(|_| found);
        if has_more {
            return; // if the rest is unreadable, the next read reports the error
        }
        if self.subject == Subject::Partition && found {
            self.seen = next;
        } else {
            self.seen = self.seen.max(watermark);
        }
    }
}

impl Sources {
    /// Creates a subscription's source list from `all`, which must not be empty.
    pub fn new(all: Vec<Source>) -> Self {
        Self { all, turn: 0, error: None }
    }

    /// Makes the source at index `turn` the first to be read.
    pub fn beginning_with(mut self, turn: usize) -> Self {
        self.turn = turn % self.all.len().max(1);
        self
    }

    /// Returns the index of the source that the round-robin tries first for the next read.
    pub fn turn(&self) -> usize {
        self.turn
    }

    /// Gives the next turn to the source that had the last one.
    pub fn repeat_turn(&mut self) {
        self.turn = self.turn.checked_sub(1).unwrap_or(self.all.len().saturating_sub(1));
    }

    /// Iterates over the sources in their original order.
    pub fn iter(&self) -> impl Iterator<Item = &Source> {
        self.all.iter()
    }

    /// Iterates mutably over the sources in their original order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Source> {
        self.all.iter_mut()
    }

    /// Picks the next source that may have unread events, and returns a handle for reading one batch from it. On
    /// `None`, the caller should check [`Sources::take_error`] and otherwise wait for `feed`.
    pub fn next_turn<'a>(&'a mut self, feed: &'a WatchAll) -> Option<Turn<'a>> {
        let found = self.next_lagging_index(|partition| feed.watermark(partition))?;

        let source = self.all.get_mut(found)?;
        let seen = feed.watermark(source.partition);
        Some(Turn { source, error: &mut self.error, feed, seen })
    }

    /// Records a read error, unless one is already pending.
    pub fn note_error(&mut self, error: ReadError) {
        self.error.get_or_insert(error);
    }

    /// Takes the pending read error, if any, and makes the failed sources eligible for a retry.
    pub fn take_error(&mut self) -> Option<ReadError> {
        let error = self.error.take()?;
        self.all.iter_mut().for_each(|source| source.is_cut = false);
        Some(error)
    }

    /// Returns the next source in round-robin order that may have unread events.
    pub fn next_behind(&mut self, watermark: impl Fn(PartitionId) -> u64) -> Option<&mut Source> {
        let found = self.next_lagging_index(watermark)?;
        self.all.get_mut(found)
    }

    fn next_lagging_index(&mut self, watermark: impl Fn(PartitionId) -> u64) -> Option<usize> {
        let count = self.all.len();
        let behind =
            |source: &Source| !source.is_cut && source.is_behind(watermark(source.partition));
        let ahead = self.all.iter().skip(self.turn).position(behind).map(|at| at + self.turn);
        let found = ahead.or_else(|| self.all.iter().take(self.turn).position(behind))?;
        self.turn = (found + 1) % count;
        Some(found)
    }

    /// Whether any source may have unread events or has failed.
    pub fn is_behind(&self, watermark: impl Fn(PartitionId) -> u64) -> bool {
        self.all.iter().any(|source| source.is_cut || source.is_behind(watermark(source.partition)))
    }

    /// Whether a source must be [placed](Self::place) before it is read.
    pub fn needs_place(&self, feed: &WatchAll) -> bool {
        self.all.iter().any(|source| source.needs_place(feed))
    }

    /// [Places](Source::place) the sources that `is_due` selects. Returns those that have failed, by position.
    pub async fn place(
        &mut self,
        ids: &Ids<'_>,
        feed: &WatchAll,
        is_due: impl Fn(&Source) -> bool,
    ) -> Vec<(usize, ReadError)> {
        let mut lookups = Vec::new();
        for (position, source) in self.all.iter_mut().enumerate().filter(|it| is_due(it.1)) {
            lookups
                .push(async move { source.place(ids, feed).await.err().map(|it| (position, it)) });
        }
        let failures: Vec<_> =
            stream::iter(lookups).buffered(PLACE_LOOKUPS_AT_ONCE.get()).collect().await;
        failures.into_iter().flatten().collect()
    }

    /// Waits until a source may have unread events, has failed, or must be placed. Cancel-safe.
    pub async fn changed(&self, feed: &WatchAll) {
        let [source] = self.all.as_slice() else {
            let is_changed = |feed: &WatchAll| {
                self.is_behind(|partition| feed.watermark(partition)) || self.needs_place(feed)
            };
            return feed.until(is_changed).await;
        };
        // A single source does not wake for the commits of other partitions.
        let notes = async {
            match source.unplaced.filter(|_| !source.is_cut) {
                Some(Unplaced { notes, seen: Some(seen), .. }) => {
                    _ = feed.only(notes).past(seen).await
                }
                Some(Unplaced { seen: None, .. }) => {}
                None => std::future::pending().await,
            }
        };
        let events = feed.only(source.partition);
        tokio::select! {
            biased; // the order does not matter: the caller checks both
            _ = events.past(source.seen) => {}
            () = notes => {}
        }
    }
}

impl Source {
    /// Moves an unplaced stream to the partition that has it or has claimed it.
    ///
    /// # Errors
    /// As [`Ids::locate`]. The call can be repeated.
    pub async fn place(&mut self, ids: &Ids<'_>, feed: &WatchAll) -> Result<(), ReadError> {
        let (Some(unplaced), Subject::Stream(id)) = (self.unplaced, &self.subject) else {
            return Ok(());
        };
        let seen = Some(feed.watermark(unplaced.notes));
        // Any stream that is created after the first lookup gets a pointer.
        let location = match unplaced.seen {
            None => ids.locate(id, unplaced.home).await?,
            Some(_) => ids.locate_with(id, unplaced.home, false).await?,
        };
        self.unplaced = (!location.exists).then_some(Unplaced { seen, ..unplaced });
        if std::mem::replace(&mut self.partition, location.partition) != location.partition {
            self.seen = 0;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(id: u16, next: u64) -> Source {
        Source::new(PartitionId::new(id), Subject::Partition, next)
    }

    #[test]
    fn sources_with_unread_events_are_read_round_robin() {
        let mut sources = Sources::new(vec![partition(0, 0), partition(1, 0), partition(2, 0)]);
        let marks = [9, 0, 9];
        let watermark = |p: PartitionId| marks[usize::from(p.get())];
        let mut turns = Vec::new();
        for _ in 0..4 {
            let source = sources.next_behind(watermark).unwrap();
            turns.push(source.partition.get());
            let next = source.next + 1;
            source.advance(next, true, 9);
        }
        assert_eq!(turns, [0, 2, 0, 2]);
    }

    #[test]
    fn read_error_in_one_followed_partition_does_not_block_other_partitions() {
        let mut sources = Sources::new(vec![partition(0, 0), partition(1, 0)]);
        sources.next_behind(|_| 1).unwrap().cut();
        let healthy = sources.next_behind(|_| 1).unwrap();
        assert_eq!(healthy.partition.get(), 1);
        healthy.advance(1, false, 1);
        assert!(sources.next_behind(|_| 1).is_none());
        assert!(sources.is_behind(|_| 1), "who is told that all was read asks no more");
    }

    #[test]
    fn source_starting_at_a_future_sequence_is_read_once_that_sequence_commits() {
        let mut sources = Sources::new(vec![partition(0, 5)]);
        assert!(sources.next_behind(|_| 5).is_none());
        assert_eq!(sources.next_behind(|_| 6).unwrap().next, 5);
    }

    #[test]
    fn a_stream_is_read_once_each_time_its_partition_watermark_rises() {
        let stream = StreamId::new("s").unwrap();
        let source = Source::new(PartitionId::new(0), Subject::Stream(stream), 3);
        let mut sources = Sources::new(vec![source]);
        assert!(sources.is_behind(|_| 1));
        sources.next_behind(|_| 7).unwrap().advance(3, false, 7);
        assert!(!sources.is_behind(|_| 7));
        let source = sources.next_behind(|_| 8).unwrap();
        source.advance(4, true, 8);
        assert!(sources.is_behind(|_| 8), "the read said that there is more");
    }
}

//! Tracks a subscription's position in each stream or partition, the same way for stored and for live events.
//!
//! Each source (a stream, or a whole partition) has a position: the next version or sequence to deliver. Events below
//! the watermark of its partition are read from there on; that the watermark rose is the only thing ever waited for.
//! So there is no hand-over between past and present at which an event could be lost, doubled or reordered.
//!
//! Sources take turns: after a batch of one, the next with something to read is asked. One that cannot be read does not
//! hold up the others: the error comes once they have nothing left.
//!
//! Everybody who follows events takes these steps: [`Sources::next_turn`], a read from that source on, then
//! [`Turn::delivered`] or [`Turn::failed`]; without a turn, a wait for the feed.
//! Invariant: `seen` of a source never exceeds the watermark of its partition, and everything of the source below
//! `seen` is delivered.

use sierradb_io::MutantFlag;
use sierradb_protocol::{PartitionId, StreamId};

use crate::base::error::ReadError;
use crate::base::event::EventBatch;
use crate::base::feed::WatchAll;

/// What one source follows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A stream, by version.
    Stream(StreamId),
    /// A partition, by sequence.
    Partition,
}

/// One source and how far it is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The partition it lies in.
    pub partition: PartitionId,
    /// What is followed in there.
    pub subject: Subject,
    /// The next version or sequence to deliver.
    pub next: u64,
    /// The watermark up to which nothing more is to be delivered.
    seen: u64,
    /// A read of it failed.
    is_cut: bool,
}

/// All sources of a subscription.
#[derive(Debug)]
pub struct Sources {
    all: Vec<Source>,
    /// Whose turn it is.
    turn: usize,
    /// Why the first one that cannot be read cannot.
    error: Option<ReadError>,
    /// What is committed during a read is passed over.
    #[doc(hidden)]
    pub skips_overtaken: MutantFlag,
}

/// The turn of a source. Dropped, it was none: the same can be read again.
#[derive(Debug)]
pub struct Turn<'a> {
    source: &'a mut Source,
    error: &'a mut Option<ReadError>,
    feed: &'a WatchAll,
    /// The watermark before the read: what comes later is looked for later.
    seen: u64,
    skips_overtaken: MutantFlag,
}

impl Turn<'_> {
    /// What to read on from.
    pub fn source(&self) -> &Source {
        self.source
    }

    /// The events of `batch`, which was read since this turn began, are delivered. Whether others were committed meanwhile.
    pub fn delivered(self, batch: &EventBatch) -> bool {
        let next = self.source.next_after(batch);
        self.passed(next, batch.has_more)
    }

    /// As [`Self::delivered`], for a search that has examined everything before `next`.
    pub fn passed(self, next: u64, has_more: bool) -> bool {
        let is_overtaken = !has_more && self.feed.watermark(self.source.partition) > self.seen;
        let skipped = u64::from(is_overtaken && self.skips_overtaken.is_on());
        self.source.advance(next + skipped, has_more, self.seen);
        is_overtaken
    }

    /// It cannot be read: the others go on without it.
    pub fn failed(self, error: ReadError) {
        self.source.cut();
        self.error.get_or_insert(error);
    }
}

impl Source {
    /// A source that delivers from `next` on; `None` of its events were looked for yet.
    pub fn new(partition: PartitionId, subject: Subject, next: u64) -> Self {
        // Sequences below `next` are of no interest, so a partition's source has "seen" them.
        let seen = if subject == Subject::Partition { next } else { 0 };
        Self { partition, subject, next, seen, is_cut: false }
    }

    /// Whether there may be something to read, given the watermark of the partition.
    pub fn is_behind(&self, watermark: u64) -> bool {
        watermark > self.seen
    }

    /// The next version or sequence behind a batch that was read from `self.next` on.
    pub fn next_after(&self, batch: &EventBatch) -> u64 {
        let last = batch.events.last().map(|event| match self.subject {
            Subject::Stream(_) => event.stream_version,
            Subject::Partition => event.partition_sequence,
        });
        last.map_or(self.next, |last| last + 1)
    }

    /// A read of it failed: its turn does not come any more, and the others go on.
    pub fn cut(&mut self) {
        self.is_cut = true;
    }

    /// Whether a read of it failed.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Takes note of a read that began at `self.next` when the watermark was `watermark`: it returned events up to
    /// before `next`, and `has_more` of them are there.
    ///
    /// # Panics
    /// If `next` lies before `self.next`.
    pub fn advance(&mut self, next: u64, has_more: bool, watermark: u64) {
        assert!(next >= self.next, "a source never goes back");
        let found = next > self.next;
        self.next = next;
        if has_more {
            return; // also if nothing more can be read: the next read says why
        }
        if self.subject == Subject::Partition && found {
            self.seen = next;
        } else {
            self.seen = self.seen.max(watermark);
        }
    }
}

impl Sources {
    /// At least one source.
    pub fn new(all: Vec<Source>) -> Self {
        Self { all, turn: 0, error: None, skips_overtaken: MutantFlag::default() }
    }

    /// The same, beginning with the source of this number.
    pub fn beginning_with(mut self, turn: usize) -> Self {
        self.turn = turn % self.all.len().max(1);
        self
    }

    /// The number of the source whose turn it is.
    pub fn turn(&self) -> usize {
        self.turn
    }

    /// All of them, in the order given.
    pub fn iter(&self) -> impl Iterator<Item = &Source> {
        self.all.iter()
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Source> {
        self.all.iter_mut()
    }

    /// The next turn of a source that may have something to read. With none, it is time to wait for `feed`, unless
    /// [`Sources::take_error`] tells that some cannot be read.
    pub fn next_turn<'a>(&'a mut self, feed: &'a WatchAll) -> Option<Turn<'a>> {
        let found = self.take_turn(|partition| feed.watermark(partition))?;
        let skips_overtaken = self.skips_overtaken;
        let source = self.all.get_mut(found)?;
        let seen = feed.watermark(source.partition);
        Some(Turn { source, error: &mut self.error, feed, seen, skips_overtaken })
    }

    /// Some cannot be read, and this is why.
    pub fn note_error(&mut self, error: ReadError) {
        self.error.get_or_insert(error);
    }

    /// Why the first one that cannot be read cannot. After this, all are tried again.
    pub fn take_error(&mut self) -> Option<ReadError> {
        let error = self.error.take()?;
        self.all.iter_mut().for_each(|source| source.is_cut = false);
        Some(error)
    }

    /// The next source, in turn, that may have something to read.
    pub fn next_behind(&mut self, watermark: impl Fn(PartitionId) -> u64) -> Option<&mut Source> {
        let found = self.take_turn(watermark)?;
        self.all.get_mut(found)
    }

    fn take_turn(&mut self, watermark: impl Fn(PartitionId) -> u64) -> Option<usize> {
        let count = self.all.len();
        let behind =
            |source: &Source| !source.is_cut && source.is_behind(watermark(source.partition));
        let ahead = self.all.iter().skip(self.turn).position(behind).map(|at| at + self.turn);
        let found = ahead.or_else(|| self.all.iter().take(self.turn).position(behind))?;
        self.turn = (found + 1) % count;
        Some(found)
    }

    /// Whether any source may have something to read, or cannot be read.
    pub fn is_behind(&self, watermark: impl Fn(PartitionId) -> u64) -> bool {
        self.all.iter().any(|source| source.is_cut || source.is_behind(watermark(source.partition)))
    }

    /// The only partition there is to watch, with the watermark to be passed; `None` if there are several.
    pub fn only(&self) -> Option<(PartitionId, u64)> {
        match self.all.as_slice() {
            [source] => Some((source.partition, source.seen)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(id: u16, next: u64) -> Source {
        Source::new(PartitionId::new(id), Subject::Partition, next)
    }

    #[test]
    fn sources_take_turns() {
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
    fn one_that_cannot_be_read_does_not_hold_up_the_others() {
        let mut sources = Sources::new(vec![partition(0, 0), partition(1, 0)]);
        sources.next_behind(|_| 1).unwrap().cut();
        let healthy = sources.next_behind(|_| 1).unwrap();
        assert_eq!(healthy.partition.get(), 1);
        healthy.advance(1, false, 1);
        assert!(sources.next_behind(|_| 1).is_none());
        assert!(sources.is_behind(|_| 1), "who is told that all was read asks no more");
    }

    #[test]
    fn a_position_beyond_the_end_waits_for_exactly_that_position() {
        let mut sources = Sources::new(vec![partition(0, 5)]);
        assert!(sources.next_behind(|_| 5).is_none());
        assert_eq!(sources.only(), Some((PartitionId::new(0), 5)));
        assert_eq!(sources.next_behind(|_| 6).unwrap().next, 5);
    }

    #[test]
    fn a_stream_is_looked_at_once_per_rise_of_its_partition() {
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

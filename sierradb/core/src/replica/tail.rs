//! The tail of a replica's log: entries that are durable here but not known to be committed. They may still be
//! replaced, so they are not indexed.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::index::lookup::DataFile;
use crate::segment::file::{LogEnd, SegmentHeader};
use crate::segment::frame::{self, Frame, FrameHeader};

/// An unsealed segment.
#[derive(Debug)]
pub(crate) struct TailSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<DataFile>,
}

/// One or more consecutive entries of one segment.
#[derive(Debug, Clone)]
pub(crate) struct TailRun {
    pub(crate) segment: Arc<TailSegment>,
    pub(crate) content: RunBytes,
    pub(crate) frames: Vec<TailFrame>,
}

/// The header and position of a log entry that is durable but not yet known to be committed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TailFrame {
    pub(crate) header: FrameHeader,
    pub(crate) offset: u64,
    /// The term of the preceding log entry.
    pub(crate) term_before: u64,
}

/// The in-memory bytes of the entries in a `TailRun`.
#[derive(Debug, Clone)]
pub(crate) enum RunBytes {
    /// The file offset and the bytes of frames that were written together.
    Written(u64, Bytes),
    /// The body of a single frame that was read from disk.
    Read(Bytes),
}

impl TailRun {
    pub(crate) fn from_frame(frame: Frame, segment: Arc<TailSegment>, term_before: u64) -> Self {
        let Frame { header, offset, body } = frame;
        let frames = vec![TailFrame { header, offset, term_before }];
        Self { segment, content: RunBytes::Read(body), frames }
    }

    fn last_index(&self) -> u64 {
        self.frames.last().map_or(0, |last| last.header.index)
    }

    /// Returns the unmasked body of the entry `of`, which must be in `self.frames`.
    pub(crate) fn body(&self, of: &TailFrame) -> Cow<'_, [u8]> {
        match &self.content {
            RunBytes::Read(body) => Cow::Borrowed(body),
            RunBytes::Written(start, frames) => {
                let skip = usize::try_from(of.offset - start).unwrap_or(usize::MAX);
                frame::plain_body(&of.header, frames.get(skip..).unwrap_or_default())
            }
        }
    }

    pub(crate) fn bodies(&self) -> impl Iterator<Item = (&TailFrame, Cow<'_, [u8]>)> {
        self.frames.iter().map(|it| (it, self.body(it)))
    }

    /// Returns the file offset and the encoded bytes of these entries, or `None` if they were read from disk rather
    /// than written by this process.
    pub(crate) fn written_bytes(&self) -> Option<(u64, Bytes)> {
        let RunBytes::Written(start, bytes) = &self.content else { return None };
        let (first, last) = (self.frames.first()?, self.frames.last()?);
        let place = |offset: u64| usize::try_from(offset - start).unwrap_or(usize::MAX);
        Some((first.offset, bytes.slice(place(first.offset)..place(last.end_offset()))))
    }

    pub(crate) fn to_frames(&self) -> impl Iterator<Item = Frame> {
        self.frames.iter().map(|it| {
            let body = Bytes::copy_from_slice(&self.body(it));
            Frame { header: it.header, offset: it.offset, body }
        })
    }

    /// Keeps the first `count` entries, and returns the others.
    fn split_off(&mut self, count: usize) -> Self {
        let frames = self.frames.split_off(count);
        Self { segment: Arc::clone(&self.segment), content: self.content.clone(), frames }
    }
}

impl TailFrame {
    pub(crate) fn end_offset(&self) -> u64 {
        self.offset + self.header.frame_len()
    }

    pub(crate) fn previous_end(&self) -> LogEnd {
        LogEnd {
            next_index: self.header.index,
            last_term: self.term_before,
            chain: self.header.prev_crc,
            end_offset: self.offset,
        }
    }
}

/// The log entries that are durable on this node but not yet known to be committed, in log order.
#[derive(Debug)]
pub(crate) struct Tail {
    /// The last entry known to be committed.
    committed: u64,
    runs: VecDeque<TailRun>,
}

impl Tail {
    pub(crate) fn new(committed: u64) -> Self {
        Self { committed, runs: VecDeque::new() }
    }

    /// Returns the highest index known to be committed. This node may not have that entry yet.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    pub(crate) fn commit(&mut self, index: u64) {
        self.committed = self.committed.max(index);
    }

    pub(crate) fn push(&mut self, run: TailRun) {
        let Some(first) = run.frames.first().map(|first| first.header.index) else { return };
        let is_next = self.runs.back().is_none_or(|last| last.last_index() + 1 == first);
        assert!(is_next, "entry {first} does not follow");
        self.runs.push_back(run);
    }

    pub(crate) fn take_committed(&mut self) -> Vec<TailRun> {
        let rest = self.split_off(self.committed + 1);
        std::mem::replace(&mut self.runs, rest).into()
    }

    /// Removes and returns the entries from `index` on, each with its segment.
    ///
    /// # Panics
    /// If one of them is committed.
    pub(crate) fn truncate(&mut self, index: u64) -> VecDeque<(Arc<TailSegment>, TailFrame)> {
        assert!(index > self.committed, "entry {index} is committed and cannot be replaced");
        let placed = |run: TailRun| {
            let segment = run.segment;
            run.frames.into_iter().map(move |frame| (Arc::clone(&segment), frame))
        };
        self.split_off(index).into_iter().flat_map(placed).collect()
    }

    /// Keeps the entries before `index`, and returns the rest.
    fn split_off(&mut self, index: u64) -> VecDeque<TailRun> {
        let kept = self.runs.partition_point(|run| run.last_index() < index);
        let mut rest = self.runs.split_off(kept);
        if let Some(first) = rest.front_mut() {
            let count = first.frames.partition_point(|frame| frame.header.index < index);
            if count > 0 {
                let behind = first.split_off(count);
                self.runs.push_back(std::mem::replace(first, behind));
            }
        }
        rest
    }

    /// Returns the tail's groups of consecutive entries, in log order.
    pub(crate) fn runs(&self) -> impl DoubleEndedIterator<Item = &TailRun> {
        self.runs.iter()
    }
}

//! The replay steps that are specific to a cluster, where a leader may replace the uncommitted end of the log and lost
//! entries are fetched from other nodes.

use std::sync::Arc;

use sierradb_io::File;

use super::Replay;
use crate::index::lookup::LiveSegment;
use crate::replica::tail::{TailRun, TailSegment};
use crate::segment::event_codec::EventError;
use crate::segment::file::{ActiveSegment, LogEnd, SegmentHeader};
use crate::segment::frame::Frame;

impl Replay<'_> {
    /// Adds the next frame to the index, or to the tail if it is not known to be committed.
    pub(super) fn add_frame(
        &mut self,
        frame: Frame,
        segment: &Arc<TailSegment>,
        term_before: u64,
        live: &mut LiveSegment,
    ) -> Result<(), EventError> {
        let Some(tail) = &mut self.tail else {
            self.last_append_time_ns = self.last_append_time_ns.max(live.index_frame(&frame)?);
            return Ok(());
        };
        tail.commit(frame.header.commit_hint);
        tail.push(TailRun::from_frame(frame, Arc::clone(segment), term_before));
        self.index_committed(live)
    }

    /// Indexes the entries in `tail` that precede the checkpoint of `live`. A checkpoint covers only committed entries,
    /// so all earlier entries are committed too.
    pub(super) fn index_before_checkpoint(&mut self, live: &mut LiveSegment) {
        if let Err(cause) = self.index_committed(live) {
            self.record_corruption(live.file.number, 0, &cause.to_string());
        }
    }

    /// Moves the committed entries of the tail into the index of their segment, which may be older than `newest`.
    fn index_committed(&mut self, newest: &mut LiveSegment) -> Result<(), EventError> {
        let Some(tail) = &mut self.tail else { return Ok(()) };
        for found in tail.take_committed() {
            let number = found.segment.header.number;
            let earlier = self.live.iter_mut().find(|live| live.file.number == number);
            let live = earlier.unwrap_or(&mut *newest);
            for it in &found.frames {
                let time_ns = live.index_body(&it.header, it.offset, &found.body(it))?;
                self.last_append_time_ns = self.last_append_time_ns.max(time_ns);
            }
        }
        Ok(())
    }

    /// Removes trailing segments without a committed entry from `live`, since only the log writer uses them. Then
    /// allows caching of each segment's committed bytes only, because a leader may still replace uncommitted entries.
    pub(in crate::recovery) fn finish_tail(&mut self) {
        if self.tail.is_some() {
            while self.live.len() > 1 && self.live.last().is_some_and(|last| last.end.is_none()) {
                self.live.pop();
            }
            if let Some(last) = self.live.last_mut() {
                last.is_rolled = false;
            }
        }
        for live in &self.live {
            live.file.data.raise_stable_end(live.used_len);
        }
    }

    /// In a cluster, prepares a lost segment to be rewritten from its header on, with entries from other nodes.
    pub(super) fn prepare_rewrite(
        &mut self,
        number: u64,
        expected: Option<LogEnd>,
        file: &Arc<dyn File>,
    ) {
        if self.tail.is_none() {
            return;
        }
        let header = self.build_header(number, expected);
        self.active = Some((ActiveSegment::new(header), file.clone()));
        self.has_header = false;
        if self.live.is_empty() {
            let data = self.data_file(number, file);
            self.live.push(LiveSegment::empty(data, self.settings.manifest.hash_seed));
        }
    }

    /// Reconstructs the lost header of segment `number`, which must directly follow the replayed segments.
    pub(in crate::recovery) fn reconstruct_header(&self, number: u64) -> SegmentHeader {
        self.build_header(number, self.end)
    }

    fn build_header(&self, number: u64, expected: Option<LogEnd>) -> SegmentHeader {
        let first = self.settings.manifest.first_header(self.bucket_id);
        let end = expected.unwrap_or_else(|| ActiveSegment::new(first).end());
        let LogEnd { next_index: first_index, last_term: prev_term, chain, .. } = end;
        SegmentHeader { number, first_index, prev_term, chain, ..first }
    }
}

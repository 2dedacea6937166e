//! The task that writes a replica's state, truncations and entries, in the order in which they were requested.
//!
//! Queued entries are written together, with one sync. A truncation zeroes the removed entries from the end backwards,
//! in pieces small enough for recovery to treat as a torn batch. So a crash leaves a shorter log, never an incorrect
//! one.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, Io, mutant, site};

use super::entry::{PackedEntries, ReplicaEntry, decode_members, stored_len};
use super::log::{Order, ReplicaLog, SharedLog};
use super::tail::{RunBytes, TailFrame, TailRun, TailSegment};
use crate::base::limits::{MARKER_PAUSE, MAX_BATCH_BYTES, MAX_BATCH_FRAMES};
use crate::base::membership::Membership;
use crate::bucket::log_writer::{LogWriter, OpenLog, WaitPolicy, WriteFailure};
use crate::directory::corrupt_copies::save_copy;
use crate::directory::state_file::{FLAG_REPAIRING, PersistentState};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, LogEnd, SegmentFile};
use crate::segment::frame;
use crate::segment::reader::{ReadHeaderError, read_header_of};
use crate::segment::tolerant_read::PAGE_BYTES;

pub(crate) struct ReplicaWriter {
    shared: Arc<SharedLog>,
    io: Io,
    writer: LogWriter,
    /// The active segment.
    segment: Arc<TailSegment>,
}

/// The frames that are written to disk together, with one sync.
struct Batch {
    offset: u64,
    bytes: u64,
    count: u64,
    /// Contiguous buffers, each with the frames that it holds.
    pieces: Vec<(Bytes, Vec<TailFrame>)>,
}

impl Batch {
    fn has_room(&self, len: u64) -> bool {
        self.bytes == 0 || (self.bytes + len <= MAX_BATCH_BYTES && self.count < MAX_BATCH_FRAMES)
    }

    fn add(&mut self, (bytes, frames): (Bytes, Vec<TailFrame>)) {
        if !frames.is_empty() {
            self.pieces.push((bytes, frames));
        }
    }
}

/// Consecutive entries that are written without re-encoding.
struct VerbatimRun {
    /// The frames collected so far (the first `len` bytes), followed by the frames of later entries.
    bytes: Bytes,
    len: usize,
    frames: Vec<TailFrame>,
}

impl VerbatimRun {
    /// Returns the frame of the next entry, which is `len` bytes long.
    fn next_frame(&self, len: usize) -> &[u8] {
        self.bytes.get(self.len..).and_then(|rest| rest.get(..len)).unwrap_or_default()
    }

    /// Removes and returns the bytes and headers of the entries collected so far. Collection restarts at the next
    /// entry.
    fn take_collected(&mut self) -> (Bytes, Vec<TailFrame>) {
        (self.bytes.split_to(std::mem::take(&mut self.len)), std::mem::take(&mut self.frames))
    }
}

impl ReplicaWriter {
    pub(crate) fn new(replica: &ReplicaLog, log: OpenLog, segment: Arc<TailSegment>) -> Self {
        let shared = Arc::clone(&replica.shared);
        let io = shared.bucket.io.clone();
        let bucket = Arc::clone(&shared.bucket);
        let writer = LogWriter::new(bucket, log, WaitPolicy::HandlesAndSpace);
        Self { shared, io, writer, segment }
    }

    /// Executes write requests until the bucket is closed and the queue is empty, or until a request fails.
    pub(crate) async fn run(mut self) {
        while let Some(orders) = self.next_requests().await {
            if let Err(failure) = self.execute(orders).await {
                self.fail(failure);
                return;
            }
            self.writer.write_marker_if_due(false).await;
        }
        self.finish().await;
    }

    /// Waits for write requests. While idle, writes a sync marker that records how far the log is durable.
    async fn next_requests(&mut self) -> Option<Vec<(Order, PackedEntries)>> {
        let shared = Arc::clone(&self.shared);
        loop {
            let woken = shared.queued.notified();
            {
                let mut state = shared.lock();
                if !state.orders.is_empty() {
                    return Some(state.orders.drain(..).collect());
                }
                if shared.bucket.closing.is_cancelled() {
                    return None;
                }
            }
            if !self.writer.has_unmarked_sync() {
                woken.await;
            } else if self.io.timeout(MARKER_PAUSE, woken).await.is_none() {
                self.writer.write_marker_if_due(true).await;
            }
        }
    }

    async fn execute(&mut self, orders: Vec<(Order, PackedEntries)>) -> Result<(), WriteFailure> {
        let (mut entries, mut ticket) = (Vec::new(), 0);
        let is_cut = orders.iter().any(|(order, _)| order.cut_from.is_some());
        for (order, packed) in orders {
            if order.clears_damage {
                let slots = &mut self.writer.log.slots;
                slots.save_both_slots(|state| state.flags |= FLAG_REPAIRING).await?;
                if self.writer.log.slots.current().has_change_after(self.writer.last_index()) {
                    self.writer.log.slots.save_both_slots(PersistentState::revert_change).await?;
                }
                self.clear_corruption().await?;
            }
            if order.vote.is_some() || order.cut_from.is_some() {
                self.write(std::mem::take(&mut entries)).await?;
            }
            if let Some((term, vote)) = order.vote {
                let committed = self.shared.lock().tail.committed();
                let durable = self.writer.log.active.end().next_index - 1;
                let change = |state: &mut PersistentState| {
                    (state.term, state.vote) = (term, vote);
                    state.durable_commit = state.durable_commit.max(committed.min(durable));
                };
                if !mutant!(self.io, vote_not_synced) {
                    self.writer.log.slots.save_both_slots(change).await?;
                }
            }
            if let Some(index) = order.cut_from {
                self.truncate(index).await?;
                if self.writer.log.slots.current().has_change_after(index - 1) {
                    self.io.mark(site!("replica.change_cut"));
                    self.writer.log.slots.save_both_slots(PersistentState::revert_change).await?;
                }
            }
            entries.push((order.ticket, packed));
            ticket = order.ticket;
            if order.ends_repair {
                self.write(std::mem::take(&mut entries)).await?;
                self.writer.log.slots.save(|state| state.flags &= !FLAG_REPAIRING).await?;
            }
        }
        self.write(entries).await?;
        if is_cut {
            self.io.mark(site!("replica.cut_written_over"));
        }
        self.report_stored(ticket);
        Ok(())
    }

    fn report_stored(&self, ticket: u64) {
        self.shared.lock().stored = ticket;
        self.shared.completed.notify_waiters();
    }

    /// Writes and syncs entries at the end of the log, in as many batches as needed.
    ///
    /// Completed requests are reported after each batch, so that their entries can commit. A later batch may have to
    /// wait for disk space, which compaction can only reclaim from committed entries.
    async fn write(&mut self, entries: Vec<(u64, PackedEntries)>) -> Result<(), WriteFailure> {
        if let Some((_, len)) = entries.iter().find_map(|(_, packed)| packed.places.first()) {
            self.undo_roll_if_fits(stored_len(*len)).await?;
        }
        let (mut batch, mut completed) = (self.new_batch(), None);
        for (ticket, PackedEntries { first, places, frames }) in entries {
            let bytes = Bytes::from(frames);
            let mut run = VerbatimRun { bytes, len: 0, frames: Vec::with_capacity(places.len()) };
            for ((term, len), index) in places.into_iter().zip(first..) {
                let stored_len = stored_len(len);
                let is_rolled = !self.writer.log.active.fits(stored_len);
                let change = decode_members(run.next_frame(len));
                if is_rolled || !batch.has_room(stored_len) || change.is_some() {
                    batch.add(run.take_collected());
                    self.flush(batch).await?;
                    if let Some(ticket) = completed.take() {
                        self.report_stored(ticket);
                    }
                    if let Some((members, _)) = change {
                        self.save_membership(members).await?;
                    }
                    if is_rolled {
                        self.roll().await?;
                    }
                    batch = self.new_batch();
                }
                self.add_to_batch(&mut batch, &mut run, index, term, len);
            }
            batch.add(run.take_collected());
            completed = Some(ticket);
        }
        self.flush(batch).await
    }

    /// Durably saves a membership change in the state file before its log entry is written, so that startup need not
    /// search the log. Keeps the previous membership as the fallback: it must be committed, or the leader would not
    /// have proposed this change.
    async fn save_membership(&mut self, members: Membership) -> Result<(), WriteFailure> {
        let slots = &mut self.writer.log.slots;
        if members.index <= slots.current().members.index || mutant!(self.io, change_not_noted) {
            return Ok(());
        }
        slots.save_both_slots(|state| state.begin_change(members)).await?;
        self.io.mark(site!("replica.change_noted"));
        Ok(())
    }

    /// Adds the next entry of `run` to `batch`, and advances the end of the log past it. Re-encodes the frame if it was
    /// encoded for another position.
    fn add_to_batch(
        &mut self,
        batch: &mut Batch,
        run: &mut VerbatimRun,
        index: u64,
        term: u64,
        len: usize,
    ) {
        let place = self.writer.log.active.next_position(term);
        assert_eq!(place.index, index, "entries are stored in order");
        let term_before = self.writer.log.active.end().last_term;
        let at = |header| TailFrame { header, offset: place.offset, term_before };
        let header = if let Some(header) = frame::reusable_header(run.next_frame(len), place) {
            run.len += len;
            run.frames.push(at(header));
            header
        } else {
            batch.add(run.take_collected());
            let entry = run.bytes.split_to(len);
            let mut made = Vec::new();
            let entry = ReplicaEntry::from_checked_frame((index, term), entry);
            let header = entry.encode_at(place, &mut made);
            batch.add((made.into(), vec![at(header)]));
            header
        };
        let stored_len = header.frame_len();
        (batch.bytes, batch.count) = (batch.bytes + stored_len, batch.count + 1);
        self.writer.log.active.push(header.header_crc, stored_len, term);
    }

    fn new_batch(&self) -> Batch {
        let offset = self.writer.log.active.end().end_offset;
        Batch { offset, bytes: 0, count: 0, pieces: Vec::new() }
    }

    async fn flush(&mut self, batch: Batch) -> Result<(), WriteFailure> {
        let Batch { offset, count, pieces, .. } = batch;
        if pieces.is_empty() {
            return Ok(());
        }
        let active = self.writer.log.active;
        let end = active.end();
        let rest = self.writer.allocate_space(end.end_offset, end.next_index - 1).await?;
        self.writer.check_not_poisoned()?;
        let header = (!self.writer.log.has_header).then(|| active.header().encode());
        let at = if header.is_some() { 0 } else { offset };
        let bodies = pieces.iter().map(|(bytes, _)| bytes.clone());
        self.writer
            .write_and_sync(header.into_iter().chain(bodies).chain([rest]).collect(), at)
            .await?;
        self.writer.record_synced(active, usize::try_from(count).unwrap_or(usize::MAX));
        let mut state = self.shared.lock();
        state.end = self.writer.log.active;
        for (bytes, frames) in pieces {
            let start = frames.first().map_or(offset, |first| first.offset);
            let (segment, content) = (Arc::clone(&self.segment), RunBytes::Written(start, bytes));
            state.tail.push(TailRun { segment, content, frames });
        }
        Ok(())
    }

    async fn roll(&mut self) -> Result<(), WriteFailure> {
        let file = self.writer.roll().await?;
        self.segment = Arc::new(TailSegment { header: *self.writer.log.active.header(), file });
        Ok(())
    }

    /// Saves a copy of the bytes after the last valid entry, then durably clears them so that the log can be rewritten.
    async fn clear_corruption(&mut self) -> Result<(), WriteFailure> {
        let (number, dir) = (self.segment.header.number, self.writer.log.dir.clone());
        let start =
            if self.writer.log.has_header { self.writer.log.active.end().end_offset } else { 0 };
        let len = self.writer.log.file.len().await?;
        save_copy(&self.io, &dir, number, &self.writer.log.file, start..len).await?;
        // Zero up to a page boundary, because a partial write fails if the last page is unreadable.
        let end = len.max(start).next_multiple_of(PAGE_BYTES);
        self.writer.log.file.zero_range(start, end - start).await?;
        self.writer.log.file.sync_data().await?;
        while let Err(error) = self.remove_segments_after(number).await {
            self.writer.wait_before_retry(error).await?;
        }
        self.shared.bucket.clear_corruption();
        self.io.mark(site!("replica.damage_cleared"));
        Ok(())
    }

    /// Durably removes the segments after `number`, and the stale index files and checkpoints from `number` on.
    async fn remove_segments_after(&self, number: u64) -> Result<(), DiskError> {
        let dir = &self.writer.log.dir;
        self.writer.log.space.remove_successors().await?;
        for entry in self.io.disk().list(dir).await? {
            let is_stale = SegmentFile::parse(&entry.name)
                .is_some_and(|(kind, of)| kind != SegmentFile::Log && of >= number);
            if is_stale {
                self.io.disk().remove(&dir.join(&entry.name)).await?;
            }
        }
        self.io.disk().sync_dir(dir).await
    }

    /// Durably truncates the entries from `index` on.
    async fn truncate(&mut self, index: u64) -> Result<(), WriteFailure> {
        let cut = self.shared.lock().tail.truncate(index);
        let Some((segment, first)) = cut.front().cloned() else {
            let next = self.writer.log.active.end().next_index;
            assert_eq!(next, index, "what is to be cut is not here");
            return Ok(());
        };
        self.io.mark(site!("replica.cut"));
        let last = self.segment.header.number;
        for number in segment.header.number..=last {
            while let Err(error) = self.writer.markers.erase_segment(number).await {
                self.writer.wait_before_retry(error).await?;
            }
        }
        let mut end = self.writer.log.active.end().end_offset;
        if let Some((_, newest)) = cut.back().filter(|(newest, _)| newest.header.number != last) {
            // The active segment contains only a header. Zero it too, because its checksum chain refers to entries that
            // are being truncated.
            self.writer.log.file.zero_range(0, end).await?;
            self.writer.log.file.sync_data().await?;
            end = newest.end_offset();
        }
        let mut left = cut.iter().rev().peekable();
        while let Some((of, frame)) = left.next() {
            let is_first_of_file = frame.offset == FIRST_FRAME_OFFSET;
            let begins_file = is_first_of_file && of.header.number != segment.header.number;
            let start = if begins_file { 0 } else { frame.offset };
            let next_start = left.peek().map(|(_, next)| next.offset);
            let is_last = next_start.is_none() || is_first_of_file;
            let is_long = next_start.is_some_and(|next| end.saturating_sub(next) > MAX_BATCH_BYTES);
            if is_last || is_long {
                let file = &of.file.raw;
                file.zero_range(start, end - start).await?;
                file.sync_data().await?;
                end = left.peek().map_or(0, |(_, next)| next.end_offset());
            }
        }
        self.rewind_to(segment, first.previous_end()).await
    }

    /// Moves the write position back to `end` in `segment`.
    async fn rewind_to(
        &mut self,
        segment: Arc<TailSegment>,
        end: LogEnd,
    ) -> Result<(), WriteFailure> {
        let header = segment.header;
        if header.number != self.writer.log.active.header().number {
            self.io.mark(site!("replica.cut_across_segments"));
            self.segment = segment;
        }
        self.writer.rewind_to(ActiveSegment::resume(header, end)).await?;
        self.shared.lock().end = self.writer.log.active;
        Ok(())
    }

    fn fail(&self, failure: WriteFailure) {
        let cause = match failure {
            WriteFailure::Closed { cause } => Some(cause),
            WriteFailure::NoSpace(error) | WriteFailure::Disk(error) => {
                self.writer.poison(&error.to_string());
                None
            }
            WriteFailure::Stopped { cause } => {
                self.writer.poison(&cause);
                None
            }
            WriteFailure::Poisoned | WriteFailure::Reserved => None,
        };
        let known = || self.shared.bucket.admission().health().cause();
        self.shared.lock().failure = Some(cause.unwrap_or_else(known));
        self.shared.completed.notify_waiters();
    }

    /// Records at a clean shutdown how far the log is committed and durable.
    async fn finish(&mut self) {
        let committed = self.shared.lock().tail.committed();
        if !self.shared.bucket.is_read_only() {
            self.writer.write_marker_if_due(true).await;
        }
        self.writer.finish(committed.min(self.writer.last_index())).await;
    }
}

impl ReplicaWriter {
    /// Moves the write position back to the previous segment if the active segment is empty and an entry of
    /// `stored_len` bytes fits into the previous one.
    ///
    /// Segment boundaries depend only on the log's contents, so that all replicas have identical files: a new segment
    /// begins with the first entry that does not fit. If that entry is truncated or lost in a crash, a shorter one may
    /// replace it, and the log must then continue in the previous segment.
    async fn undo_roll_if_fits(&mut self, stored_len: u64) -> Result<(), WriteFailure> {
        let active = self.writer.log.active;
        if active.end().end_offset != FIRST_FRAME_OFFSET {
            return Ok(());
        }
        let Some((segment, end_offset)) = self.previous_segment().await? else { return Ok(()) };
        let LogEnd { next_index, last_term, chain, .. } = active.end();
        let end = LogEnd { next_index, last_term, chain, end_offset };
        let before = ActiveSegment::resume(segment.header, end);
        if !before.fits(stored_len) {
            return Ok(());
        }
        self.io.mark(site!("replica.boundary_moved"));
        while let Err(error) = self.writer.markers.erase_segment(active.header().number).await {
            self.writer.wait_before_retry(error).await?;
        }
        let len = self.writer.log.file.len().await?;
        self.writer.log.file.zero_range(0, len.min(FIRST_FRAME_OFFSET)).await?;
        self.writer.log.file.sync_data().await?;
        self.rewind_to(segment, end).await
    }

    /// Returns the segment before the active one and the end of its frames, or `None` if it or its header is lost.
    async fn previous_segment(&self) -> Result<Option<(Arc<TailSegment>, u64)>, WriteFailure> {
        let number = self.writer.log.active.header().number - 1;
        let last = {
            let state = self.shared.lock();
            let last = state.tail.runs().last();
            last.map(|run| (Arc::clone(&run.segment), run.frames.last().map(|it| it.end_offset())))
        };
        if let Some((segment, Some(end_offset))) = last {
            return Ok((segment.header.number == number).then_some((segment, end_offset)));
        }
        // The previous segment is fully committed and has no committed successor, so it is still the last entry of
        // `segments.live`.
        let found = {
            let segments = self.shared.bucket.segment_set.read();
            let last = segments.live.last().filter(|it| it.file.number == number);
            last.and_then(|it| Some((Arc::clone(&it.file), it.end?.end_offset)))
        };
        let Some((file, end_offset)) = found else { return Ok(None) };
        let header = match read_header_of(file.raw.as_ref(), number).await {
            Ok(header) => Some(header),
            Err(ReadHeaderError::Disk(error)) if error.kind != DiskErrorKind::Io => {
                return Err(error.into());
            }
            // A corrupt header must not make this replica begin a segment at another entry than its peers.
            Err(_) => ReplicaLog { shared: Arc::clone(&self.shared) }.derive_header(number).await,
        };
        Ok(header.map(|header| (Arc::new(TailSegment { header, file }), end_offset)))
    }
}

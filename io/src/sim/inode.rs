//! A simulated file: its page cache contents, its durable contents, and the unsynced changes between them.
//!
//! `current` is the page cache, `durable` is the device, and `pending` lists the unsynced changes in order.
//! Invariant: applying `pending` to `durable` gives `current`, except on the pages in `lost`, where the cache has data
//! that the device lacks.

mod corruption;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::image::{Image, PAGE, PAGE_BYTES};
use super::num::{mix_seed, to_u64, to_usize};
use crate::limits::SIM_PENDING_CHANGES;

/// The cached and durable state of a simulated file.
#[derive(Debug, Default)]
pub(crate) struct Inode {
    /// The seed for random choices about this file: a hash of its original path and of how often that path has been
    /// created.
    pub(crate) key: u64,
    /// The number of operations on this file so far.
    pub(crate) ordinal: u64,
    pub(crate) handles: u32,
    /// Whether a write or sync has failed in the running boot.
    pub(crate) poisoned: bool,
    current: Image,
    durable: Image,
    pending: VecDeque<Change>,
    diverged_pages: BTreeSet<u64>,
    /// The cached pages that differ from the device because a sync failed to write them. This is a subset of `lost`.
    unsynced: BTreeSet<u64>,
    bad_pages: BTreeSet<u64>,
    reserved_bytes: u64,
    allocated: Vec<Range<u64>>,
}

/// One change that is not durable yet.
#[derive(Debug)]
struct Change {
    seq: u64,
    kind: ChangeKind,
    /// The new file length, if this change alters it.
    len: Option<u64>,
    target: WriteTarget,
}

#[derive(Debug)]
enum ChangeKind {
    Write { offset: u64, data: Bytes },
    Zero { offset: u64, len: u64 },
    Length,
}

/// Whether a write can become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteTarget {
    /// The write reaches the device with the next sync.
    Device,
    /// The write stays in the page cache, because the device acknowledges it without storing it.
    Cache,
}

/// The contents of a sector with unsynced changes after a power loss or failed sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SectorOutcome {
    /// Only the sector's first n unsynced changes reached the device. With 0, the sector keeps its old contents.
    Version(usize),
    /// The sector holds random bytes, generated from this seed.
    Garbage(u64),
}

/// Chooses which unsynced changes reach the device in a power loss or failed sync.
pub(crate) trait SurvivorPolicy {
    /// Chooses the contents of sector `number`, which has `versions` unsynced versions.
    fn sector_outcome(&mut self, number: u64, versions: usize) -> SectorOutcome;
    fn keeps_length(&mut self, seq: u64) -> bool;
}

impl Change {
    fn range(&self) -> Range<u64> {
        match &self.kind {
            ChangeKind::Write { offset, data } => *offset..*offset + to_u64(data.len()),
            ChangeKind::Zero { offset, len } => *offset..offset.saturating_add(*len),
            ChangeKind::Length => 0..0,
        }
    }

    fn overlaps(&self, part: &Range<u64>) -> bool {
        let own = self.range();
        self.target == WriteTarget::Device && own.start < part.end && part.start < own.end
    }

    /// Applies this change to `out`, which holds the file's bytes from offset `start`.
    fn overlay(&self, start: u64, out: &mut [u8]) {
        let own = self.range();
        let end = start + to_u64(out.len());
        let (from, to) = (own.start.max(start), own.end.min(end));
        if from >= to {
            return;
        }
        let Some(out) = out.get_mut(to_usize(from - start)..to_usize(to - start)) else { return };
        match &self.kind {
            ChangeKind::Write { offset, data } => {
                if let Some(data) = data.get(to_usize(from - offset)..to_usize(to - offset)) {
                    out.copy_from_slice(data);
                }
            }
            ChangeKind::Zero { .. } => out.fill(0),
            ChangeKind::Length => {}
        }
    }
}

/// Methods that read and modify the file's contents in the simulated page cache.
impl Inode {
    pub(crate) fn new(key: u64) -> Self {
        Self { key, ..Self::default() }
    }

    /// Returns the file's current length, including unsynced changes.
    pub(crate) fn len(&self) -> u64 {
        self.current.len()
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// Returns the file's current contents, including unsynced changes.
    pub(crate) fn current(&self) -> &Image {
        &self.current
    }

    pub(crate) fn durable(&self) -> &Image {
        &self.durable
    }

    /// Returns whether all changes are durable and the cache matches the device.
    pub(crate) fn is_clean(&self) -> bool {
        self.pending.is_empty() && self.diverged_pages.is_empty()
    }

    /// Reads from the page cache at `offset`, and returns the number of bytes read.
    pub(crate) fn read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let there = to_usize(self.current.len().saturating_sub(offset)).min(buf.len());
        if let Some(buf) = buf.get_mut(..there) {
            self.current.read(offset, buf);
        }
        there
    }

    pub(crate) fn write(&mut self, seq: u64, offset: u64, data: Bytes, target: WriteTarget) {
        if data.is_empty() {
            return;
        }
        let end = offset + to_u64(data.len());
        self.current.write(offset, &data);
        let len = self.grow(end);
        self.remap_bad_pages(offset..end);
        self.push(Change { seq, kind: ChangeKind::Write { offset, data }, len, target });
    }

    pub(crate) fn zero(&mut self, seq: u64, offset: u64, len: u64) {
        if len == 0 {
            return;
        }
        let end = offset.saturating_add(len);
        self.current.zero(offset, len);
        let grown = self.grow(end);
        self.remap_bad_pages(offset..end);
        let kind = ChangeKind::Zero { offset, len };
        self.push(Change { seq, kind, len: grown, target: WriteTarget::Device });
    }

    pub(crate) fn allocate(&mut self, seq: u64, len: u64) {
        let old = self.current.len();
        if let Some(len) = self.grow(len) {
            self.allocated.push(old..len);
            let kind = ChangeKind::Length;
            self.push(Change { seq, kind, len: Some(len), target: WriteTarget::Device });
        }
    }

    pub(crate) fn set_len(&mut self, seq: u64, len: u64) {
        let old = self.current.len();
        if len == old {
            return;
        }
        let kind = match old.checked_sub(len) {
            Some(cut) if cut > 0 => ChangeKind::Zero { offset: len, len: cut },
            _ => ChangeKind::Length,
        };
        self.current.set_len(len);
        self.remap_bad_pages(len..u64::MAX);
        self.reserved_bytes = self.reserved_bytes.min(len);
        self.allocated.retain(|range| range.start < len);
        self.push(Change { seq, kind, len: Some(len), target: WriteTarget::Device });
    }

    fn grow(&mut self, end: u64) -> Option<u64> {
        self.reserved_bytes = self.reserved_bytes.max(end);
        let grows = end > self.current.len();
        self.current.extend_to(end);
        grows.then_some(end)
    }

    fn push(&mut self, change: Change) {
        self.pending.push_back(change);
        if self.pending.len() > SIM_PENDING_CHANGES {
            // Simulate the kernel's background writeback, which bounds our memory use. Callers must not rely on it.
            let middle = self.pending.get(SIM_PENDING_CHANGES / 2).map_or(0, |change| change.seq);
            self.make_durable(middle);
        }
    }

    /// Evicts the cached pages in a range whose data never reached the device. Reads then return the device's contents
    /// with the pending changes applied.
    pub(crate) fn evict(&mut self, offset: u64, len: u64) {
        self.evict_unless(offset, len, |_| false);
    }

    /// Like `evict`, but may leave pages cached, because the kernel treats a request to bypass the cache as a hint.
    /// Only pages that a failed sync did not write can remain. Half of the calls keep all such pages, and the other
    /// half keep a random quarter of them.
    pub(crate) fn evict_best_effort(&mut self, offset: u64, len: u64, draw: u64) {
        self.evict_unless(offset, len, |page| {
            draw & 1 == 0 || mix_seed(draw, page).is_multiple_of(4)
        });
    }

    fn evict_unless(&mut self, offset: u64, len: u64, is_kept: impl Fn(u64) -> bool) {
        if self.diverged_pages.is_empty() {
            return;
        }
        let pages = offset / PAGE_BYTES..offset.saturating_add(len).div_ceil(PAGE_BYTES);
        let lost = self.diverged_pages.range(pages).copied();
        let gone: Vec<u64> =
            lost.filter(|page| !self.unsynced.contains(page) || !is_kept(*page)).collect();
        for number in gone {
            self.diverged_pages.remove(&number);
            self.unsynced.remove(&number);
            let start = number * PAGE_BYTES;
            let mut bytes = [0; PAGE];
            self.durable.read(start, &mut bytes);
            for change in &self.pending {
                if change.overlaps(&(start..start + PAGE_BYTES)) {
                    change.overlay(start, &mut bytes);
                }
            }
            if let Some(beyond) =
                bytes.get_mut(to_usize(self.current.len().saturating_sub(start)).min(PAGE)..)
            {
                beyond.fill(0);
            }
            self.current.put_page(number, Some(Arc::new(bytes)));
        }
    }
}

/// Methods that simulate the effect of syncs and crashes on the file.
impl Inode {
    /// Makes all changes before `seq` durable.
    pub(crate) fn make_durable(&mut self, seq: u64) {
        while self.pending.front().is_some_and(|change| change.seq < seq) {
            let Some(change) = self.pending.pop_front() else { return };
            match (&change.kind, change.target) {
                (_, WriteTarget::Cache) => self.mark_lost(change.range()),
                (ChangeKind::Write { offset, data }, WriteTarget::Device) => {
                    self.durable.write(*offset, data)
                }
                (ChangeKind::Zero { offset, len }, WriteTarget::Device) => {
                    self.durable.zero(*offset, *len)
                }
                (ChangeKind::Length, WriteTarget::Device) => {}
            }
            if let Some(len) = change.len {
                self.durable.set_len(len);
            }
        }
    }

    /// Simulates a failed sync. `survivors` chooses which changes before `seq` become durable. The remaining changes
    /// are marked clean, so they stay visible until eviction but no later sync writes them.
    pub(crate) fn fail_sync(
        &mut self,
        seq: u64,
        sector_bytes: u32,
        survivors: &mut dyn SurvivorPolicy,
    ) {
        let touched = self.dirty_pages(seq);
        self.persist_partly(seq, sector_bytes, survivors);
        self.unsynced.extend(&touched);
        self.diverged_pages.extend(touched);
        let mut length = None;
        while self.pending.front().is_some_and(|change| change.seq < seq) {
            let Some(change) = self.pending.pop_front() else { break };
            if let Some(len) = change.len {
                length = Some((change.seq, len));
            }
        }
        // Keep the length change pending, because a real file system's journal would retry it. A failed sync loses only
        // data pages.
        if let Some((seq, len)) = length.filter(|(_, len)| *len != self.durable.len()) {
            let kind = match self.durable.len().checked_sub(len) {
                Some(cut) => ChangeKind::Zero { offset: len, len: cut },
                None => ChangeKind::Length,
            };
            let change = Change { seq, kind, len: Some(len), target: WriteTarget::Device };
            self.pending.push_front(change);
        }
    }

    /// Simulates a power loss: `survivors` chooses which pending changes reach the device, and the cache is discarded.
    pub(crate) fn lose_power(&mut self, sector_bytes: u32, survivors: &mut dyn SurvivorPolicy) {
        self.end_process();
        if self.is_clean() && self.current.len() == self.durable.len() {
            return;
        }
        let mut touched = self.dirty_pages(u64::MAX);
        self.persist_partly(u64::MAX, sector_bytes, survivors);
        self.pending.clear();
        touched.append(&mut self.diverged_pages);
        self.unsynced.clear();
        for number in touched {
            self.current.put_page(number, self.durable.page(number).cloned());
        }
        self.current.set_len(self.durable.len());
        self.reserved_bytes = self.durable.len();
    }

    /// Closes all handles and clears the poison when the process exits. The page cache is kept.
    pub(crate) fn end_process(&mut self) {
        self.handles = 0;
        self.poisoned = false;
    }

    /// Returns the sequence numbers of the unsynced changes to the file's length.
    pub(crate) fn pending_lengths(&self) -> impl Iterator<Item = u64> + '_ {
        self.pending.iter().filter(|change| change.len.is_some()).map(|change| change.seq)
    }

    /// Returns whether pending writes put non-zero bytes into more than one sector, so that a power loss can tear them.
    pub(crate) fn spans_sectors(&self, sector_bytes: u32) -> bool {
        let mut written = self.pending.iter().filter_map(|change| match &change.kind {
            ChangeKind::Write { offset, data } => {
                let ends =
                    [data.iter().position(|b| *b != 0)?, data.iter().rposition(|b| *b != 0)?];
                Some(ends.map(|at| (offset + to_u64(at)) / u64::from(sector_bytes)))
            }
            ChangeKind::Zero { .. } | ChangeKind::Length => None,
        });
        let Some([first, last]) = written.next() else { return false };
        first != last || written.any(|ends| ends != [first, last])
    }

    /// Returns the page numbers affected by the pending changes with a sequence number below `seq`.
    fn dirty_pages(&self, seq: u64) -> BTreeSet<u64> {
        let mut touched = BTreeSet::new();
        for change in self.pending.iter().take_while(|change| change.seq < seq) {
            let Range { start, end } = change.range();
            match change.kind {
                ChangeKind::Write { .. } => {
                    touched.extend(start / PAGE_BYTES..end.div_ceil(PAGE_BYTES));
                }
                ChangeKind::Zero { .. } => {
                    touched.extend(self.durable.pages_in(start, end - start))
                }
                ChangeKind::Length => {}
            }
        }
        touched
    }

    /// Makes the changes before `seq` partly durable. `survivors` chooses which sectors and length changes reach the
    /// device.
    fn persist_partly(&mut self, seq: u64, sector_bytes: u32, survivors: &mut dyn SurvivorPolicy) {
        let mut len = self.durable.len();
        for change in self.pending.iter().take_while(|change| change.seq < seq) {
            if let Some(after) = change.len
                && survivors.keeps_length(change.seq)
            {
                len = after;
            }
        }
        for number in self.dirty_pages(seq) {
            let start = number * PAGE_BYTES;
            let part = start..start + PAGE_BYTES;
            let earlier = self.pending.iter().take_while(|change| change.seq < seq);
            let changes: Vec<&Change> = earlier.filter(|change| change.overlaps(&part)).collect();
            let mut page = [0; PAGE];
            self.durable.read(start, &mut page);
            tear_page(&mut page, start, sector_bytes, &changes, survivors);
            self.durable.put_page(number, Some(Arc::new(page)));
            self.durable.extend_to(part.end);
        }
        self.durable.extend_to(len);
        self.durable.set_len(len);
    }

    /// Marks the pages of `range` as differing between the cache and the device.
    fn mark_lost(&mut self, range: Range<u64>) {
        self.diverged_pages.extend(range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES));
    }
}

fn tear_page(
    page: &mut [u8; PAGE],
    start: u64,
    sector_bytes: u32,
    changes: &[&Change],
    survivors: &mut dyn SurvivorPolicy,
) {
    let sector_len = u64::from(sector_bytes);
    for (place, sector) in page.chunks_mut(to_usize(sector_len)).enumerate() {
        let at = start + to_u64(place) * sector_len;
        let part = at..at + sector_len;
        let versions = changes.iter().filter(|change| change.overlaps(&part)).count();
        if versions == 0 {
            continue;
        }
        match survivors.sector_outcome(at / sector_len, versions) {
            SectorOutcome::Garbage(seed) => crate::Prng::new(seed).fill(sector),
            SectorOutcome::Version(count) => {
                let first = changes.iter().filter(|change| change.overlaps(&part)).take(count);
                for change in first {
                    change.overlay(at, sector);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;

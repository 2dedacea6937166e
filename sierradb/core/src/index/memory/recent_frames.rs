//! Keeps the most recently committed frames in memory, so that caught-up subscribers need no disk read.
//!
//! The frames stay in the buffers that they were written from. Without subscribers only a few buffers are kept, so that
//! their memory is reused while it is still in the CPU cache.
//!
//! A bucket keeps 4 MiB while it has subscribers, and otherwise 128 KiB.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::base::knobs::{RECENT_FRAMES_BYTES, UNREAD_FRAMES_BYTES};

/// A size-limited queue of the most recently committed frames, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentFrames {
    chunks: VecDeque<FrameChunk>,
    bytes: usize,
    /// Whether a reader has requested a frame since the last push.
    is_wanted: AtomicBool,
    /// How many more bytes can be pushed without any read before the size limit drops from `RECENT_FRAMES_BYTES` to
    /// `UNREAD_FRAMES_BYTES`.
    followed_bytes: usize,
}

/// A buffer of consecutive, whole frames from one segment.
#[derive(Debug)]
struct FrameChunk {
    segment: u64,
    offset: u64,
    bytes: Bytes,
}

impl RecentFrames {
    /// Adds a buffer of whole frames, which starts with the segment header if `offset` is 0. Evicts old buffers as
    /// needed, and returns the last one evicted.
    pub(crate) fn push(&mut self, segment: u64, offset: u64, bytes: Bytes) -> Option<Bytes> {
        self.bytes += bytes.len();
        self.followed_bytes = if std::mem::take(self.is_wanted.get_mut()) {
            RECENT_FRAMES_BYTES.get()
        } else {
            self.followed_bytes.saturating_sub(bytes.len())
        };
        self.chunks.push_back(FrameChunk { segment, offset, bytes });
        let is_followed = self.followed_bytes > 0;
        let most = if is_followed { RECENT_FRAMES_BYTES.get() } else { UNREAD_FRAMES_BYTES.get() };
        let mut left = None;
        while self.bytes > most
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.bytes -= oldest.bytes.len();
            left = Some(oldest.bytes);
        }
        left
    }

    /// Returns the bytes from the frame at this position to the end of its buffer, if that is still kept.
    pub(crate) fn get(&self, segment: u64, offset: u64) -> Option<Bytes> {
        self.is_wanted.store(true, Ordering::Relaxed); // the flag guards no other memory
        let key = (segment, offset);
        let behind = self.chunks.partition_point(|it| (it.segment, it.offset) <= key);
        let stretch = self.chunks.get(behind.checked_sub(1)?)?;
        if stretch.segment != segment {
            return None;
        }
        let skip = usize::try_from(offset.checked_sub(stretch.offset)?).ok()?;
        (skip < stretch.bytes.len()).then(|| stretch.bytes.slice(skip..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_frames_lookup_succeeds_only_for_offsets_inside_a_cached_buffer() {
        let mut recent = RecentFrames::default();
        recent.push(1, 4_096, Bytes::from_static(b"frame-01frame-02"));
        recent.push(1, 8_192, Bytes::from_static(b"frame-03"));
        recent.push(2, 4_096, Bytes::from_static(b"frame-04"));
        let found = |segment, offset| recent.get(segment, offset);
        assert_eq!(found(1, 4_096).unwrap(), b"frame-01frame-02"[..]);
        assert_eq!(found(1, 4_104).unwrap(), b"frame-02"[..]);
        assert_eq!(found(1, 8_192).unwrap(), b"frame-03"[..]);
        assert_eq!(found(2, 4_096).unwrap(), b"frame-04"[..]);
        for (segment, offset) in
            [(0, 4_096), (1, 0), (1, 4_112), (1, 8_200), (2, 0), (2, 8_192), (3, 4_096)]
        {
            assert_eq!(found(segment, offset), None, "segment {segment}, offset {offset}");
        }
    }

    /// Pushes `count` consecutive buffers of `len` bytes, and returns their offsets.
    fn push_many(recent: &mut RecentFrames, from: u64, len: usize, count: u64) -> Vec<u64> {
        let begins = (0..count).map(|nth| from + nth * len as u64);
        begins.inspect(|begin| drop(recent.push(1, *begin, vec![1; len].into()))).collect()
    }

    #[test]
    fn the_oldest_buffers_are_evicted_first() {
        let mut recent = RecentFrames::default();
        assert_eq!(recent.get(1, 0), None); // a read enables the larger size limit
        let third = RECENT_FRAMES_BYTES.get() / 3;
        let begins = push_many(&mut recent, 0, third, 3);
        assert_eq!(recent.get(1, begins[0]).map(|bytes| bytes.len()), Some(third));
        let left = recent.push(1, 3 * third as u64, vec![2; third].into());
        assert_eq!(left.map(|bytes| bytes[0]), Some(1));
        assert_eq!(recent.get(1, begins[0]), None);
        assert_eq!(recent.get(1, begins[1]).map(|bytes| bytes.len()), Some(third));
    }

    #[test]
    fn few_frames_are_kept_while_there_are_no_readers() {
        let mut recent = RecentFrames::default();
        let len = UNREAD_FRAMES_BYTES.get() / 4;
        let fitting = RECENT_FRAMES_BYTES.get() / UNREAD_FRAMES_BYTES.get() * 4;
        let kept = |recent: &RecentFrames| recent.chunks.len();
        let end = push_many(&mut recent, 0, len, 9).len() as u64 * len as u64;
        assert_eq!(kept(&recent), 4);
        assert!(recent.get(1, end - len as u64).is_some());
        let more = push_many(&mut recent, end, len, fitting as u64 - 4);
        assert_eq!(kept(&recent), fitting);
        push_many(&mut recent, more.last().unwrap() + len as u64, len, 5);
        assert_eq!(kept(&recent), 4, "what was kept for a follower is given back");
    }
}

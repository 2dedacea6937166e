//! Encodes a long reply incrementally, without keeping the events in memory.
//!
//! The item count and the resume position precede the items but are known only at the end, so space is reserved for
//! them at the front of the buffer.

use bytes::{Buf, BytesMut};
use sierradb::EventRecord;
use sierradb_net::{Dialect, Encoder};
use sierradb_protocol::Cursor;
use sierradb_protocol::reply::{write_trimmed, write_trimmed_page_head};

use crate::base::event::write_record;
use crate::base::limits::PAGE_TURN_BYTES;
use crate::serve::session::Reply;

/// Bytes reserved for the reply header: enough for a count and the resume positions of a few dozen partitions.
const HEAD_ROOM: usize = 512;

/// The items of a reply that were read so far.
pub(super) struct Page {
    bytes: BytesMut,
    dialect: Dialect,
    items: usize,
    /// The number of trimmed events that the read has skipped.
    pub(super) trimmed: u64,
    /// The length of `bytes` when the task last yielded.
    turn: usize,
}

impl Page {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self { bytes: BytesMut::zeroed(HEAD_ROOM), dialect, items: 0, trimmed: 0, turn: HEAD_ROOM }
    }

    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Bytes written so far.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Encodes `events` at the end of the page.
    pub(super) fn add(&mut self, events: &[EventRecord]) {
        let mut encoder = Encoder::new(&mut self.bytes, self.dialect);
        events.iter().for_each(|event| write_record(&mut encoder, event, None));
        self.items += events.len();
    }

    /// Returns an encoder for further items, and the item count that the caller must update.
    pub(super) fn writer(&mut self) -> (Encoder<'_>, &mut usize) {
        (Encoder::new(&mut self.bytes, self.dialect), &mut self.items)
    }

    /// Yields to other tasks if at least `PAGE_TURN_BYTES` were written since the last yield.
    pub(super) async fn take_turn(&mut self) {
        if self.bytes.len() - self.turn >= PAGE_TURN_BYTES {
            self.turn = self.bytes.len();
            tokio::task::yield_now().await;
        }
    }

    /// Completes the reply of EALL.
    pub(super) fn finish_at(self, cursor: &Cursor, has_more: bool) -> Reply {
        let trimmed = self.trimmed;
        self.finish(
            |sink, events| write_trimmed_page_head(sink, (cursor, has_more), events, trimmed),
            |_| {},
        )
    }

    /// Puts `head` before the items, and `tail` after them. The entry `trimmed` comes last, and `head` must count it.
    pub(super) fn finish(
        self,
        head: impl FnOnce(&mut Encoder<'_>, usize),
        tail: impl FnOnce(&mut Encoder<'_>),
    ) -> Reply {
        let Self { mut bytes, dialect, items, trimmed, .. } = self;
        let mut end = Encoder::new(&mut bytes, dialect);
        tail(&mut end);
        write_trimmed(&mut end, trimmed);
        drop(end);
        let mut before = BytesMut::new();
        head(&mut Encoder::new(&mut before, dialect), items);
        match HEAD_ROOM.checked_sub(before.len()) {
            Some(free) => {
                bytes.advance(free);
                bytes.iter_mut().zip(&before).for_each(|(place, byte)| *place = *byte);
                Reply::Encoded(bytes)
            }
            None => {
                bytes.advance(HEAD_ROOM);
                before.unsplit(bytes);
                Reply::Encoded(before)
            }
        }
    }
}

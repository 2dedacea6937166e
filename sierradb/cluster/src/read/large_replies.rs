//! Limits the memory of large replies to forwarded reads.
//!
//! A read first runs with a small byte limit. If that is not enough, it needs one of the peer's few slots, which it keeps
//! until the link has sent the reply. It waits for the slot without holding events, and then runs again.
//!
//! If the wait is too long, the peer asks again. It sends only a few such retries at a time, because each loads a frame.
//!
//! A peer has three slots for replies over 1 MiB. It asks again after 750 ms, three reads per bucket at a time, for up
//! to eight times `replication.buffer_timeout_ms`.

use std::time::Duration;

use sierradb::{ReadError, ReadRange};
use sierradb_io::{Mono, NodeId};
use tokio::sync::OwnedSemaphorePermit;

use super::ReadRouter;
use crate::message::{ReadReply, ReadRequest};

/// A reply with more bytes of events needs a slot.
pub(crate) const SMALL_REPLY_BYTES: usize = 1 << 20;

/// The number of large replies for one peer that are being built or sent. Further reads wait.
pub(super) const LARGE_REPLIES_PER_PEER: usize = 3;

/// A read that has no slot after this time tells the peer to ask again, because its call would time out.
const SLOT_WAIT: Duration = Duration::from_millis(750);

/// How many further timeouts a forwarded read waits while large replies to other reads of its bucket keep arriving.
const BUSY_TIMEOUTS: u32 = 7;

impl ReadRouter {
    /// Returns how much longer a forwarded read may be retried. A bucket that keeps sending large replies is busy rather
    /// than unavailable, so each of them restarts the timeout.
    pub(super) fn retry_time_left(&self, bucket_id: u16, began: Mono) -> Option<Duration> {
        let progress = self.read_permits.last_large_reply(bucket_id).unwrap_or(began);
        let deadline = progress.clamp(began, began + BUSY_TIMEOUTS * self.cx.append_timeout)
            + self.cx.append_timeout;
        let now = self.cx.io.clock().now();
        (now < deadline).then(|| deadline.since(now))
    }

    /// Waits for a turn to retry a read of a busy bucket. Returns `None` once no time is left.
    pub(super) async fn wait_to_retry(
        &self,
        bucket_id: u16,
        began: Mono,
    ) -> Option<OwnedSemaphorePermit> {
        let mut turn =
            std::pin::pin!(self.read_permits.retry_slots(self.cx.id, bucket_id).acquire_owned());
        loop {
            if let Some(turn) =
                self.cx.io.timeout(self.retry_time_left(bucket_id, began)?, &mut turn).await
            {
                return turn.ok();
            }
        }
    }

    /// Runs a read for `peer`, and returns the slot that a large reply occupies.
    pub(super) async fn read_within_budget(
        &self,
        peer: NodeId,
        question: ReadRequest,
    ) -> Result<(ReadReply, Option<OwnedSemaphorePermit>), ReadError> {
        let began = self.cx.io.clock().now();
        let (small, wanted_events) = with_small_limit(question.clone());
        let reply = self.read_for_peer(small).await?;
        let left = SLOT_WAIT.saturating_sub(self.cx.io.clock().now().since(began));
        // With a slow disk, the peer gets a partial result in any case.
        let is_cut = !left.is_zero()
            && matches!(&reply, ReadReply::Events { events, has_more: true } if events.len() < wanted_events);
        if !is_cut && reply.content_bytes() <= SMALL_REPLY_BYTES {
            return Ok((reply, None));
        }
        let slots = self.read_permits.large_reply_slots(peer);
        if !is_cut && let Ok(slot) = slots.clone().try_acquire_owned() {
            return Ok((reply, Some(slot)));
        }
        drop(reply);
        match self.cx.io.timeout(left, slots.acquire_owned()).await {
            Some(Ok(slot)) => Ok((self.read_for_peer(question).await?, Some(slot))),
            Some(Err(_)) | None => Ok((ReadReply::NotNow, None)),
        }
    }
}

/// Lowers the byte limit of a scan. Also returns the number of events that it asks for, or 0 if it is unchanged.
fn with_small_limit(mut question: ReadRequest) -> (ReadRequest, usize) {
    let mut wanted_events = 0;
    if let ReadRequest::Stream { range, .. }
    | ReadRequest::Partition { range, .. }
    | ReadRequest::WithTrimmed { range, .. } = &mut question
    {
        let full: ReadRange = (*range).into();
        if full.max_bytes > SMALL_REPLY_BYTES {
            *range = ReadRange { max_bytes: SMALL_REPLY_BYTES, ..full }.into();
            wanted_events = full.max_events;
        }
    }
    (question, wanted_events)
}

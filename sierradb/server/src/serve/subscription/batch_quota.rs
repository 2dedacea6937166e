//! Decides how much memory a subscription may use for its next batch.
//!
//! A subscription normally reads a full batch. If output memory is scarce, or its connection already has a large
//! backlog, the batch is dropped. The subscription then waits until its client has read everything, and continues
//! within the allowance that every connection has. Only an event larger than that allowance waits for a lease. So
//! clients that do not read hold little memory, and do not delay those that do.

use std::sync::Arc;

use sierradb::EventRecord;
use sierradb_io::site;
use sierradb_net::limits::UNBUDGETED_OUTPUT_BYTES;
use sierradb_net::{OutputBudget, OutputLease, PushClosed};

use crate::base::knobs::SUBSCRIPTION_BATCH_BYTES;
use crate::serve::shared::Shared;
use crate::serve::subscription::handle::Subscription;

/// The memory that the next batch may use.
#[derive(Debug)]
pub(super) enum BatchQuota {
    /// A full-size batch, reduced if necessary to fit in free output memory.
    Full,
    /// A small batch within the connection's own allowance (`UNBUDGETED_OUTPUT_BYTES`), read after all pending output is sent.
    Small,
    /// A single event of this many bytes, for which output memory must be reserved first.
    Event(usize),
    /// A single event, for which output memory has been reserved.
    Leased(Arc<OutputLease>),
}

/// The approximate overhead of a queued event, in addition to its data.
const FRAME_BYTES: usize = 512;

/// The number of small events that fit in the per-connection allowance.
const SMALL_BATCH_EVENTS: usize = 4;
const _: () = assert!(
    SMALL_BATCH_EVENTS * FRAME_BYTES + UNBUDGETED_OUTPUT_BYTES / 4 <= UNBUDGETED_OUTPUT_BYTES
);

impl BatchQuota {
    /// Waits until the memory for the next batch is available. The caller must not hold resources that other
    /// subscriptions need.
    pub(super) async fn wait_for_memory(
        self,
        shared: &Shared,
        subscription: &Subscription,
    ) -> Result<Self, PushClosed> {
        if let Self::Small | Self::Event(_) = &self {
            shared.metrics.throttled.add(1);
            subscription.sender.wait_drained().await?;
        }
        match self {
            Self::Event(bytes) => tokio::select! {
                biased; // a closed subscription must not wait for a lease
                () = subscription.sender.closed() => Err(PushClosed),
                lease = shared.output.reserve(bytes) => Ok(Self::Leased(Arc::new(lease))),
            },
            other => Ok(other),
        }
    }

    /// Returns the event and byte limits of the next read. The first event is read regardless of its size.
    pub(super) fn read_limits(&self, output: &OutputBudget, max_events: usize) -> (usize, usize) {
        match self {
            Self::Full if !output.is_low() => {
                // Read only as much as fits in free output memory. A larger batch would get no memory lease, and would
                // be discarded and read again repeatedly.
                let half = output.available_bytes() / 2;
                let events = (half / FRAME_BYTES).clamp(1, max_events);
                (events, half.min(SUBSCRIPTION_BATCH_BYTES.get()))
            }
            Self::Full | Self::Small => (SMALL_BATCH_EVENTS, UNBUDGETED_OUTPUT_BYTES / 4),
            Self::Event(_) | Self::Leased(_) => (1, 1),
        }
    }

    /// Leases output memory for `events`, unless they fit in the per-connection allowance. If no memory is free,
    /// returns `Err` with the smaller `BatchQuota` to use for the retry.
    pub(super) fn lease(
        &self,
        shared: &Shared,
        subscription: &Subscription,
        events: &[EventRecord],
    ) -> Result<Option<Arc<OutputLease>>, Self> {
        let bytes =
            events.iter().map(|event| subscription.form.data_len(event) + FRAME_BYTES).sum();
        if let Self::Leased(lease) = self
            && lease.bytes() >= bytes
        {
            return Ok(Some(Arc::clone(lease)));
        }
        let waiting = subscription.sender.waiting_bytes();
        // With `BatchQuota::Small`, the subscription has already waited for the connection's output to drain. So ignore the
        // few bytes that other subscriptions have queued in the meantime.
        let others = if matches!(self, Self::Small) { 0 } else { waiting };
        if others + bytes <= UNBUDGETED_OUTPUT_BYTES {
            return Ok(None);
        }
        let lease = shared.output.can_queue_more(waiting).then(|| shared.output.try_reserve(bytes));
        if let Some(lease) = lease.flatten() {
            return Ok(Some(Arc::new(lease)));
        }
        shared.io.mark(site!("subscription.no_memory"));
        let is_large = events.len() == 1 && bytes > UNBUDGETED_OUTPUT_BYTES;
        Err(if is_large { Self::Event(bytes) } else { Self::Small })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_batch_size_is_limited_by_free_output_memory() {
        let output = OutputBudget::new(64 << 10);
        let (events, bytes) = BatchQuota::Full.read_limits(&output, 256);
        assert!(events > SMALL_BATCH_EVENTS);
        assert!(output.try_reserve(events * FRAME_BYTES + bytes).is_some());
        let whole = (256, SUBSCRIPTION_BATCH_BYTES.get());
        assert_eq!(BatchQuota::Full.read_limits(&OutputBudget::default(), 256), whole);
    }
}

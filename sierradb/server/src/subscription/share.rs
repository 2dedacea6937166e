//! Decides how much memory a subscription may use for its next batch.
//!
//! Usually a whole batch. Where the memory for output is short, or its connection has much waiting already, what was read is let
//! go of. The subscription then waits until its client has read everything, and goes on with what every connection may have;
//! only an event larger than that waits for memory of its own. So clients that do not read hold little, and those that do
//! are held up by nobody.

use std::sync::Arc;

use sierradb::EventRecord;
use sierradb_io::{mutant, site};
use sierradb_net::limits::OWN_OUTPUT_BYTES;
use sierradb_net::{OutputBudget, OutputLease, PushClosed};

use crate::limits::{SUBSCRIPTION_BATCH_BYTES, SUBSCRIPTION_BATCH_EVENTS};
use crate::shared::Shared;
use crate::subscription::handle::Subscription;

/// What the next batch may take.
#[derive(Debug)]
pub(super) enum Share {
    /// As much as there is.
    Usual,
    /// What every connection may have, once its client has read what was sent.
    Little,
    /// One event of so many bytes, once there is room for it.
    Event(usize),
    /// The same, and there is.
    Leased(Arc<OutputLease>),
}

/// Beside its data, an event takes about so much while it waits.
const FRAME_BYTES: usize = 512;

/// Events that fit into what every connection may have, if they are small.
const LITTLE_EVENTS: usize = 4;
const _: () = assert!(LITTLE_EVENTS * FRAME_BYTES + OWN_OUTPUT_BYTES / 4 <= OWN_OUTPUT_BYTES);

impl Share {
    /// Waits for what it takes. Nothing may be held meanwhile that others need.
    pub(super) async fn wait(
        self,
        shared: &Shared,
        subscription: &Subscription,
    ) -> Result<Self, PushClosed> {
        if let Self::Little | Self::Event(_) = &self {
            shared.metrics.throttled.add(1);
            subscription.sender.drained().await?;
        }
        match self {
            Self::Event(bytes) => tokio::select! {
                biased; // the end first: nobody waits for what nobody reads
                () = subscription.sender.closed() => Err(PushClosed),
                lease = shared.output.take(bytes) => Ok(Self::Leased(Arc::new(lease))),
            },
            other => Ok(other),
        }
    }

    /// How many events to read, and how many bytes of them; the first one comes however large it is.
    pub(super) fn batch(&self, output: &OutputBudget) -> (usize, usize) {
        match self {
            Self::Usual if !output.is_short() => {
                // No more than there is memory for: else all of it would be read again for each few events.
                let half = output.open_bytes() / 2;
                (
                    (half / FRAME_BYTES).clamp(1, SUBSCRIPTION_BATCH_EVENTS),
                    half.min(SUBSCRIPTION_BATCH_BYTES),
                )
            }
            Self::Usual | Self::Little => (LITTLE_EVENTS, OWN_OUTPUT_BYTES / 4),
            Self::Event(_) | Self::Leased(_) => (1, 1),
        }
    }

    /// Memory for `events`, or what to wait for.
    pub(super) fn lease(
        &self,
        shared: &Shared,
        subscription: &Subscription,
        events: &[EventRecord],
    ) -> Result<Option<Arc<OutputLease>>, Self> {
        let bytes = events.iter().map(|event| event.data_len() + FRAME_BYTES).sum();
        if let Self::Leased(lease) = self
            && lease.bytes() >= bytes
        {
            return Ok(Some(Arc::clone(lease)));
        }
        let waiting = subscription.sender.waiting_bytes();
        // After a wait there was nothing else: what others of this connection have sent since is as little.
        let others = if matches!(self, Self::Little) { 0 } else { waiting };
        if others + bytes <= OWN_OUTPUT_BYTES {
            return Ok(None);
        }
        let lease = shared.output.has_room_behind(waiting).then(|| shared.output.try_take(bytes));
        if let Some(lease) = lease.flatten() {
            if mutant!(shared.io, output_never_freed) {
                Box::leak(Box::new(shared.output.try_take(bytes)));
            }
            return Ok(Some(Arc::new(lease)));
        }
        shared.io.mark(site!("subscription.no_memory"));
        let is_large = events.len() == 1 && bytes > OWN_OUTPUT_BYTES;
        Err(if is_large { Self::Event(bytes) } else { Self::Little })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_fits_into_the_memory_that_is_free() {
        let output = OutputBudget::new(64 << 10);
        let (events, bytes) = Share::Usual.batch(&output);
        assert!(events > LITTLE_EVENTS);
        assert!(output.try_take(events * FRAME_BYTES + bytes).is_some());
        let whole = (SUBSCRIPTION_BATCH_EVENTS, SUBSCRIPTION_BATCH_BYTES);
        assert_eq!(Share::Usual.batch(&OutputBudget::default()), whole);
    }
}

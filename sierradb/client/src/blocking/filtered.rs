//! The blocking form of filtered subscriptions.

use sierradb_protocol::Filter;
use sierradb_protocol::command::EPSub;
use sierradb_protocol::reply::TaggedEvent;

use super::{Messages, SierraClient};
use crate::base::error::ClientError;

/// A blocking iterator over the events of a subscription, with their tags. It waits for new events, and ends only after
/// it has returned an error.
#[derive(Debug)]
pub struct Events(Messages);

impl SierraClient {
    /// Subscribes to the matching events of some partitions. See
    /// [`SubscriptionManager::epsub_filtered`](crate::SubscriptionManager::epsub_filtered).
    ///
    /// # Errors
    ///
    /// Fails if the filter is invalid, the server rejects the request, or the connection fails.
    pub fn follow_filtered(
        &self,
        request: EPSub,
        filter: impl Into<Filter>,
    ) -> Result<Events, ClientError> {
        let messages = self.open_subscription(async {
            self.client.subscription_manager().await?.epsub_filtered(request, filter).await
        });
        messages.map(Events)
    }
}

impl Events {
    /// Returns the number of trimmed events that were skipped. See
    /// [`Subscription::trimmed`](crate::Subscription::trimmed).
    #[must_use]
    pub fn trimmed(&self) -> u64 {
        self.0.subscription.trimmed()
    }
}

impl Iterator for Events {
    type Item = Result<TaggedEvent, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Messages { subscription, runtime, has_failed } = &mut self.0;
        if *has_failed {
            return None;
        }
        let next = runtime.block_on(subscription.next_event());
        *has_failed = next.is_err();
        Some(next)
    }
}

//! The blocking methods for filtered reads and subscriptions.

use sierradb_protocol::Filter;
use sierradb_protocol::command::EPSub;
use sierradb_protocol::reply::{FoundEvents, FoundPage, TaggedEvent};
use uuid::Uuid;

use super::{Messages, SierraClient};
use crate::any_command::SierraAnyCommandExt;
use crate::error::ClientError;
use crate::query::{AllQuery, KeyEvents, KeyQuery, PartitionQuery};

/// A blocking iterator over the events of a subscription, with their tags. It waits for new events, and ends only after
/// it has returned an error.
#[derive(Debug)]
pub struct Events(Messages);

impl SierraClient {
    /// Returns a page of the matching events of all partitions. See `SierraAnyCommandExt::eall_filtered`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn eall_filtered(&self, query: AllQuery) -> Result<FoundPage, ClientError> {
        self.wait(self.client.eall_filtered(query))
    }

    /// Returns a page of the matching events of some partitions. See `SierraAnyCommandExt::eread_filtered`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn eread_filtered(&self, query: PartitionQuery) -> Result<FoundEvents, ClientError> {
        self.wait(self.client.eread_filtered(query))
    }

    /// Returns a page of the matching events of one partition key. See `SierraAnyCommandExt::eread_key`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn eread_key(&self, query: KeyQuery) -> Result<KeyEvents, ClientError> {
        self.wait(self.client.eread_key(query))
    }

    /// Reads all matching events of one partition key. See `SierraAnyCommandExt::read_key`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn read_key(&self, query: KeyQuery) -> Result<KeyEvents, ClientError> {
        self.wait(self.client.read_key(query))
    }

    /// Returns the event with this id and its tags. See `SierraAnyCommandExt::eget_tagged`.
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn eget_tagged(&self, event_id: Uuid) -> Result<Option<TaggedEvent>, ClientError> {
        self.wait(self.client.eget_tagged(event_id))
    }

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
        let messages = self.follow(async {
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

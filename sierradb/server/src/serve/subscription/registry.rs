//! The subscriptions of one connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::Shutdown;
use sierradb_net::Dialect;
use sierradb_protocol::Refusal;
use uuid::Uuid;

use crate::base::clients::SubscriptionCounts;
use crate::serve::pubsub::PushFormat;
use crate::serve::subscription::handle::{PushContext, Subscription};

/// The subscriptions of one connection, keyed by id. Ended ones are removed lazily when they are counted.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    by_id: BTreeMap<Uuid, Arc<Subscription>>,
    push_context: Arc<PushContext>,
}

impl Subscriptions {
    /// Creates an empty registry. Cancelling `kill` closes the connection.
    pub(crate) fn new(dialect: Dialect, kill: Shutdown) -> Self {
        Self { by_id: BTreeMap::new(), push_context: Arc::new(PushContext::new(dialect, kill)) }
    }

    pub(crate) fn push_context(&self) -> &Arc<PushContext> {
        &self.push_context
    }

    /// Removes ended subscriptions, and returns the number that remain.
    pub(crate) fn count(&mut self) -> usize {
        self.by_id.retain(|_, subscription| !subscription.has_ended());
        self.by_id.len()
    }

    pub(crate) fn has_open(&self) -> bool {
        self.by_id.values().any(|subscription| !subscription.has_ended())
    }

    pub(crate) fn counts_by_kind(&mut self) -> SubscriptionCounts {
        let mut counts = SubscriptionCounts::default();
        if self.count() > 0 {
            for subscription in self.by_id.values() {
                match subscription.form {
                    PushFormat::Push(_) => counts.events += 1,
                    PushFormat::Channel { .. } => counts.channels += 1,
                    PushFormat::Pattern { .. } => counts.patterns += 1,
                }
            }
        }
        counts
    }

    pub(crate) fn register(&mut self, subscription: Arc<Subscription>) {
        self.by_id.insert(subscription.id, subscription);
    }

    pub(crate) fn acknowledge(&self, id: Uuid, cursor: u64) -> Result<(), Refusal> {
        let subscription = self.by_id.get(&id).filter(|subscription| !subscription.has_ended());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        subscription.acknowledge(cursor)
    }

    /// Ends a subscription without a final frame, and discards its queued frames.
    pub(crate) fn end(&mut self, id: Uuid) -> Result<(), Refusal> {
        let subscription = self.by_id.remove(&id).filter(|subscription| !subscription.has_ended());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        discard(&subscription);
        Ok(())
    }

    pub(crate) fn is_subscribed(&self, form: &PushFormat) -> bool {
        self.find(form).is_some()
    }

    /// Returns the subscribed patterns if `form` is a pattern, and otherwise the subscribed channels.
    pub(crate) fn names_of_kind(&mut self, form: &PushFormat) -> Vec<Bytes> {
        let alike =
            self.by_id.values().filter(|subscription| is_same_kind(&subscription.form, form));
        alike.filter_map(|subscription| subscription.form.channel().cloned()).collect()
    }

    pub(crate) fn end_channel(&mut self, form: &PushFormat) {
        let found = self.find(form).map(|subscription| subscription.id);
        if let Some(subscription) = found.and_then(|id| self.by_id.remove(&id)) {
            discard(&subscription);
        }
    }

    fn find(&self, form: &PushFormat) -> Option<&Arc<Subscription>> {
        let is_it = |subscription: &&Arc<Subscription>| {
            !subscription.has_ended()
                && is_same_kind(&subscription.form, form)
                && subscription.form.channel() == form.channel()
        };
        self.by_id.values().find(is_it)
    }

    /// Ends all subscriptions without a final frame.
    pub(crate) fn end_all(&mut self) {
        std::mem::take(&mut self.by_id).values().for_each(discard);
    }

    /// Tells all subscriptions to end. Each sends an `end` frame after its queued frames.
    pub(crate) fn end_gracefully(&self) {
        self.by_id.values().for_each(|subscription| subscription.ends.cancel());
    }
}

fn is_same_kind(one: &PushFormat, other: &PushFormat) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Ends a subscription silently, waking its task wherever it is waiting.
fn discard(subscription: &Arc<Subscription>) {
    subscription.mark_ended();
    subscription.sender.close();
    subscription.ends.cancel();
}

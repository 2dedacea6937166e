//! The subscriptions of one connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::Shutdown;
use sierradb_net::Dialect;
use sierradb_protocol::Refusal;
use uuid::Uuid;

use crate::base::clients::Counts;
use crate::serve::pubsub::Form;
use crate::serve::subscription::handle::{Lane, Subscription};

/// The subscriptions of one connection, keyed by id. Ended ones are removed lazily when they are counted.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    by_id: BTreeMap<Uuid, Arc<Subscription>>,
    lane: Arc<Lane>,
}

impl Subscriptions {
    /// Creates an empty registry. Cancelling `kill` closes the connection.
    pub(crate) fn new(dialect: Dialect, kill: Shutdown) -> Self {
        Self { by_id: BTreeMap::new(), lane: Arc::new(Lane::new(dialect, kill)) }
    }

    /// Returns the state that the subscriptions share.
    pub(crate) fn lane(&self) -> &Arc<Lane> {
        &self.lane
    }

    /// Removes ended subscriptions, and returns the number that remain.
    pub(crate) fn count(&mut self) -> usize {
        self.by_id.retain(|_, subscription| !subscription.is_over());
        self.by_id.len()
    }

    /// Whether any subscription is still active.
    pub(crate) fn has_open(&self) -> bool {
        self.by_id.values().any(|subscription| !subscription.is_over())
    }

    /// Counts the active event, channel and pattern subscriptions.
    pub(crate) fn counts(&mut self) -> Counts {
        let mut counts = Counts::default();
        if self.count() > 0 {
            for subscription in self.by_id.values() {
                match subscription.form {
                    Form::Push(_) => counts.events += 1,
                    Form::Channel { .. } => counts.channels += 1,
                    Form::Pattern { .. } => counts.patterns += 1,
                }
            }
        }
        counts
    }

    /// Registers a subscription.
    pub(crate) fn enter(&mut self, subscription: Arc<Subscription>) {
        self.by_id.insert(subscription.id, subscription);
    }

    /// Applies an `EACK` to the subscription `id`.
    pub(crate) fn acknowledge(&self, id: Uuid, cursor: u64) -> Result<(), Refusal> {
        let subscription = self.by_id.get(&id).filter(|subscription| !subscription.is_over());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        subscription.acknowledge(cursor)
    }

    /// Ends a subscription without a final frame, and discards its queued frames.
    pub(crate) fn end(&mut self, id: Uuid) -> Result<(), Refusal> {
        let subscription = self.by_id.remove(&id).filter(|subscription| !subscription.is_over());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        discard(&subscription);
        Ok(())
    }

    /// Returns whether this connection already subscribes to the channel or pattern in `form`.
    pub(crate) fn has(&self, form: &Form) -> bool {
        self.find(form).is_some()
    }

    /// Returns the subscribed patterns if `form` is a pattern, and otherwise the subscribed channels.
    pub(crate) fn names_like(&mut self, form: &Form) -> Vec<Bytes> {
        let alike = self.by_id.values().filter(|subscription| is_like(&subscription.form, form));
        alike.filter_map(|subscription| subscription.form.channel().cloned()).collect()
    }

    /// Ends the subscription to a channel or glob, if there is one.
    pub(crate) fn end_channel(&mut self, form: &Form) {
        let found = self.find(form).map(|subscription| subscription.id);
        if let Some(subscription) = found.and_then(|id| self.by_id.remove(&id)) {
            discard(&subscription);
        }
    }

    fn find(&self, form: &Form) -> Option<&Arc<Subscription>> {
        let is_it = |subscription: &&Arc<Subscription>| {
            !subscription.is_over()
                && is_like(&subscription.form, form)
                && subscription.form.channel() == form.channel()
        };
        self.by_id.values().find(is_it)
    }

    /// Ends all subscriptions without a final frame.
    pub(crate) fn end_all(&mut self) {
        std::mem::take(&mut self.by_id).values().for_each(discard);
    }

    /// Tells all subscriptions to end. Each sends an `end` frame after its queued frames.
    pub(crate) fn announce_end(&self) {
        self.by_id.values().for_each(|subscription| subscription.ends.cancel());
    }
}

fn is_like(one: &Form, other: &Form) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Ends a subscription silently, waking its task wherever it is waiting.
fn discard(subscription: &Arc<Subscription>) {
    subscription.set_over();
    subscription.sender.close();
    subscription.ends.cancel();
}

//! The subscriptions of one connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::Shutdown;
use sierradb_net::Dialect;
use sierradb_protocol::Refusal;
use uuid::Uuid;

use crate::pubsub::Form;
use crate::subscription::handle::{Lane, Subscription};

/// By id; those that ended by themselves are forgotten when next asked.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    by_id: BTreeMap<Uuid, Arc<Subscription>>,
    lane: Arc<Lane>,
}

/// How many there are of each form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    /// ESUB and EPSUB.
    pub(crate) events: usize,
    /// Channels of SUBSCRIBE.
    pub(crate) channels: usize,
    /// Globs of PSUBSCRIBE.
    pub(crate) patterns: usize,
}

impl Counts {
    /// Those of pub/sub.
    pub(crate) fn pub_sub(self) -> usize {
        self.channels + self.patterns
    }

    /// All of them.
    pub(crate) fn total(self) -> usize {
        self.events + self.pub_sub()
    }
}

impl Subscriptions {
    /// None yet. Whoever cancels `kill` ends their connection.
    pub(crate) fn new(dialect: Dialect, kill: Shutdown) -> Self {
        Self { by_id: BTreeMap::new(), lane: Arc::new(Lane::new(dialect, kill)) }
    }

    /// What they share.
    pub(crate) fn lane(&self) -> &Arc<Lane> {
        &self.lane
    }

    /// How many there are.
    pub(crate) fn count(&mut self) -> usize {
        self.by_id.retain(|_, subscription| !subscription.is_over());
        self.by_id.len()
    }

    /// Whether one has not ended yet.
    pub(crate) fn has_open(&self) -> bool {
        self.by_id.values().any(|subscription| !subscription.is_over())
    }

    /// How many there are of each form.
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

    /// Enters one.
    pub(crate) fn enter(&mut self, subscription: Arc<Subscription>) {
        self.by_id.insert(subscription.id, subscription);
    }

    /// EACK.
    pub(crate) fn acknowledge(&self, id: Uuid, cursor: u64) -> Result<(), Refusal> {
        let subscription = self.by_id.get(&id).filter(|subscription| !subscription.is_over());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        subscription.acknowledge(cursor)
    }

    /// Ends one without a frame, and forgets its waiting ones.
    pub(crate) fn end(&mut self, id: Uuid) -> Result<(), Refusal> {
        let subscription = self.by_id.remove(&id).filter(|subscription| !subscription.is_over());
        let subscription = subscription.ok_or(Refusal::NoSuchSubscription)?;
        discard(&subscription);
        Ok(())
    }

    /// Whether the channel or glob of `form` is subscribed to.
    pub(crate) fn has(&self, form: &Form) -> bool {
        self.find(form).is_some()
    }

    /// Channels, or globs if `form` is one.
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

    /// Ends all without a frame.
    pub(crate) fn end_all(&mut self) {
        std::mem::take(&mut self.by_id).values().for_each(discard);
    }

    /// Has all of them end with an `end` frame behind what waits.
    pub(crate) fn announce_end(&self) {
        self.by_id.values().for_each(|subscription| subscription.ends.cancel());
    }
}

fn is_like(one: &Form, other: &Form) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Its task notices that nobody takes its frames, wherever it waits.
fn discard(subscription: &Arc<Subscription>) {
    subscription.set_over();
    subscription.sender.close();
    subscription.ends.cancel();
}

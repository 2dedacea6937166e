//! The pub/sub subscriptions of this node. PUBSUB counts them, and any connection may send EACK for them, because a
//! subscribed connection often cannot send other commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sierradb_protocol::{Refusal, glob_matches_exactly};
use uuid::Uuid;

use crate::serve::pubsub::PushFormat;
use crate::serve::subscription::handle::Subscription;

#[derive(Debug, Default)]
pub(crate) struct PubSubRegistry {
    subscriptions: Mutex<BTreeMap<Uuid, Arc<Subscription>>>,
}

impl PubSubRegistry {
    pub(crate) fn register(&self, subscription: Arc<Subscription>) {
        self.lock().insert(subscription.id, subscription);
    }

    pub(crate) fn unregister(&self, id: Uuid) {
        self.lock().remove(&id);
    }

    /// Handles an `EACK` for a subscription of another connection.
    pub(crate) fn acknowledge(&self, id: Uuid, cursor: u64) -> Result<(), Refusal> {
        let subscription =
            self.lock().get(&id).filter(|subscription| !subscription.has_ended()).cloned();
        subscription.ok_or(Refusal::NoSuchSubscription)?.acknowledge(cursor)
    }

    /// Returns the channels that match `glob` and have a subscriber, not counting pattern subscriptions.
    pub(crate) fn channels(&self, glob: Option<&Bytes>) -> BTreeSet<Bytes> {
        let is_wanted = |name: &Bytes| glob.is_none_or(|glob| glob_matches_exactly(glob, name));
        let names = self.subscribed_names(|form| matches!(form, PushFormat::Channel { .. }));
        names.into_iter().filter(is_wanted).collect()
    }

    /// Returns the number of subscriptions to `channel`, not counting pattern subscriptions.
    pub(crate) fn subscriber_count(&self, channel: &Bytes) -> usize {
        let names = self.subscribed_names(|form| matches!(form, PushFormat::Channel { .. }));
        names.into_iter().filter(|name| name == channel).count()
    }

    /// Returns the number of distinct subscribed patterns.
    pub(crate) fn pattern_count(&self) -> usize {
        let names = self.subscribed_names(|form| matches!(form, PushFormat::Pattern { .. }));
        names.into_iter().collect::<BTreeSet<_>>().len()
    }

    fn subscribed_names(&self, is_meant: impl Fn(&PushFormat) -> bool) -> Vec<Bytes> {
        let subscriptions = self.lock();
        let meant = subscriptions
            .values()
            .filter(|subscription| !subscription.has_ended() && is_meant(&subscription.form));
        meant.filter_map(|subscription| subscription.form.channel().cloned()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uuid, Arc<Subscription>>> {
        self.subscriptions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

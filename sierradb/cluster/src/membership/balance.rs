//! Balances leadership: a node that leads too few buckets requests more.
//!
//! Nobody stands for election while somebody leads. So whoever was away would lead nothing from then on, and the others
//! would do its work. Instead, a node that finds another one leading at least two buckets more for a while asks it for one,
//! and so on. It asks by itself: only it knows whether its disk works. With each bucket the two come closer, so in the end
//! nobody asks, also where each node sees some of the buckets only.
//!
//! Appends wait for a moment whenever the lead changes. So whoever loses what it took, because its disk hangs now and then,
//! say, or does not get what it asked for, waits twice as long before it asks again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sierradb_io::{Mono, NodeId, site};

use crate::limits::{BALANCE_AFTER, BALANCE_AFTER_MAX, BALANCE_LOOK, CALL_TIMEOUT};
use crate::node::Shared;
use crate::replication::handle::ReplicaHandle;

/// When a node may ask.
struct Patience {
    usual: Duration,
    now: Duration,
    /// Since when another one leads more.
    short_since: Option<Mono>,
    /// How many buckets this one led when it had taken the last one.
    has_taken: usize,
    /// How often asking did no good, and when it was found out last.
    setbacks: usize,
    last_setback: Mono,
}

impl Patience {
    fn new(usual: Duration) -> Self {
        let (short_since, last_setback) = (None, Mono(0));
        Self { usual, now: usual, short_since, has_taken: 0, setbacks: 0, last_setback }
    }

    /// This node leads `own` buckets, and another one leads more; whether it may ask by now.
    fn is_over(&mut self, now: Mono, own: usize) -> bool {
        if own < self.has_taken {
            self.set_back(now);
        }
        now.since(*self.short_since.get_or_insert(now)) >= self.now
    }

    fn set_back(&mut self, now: Mono) {
        // Beside the time that it only waited.
        let did_well = now.since(self.last_setback) > self.now + BALANCE_AFTER_MAX;
        if did_well {
            self.now = self.usual;
        }
        self.now = (2 * self.now).min(BALANCE_AFTER_MAX);
        (self.short_since, self.has_taken) = (None, 0);
        (self.setbacks, self.last_setback) = (self.setbacks + 1, now);
    }
}

impl Shared {
    /// Asks for what this node should lead, until it stops.
    pub(crate) async fn balance(self: Arc<Self>) {
        let usual = u64::try_from(BALANCE_AFTER.as_millis()).unwrap_or(u64::MAX);
        let usual = self.io.knob(site!("balance.after"), usual, 500);
        let mut patience = Patience::new(Duration::from_millis(usual));
        loop {
            self.io.sleep(BALANCE_LOOK).await;
            if self.closing.is_cancelled() {
                return;
            }
            let now = self.io.clock().now();
            let own = self.replicas.all().iter().filter(|handle| handle.leads()).count();
            let Some((leader, handle)) = self.due_lead(own, patience.setbacks) else {
                patience.short_since = None;
                continue;
            };
            if !patience.is_over(now, own) {
                continue;
            }
            match self.take_over(leader, &handle).await {
                Some(true) => patience.has_taken = own + 1,
                Some(false) => patience.set_back(now),
                None => patience.short_since = None,
            }
        }
    }

    /// Asks `leader` to let this node lead a bucket, and says whether that came about. `None` if it did not ask.
    async fn take_over(&self, leader: NodeId, handle: &ReplicaHandle) -> Option<bool> {
        // While the lead changes hands the bucket takes no appends: it must not begin with entries to catch up on.
        let is_level = self.io.timeout(BALANCE_LOOK, handle.committed()).await == Some(true);
        if !is_level || self.closing.is_cancelled() {
            return None;
        }
        let bucket = handle.log.bucket_id();
        self.io.mark(site!("balance.asked"));
        tracing::info!(bucket, from = leader.0.saturating_sub(1), "requesting leadership");
        self.ask_to_hand_over(bucket, leader, self.id());
        let led = handle.until(|status| status.leadership.leader == handle.id);
        Some(self.io.timeout(CALL_TIMEOUT, led).await.is_some())
    }

    /// A bucket that this node, which leads `own`, should lead, and who does. `None` if nobody leads two more, and if this
    /// one could not do the work.
    fn due_lead(&self, own: usize, setbacks: usize) -> Option<(NodeId, Arc<ReplicaHandle>)> {
        let mut led: BTreeMap<NodeId, Vec<Arc<ReplicaHandle>>> = BTreeMap::new();
        for bucket_id in 0..self.database.bucket_count() {
            // One that takes no part, perhaps never again, does not keep the others from work.
            let Some(handle) = self.replicas.active(bucket_id) else { continue };
            let Some((leader, _)) = self.replicas.leader(bucket_id) else { continue };
            if handle.status().is_behind || !handle.log.takes_appends() {
                return None;
            }
            led.entry(leader).or_default().push(handle);
        }
        let (leader, mut buckets) = led.into_iter().max_by_key(|(_, buckets)| buckets.len())?;
        if buckets.len() < own + 2 {
            return None;
        }
        // Whoever leads should reach all others. Where one of them is down, all stays as it is.
        buckets.retain(|handle| self.reaches_all(handle.log.bucket_id()));
        let layout = self.layout();
        buckets.retain(|handle| layout.wish(handle.log.bucket_id()).contains(&self.id()));
        // Two that are short should not ask for the same one, nor one for the same again and again.
        let turn = usize::try_from(self.id().0).unwrap_or(0) + setbacks;
        buckets.get(turn % buckets.len().max(1)).map(|handle| (leader, Arc::clone(handle)))
    }

    fn reaches_all(&self, bucket_id: u16) -> bool {
        let peers = self.peers();
        self.replicas
            .others(bucket_id)
            .iter()
            .all(|node| peers.get(node).is_some_and(|peer| peer.is_up))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    /// The first second from `from` on in which a node that leads `own` buckets may ask.
    fn asks(patience: &mut Patience, from: u64, own: usize) -> u64 {
        (from..).find(|second| patience.is_over(at(*second), own)).unwrap()
    }

    #[test]
    fn only_who_loses_what_it_took_waits_longer() {
        let mut patience = Patience::new(USUAL);
        assert_eq!(asks(&mut patience, 10, 0), 70);
        patience.has_taken = 1;
        assert_eq!(asks(&mut patience, 71, 1), 71, "one after the other");
        patience.has_taken = 2;
        patience.short_since = None;
        assert_eq!(asks(&mut patience, 100, 2), 160, "another one got more");
        assert_eq!(asks(&mut patience, 200, 1), 320, "it lost one");
        assert_eq!(asks(&mut patience, 321, 0), 321, "it has taken none since");
    }

    #[test]
    fn the_wait_is_an_hour_at_most_and_as_usual_after_a_good_hour() {
        let mut patience = Patience::new(USUAL);
        (0..70).for_each(|minute| patience.set_back(at(minute * 60)));
        assert_eq!(patience.now, BALANCE_AFTER_MAX);
        patience.set_back(at(69 * 60 + 7_200));
        assert_eq!(
            patience.now, BALANCE_AFTER_MAX,
            "it waited for an hour, and did well for another"
        );
        patience.set_back(at(69 * 60 + 7_200 + 7_201));
        assert_eq!(patience.now, 2 * USUAL);
    }
}

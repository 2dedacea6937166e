//! Balances leadership: a node that leads too few buckets requests more.
//!
//! Raft holds no election while there is a leader, so a restarted node would otherwise never lead again. A node that
//! sees another one leading at least two more buckets for a while therefore requests one of them. The receiver takes
//! the initiative, because only it knows whether its disk works. Each transfer narrows the gap, so the process
//! converges although a node can request only the buckets that it holds.
//!
//! Every transfer pauses appends briefly. So a node doubles its delay if a request fails, or if it loses a leadership
//! that it took, for example because its disk stalls now and then.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::{Mono, NodeId, site};

use super::Leaders;
use crate::base::limits::{BALANCE_AFTER, BALANCE_AFTER_MAX, BALANCE_INTERVAL, CALL_TIMEOUT};
use crate::replication::ReplicaHandle;

struct BalanceBackoff {
    usual: Duration,
    now: Duration,
    /// The time since which another node has led at least two more buckets than this node.
    short_since: Option<Mono>,
    /// The number of buckets that this node led after its last successful request.
    led_count: usize,
    /// The number of leadership requests that failed, or that won a leadership which this node then lost.
    setbacks: usize,
    last_setback: Mono,
}

impl BalanceBackoff {
    fn new(usual: Duration) -> Self {
        let (short_since, last_setback) = (None, Mono(0));
        Self { usual, now: usual, short_since, led_count: 0, setbacks: 0, last_setback }
    }

    /// Returns true if the backoff has elapsed, so that this node may request a leadership. Called while this node
    /// leads `own` buckets and another node leads at least two more.
    fn has_elapsed(&mut self, now: Mono, own: usize) -> bool {
        if own < self.led_count {
            self.record_failure(now);
        }
        now.since(*self.short_since.get_or_insert(now)) >= self.now
    }

    fn record_failure(&mut self, now: Mono) {
        // Reset the delay if no request has failed and no leadership was lost for `BALANCE_AFTER_MAX`, not counting the
        // time spent in the backoff.
        let did_well = now.since(self.last_setback) > self.now + BALANCE_AFTER_MAX;
        if did_well {
            self.now = self.usual;
        }
        self.now = (2 * self.now).min(BALANCE_AFTER_MAX);
        (self.short_since, self.led_count) = (None, 0);
        (self.setbacks, self.last_setback) = (self.setbacks + 1, now);
    }
}

impl Leaders {
    /// Requests leaderships whenever this node has too few, until shutdown.
    pub(crate) async fn balance(self: Arc<Self>) {
        let usual = u64::try_from(BALANCE_AFTER.as_millis()).unwrap_or(u64::MAX);
        let usual = self.cx.io.knob(site!("balance.after"), usual, 500);
        let mut patience = BalanceBackoff::new(Duration::from_millis(usual));
        loop {
            self.cx.io.sleep(BALANCE_INTERVAL).await;
            if self.cx.closing.is_cancelled() {
                return;
            }
            let now = self.cx.io.clock().now();
            let own = self.replicas.all().iter().filter(|handle| handle.is_leader()).count();
            let Some((leader, handle)) = self.pick_bucket_to_lead(own, patience.setbacks) else {
                patience.short_since = None;
                continue;
            };
            if !patience.has_elapsed(now, own) {
                continue;
            }
            match self.request_leadership(leader, &handle).await {
                Some(true) => patience.led_count = own + 1,
                Some(false) => patience.record_failure(now),
                None => patience.short_since = None,
            }
        }
    }

    /// Asks `leader` to transfer a bucket to this node, and returns whether it did. Returns `None` if no request was
    /// sent.
    async fn request_leadership(&self, leader: NodeId, handle: &ReplicaHandle) -> Option<bool> {
        // The bucket accepts no appends during a transfer, so catch up before requesting it.
        let is_caught_up =
            self.cx.io.timeout(BALANCE_INTERVAL, handle.catch_up()).await == Some(true);
        if !is_caught_up || self.cx.closing.is_cancelled() {
            return None;
        }
        let bucket = handle.log.bucket_id();
        self.cx.io.mark(site!("balance.asked"));
        tracing::info!(bucket, from = leader.0.saturating_sub(1), "requesting leadership");
        self.request_transfer(bucket, leader, self.cx.id);
        let led = handle.wait_until(|status| status.leadership.leader == handle.id);
        Some(self.cx.io.timeout(CALL_TIMEOUT, led).await.is_some())
    }

    /// Picks a bucket for this node to take over, and returns it with its leader. Returns `None` if no node leads at
    /// least `own + 2` buckets, or if this node is unfit to lead.
    fn pick_bucket_to_lead(
        &self,
        own: usize,
        setbacks: usize,
    ) -> Option<(NodeId, Arc<ReplicaHandle>)> {
        if self.is_starved.load(Ordering::Relaxed) {
            return None;
        }
        let mut buckets = Vec::new();
        for bucket_id in 0..self.cx.database.bucket_count() {
            // A suspended replica must not block the balancing of other buckets.
            let Some(handle) = self.replicas.active(bucket_id) else { continue };
            let Some((leader, _)) = self.replicas.leader(bucket_id) else { continue };
            if handle.status().is_behind || !handle.log.takes_appends() {
                return None;
            }
            buckets.push((leader, handle));
        }
        let bucket_ids = 0..self.cx.database.bucket_count();
        let leaders: Vec<_> = bucket_ids.filter_map(|it| self.replicas.leader(it)).collect();
        let total = |node: NodeId| leaders.iter().filter(|(leader, _)| *leader == node).count();
        // Take over only buckets whose other voters are all reachable from this node.
        buckets.retain(|(_, handle)| self.are_voters_up(handle.log.bucket_id()));
        let layout = self.peers.topology();
        buckets.retain(|(_, handle)| {
            layout.target_nodes(handle.log.bucket_id()).contains(&self.cx.id)
        });
        let most =
            buckets.iter().map(|(leader, _)| total(*leader)).max().filter(|it| *it >= own + 2)?;
        buckets.retain(|(leader, _)| total(*leader) == most);
        // Vary the chosen bucket by node and by attempt, so that nodes do not all request the same bucket, and a failed
        // request is not repeated.
        let turn = usize::try_from(self.cx.id.0).unwrap_or(0) + setbacks;
        buckets.get(turn % buckets.len().max(1)).cloned()
    }

    fn are_voters_up(&self, bucket_id: u16) -> bool {
        let peers = self.peers.node_views();
        let voters = self.replicas.other_voters(bucket_id);
        voters.iter().all(|node| peers.get(node).is_some_and(|peer| peer.is_up))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    /// Returns the first second, at or after `from`, at which a node that leads `own` buckets may request another
    /// leadership.
    fn next_request_time(patience: &mut BalanceBackoff, from: u64, own: usize) -> u64 {
        (from..).find(|second| patience.has_elapsed(at(*second), own)).unwrap()
    }

    #[test]
    fn the_balancing_delay_doubles_only_after_losing_a_requested_leadership() {
        let mut patience = BalanceBackoff::new(USUAL);
        assert_eq!(next_request_time(&mut patience, 10, 0), 70);
        patience.led_count = 1;
        assert_eq!(next_request_time(&mut patience, 71, 1), 71, "one after the other");
        patience.led_count = 2;
        patience.short_since = None;
        assert_eq!(next_request_time(&mut patience, 100, 2), 160, "another one got more");
        assert_eq!(next_request_time(&mut patience, 200, 1), 320, "it lost one");
        assert_eq!(next_request_time(&mut patience, 321, 0), 321, "it has taken none since");
    }

    #[test]
    fn the_balancing_delay_is_capped_at_an_hour_and_resets_after_a_stable_hour() {
        let mut patience = BalanceBackoff::new(USUAL);
        (0..70).for_each(|minute| patience.record_failure(at(minute * 60)));
        assert_eq!(patience.now, BALANCE_AFTER_MAX);
        patience.record_failure(at(69 * 60 + 7_200));
        assert_eq!(
            patience.now, BALANCE_AFTER_MAX,
            "it waited for an hour, and did well for another"
        );
        patience.record_failure(at(69 * 60 + 7_200 + 7_201));
        assert_eq!(patience.now, 2 * USUAL);
    }
}

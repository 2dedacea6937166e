//! Detects a replica whose history differs from that of its bucket, and gets it replaced.
//!
//! Consensus never produces such a replica. Copies of data directories do, when both the copy and the original have run.
//!
//! 1. A replica [compares](super::compare_logs) its log with that of each new leader [before it accepts
//!    entries](crate::replication::leader_check), and again after the scrub has read a segment.
//! 2. If they differ, the replica is *disputed*: it logs an error, ignores that leader and serves no reads.
//! 3. If that leader proves that a majority follows it, the replica's files are set aside. The leader then finds the replica
//!    lost, and adds a new one. Otherwise the dispute lasts until the replica has a leader with the same log.
//!
//! Only a difference in content counts, because a repair may have stored equal entries as different bytes. Before a
//! replica sets its files aside, it compares again, and checks that no majority of the voters has its entry. A voter
//! that does not reply may have it, so the replica asks again.
//!
//! After startup, `EGET` and subscriptions wait up to five seconds for the first comparison. A replica follows its
//! leader unchecked if either log cannot be read within three seconds. Entries that it does not know to be committed
//! are replaced as usual if their term differs, and no copy is kept.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use futures_util::future::{join4, select_all};
use sierradb::PartitionId;
use sierradb::internal::replica::Fingerprint;
use sierradb_io::{Io, Mono, NodeId, site};

use super::Repairer;
use super::compare_logs::{Comparison, FingerprintSource, LogPair};
use crate::base::knobs::COMPARED_ENTRIES;
use crate::base::limits::{
    CALL_TIMEOUT, COMPARE_TIMEOUT, DISPUTE_INTERVAL, LEADER_WAIT, SAMPLE_TIMEOUTS, UNVERIFIED_WAIT,
};
use crate::base::{node_index, node_of};
use crate::message::{LogSample, RepairCall, RequiredRole, Rpc};
use crate::replica::Leadership;
use crate::replication::{CheckResult, ReplicaHandle, Status, Verification};

const FIRST_INDEX: u64 = 2;

const PENDING: u8 = 0;
const PASSED: u8 = 1;
const DISPUTED: u8 = 2;

/// The last [`Verification`] result of each bucket, stored in atomics so that readers need no lock.
pub(crate) struct VerificationStates {
    buckets: Vec<AtomicU8>,
    /// The deadline until which reads wait for a replica's first comparison with a leader.
    wait_until: Mono,
    /// The number of diverged replicas whose files were moved aside since startup.
    set_aside: AtomicU64,
}

impl VerificationStates {
    pub(crate) fn new(now: Mono, bucket_count: u16) -> Self {
        let buckets = (0..bucket_count).map(|_| AtomicU8::new(PENDING)).collect();
        Self { buckets, wait_until: now + UNVERIFIED_WAIT, set_aside: AtomicU64::new(0) }
    }

    fn set(&self, bucket_id: u16, value: u8) {
        if let Some(bucket) = self.buckets.get(usize::from(bucket_id)) {
            bucket.store(value, Ordering::Release);
        }
    }
}

struct RemoteLog<'a> {
    repairs: &'a Repairer,
    node: NodeId,
    bucket_id: u16,
    authority: RequiredRole,
    /// The last index of the remote log, as of the last reply.
    last_index: AtomicU64,
    /// Whether the remote replica does not have the role that `authority` requires, or the connection to its node is
    /// down.
    is_gone: AtomicBool,
}

impl<'a> RemoteLog<'a> {
    fn new(repairs: &'a Repairer, node: NodeId, bucket_id: u16, authority: RequiredRole) -> Self {
        let (last_index, is_gone) = (AtomicU64::new(u64::MAX), AtomicBool::new(false));
        Self { repairs, node, bucket_id, authority, last_index, is_gone }
    }

    async fn request_sample(&self, first: u64, count: usize) -> Option<LogSample> {
        let Self { repairs, node, bucket_id, authority, .. } = *self;
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let mut pending = Vec::new();
        for wait in SAMPLE_TIMEOUTS {
            let call = RepairCall::Sample { bucket_id, authority, first, count };
            let answer = match repairs.send_request(node, call) {
                Some(asked) => {
                    pending.push(asked);
                    let reply = repairs.cx.io.timeout(wait, select_all(&mut pending)).await;
                    reply.map(|(it, ..)| it.ok())
                }
                None => Some(None),
            };
            match answer {
                None => {} // retry: the request or the reply may be lost
                Some(Some(Rpc::Repair(RepairCall::Sampled(Some(sample))))) => {
                    self.last_index.store(sample.last_index, Ordering::Relaxed);
                    return Some(sample);
                }
                Some(_) => {
                    self.is_gone.store(true, Ordering::Relaxed);
                    return None;
                }
            }
        }
        None
    }
}

impl FingerprintSource for RemoteLog<'_> {
    async fn read(&self, first: u64, count: usize) -> Vec<Fingerprint> {
        let entries =
            self.request_sample(first, count).await.map(|it| it.entries).unwrap_or_default();
        let fingerprint = |(term, content, chain)| Fingerprint { term, content, chain };
        entries.into_iter().map(fingerprint).collect()
    }
}

impl Repairer {
    pub(crate) fn diverged_count(&self) -> u64 {
        self.verified.set_aside.load(Ordering::Acquire)
    }

    pub(crate) async fn may_serve_locally(&self, partition: PartitionId) -> bool {
        let VerificationStates { buckets, wait_until, .. } = &self.verified;
        let bucket_id = partition.get() % self.cx.database.bucket_count();
        let Some(bucket) = buckets.get(usize::from(bucket_id)) else { return false };
        loop {
            match bucket.load(Ordering::Acquire) {
                PENDING if self.cx.io.clock().now() < *wait_until => {
                    self.cx.io.sleep(LEADER_WAIT / 10).await;
                }
                value => return value != DISPUTED,
            }
        }
    }

    /// Checks a replica's log against its leader's log, and handles any divergence. Runs until the future is dropped.
    pub(super) async fn watch_for_divergence(&self, handle: &ReplicaHandle) {
        join4(
            self.check_new_leaders(handle),
            self.check_scrubbed_segments(handle),
            self.publish_verification(handle),
            self.confirm_divergence(handle),
        )
        .await;
    }

    async fn check_new_leaders(&self, handle: &ReplicaHandle) {
        loop {
            handle.wait_until(|status| status.unchecked.is_some()).await;
            let status = handle.status();
            let Some(leader) = status.unchecked else { continue };
            let compared =
                self.compare_with_leader(handle, leader, &status, disputed_range(&status));
            let checked = tokio::select! {
                biased; // a result for a leader that was replaced is of no use
                () = handle.wait_until(|status| status.unchecked != Some(leader)) => continue,
                // Use a timeout, so that a stalled disk on either node cannot block the bucket. The logs are compared
                // again during the scrub.
                checked = self.cx.io.timeout(COMPARE_TIMEOUT, compared) => checked,
            };

            let checked = checked.unwrap_or(CheckResult::Passed);
            self.report_comparison(handle, leader, checked);
            // Wait until the replica has processed the result. Use a timeout, because the same leader may need another
            // check at once, so the status may never appear to change.
            let taken = handle.wait_until(|status| status.unchecked != Some(leader));
            self.cx.io.timeout(LEADER_WAIT, taken).await;
        }
    }

    async fn check_scrubbed_segments(&self, handle: &ReplicaHandle) {
        loop {
            let range = handle.log.scrubbed().await;
            let status = handle.status();
            let leader = status.leadership;
            if ![0, handle.id].contains(&leader.leader)
                && let checked @ CheckResult::Differs(_) =
                    self.compare_with_leader(handle, leader, &status, Some(range)).await
            {
                self.report_comparison(handle, leader, checked);
            }
        }
    }

    async fn publish_verification(&self, handle: &ReplicaHandle) {
        let mut published = Verification::Pending;
        loop {
            handle.wait_until(|status| status.verification != published).await;
            published = handle.status().verification;
            let value = match published {
                Verification::Pending => continue, // the replica has stopped
                Verification::Passed => PASSED,
                Verification::Disputed { .. } => DISPUTED,
            };
            self.verified.set(handle.log.bucket_id(), value);
        }
    }

    /// Passes the result of a comparison to the replica, and logs a divergence.
    fn report_comparison(&self, handle: &ReplicaHandle, leader: Leadership, checked: CheckResult) {
        if let CheckResult::Differs(index) = checked {
            let (bucket, node) = (handle.log.bucket_id(), node_index(node_of(leader.leader)));
            self.cx.io.mark(site!("replica.diverged"));
            tracing::error!(
                "DIVERGED: the log of bucket {bucket} differs from that of its leader, node {node}, starting at entry {index}. \
                 One of the two data directories was used in a copy of this cluster. This node stops serving its replica, and \
                 replaces it automatically if a majority of the voters has the leader's history"
            );
        }
        handle.with_inbox(|inbox| inbox.checked.push((leader, checked)));
    }

    /// Compares the local replica's log with the log of `leader`. `status` is from the leader's term or an earlier one,
    /// so the leader must hold all entries up to `status.applied`. Entries in `suspect` are compared first.
    async fn compare_with_leader(
        &self,
        handle: &ReplicaHandle,
        leader: Leadership,
        status: &Status,
        suspect: Option<RangeInclusive<u64>>,
    ) -> CheckResult {
        let (node, committed) = (node_of(leader.leader), status.applied);
        if status.last_index < FIRST_INDEX {
            return CheckResult::Passed;
        }
        if !self.peers.greetings().contains_key(&node) {
            self.peers.greet(node);
            return CheckResult::LeaderGone;
        }
        let bucket_id = handle.log.bucket_id();
        let remote =
            RemoteLog::new(self, node, bucket_id, RequiredRole::Leader { term: leader.term });
        let logs = LogPair(&handle.log, &remote);
        let suspect = suspect.map(|range| *range.start()..=committed.min(*range.end()));
        let ranges = suspect.into_iter().chain(std::iter::once(committed..=committed));
        for range in ranges.filter(|range| !range.is_empty() && *range.end() >= FIRST_INDEX) {
            if let Comparison::Differs(index) = logs.compare_committed(range).await {
                return CheckResult::Differs(index);
            }
        }
        let last = remote.last_index.load(Ordering::Relaxed);
        if last < committed {
            if last >= FIRST_INDEX
                && let Comparison::Differs(index) = logs.compare_committed(last..=last).await
            {
                return CheckResult::Differs(index);
            }
            return CheckResult::Differs(last + 1);
        }
        match logs.compare_uncommitted(committed + 1..=status.last_index).await {
            Comparison::Differs(index) => CheckResult::Differs(index),
            _ if remote.is_gone.load(Ordering::Relaxed) => CheckResult::LeaderGone,
            _ => CheckResult::Passed,
        }
    }

    /// Waits until the replica's log differs from its leader's log and a majority is known to follow that leader's
    /// history. Then flags the replica as diverged, so that its files are moved aside.
    async fn confirm_divergence(&self, handle: &ReplicaHandle) {
        loop {
            handle.wait_until(|status| disputed_range(status).is_some()).await;
            if self.is_in_minority(handle).await {
                handle.is_diverged.store(true, Ordering::Release);
                return self.peers.report_cache.received.notify_one(); // wakes the task that hosts replicas
            }
            self.cx.io.sleep(DISPUTE_INTERVAL).await;
        }
    }

    /// Returns true if a majority follows the leader from which this replica has diverged, and no majority can share
    /// this replica's history.
    async fn is_in_minority(&self, handle: &ReplicaHandle) -> bool {
        let (status, bucket_id) = (handle.status(), handle.log.bucket_id());
        let Verification::Disputed { leader, .. } = status.verification else { return false };
        let remote = RemoteLog::new(self, node_of(leader), bucket_id, RequiredRole::Majority);
        let Some(LogSample { term, last_index, .. }) = remote.request_sample(0, 0).await else {
            return false;
        };
        let leader = Leadership { term, leader };
        let checked =
            self.compare_with_leader(handle, leader, &status, disputed_range(&status)).await;
        let CheckResult::Differs(index) = checked else { return false };
        // Compare with the other voters too. They may follow this leader only because their scrub has not yet reached
        // the differing entry.
        let voters = self.replicas.voters(bucket_id);
        let mut agreeing = usize::from(voters.contains(&self.cx.id));
        for node in self.replicas.other_voters(bucket_id) {
            let remote = RemoteLog::new(self, node, bucket_id, RequiredRole::Committed);
            let may_agree =
                match LogPair(&handle.log, &remote).compare_committed(index..=index).await {
                    Comparison::Equal => true,
                    Comparison::Differs(_) => false,
                    // The followers of a leader whose log ends before the entry have nothing to compare.
                    Comparison::Unknown => index <= last_index,
                };
            agreeing += usize::from(may_agree);
        }
        2 * agreeing <= voters.len()
    }

    /// Moves the files of diverged replicas aside. Only the task that adds and removes replicas may call this.
    pub(crate) async fn set_diverged_replicas_aside(&self) {
        let handles = self.replicas.all().into_iter();
        let diverged = handles.filter(|handle| handle.is_diverged.load(Ordering::Acquire));
        for bucket in diverged.map(|handle| handle.log.bucket_id()).collect::<Vec<_>>() {
            self.replicas.retire(bucket);
            let moved = self.cx.database.set_replica_aside(bucket).await;
            self.verified.set_aside.fetch_add(1, Ordering::AcqRel);
            match moved {
                Ok(folder) => tracing::error!(
                    "DIVERGED: a majority has a different history of bucket {bucket}. This node has moved its own copy to {} \
                     and is copying the bucket again. That directory may hold acknowledged events that exist nowhere else; \
                     inspect its segment files with `sierradb dump`",
                    folder.display()
                ),
                Err(error) => {
                    tracing::error!(bucket, %error, "failed to move a diverged replica aside; it is not served. Check the disk, then restart this node")
                }
            }
        }
    }

    /// Returns fingerprints of the local replica's log, or `None` if the replica does not have the role that
    /// `authority` requires.
    pub(crate) async fn sample_log(
        &self,
        bucket_id: u16,
        authority: RequiredRole,
        first: u64,
        count: u32,
    ) -> Option<LogSample> {
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(COMPARED_ENTRIES.get());
        let handle = self.replicas.handle(bucket_id)?;
        if authority == RequiredRole::Majority {
            let confirmed = self.cx.io.timeout(CALL_TIMEOUT, handle.catch_up()).await;
            confirmed.filter(|is_known| *is_known)?;
        }
        let status = || {
            let status = handle.status();
            let leads = status.leadership.leader == handle.id;
            let has_authority = match authority {
                RequiredRole::Leader { term } => leads && status.leadership.term == term,
                RequiredRole::Majority => leads && status.planning.is_some(),
                RequiredRole::Committed => count == 1 && first <= status.applied,
            };
            (has_authority && status.is_running).then_some(status)
        };
        sample_when_durable(&self.cx.io, &handle.log, first, count, status).await
    }
}

/// Returns up to `count` fingerprints from index `first` on, or `None` if `status` returns `None`.
///
/// A leader sends entries before they are durable, but only durable entries have fingerprints. So this waits until
/// entry `first` is durable; otherwise the requesting replica would follow the leader without a comparison.
/// The timeout for serving a request limits the wait.
async fn sample_when_durable(
    io: &Io,
    log: &impl FingerprintSource,
    first: u64,
    count: usize,
    status: impl Fn() -> Option<Status>,
) -> Option<LogSample> {
    loop {
        let Status { leadership, applied, last_index, .. } = status()?;
        let entries = if count == 0 { Vec::new() } else { log.read(first, count).await };
        let may_be_in_flight = count > 0 && (applied + 1..=last_index).contains(&first);
        if !entries.is_empty() || !may_be_in_flight {
            let entries = entries.into_iter().map(|it| (it.term, it.content, it.chain)).collect();
            return Some(LogSample { term: leadership.term, last_index, entries });
        }
        io.sleep(LEADER_WAIT / 10).await;
    }
}

/// If the replica's log differs from its leader's log, returns the index of the differing entry as a one-element range.
fn disputed_range(status: &Status) -> Option<RangeInclusive<u64>> {
    let Verification::Disputed { index, .. } = status.verification else { return None };
    Some(index..=index)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log in which only entry 5 can be read, once it is durable.
    struct SlowLog {
        io: Io,
        durable_at: Mono,
    }

    impl FingerprintSource for SlowLog {
        async fn read(&self, first: u64, _: usize) -> Vec<Fingerprint> {
            let is_readable = first == 5 && self.io.clock().now() >= self.durable_at;
            Vec::from_iter(is_readable.then_some(Fingerprint { term: 1, content: 2, chain: 3 }))
        }
    }

    #[test]
    fn a_fingerprint_request_waits_only_if_its_entry_is_still_being_written() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            let log = SlowLog { io: io.clone(), durable_at: io.clock().now() + LEADER_WAIT };
            let status = || Some(Status { applied: 4, last_index: 5, ..Status::default() });
            for (index, expected) in [(4, vec![]), (6, vec![]), (5, vec![(1, 2, 3)])] {
                let sample = sample_when_durable(&io, &log, index, 1, status);
                let sample = io.timeout(CALL_TIMEOUT, sample).await.flatten().unwrap();
                assert_eq!(sample.entries, expected, "entry {index}");
            }
        });
    }
}

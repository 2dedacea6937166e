//! Keeps a replica suspended until the corruption that startup found in its log is repaired.
//!
//! A [repair in place](super::hole_repair) comes first, also if there is a leader. A
//! [repair from the leader](super::tail_repair) discards everything after the corruption, which can include the last
//! intact copy of an entry, and once it has begun, only a leader can finish it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb::internal::replica::{LogStart, Standing};
use sierradb_io::{Mono, site};

use super::Repairer;
use crate::base::limits::{HOLE_RETRY_MAX, REPAIR_RETRY_DELAY, TAIL_RETRY_DELAY, UNREPAIRED_AFTER};
use crate::base::lock;
use crate::replication::ReplicaHandle;

impl Repairer {
    /// Uses other nodes' copies to repair any log corruption that was found at startup. Returns `None` if the replica
    /// must stay suspended, or will be reopened.
    pub(crate) async fn repair_at_startup(
        self: &Arc<Self>,
        handle: &ReplicaHandle,
        mut start: LogStart,
    ) -> Option<LogStart> {
        let (bucket, since) = (handle.log.bucket_id(), self.cx.io.clock().now());
        let reopened = lock(&self.reopened).remove(&bucket);
        match &start.standing {
            Standing::Sound => {
                while !self.find_terms(handle, &mut start).await {
                    self.report_unrepaired(handle, since);
                }
                handle.is_unrepaired.store(false, Ordering::Relaxed);
                if reopened.is_some() {
                    self.cx.io.mark(site!("replica.healed"));
                    tracing::info!(bucket, last = start.last.0, "repaired the replica in place");
                }
                Some(start)
            }
            Standing::Damaged { cause } => {
                tracing::warn!(bucket, %cause, "part of the log is corrupt or missing; the replica is suspended while it is repaired from other nodes");
                self.repair_log(handle, start, reopened.unwrap_or_default()).await
            }
            Standing::Forgotten => {
                tracing::error!(
                    bucket,
                    "the replica's `state` file (its Raft votes) is missing or unusable; the replica is suspended until the leader adds it again. This is automatic if the other voters form a quorum; otherwise see `sierradb recover`"
                );
                None
            }
        }
    }

    /// Tries both repairs until one works. It begins after `first_delay`, so that a disk that keeps losing its repairs
    /// is not kept busy.
    async fn repair_log(
        self: &Arc<Self>,
        handle: &ReplicaHandle,
        mut start: LogStart,
        first_delay: Duration,
    ) -> Option<LogStart> {
        let (io, bucket) = (&self.cx.io, handle.log.bucket_id());
        io.sleep(first_delay).await;
        let since = io.clock().now();
        let (mut due, mut delay, mut asked, mut tail) = (since, Duration::ZERO, Vec::new(), None);
        let tail = loop {
            let connected = self.peers.connected();
            if connected.iter().any(|node| !asked.contains(node)) {
                (due, delay) = (since, Duration::ZERO);
            }
            asked = connected;
            if tail.is_some() || io.clock().now() >= due {
                if self.repair_holes(handle).await {
                    lock(&self.reopened).insert(bucket, longer(first_delay));
                    handle.needs_reopening.store(true, Ordering::Release);
                    self.peers.report_cache.received.notify_one(); // wakes the task that hosts replicas
                    return None;
                }
                delay = longer(delay);
                due = io.clock().now() + delay;
            }
            if let Some(tail) = tail.take() {
                break tail;
            }
            if self.find_terms(handle, &mut start).await {
                tail = self.fetch_tail(bucket, start.committed + 1).await;
            }
            if tail.is_none() {
                self.report_unrepaired(handle, since);
                io.sleep(TAIL_RETRY_DELAY).await;
            }
        };
        let repaired = self.repair_tail(handle, start, tail).await;
        match &repaired {
            Ok(_) => io.mark(site!("replica.healed")),
            Err(cause) => {
                tracing::error!(bucket, %cause, "failed to repair the replica; it stays suspended. Check the disk, then restart this node");
            }
        }
        repaired.ok()
    }

    /// Returns whether the index at which each term starts is known. If a corrupt entry hides one, this gives the
    /// [repair task](super::entry_repair) some time to fix it.
    async fn find_terms(&self, handle: &ReplicaHandle, start: &mut LogStart) -> bool {
        if start.terms.is_empty() {
            match handle.log.terms(start).await {
                Ok(terms) => start.terms = terms,
                Err(error) => {
                    self.cx.io.mark(site!("replica.terms_hidden"));
                    tracing::warn!(bucket = handle.log.bucket_id(), %error, "failed to read the log; the replica is suspended until the corrupt entry is repaired from another node");
                    self.cx.io.sleep(REPAIR_RETRY_DELAY).await;
                }
            }
        }
        !start.terms.is_empty()
    }

    /// Tells the operator once if a repair has made no progress for some time after `since`.
    pub(super) fn report_unrepaired(&self, handle: &ReplicaHandle, since: Mono) {
        if self.cx.io.clock().now().since(since) >= UNREPAIRED_AFTER
            && !handle.is_unrepaired.swap(true, Ordering::Relaxed)
        {
            tracing::error!(
                bucket = handle.log.bucket_id(),
                "failed to repair the corrupt log: no reachable node can prove what it held, and no leader has sent a replacement; retrying. Start or reconnect all nodes, and finish any upgrade. If there is still no leader after a minute, stop all nodes and run `sierradb recover <dir> --with <other dir> --with <other dir>`, which shows what can be saved"
            );
        }
    }
}

fn longer(delay: Duration) -> Duration {
    (2 * delay).clamp(TAIL_RETRY_DELAY, HOLE_RETRY_MAX)
}

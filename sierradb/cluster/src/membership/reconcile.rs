//! The task that takes the [next step](crate::topology::move_plan) for each bucket that this node leads, and reports the state of the
//! local replicas to all nodes. Nodes without a replica of a bucket learn its leader from these reports.
//!
//! Reports go out every second, and at once after an election.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use sierradb::internal::replica::Membership;
use sierradb_io::{LinkEpoch, Mono, NodeId, site};

use crate::base::limits::{RECONCILE_INTERVAL, REPORT_INTERVAL};
use crate::base::{NodeContext, node_index, node_of};
use crate::leadership::Leaders;
use crate::message::{LeaderReport, MoveProgress, MoveStage, NodeReport, ReplicaReport, Rpc};
use crate::peers::{CallId, Peers, Reports};
use crate::replica::{ChangeProposal, Progress};
use crate::replication::{ReplicaHandle, Replicas};
use crate::topology::{Decision, MovePlanner, NodeState, Step, Topology};

/// The state of a bucket that this node leads, for one term.
#[derive(Default)]
struct LeaderState {
    term: u64,
    /// The learners that this leader has proposed in this term, but that their nodes have not created yet. Maps each
    /// replica id to the startup id of its node's process. A restarted process has a new id, and must not create the
    /// replica.
    invited: BTreeMap<u64, u64>,
    /// The last sample of copy progress: total bytes read for learners, sample time, and bytes per second.
    copied: (u64, Option<Mono>, u64),
    /// The stage of the bucket's move that was logged last, and the node that it concerned.
    logged_stage: Option<(MoveStage, u32)>,
}

struct PassInput {
    now: Mono,
    layout: Arc<Topology>,
    reports: Reports,
    /// Nodes whose reports are fresh.
    reachable: Vec<NodeId>,
}

pub(crate) struct Reconciler {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    copy_bytes_per_second: u64,
    /// The state of each bucket that this node leads.
    leads: BTreeMap<u16, LeaderState>,
    /// The last report, the time of the last periodic send, and the number of reports sent.
    sent: (NodeReport, Mono, u64),
}

impl Reconciler {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
        copy_bytes_per_second: u64,
    ) -> Self {
        let (leads, sent) = (BTreeMap::new(), (NodeReport::default(), Mono(0), 0));
        Self { cx, peers, replicas, leaders, copy_bytes_per_second, leads, sent }
    }

    /// Runs a reconciliation pass several times a second and after each won election, until shutdown.
    pub(crate) async fn run(mut self) {
        while !self.cx.stop_replicas.is_cancelled() {
            self.cx.io.timeout(RECONCILE_INTERVAL, self.wait_until_elected()).await;
            self.run_pass();
        }
    }

    /// Waits until a local replica accepts appends in a term that has not been reported yet.
    async fn wait_until_elected(&self) {
        let wait = |handle: Arc<ReplicaHandle>| async move {
            let reported = self.leads.get(&handle.log.bucket_id()).map(|it| it.term);
            handle
                .wait_until(|it| it.planning > reported && it.leadership.leader == handle.id)
                .await;
        };
        let mut waits: FuturesUnordered<_> = self.replicas.all().into_iter().map(wait).collect();
        if waits.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    fn run_pass(&mut self) {
        let (now, layout) = (self.cx.io.clock().now(), self.peers.topology());
        let reports = self.peers.report_cache.fresh_reports(now);
        let nodes = layout.table.rows.iter().map(|row| row.node());
        let reachable = nodes.filter(|node| reports.get(*node).is_some()).collect();
        let look = PassInput { now, reports, reachable, layout };
        let mut before = std::mem::take(&mut self.leads);
        let (mut replicas, mut log_bytes) = (Vec::new(), BTreeMap::new());
        let mut corrupt = Vec::new();
        for bucket_id in 0..self.cx.database.bucket_count() {
            // Read this before and after the handle, because reopening can begin or end in between.
            let reopening = self.replicas.reopening(bucket_id);
            let Some(handle) = self.replicas.handle(bucket_id).filter(|it| it.id != 0) else {
                if let Some(id) = reopening.or_else(|| self.replicas.reopening(bucket_id)) {
                    let members = self.replicas.members(bucket_id);
                    replicas.push(ReplicaReport { bucket_id, id, members, lead: None });
                }
                continue;
            };
            corrupt.extend(handle.is_unrepaired.load(Ordering::Relaxed).then_some(bucket_id));
            let status = handle.status();
            let (term, members) = (status.leadership.term, handle.members());
            self.replicas.record_members(bucket_id, &members);
            self.apply_disk_reports(&handle, &look.reports);
            let lead = (status.leadership.leader == handle.id).then(|| {
                let leading = before.remove(&bucket_id).filter(|it| it.term == term);
                let mut leading = leading.unwrap_or(LeaderState { term, ..LeaderState::default() });
                let lead = leading.reconcile_bucket(self, &look, &handle, &members);
                self.leads.insert(bucket_id, leading);
                lead
            });
            if !status.is_voter || !members.learners.is_empty() {
                log_bytes.extend(self.cx.database.log_bytes(bucket_id).map(|it| (bucket_id, it)));
            }
            replicas.push(ReplicaReport { bucket_id, id: handle.id, members, lead });
        }
        let (table_version, disk) = (look.layout.table.version, self.disk_problems());
        let report =
            NodeReport { life: self.cx.boot_id, table_version, replicas, log_bytes, disk, corrupt };
        self.send_report(now, report);
    }

    /// Sends the report if it has changed, and also periodically, because reports can be lost.
    fn send_report(&mut self, now: Mono, report: NodeReport) {
        let (last, at, count) = &mut self.sent;
        let is_due = now.since(*at) >= REPORT_INTERVAL;
        if *last == report && !is_due {
            return;
        }
        *count += 1;
        let peers: Vec<_> = self.peers.node_views().values().cloned().collect();
        for peer in peers.into_iter().filter(|peer| peer.node != self.cx.id) {
            match peer.is_up {
                true => self.peers.calls.notify(
                    CallId { peer: peer.node, number: *count },
                    Rpc::Report(report.clone()),
                ),
                // Greet again, because the peer's greeting may have been rejected before this node learned that the
                // peer is a member.
                false if is_due => self.peers.greet(peer.node),
                false => {}
            }
        }
        self.peers.report_cache.insert(self.cx.id, (LinkEpoch(0), *count), now, report.clone());
        (*last, *at) = (report, if is_due { now } else { *at });
    }
}

impl LeaderState {
    /// Proposes the next membership change of a bucket that this node leads, if one is due. Returns the leader's part
    /// of the report.
    fn reconcile_bucket(
        &mut self,
        reconciler: &Reconciler,
        look: &PassInput,
        handle: &ReplicaHandle,
        members: &Membership,
    ) -> LeaderReport {
        let (table, bucket_id) = (&look.layout.table, handle.log.bucket_id());
        self.invited.retain(|id, life| {
            let report = look.reports.get(node_of(*id));
            report.is_none_or(|it| it.life == *life && !it.has_replica(bucket_id, *id))
        });
        let (target, progress) = (look.layout.target_nodes(bucket_id), handle.progress());
        let is_caught_up = |it: &&Progress| it.is_caught_up;
        let is_lost = |it: &&Progress| it.is_silent && self.is_replica_lost(look, bucket_id, it.id);
        let situation = MovePlanner {
            members,
            own: handle.id,
            target,
            voter_count: table.charter.voter_count(target.len()),
            caught_up: progress.iter().filter(is_caught_up).map(|it| it.id).collect(),
            lost: progress.iter().filter(is_lost).map(|it| it.id).collect(),
            reachable: &look.reachable,
            zones: table.zones.as_ref(),
        };
        let (verdict, is_planning) = (situation.decide(), handle.status().planning.is_some());
        #[cfg(feature = "recompute")]
        reconciler.cx.io.recompute(|_| situation.check_decision(verdict));
        let stage = self.move_stage(look, members, verdict);
        if let Decision::Take(step) = verdict
            && is_planning
            && !table.is_paused
        {
            self.propose_step(reconciler, look, handle, members, step);
        }
        handle.set_copy_rate(if table.is_paused { 0 } else { reconciler.copy_bytes_per_second });
        self.log_stage(bucket_id, stage);
        let is_member = |(id, _): &(u64, u64)| members.learners.contains(id);
        let invitations = self.invited.iter().map(|(id, life)| (*id, *life)).filter(is_member);
        let invitations = invitations.collect();
        let movement = stage.map(|stage| self.move_progress(stage, look.now, handle, members));
        LeaderReport { term: self.term, is_planning, invitations, movement }
    }

    /// Returns true if the node of replica `id` is not active, or reports that it does not hold the replica.
    fn is_replica_lost(&self, look: &PassInput, bucket_id: u16, id: u64) -> bool {
        let node = node_of(id);
        let is_active = look.layout.table.row(node).is_some_and(|it| it.state == NodeState::Active);
        let is_disowned = look.reports.get(node).is_some_and(|it| !it.has_replica(bucket_id, id));
        !is_active || (is_disowned && !self.invited.contains_key(&id))
    }

    fn propose_step(
        &mut self,
        reconciler: &Reconciler,
        look: &PassInput,
        handle: &ReplicaHandle,
        members: &Membership,
        mut step: Step,
    ) {
        match step {
            // This knob makes the leader remove itself without a handover, so that the simulator covers that case. In
            // production it occurs when a follower is elected just before it applies its own removal.
            Step::HandOver(_) if reconciler.cx.io.knob(site!("members.hands_over"), 1, 0) == 0 => {
                step = Step::Remove(handle.id);
            }
            Step::HandOver(heir) => {
                return reconciler.leaders.transfer_to_replica(handle.log.bucket_id(), heir);
            }
            Step::AddLearner(id) => {
                let Some(report) = look.reports.get(node_of(id)) else { return };
                self.invited.retain(|id, _| members.learners.contains(id));
                self.invited.insert(id, report.life);
            }
            Step::Promote(_) | Step::Remove(_) | Step::Confirm(_) => {}
        }
        let next = step.applied_to(members);
        handle.with_inbox(|inbox| {
            inbox.proposal = Some(ChangeProposal { term: self.term, next, table: None })
        });
    }

    /// Returns the stage of the move to show to operators, and the node that it concerns.
    fn move_stage(
        &self,
        look: &PassInput,
        members: &Membership,
        verdict: Decision,
    ) -> Option<(MoveStage, u32)> {
        let (stage, node) = match verdict {
            Decision::Done => return None,
            Decision::Learning(id) => (MoveStage::Learning, node_of(id)),
            _ if look.layout.table.is_paused => (MoveStage::Paused, NodeId(0)),
            Decision::Take(step) => {
                let stage = match step {
                    Step::AddLearner(_) => MoveStage::Adding,
                    Step::Promote(_) => MoveStage::Promoting,
                    Step::Confirm(id) if members.voters.contains(&id) => MoveStage::Promoting,
                    Step::HandOver(_) => MoveStage::HandingOver,
                    Step::Remove(_) | Step::Confirm(_) => MoveStage::Removing,
                };
                (stage, node_of(step.replica()))
            }
            Decision::Copying(id) if !look.reachable.contains(&node_of(id)) => {
                (MoveStage::AwaitsNode, node_of(id))
            }
            Decision::Copying(id) if self.invited.contains_key(&id) => {
                (MoveStage::Queued, node_of(id))
            }
            Decision::Copying(id) => (MoveStage::Copying, node_of(id)),
            Decision::AwaitsNode(node) => (MoveStage::AwaitsNode, node),
            Decision::AwaitsMajority(step) => (MoveStage::AwaitsMajority, node_of(step.replica())),
        };
        Some((stage, node.0))
    }

    fn log_stage(&mut self, bucket: u16, stage: Option<(MoveStage, u32)>) {
        if std::mem::replace(&mut self.logged_stage, stage) == stage {
            return;
        }
        match stage {
            Some((stage, node)) => {
                let ((step, reason), node) =
                    (stage.describe(), (node > 0).then(|| node_index(NodeId(node))));
                tracing::info!(bucket, step, node, "moving bucket: {reason}");
            }
            None => tracing::info!(bucket, "finished moving bucket"),
        }
    }

    fn move_progress(
        &mut self,
        (stage, node): (MoveStage, u32),
        now: Mono,
        handle: &ReplicaHandle,
        members: &Membership,
    ) -> MoveProgress {
        let (bytes, (before, since, rate)) = (handle.copied_bytes(), &mut self.copied);
        match since.map(|since| now.since(since)) {
            Some(passed) if passed < REPORT_INTERVAL => {}
            passed => {
                let millis = passed.and_then(|it| u64::try_from(it.as_millis()).ok());
                *rate = millis.map_or(0, |millis| (bytes - *before).saturating_mul(1_000) / millis);
                (*before, *since) = (bytes, Some(now));
            }
        }
        let (entries, progress) = (handle.status().applied, handle.progress());
        let learners = progress.iter().filter(|it| members.learners.contains(&it.id));
        let left =
            learners.filter(|it| !it.is_caught_up).map(|it| entries.saturating_sub(it.matched));
        let (entries_left, bytes_per_second) = (left.sum(), *rate);
        MoveProgress { stage, node, entries, entries_left, bytes_per_second, bytes: None }
    }
}

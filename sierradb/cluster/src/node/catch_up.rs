//! Tells whether a node has caught up since it started, so that an orchestrator may stop the next one.

use std::sync::atomic::Ordering;

use futures_util::future::try_join_all;
use sierradb::PartitionId;
use sierradb_io::NodeId;

use super::Node;
use crate::base::limits::CALL_TIMEOUT;
use crate::base::node_of;
use crate::topology::NodeState;

/// Why a node has not caught up yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotCaughtUp {
    /// The node cannot know which replicas it should have.
    #[error("this node has not received the current list of nodes from the leader of bucket 0")]
    NoTable,
    /// The node is joining, or is returning after it was marked as gone.
    #[error("this node has not been assigned its replicas yet")]
    Unassigned,
    /// The node does not vote in this bucket yet.
    #[error("this node does not vote in bucket {0} yet")]
    NotVoting(u16),
    /// This bucket has fewer voters than the cluster is meant to give it.
    #[error("bucket {0} does not have all of its voters yet")]
    FewVoters(u16),
    /// The node's replica of this bucket lacks committed entries, or no leader confirms that it has them.
    #[error("this node has not caught up in bucket {0}")]
    Behind(u16),
}

impl Node {
    /// Checks that this node votes in all of its buckets, has everything that they have committed, and that they have
    /// the voters of a cluster with at least `nodes` nodes. After its first success, this always succeeds at once.
    ///
    /// # Errors
    /// Fails with one of the reasons why the node has not caught up, within two seconds.
    pub async fn check_caught_up(&self, nodes: u16) -> Result<(), NotCaughtUp> {
        let parts = &self.parts;
        if parts.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let layout = parts.peers.topology();
        if parts.table.leader_version().is_none_or(|version| version > layout.table.version) {
            return Err(NotCaughtUp::NoTable);
        }
        let state = layout.table.row(parts.cx.id).map(|row| row.state);
        if matches!(state, None | Some(NodeState::Joining | NodeState::Gone)) {
            return Err(NotCaughtUp::Unassigned);
        }
        let active = layout.table.active_nodes().len();
        let wanted = layout.table.charter.voter_count(active.max(nodes.into()));
        let check = |bucket| self.check_bucket(bucket, layout.target_nodes(bucket), wanted);
        try_join_all((0..parts.cx.database.bucket_count()).map(check)).await?;
        parts.has_caught_up.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Checks a bucket that should be on the nodes `target`, with `wanted` voters among them.
    async fn check_bucket(
        &self,
        bucket: u16,
        target: &[NodeId],
        wanted: usize,
    ) -> Result<(), NotCaughtUp> {
        let parts = &self.parts;
        let is_listed = |id: &u64| node_of(*id) == parts.cx.id;
        let known = parts.replicas.members(bucket);
        if !target.contains(&parts.cx.id) && !known.voters.iter().any(is_listed) {
            // Until a holder has reported, the voters are only a guess from the placement.
            let is_reported =
                known.index > 0 || parts.peers.reports().leaders().contains_key(&bucket);
            return if is_reported { Ok(()) } else { Err(NotCaughtUp::Behind(bucket)) };
        }
        let handle = parts.replicas.handle(bucket).ok_or(NotCaughtUp::NotVoting(bucket))?;
        // With an even number of nodes below the replication factor, one of them is not meant to vote.
        let is_spare = target.len() > wanted && known.voters.len() >= wanted;
        if is_spare && known.learners.contains(&handle.id) && !known.voters.iter().any(is_listed) {
            return Ok(());
        }
        if known.learners.contains(&handle.id) {
            return Err(NotCaughtUp::NotVoting(bucket));
        }
        let caught_up = parts.reads.await_read_index(PartitionId::new(bucket), true);
        if !matches!(parts.cx.io.timeout(CALL_TIMEOUT, caught_up).await, Some(Ok(()))) {
            return Err(NotCaughtUp::Behind(bucket));
        }
        // The membership is current only now. After a replacement, it can still list the lost replica of this node.
        let voters = handle.members().voters;
        let is_lost = |id: &u64| is_listed(id) && *id != handle.id;
        if voters.iter().any(is_lost) || !voters.contains(&handle.id) {
            return Err(NotCaughtUp::NotVoting(bucket));
        }
        if voters.len() < wanted { Err(NotCaughtUp::FewVoters(bucket)) } else { Ok(()) }
    }
}

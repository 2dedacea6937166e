//! The methods of [`Node`] that change the cluster: its nodes, its moves and its feature flags.

use sierradb::internal::Feature;
use sierradb_io::NodeId;
use uuid::Uuid;

use super::Node;
use crate::base::limits::{LEADER_WAIT, WAIT_LOG_INTERVAL};
use crate::base::node_index;
use crate::membership::EnableError;
use crate::message::JoinInfo;
use crate::topology::{NodeState, TableChange, TableError};

/// How often a lone node with events retries to record the key rule. Bucket 0 has no leader in its first moments.
const KEY_RULE_RETRIES: u32 = 10;

impl Node {
    /// Transfers the leadership of a bucket to node `to`. Returns `true` once that node leads.
    pub async fn transfer_leadership(&self, bucket_id: u16, to: NodeId) -> bool {
        self.parts.leaders.transfer_and_wait(bucket_id, to).await
    }

    /// Assigns a node id to a new directory. Repeating the call returns the same id.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if the node table cannot be changed.
    pub async fn admit_node(&self, incarnation: Uuid) -> Result<JoinInfo, TableError> {
        let table = self.parts.table.submit_change(TableChange::Admit { incarnation }).await?;
        let row = table.rows.iter().find(|row| row.incarnation == incarnation);
        let node = row.ok_or(TableError::NoLeader)?.node();
        Ok(self.parts.peers.join_info(node, incarnation, table))
    }

    /// Returns the join information for a new directory that will wait to [`replace`](Self::replace) `node`. Does not
    /// change the node table.
    ///
    /// # Errors
    /// Fails with [`TableError::NoSuchNode`] if `node` is not a member.
    pub fn admit_replacement(
        &self,
        node: NodeId,
        incarnation: Uuid,
    ) -> Result<JoinInfo, TableError> {
        let table = self.parts.peers.topology().table.clone();
        table.row(node).ok_or(TableError::NoSuchNode { node: node_index(node) })?;
        Ok(self.parts.peers.join_info(node, incarnation, table))
    }

    /// Replaces the lost data directory of `node` with the empty directory of a server that is waiting with the same
    /// node id.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if `node` is up, no directory is waiting, a bucket has no quorum without `node`, or
    /// the node table cannot be changed.
    pub async fn replace(&self, node: NodeId) -> Result<(), TableError> {
        self.parts.table.replace_node(node).await
    }

    /// Moves all replicas away from a node, whether it is up or not.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if too few nodes would remain or the node table cannot be changed.
    pub async fn drain(&self, node: NodeId) -> Result<(), TableError> {
        self.parts.table.set_node_state(node, NodeState::Draining).await
    }

    /// Drains a node and then removes it from the cluster, which stops it.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if too few nodes would remain or the node table cannot be changed.
    pub async fn remove(&self, node: NodeId) -> Result<(), TableError> {
        self.parts.table.set_node_state(node, NodeState::Leaving).await
    }

    /// Cancels a drain or removal, so that the node gets its share of replicas again.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if the node table cannot be changed.
    pub async fn cancel_drain(&self, node: NodeId) -> Result<(), TableError> {
        self.parts.table.set_node_state(node, NodeState::Active).await
    }

    /// Pauses all replica moves, including copies to learners.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if the node table cannot be changed.
    pub async fn pause_moves(&self) -> Result<(), TableError> {
        self.parts.table.submit_change(TableChange::Pause(true)).await.map(drop)
    }

    /// Resumes replica moves.
    ///
    /// # Errors
    /// Fails with an [`TableError`] if the node table cannot be changed.
    pub async fn resume_moves(&self) -> Result<(), TableError> {
        self.parts.table.submit_change(TableChange::Pause(false)).await.map(drop)
    }

    /// Makes sure that all nodes have enabled the [capabilities](Feature::capabilities).
    ///
    /// # Errors
    /// Fails with an [`EnableError`], for example while a node is down or has not been upgraded.
    pub async fn enable_capabilities(&self) -> Result<(), EnableError> {
        self.parts.features.enable_capabilities(self.read_mode()).await
    }

    /// Checks that all nodes have enabled `capability`. After its first success this returns at once.
    ///
    /// # Errors
    /// Fails with the reason why [`Self::enable_capabilities`] cannot enable it.
    pub async fn require_capability(&self, capability: Feature) -> Result<(), EnableError> {
        self.parts.features.require(self.read_mode(), capability).await
    }

    /// Makes sure that all nodes have enabled `feature`, which records a choice. After its first success this returns at once.
    ///
    /// # Errors
    /// Fails with an [`EnableError`]. If a node was down or too old from the start, nothing has changed.
    pub async fn enable_feature(&self, feature: Feature) -> Result<(), EnableError> {
        self.parts.features.enable(self.read_mode(), feature).await
    }

    /// Makes sure that the log records the partition key rule. Call this before the node serves clients, and before
    /// [`Node::mark_auth_checked`]. In a new cluster with `braces` or `single`, it waits until bucket 0 has stored that
    /// record.
    pub async fn record_key_rule(&self) {
        let parts = &self.parts;
        let is_alone = parts.peers.topology().table.rows.len() == 1;
        let is_new = match is_alone {
            true => parts.cx.database.stats().buckets.iter().all(|bucket| bucket.events == 0),
            false => self.is_founder() && self.is_auth_unchecked(),
        };
        let Some(feature) = Feature::of_key_rule(parts.cx.database.key_rule()) else { return };
        if !(is_new || is_alone) {
            return;
        }
        let mut next_warning = parts.cx.io.clock().now() + WAIT_LOG_INTERVAL;
        let mut retries = 0;
        while let Err(error) = self.enable_feature(feature).await {
            retries += 1;
            if !is_new && retries > KEY_RULE_RETRIES {
                tracing::warn!(%error, "failed to record the key rule in the log, so backups may lack it; repair bucket 0, then restart");
                return;
            }
            if parts.cx.stop_replicas.is_cancelled() {
                return; // a refused node cannot store events either
            }
            if parts.cx.io.clock().now() >= next_warning {
                next_warning = parts.cx.io.clock().now() + WAIT_LOG_INTERVAL;
                tracing::warn!(%error, "failed to record the key rule in the log; retrying. This node serves no clients until that succeeds");
            }
            parts.cx.io.sleep(LEADER_WAIT).await;
        }
    }
}

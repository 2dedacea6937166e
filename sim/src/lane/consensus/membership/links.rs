//! The scenario in which a membership change reaches no follower.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use sierradb_cluster::Node;
use sierradb_io::{Class, ClusterLink};

use super::operator::now_ms;
use super::simulation::MembershipRun;
use crate::lane::replica::NodeEnv;
use crate::link::filter::FilteredLink;
use crate::link::queue::ENTRIES_BYTES;

/// The state of a node's filter during one boot.
#[derive(Default)]
pub(super) struct LinkState {
    /// Raft frames of at least this length are lost, unless it is 0.
    lost_from_bytes: AtomicUsize,
}

impl MembershipRun {
    /// Returns the link that the node of `env` uses.
    pub(super) fn link(env: &NodeEnv, state: &Arc<LinkState>) -> Arc<dyn ClusterLink> {
        let state = Arc::clone(state);
        let filter = move |_, class, body: Bytes| {
            let lost_from_bytes = state.lost_from_bytes.load(Ordering::Relaxed);
            let is_lost = class == Class::Raft && (1..=body.len()).contains(&lost_from_bytes);
            (!is_lost).then_some(body)
        };
        Arc::new(FilteredLink { link: Arc::clone(&env.link), filter, has_watchdog: true })
    }

    /// Makes the leader append a membership change that its successor truncates, and then returns to restart it. The order
    /// is not retried, because a later change would overwrite whatever the truncated one has left behind.
    pub(super) async fn force_lost_change(&self, env: &NodeEnv, node: &Node, state: &LinkState) {
        let wait_ms = self.scenario.lost_change_ms.and_then(|it| it.checked_sub(now_ms(env)));
        let Some(wait_ms) = wait_ms else { return pending().await };
        env.io.sleep(Duration::from_millis(wait_ms)).await;
        if node.leading_term(0).is_none() {
            return pending().await;
        }
        state.lost_from_bytes.store(ENTRIES_BYTES, Ordering::Relaxed);
        drop(env.io.timeout(Duration::from_millis(300), node.pause_moves()).await); // any outcome is valid
        for lost_from_bytes in [1, 0] {
            state.lost_from_bytes.store(lost_from_bytes, Ordering::Relaxed);
            env.io.sleep(Duration::from_secs(2)).await;
        }
    }
}

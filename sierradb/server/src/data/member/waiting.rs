//! What a server does while its open directory waits for the other founders, or for its replacement to be confirmed.

use std::time::Duration;

use sierradb_cluster::JoinInfo;
use sierradb_io::{Io, site};
use sierradb_net::{Candidate, DirectoryState, ForeignDial, Links};

use super::bootstrap::RETRY_PAUSE;
use super::join::{ContactNode, JoinFailure};
use super::survey::{Decision, Survey};
use crate::base::config::{ClusterConfig, Config};

/// How long a founder tries to create the cluster, beyond its wait for old members, before it asks its seeds again.
const FOUNDING_ATTEMPT: Duration = Duration::from_secs(6);

/// Returns when a founder should stop waiting for the others and start over: another founder can restart with a restored
/// directory, or a cluster can appear.
///
/// The founder keeps its links while it asks its seeds. Otherwise the founders could take turns at being away, and never
/// all meet.
pub(super) async fn end_of_founding(
    io: &Io,
    cluster: &ClusterConfig,
    links: &Links,
    discovery_timeout: Duration,
) {
    let own = Candidate { founder: cluster.founder_index, directory: DirectoryState::Empty };
    let ForeignDial { from, .. } = loop {
        let call = links.wait_foreign_dial(|_| true);
        if let Some(call) = io.timeout(discovery_timeout + FOUNDING_ATTEMPT, call).await {
            break call;
        }
        let survey = Survey::take(links, cluster).await;
        if !survey.members.is_empty()
            || survey.decide(own, cluster.count) != Decision::FoundTogether
        {
            return;
        }
    };
    tracing::warn!(
        "WRONG_CLUSTER: not creating a cluster, because the node at {from} belongs to another one or has other fixed settings. If its cluster is abandoned, stop that node. To enter its cluster, add that address to cluster.seeds. Otherwise correct the settings and empty the new data directory of the node that had wrong ones, or give each cluster its own cluster.secret"
    );
}

/// Keeps asking the cluster of `welcome` to accept this directory in the place of its node, as an operator would.
pub(super) async fn request_replacement(
    io: &Io,
    config: &Config,
    cluster: &ClusterConfig,
    links: &Links,
    welcome: &JoinInfo,
) -> ! {
    let (node, mut round, mut told) = (welcome.node().0 - 1, 0, String::new());
    tracing::info!(
        "cluster.auto_replace is set, so this node asks to replace node {node} by itself"
    );
    loop {
        io.sleep(RETRY_PAUSE).await;
        let mut members = Survey::take(links, cluster).await.members;
        members.retain(|it| it.welcome.charter().identity == welcome.charter().identity);
        round += 1;
        let Some(member) = members.get(round % members.len().max(1)) else { continue };
        let host = ContactNode::at_seed(io, config, member);
        let asked = match member.check_reachable() {
            Ok(()) => host.request_replacement(welcome.node()).await,
            Err(cause) => Err(JoinFailure { cause, is_transient: true }),
        };
        match asked {
            Ok(()) => io.mark(site!("node.replaced_itself")),
            Err(failure) if failure.cause != told => {
                tracing::warn!(
                    "failed to replace node {node}, retrying: {}",
                    failure.cause_at_seed()
                );
                told = failure.cause;
            }
            Err(_) => {}
        }
    }
}

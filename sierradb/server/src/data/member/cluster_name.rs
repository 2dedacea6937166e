//! Compares `cluster.name` with the cluster of a member's directory, before the node connects to other members.
//!
//! A copy of a directory has the node's key and the addresses of the other members. Under another name, or without the name
//! that it had in its settings, it is meant to be a separate cluster. But it would take the place of its original, and vote
//! without the latest events.
//!
//! Older releases have not always recorded the name. Then the cluster id proves it, if founders have derived that from
//! their name. Otherwise the node visits the other members, which changes nothing there.

use futures_util::future::join_all;
use sierradb_cluster::{StoredMembership, VisitedNode};
use sierradb_io::Io;
use sierradb_net::Visited;

use super::links::ClusterPort;
use super::survey::cluster_name_of;
use super::was_founded_as;
use crate::base::config::{ClusterConfig, Config, DEFAULT_CLUSTER_NAME};
use crate::base::start_error::StartError;
use crate::data::node_key;

/// Fails if `cluster.name` is set to another name than the cluster's, or has been removed. Returns whether the configured
/// or default name is known to be right, so that the directory may record it.
pub(super) async fn check(
    io: &Io,
    config: &Config,
    cluster: &ClusterConfig,
    port: &ClusterPort,
    member: &StoredMembership,
) -> Result<bool, StartError> {
    let (name, recorded) = (cluster.name.as_str(), member.cluster_name.as_deref());
    // Release 0.4.0 stored no cluster id. It is derived from the name, so another name gets no link.
    let Some(charter) = &member.charter else { return Ok(false) };
    // An older release may have recorded a wrong name that another member passed on, so the id takes precedence.
    if recorded == Some(name) || was_founded_as(charter, name) {
        return Ok(true);
    }
    // A node that has adopted the name from its cluster needs no setting.
    let is_removed = member.is_cluster_name_set && recorded.is_some();
    if !(cluster.is_name_chosen || is_removed) || !member.has_peers {
        return Ok(cluster.is_name_chosen);
    }
    let refuse = |actual: Option<&str>| StartError::ClusterName {
        dir: config.dir.clone(),
        configured: if cluster.is_name_chosen { format!("{name:?}") } else { "not set".to_owned() },
        actual: actual.map_or("has another name".to_owned(), |it| format!("is named {it:?}")),
    };
    if recorded.is_some() || charter.founders > 1 {
        let default = was_founded_as(charter, DEFAULT_CLUSTER_NAME).then_some(DEFAULT_CLUSTER_NAME);
        return Err(refuse(default.or(recorded)));
    }
    match ask_members(io, config, port, member).await?.as_slice() {
        told if told.iter().any(|it| it == name) => Ok(true),
        [other, ..] => Err(refuse(Some(other))),
        [] if member.has_joined && name != DEFAULT_CLUSTER_NAME => {
            Err(refuse(Some(DEFAULT_CLUSTER_NAME)))
        }
        // The first node cannot wait, or a stopped cluster would never start. Its copy alone is no majority.
        [] => Ok(false),
    }
}

/// Returns the cluster names of the members that answer at their recorded addresses.
async fn ask_members(
    io: &Io,
    config: &Config,
    port: &ClusterPort,
    member: &StoredMembership,
) -> Result<Vec<String>, StartError> {
    // Startup reports an unusable key once the directory is locked.
    let Ok(Some(key)) = node_key::read(io, &config.dir).await else { return Ok(Vec::new()) };
    let (links, database) =
        (port.visitor_links(key)?, member.charter.as_ref().map(|it| it.identity));
    let ask = async |address: &String| {
        let Visited::Node { node, message, .. } = links.visit(address).await.ok()? else {
            return None;
        };
        let VisitedNode::Member { welcome, .. } = VisitedNode::decode(node, address, &message)?
        else {
            return None;
        };
        (Some(welcome.charter().identity) == database).then(|| cluster_name_of(&welcome).to_owned())
    };
    let mut visits = Vec::new();
    for address in &member.peer_addresses {
        visits.push(ask(address));
    }
    Ok(join_all(visits).await.into_iter().flatten().collect())
}

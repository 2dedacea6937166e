//! Starts a server as a cluster node.
//!
//! [`start`] compares the settings with the membership that the data directory records, and decides whether the server is
//! single-node, founds a cluster, joins one or resumes as a member. `bootstrap` makes that decision for a directory that is not a
//! member yet, from the answers that `survey` collects, and `waiting` runs until the cluster has accepted the directory.
//! `links` owns the cluster port, and `join` asks an existing node for admission. `cluster_name` checks the name of a
//! member, and `seeds` keeps a copy from dialing the original cluster.
//!
//! Invariants:
//! - A directory that has peers never starts as a single-node server, because its history would diverge from theirs.
//! - A joining node adopts the partition count, bucket count, segment size and key rule of its cluster, whatever its own
//!   settings say.
//! - A joining node asks for a node index only after it has bound its ports and written to its directory.

mod bootstrap;
mod cluster_name;
pub(crate) mod join;
pub(crate) mod key_rule;
mod links;
mod seeds;
mod survey;
mod waiting;

use std::path::Path;
use std::sync::Arc;

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, OpenError};
use sierradb_cluster::{
    BootstrapMode, ClusterSpec, JoinError, JoinInfo, Node, NodeOptions, StoredMembership,
    with_key_rule,
};
use sierradb_io::{Io, NodeId, Shutdown, TaskName};
use sierradb_protocol::KeyRule;
use tokio::sync::oneshot;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use self::bootstrap::{Beginning, Bootstrapper};
use self::links::ClusterPort;
use crate::base::config::{ClusterConfig, Config};
use crate::base::start_error::StartError;
use crate::data::client_port::ClientPort;
use crate::data::creation;
use crate::data::marker_files::{is_new_database, mark_if_new};
use crate::data::node_key::{self, IdentityError};

/// The most cluster ids that founders with names try, to find one with an even placement.
const PLACEMENT_ATTEMPTS: u8 = 64;

enum Started {
    Single,
    /// A node, with its peer id.
    Node(Node, String),
    /// The attempt has ended without a result, and must be repeated.
    NotYet,
}

/// Starts a cluster node, if the settings or the data directory call for one, and returns it with its peer id. Returns
/// `None` for a single-node server.
///
/// At a cluster's first start, this waits for all of its nodes. If an empty data directory is to replace a member, this
/// waits until an operator approves the replacement. `stop` ends both waits with an error.
pub(crate) async fn start(
    io: &Io,
    config: &mut Config,
    client_port: &ClientPort,
    stop: &Shutdown,
) -> Result<Option<(Node, String)>, StartError> {
    let known = Node::stored_membership(io, &config.dir).await?;
    let has_peers = known.as_ref().is_some_and(|known| known.has_peers);
    let Some(mut cluster) = config.cluster.take() else {
        return match known.filter(|_| has_peers) {
            Some(known) => {
                Err(StartError::Member { dir: config.dir.clone(), node: known.node.0 - 1 })
            }
            None => Ok(None),
        };
    };
    let is_node = cluster.is_wanted || has_peers;
    if !is_node && !cluster.seeds.is_empty() {
        return Err(StartError::Config {
            text: "cluster.seeds requires node.count above 1, unless the data directory belongs to a cluster. If it should, check that its disk is mounted. To replace a lost disk, pass --node-index and --join <client address of a member>".to_owned(),
        });
    }
    cluster.admission.members = known.as_ref().map(|it| it.peer_keys.clone()).unwrap_or_default();
    let port = match ClusterPort::bind(io, config, &cluster).await {
        Ok(port) => port,
        Err(error) if is_node => return Err(error),
        Err(_) => return Ok(None), // a single server does not need that port
    };
    if is_node {
        client_port.take_or_bind().await?; // a node that cannot serve should not wait for the others first
    }
    let started = loop {
        match start_on_port(io, config, &mut cluster, &port, client_port, stop).await {
            // This node was going to replace a member that has since been removed from the cluster, so retry joining as
            // a new node.
            Err(StartError::Join(JoinError::NothingToReplace { .. }))
                if cluster.join.is_some() && cluster.index.is_none()
                    || cluster.is_found_by_name() && !cluster.has_only_mdns() =>
            {
                io.sleep(bootstrap::RETRY_PAUSE).await;
            }
            Ok(Started::NotYet) => {}
            Ok(Started::Single) => break None,
            Ok(Started::Node(node, peer_id)) => break Some((node, peer_id)),
            Err(StartError::Open(
                error @ (OpenError::Fixed { .. } | OpenError::OtherMembers { .. }),
            )) if !known.as_ref().is_some_and(|it| it.is_member)
                && Node::require_empty(io, &config.dir).await.is_ok() =>
            {
                let dir = config.dir.display();
                let text = format!(
                    "{error}. An earlier start with other settings has created {dir}, which holds no events: delete its contents except the files `users.*`, and start again"
                );
                return Err(StartError::Config { text });
            }
            Err(error) => return Err(error),
        }
    };
    config.cluster = started.is_some().then_some(cluster);
    Ok(started)
}

async fn start_on_port(
    io: &Io,
    config: &mut Config,
    cluster: &mut ClusterConfig,
    port: &ClusterPort,
    client_port: &ClientPort,
    stop: &Shutdown,
) -> Result<Started, StartError> {
    let known = Node::stored_membership(io, &config.dir).await?;
    let (by_name, has_name_and_seeds) = (cluster.is_found_by_name(), cluster.has_name_and_seeds());
    let member = known.as_ref().filter(|it| it.is_member && !(it.is_removed && has_name_and_seeds));
    let is_name_confirmed = match member {
        Some(member) => cluster_name::check(io, config, cluster, port, member).await?,
        None => false,
    };
    let is_lone = |it: &StoredMembership| !it.has_peers && !it.has_changed && it.charter.is_some();
    // The number of such a node need not be its index, and its settings need not be those of the founders.
    let follows_record = |it: &StoredMembership| {
        let is_free = |charter| has_name_and_seeds || !is_founders_place(it.node, charter);
        by_name && it.charter.as_ref().is_some_and(is_free)
    };
    let found = match member.filter(|it| !(by_name && is_lone(it))) {
        None => {
            let bootstrapper =
                Bootstrapper::new(io, config, cluster, port, client_port, known.as_ref());
            bootstrapper.find_cluster(stop).await?
        }
        Some(member) if follows_record(member) => Beginning::First,
        Some(_) => Beginning::Configured,
    };
    let (is_first, welcome) = match found {
        Beginning::Again => return Ok(Started::NotYet),
        Beginning::Join(welcome) => (false, Some(*welcome)),
        Beginning::First => (true, None),
        Beginning::Configured => (false, None),
    };
    let told = welcome.as_ref().and_then(JoinInfo::cluster_name);
    let recorded = member.filter(|_| !is_name_confirmed).and_then(|it| it.cluster_name.as_deref());
    let name = told.or(recorded);
    if let Some(name) = name.filter(|_| {
        !cluster.is_name_chosen
            && (cluster.count == 1 || has_name_and_seeds || by_name && (is_first || told.is_some()))
    }) {
        name.clone_into(&mut cluster.name);
        config.shown.insert("cluster.name", name.to_owned());
    }
    let is_named = cluster.is_name_chosen || name.is_some();
    let index = cluster.index.filter(|_| !is_first).map(to_node_id);
    // A node that has joined a cluster keeps that cluster's partition count, bucket count, size limits and key rule,
    // even after all other nodes have left.
    let had_peers = member.is_some_and(|member| member.has_peers || member.has_changed);
    let (own, beginning) = match (welcome, &cluster.join, member) {
        (Some(welcome), ..) => {
            adopt_cluster_sizes(config, welcome.charter());
            (welcome.node(), BootstrapMode::Joining(Box::new(welcome)))
        }
        _ if !cluster.is_wanted && !member.is_some_and(|member| member.has_peers) => {
            return Ok(Started::Single);
        }
        (_, Some(_), Some(member)) if !member.has_peers && !member.has_changed => {
            return Err(StartError::Founder { dir: config.dir.clone() });
        }
        (_, None, _) if cluster.count > 1 && !is_first => {
            let (nodes, factor) = (cluster.count, cluster.factor);
            let cluster = founding_id(config, cluster, member);
            (index.unwrap_or(to_node_id(0)), BootstrapMode::Together { nodes, factor, cluster })
        }
        _ => {
            if had_peers && let Some(StoredMembership { charter: Some(charter), .. }) = member {
                adopt_cluster_sizes(config, charter);
            }
            let own = index.or(member.map(|member| member.node)).unwrap_or(to_node_id(0));
            (own, BootstrapMode::Alone { factor: cluster.factor })
        }
    };
    // A node that joins records the name that it is told.
    let is_name_confirmed =
        is_name_confirmed || member.is_none() && !matches!(beginning, BootstrapMode::Joining(_));
    let may_create = creation::check(io, config).await;
    let may_found = may_create.is_ok();
    let has_own_rule = matches!(beginning, BootstrapMode::Alone { .. }) && !had_peers;
    if has_own_rule {
        may_create?;
        key_rule::create_data_dir(io, config).await?;
    }
    let is_together = matches!(beginning, BootstrapMode::Together { .. });
    let is_founding = is_together && !cluster.has_only_mdns();
    // The number of a founder implies its default name, which therefore is not recorded.
    let is_name_implied = match &beginning {
        BootstrapMode::Joining(welcome) => is_founders_place(own, welcome.charter()),
        BootstrapMode::Together { .. } | BootstrapMode::Alone { .. } => is_together,
    };
    let to_replace = match &beginning {
        BootstrapMode::Joining(it) if cluster.auto_replace && !it.is_admitted() => Some(it.clone()),
        _ => None,
    };
    let forgets_addresses = match member {
        Some(member) => Box::pin(seeds::are_all_new(io, &cluster.seeds, member)).await,
        None => false,
    };
    let options = NodeOptions {
        client_address: config.network.client_address.clone(),
        cluster_name: if is_named { cluster.name.clone() } else { String::new() },
        confirmed_cluster_name: is_name_confirmed.then(|| cluster.name.clone()),
        is_cluster_name_set: cluster.is_name_chosen,
        seeds: cluster.seeds.clone(),
        forgets_addresses,
        may_found,
        first_start_wait: port.discovery_timeout(),
        zone: cluster.zone.clone(),
        name: if is_name_implied { cluster.node_name.clone() } else { cluster.sought_name() },
        replace_after: cluster.replace_after,
        copy_bytes_per_second: cluster.copy_bytes_per_second,
        ..NodeOptions::new(config.dir.clone(), config.database.clone(), beginning)
    };
    let opened = match Node::open(io.clone(), own, options).await.map_err(StartError::from) {
        Err(StartError::Open(OpenError::OtherMembers { dir, voters, .. }))
            if known.is_none() && voters == [1] =>
        {
            let text = format!(
                "data directory {} was restored, or belongs to a single server. To begin a cluster with its events, give all nodes the founders as seeds, and empty the directories of the others. Or start it with --allow-join instead of --node-count and --node-index",
                dir.display()
            );
            return Err(StartError::Config { text });
        }
        opened => opened?,
    };
    let prepared = async {
        mark_if_new(io, &config.dir, opened.database()).await?;
        let is_new = is_new_database(io, &config.dir).await?;
        let (secret, peer_id) = load_identity(io, &config.dir, opened.database().clone()).await?;
        let links = port.member_links(cluster, own, opened.cluster_id(), secret)?;
        Ok::<_, StartError>((is_new, peer_id, links))
    };
    let (is_new, peer_id, links) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) => {
            opened.database().close().await;
            return Err(error);
        }
    };
    let (links, attempt) = (Arc::new(links), stop.child_token());
    let joined = opened.join_until(io.net().wrap_link(links.clone()), &attempt);
    let meanwhile = async {
        if let Some(welcome) = &to_replace {
            Box::pin(waiting::request_replacement(io, config, cluster, &links, welcome)).await;
        }
        if is_founding {
            Box::pin(waiting::end_of_founding(io, cluster, &links, port.discovery_timeout())).await;
            attempt.cancel();
        }
        std::future::pending().await
    };
    let joined = tokio::select! {
        biased; // only the first branch ends
        joined = joined => joined,
        never = meanwhile => never,
    };
    drop(links);
    let node = match joined.map_err(StartError::from) {
        Err(StartError::Open(OpenError::Interrupted)) if is_founding && !stop.is_cancelled() => {
            io.sleep(bootstrap::RETRY_PAUSE).await;
            return Ok(Started::NotYet);
        }
        joined => joined?,
    };
    key_rule::apply_to_node(config, &node, has_own_rule).await?;
    if is_new && node.is_founder() {
        Box::pin(super::capabilities::enable_in_new_cluster(io, &node)).await;
    }
    Ok(Started::Node(node, peer_id))
}

/// Returns whether `node` is the id of one of several founders, which follows from its index.
fn is_founders_place(node: NodeId, charter: &ClusterSpec) -> bool {
    charter.founders > 1 && node.0 <= charter.founders.into()
}

/// Overrides the local settings with the cluster's partition count, bucket count, segment size and transaction size
/// limit.
fn adopt_cluster_sizes(config: &mut Config, charter: &ClusterSpec) {
    config.database = with_cluster_sizes(&config.database, charter);
    let most = config.database.max_transaction_bytes.unwrap_or(0);
    let sizes = [
        ("partition.count", charter.partition_count.into()),
        ("bucket.count", charter.bucket_count.into()),
        ("segment.size_bytes", charter.segment_size_bytes),
        ("append.max_transaction_bytes", most),
        ("replication.factor", charter.factor.into()),
    ];
    config.shown.extend(sizes.map(|(key, value): (_, u64)| (key, value.to_string())));
}

fn with_cluster_sizes(options: &DatabaseOptions, charter: &ClusterSpec) -> DatabaseOptions {
    // Use the larger of the local and the cluster's transaction size limits, because this node must be able to store
    // any transaction that the other nodes accept.
    let most = options.max_transaction_bytes.unwrap_or(0).max(charter.max_transaction_bytes);
    DatabaseOptions {
        partition_count: charter.partition_count,
        bucket_count: charter.bucket_count,
        segment_size_bytes: charter.segment_size_bytes,
        max_transaction_bytes: Some(most.min(charter.segment_size_bytes / 4)),
        ..options.clone()
    }
}

/// Returns the secret key of the data directory and the peer id derived from it.
async fn load_identity(
    io: &Io,
    dir: &Path,
    database: Engine,
) -> Result<([u8; 32], String), StartError> {
    let (sender, receiver) = oneshot::channel();
    let (world, dir) = (io.clone(), dir.to_owned());
    let body = async move {
        let read = async {
            let secret = node_key::load_or_create(&world, &dir).await?;
            Ok((secret, node_key::peer_id(&world, &dir).await?))
        };
        let read: Result<_, IdentityError> = read.await;
        // Keep the directory locked until now, even if startup was cancelled.
        drop(database);
        let failed =
            |it: IdentityError| StartError::Identity { dir: dir.clone(), cause: it.to_string() };
        drop(sender.send(read.map_err(failed))); // fails only if startup was cancelled
    };
    io.spawner().dedicated(TaskName { role: "start", key: 0 }, Box::pin(body));
    receiver.await.unwrap_or(Err(StartError::Interrupted))
}

/// Converts a zero-based node index to a `NodeId`.
pub(crate) fn to_node_id(index: u16) -> NodeId {
    NodeId(u32::from(index) + 1)
}

/// Returns the id of the cluster that this node founds with others. `member` is set if it has already done so.
///
/// The id determines the first placement. Founders that are given names and seeds take the first variant of
/// [`cluster_id`] that gives every node its share. Others keep that id, by which mDNS finds their cluster.
fn founding_id(
    config: &Config,
    cluster: &ClusterConfig,
    member: Option<&StoredMembership>,
) -> u128 {
    let id = cluster_id(config, cluster);
    let stored = member.and_then(|it| it.charter.as_ref()).map(|it| it.cluster.as_u128());
    if stored.map_or(member.is_some() || !cluster.has_name_and_seeds(), |it| it == id) {
        return id;
    }
    let imbalance = |id: u128| {
        let spec = ClusterSpec {
            cluster: Uuid::from_u128(id),
            identity: Uuid::nil(),
            founders: cluster.count,
            factor: cluster.factor,
            partition_count: config.database.partition_count,
            bucket_count: config.database.bucket_count,
            segment_size_bytes: 0,
            max_transaction_bytes: 0,
        };
        spec.initial_imbalance().max(1)
    };
    let mut best = (imbalance(id), id);
    for variant in id_variants(id, config.key_rule) {
        if best.0 == 1 {
            break;
        }
        best = best.min((imbalance(variant), variant));
    }
    best.1
}

fn id_variants(id: u128, rule: KeyRule) -> impl Iterator<Item = u128> {
    let variant = move |attempt| xxh3_128(&[id.to_le_bytes().as_slice(), &[attempt]].concat());
    (0..PLACEMENT_ATTEMPTS).map(move |attempt| with_key_rule(variant(attempt), rule))
}

/// Returns whether founders with the cluster name `name` have chosen the id of `charter`.
fn was_founded_as(charter: &ClusterSpec, name: &str) -> bool {
    let counts = [charter.founders, charter.factor, charter.partition_count, charter.bucket_count];
    let rule = charter.key_rule();
    let id = hash_settings(counts, charter.segment_size_bytes, name, rule);
    id_variants(id, rule).chain([id]).any(|it| it == charter.cluster.as_u128())
}

/// Derives the cluster id from the settings that all nodes must share: cluster name, node count, replication factor,
/// partition count, bucket count, segment size and key rule.
fn cluster_id(config: &Config, cluster: &ClusterConfig) -> u128 {
    let sizes = &config.database;
    let counts = [cluster.count, cluster.factor, sizes.partition_count, sizes.bucket_count];
    hash_settings(counts, sizes.segment_size_bytes, &cluster.name, config.key_rule)
}

fn hash_settings(counts: [u16; 4], segment_size_bytes: u64, name: &str, rule: KeyRule) -> u128 {
    let numbers = counts.into_iter().map(u64::from).chain([segment_size_bytes]);
    let numbers: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
    with_key_rule(xxh3_128(&[numbers.as_slice(), name.as_bytes()].concat()), rule)
}

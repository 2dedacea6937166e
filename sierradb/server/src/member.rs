//! A server that is one of several: its links, and its part of the cluster.

use std::path::Path;
use std::sync::Arc;

use sierradb_cluster::{Beginning, Belonging, Charter, Node, NodeOptions, Welcome, new_name};
use sierradb_io::{Io, NodeId, TaskName};
#[cfg(feature = "libp2p")]
use sierradb_net::{Finding, P2pOptions};
use sierradb_net::{LinkOptions, Links};
use sierradb_protocol::command::ECluster;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_128;

use crate::config::{ClusterConfig, Config};
#[cfg(feature = "libp2p")]
use crate::config::{LooksAround, Transport};
use crate::node_key::{self, IdentityError};
use crate::run::StartError;
use crate::tool::{ServerArgs, ask_to_join};

/// The cluster that a server is a node of, by its settings or by its directory.
pub(crate) async fn cluster_of(
    io: &Io,
    config: &Config,
) -> Result<Option<ClusterConfig>, StartError> {
    if config.cluster.as_ref().is_some_and(|cluster| cluster.is_wanted) {
        return Ok(config.cluster.clone());
    }
    let known = Node::belonging(io, &config.dir).await?.filter(|known| known.has_peers);
    match (config.cluster.clone(), known) {
        (Some(cluster), Some(_)) => Ok(Some(cluster)),
        (None, Some(known)) => {
            Err(StartError::Member { dir: config.dir.clone(), node: known.node.0 - 1 })
        }
        (Some(cluster), None) if !cluster.seeds.is_empty() => {
            Err(StartError::Config { text: "cluster.seeds need node.count above 1".to_owned() })
        }
        (_, None) => Ok(None),
    }
}

/// Starts the member that `config` describes. The first start of a cluster waits for all of its nodes.
pub(crate) async fn start(
    io: &Io,
    config: &mut Config,
    cluster: &ClusterConfig,
) -> Result<(Node, String), StartError> {
    let known = Node::belonging(io, &config.dir).await?;
    let member = known.as_ref().filter(|known| known.is_member);
    let index = cluster.index.map(node_of);
    let (own, beginning) = match (&cluster.join, member) {
        (Some(address), None) => {
            let welcome = join(io, (config, cluster), address, known.as_ref()).await?;
            take_sizes(config, welcome.charter());
            (welcome.node(), Beginning::Joining(Box::new(welcome)))
        }
        (Some(_), Some(member)) if !member.has_peers && !member.has_changed => {
            return Err(StartError::Founder { dir: config.dir.clone() });
        }
        (None, _) if cluster.count > 1 => {
            let (nodes, factor) = (cluster.count, cluster.factor);
            let cluster = cluster_id(config, cluster);
            (index.unwrap_or(node_of(0)), Beginning::Together { nodes, factor, cluster })
        }
        (join, member) => {
            if join.is_none() && member.is_some_and(|member| member.has_peers) {
                tracing::warn!(
                    "if its disk is not mounted one day, this node begins a new, empty database: give it --join with the client address of another one"
                );
            }
            if let Some(Belonging { charter: Some(charter), has_peers: true, .. }) = member {
                take_sizes(config, charter);
            }
            let own = index.or(member.map(|member| member.node)).unwrap_or(node_of(0));
            (own, Beginning::Alone { factor: cluster.factor })
        }
    };
    let options = NodeOptions {
        client_address: config.network.client_address.clone(),
        replace_after: cluster.replace_after,
        copy_bytes_per_second: cluster.copy_bytes_per_second,
        ..NodeOptions::new(config.dir.clone(), config.database.clone(), beginning)
    };
    let opened = Node::open(io.clone(), own, options).await?;
    let (secret, peer_id) = identity(io, &config.dir).await?;
    let links =
        links(io, cluster, (own, opened.cluster()), (secret, config.cluster_secret.clone()))
            .await?;
    Ok((opened.join(Arc::new(links)).await?, peer_id))
}

/// Asks the node at `address` for a place. A directory that could not take one is refused first: it would keep a number.
async fn join(
    io: &Io,
    (config, cluster): (&Config, &ClusterConfig),
    address: &str,
    known: Option<&Belonging>,
) -> Result<Welcome, StartError> {
    if known.is_none() {
        Node::require_empty(io, &config.dir).await?;
    }
    let incarnation = known.map_or_else(|| new_name(io), |known| known.incarnation);
    let (server, password) = (Some(address.to_owned()), config.password.clone());
    let mut server =
        ServerArgs { server, user: config.join_user.clone(), password, ..ServerArgs::default() };
    if let Some(authorities) = &config.join_authorities {
        let own = config.tls.as_ref().map(|tls| tls.files.clone()).unwrap_or_default();
        (server.cacert, server.cert, server.key) =
            (Some(authorities.clone()), own.certificate, own.key);
    }
    let asked = ask_to_join(io, &server, ECluster::Join { incarnation, node: cluster.index }).await;
    let welcome =
        asked.map_err(|cause| StartError::NotAdmitted { address: address.to_owned(), cause })?;
    tracing::info!("joining the cluster of {address} as node {}", welcome.node().0 - 1);
    Ok(welcome)
}

/// The sizes that are fixed in a cluster count, whatever is configured here.
fn take_sizes(config: &mut Config, charter: &Charter) {
    let database = &mut config.database;
    database.partition_count = charter.partition_count;
    database.bucket_count = charter.bucket_count;
    database.segment_size_bytes = charter.segment_size_bytes;
    // What other nodes take must fit here.
    let most = database.max_transaction_bytes.unwrap_or(0).max(charter.max_transaction_bytes);
    let most = most.min(charter.segment_size_bytes / 4);
    database.max_transaction_bytes = Some(most);
    let sizes = [
        ("partition.count", charter.partition_count.into()),
        ("bucket.count", charter.bucket_count.into()),
        ("segment.size_bytes", charter.segment_size_bytes),
        ("append.max_transaction_bytes", most),
        ("replication.factor", charter.factor.into()),
    ];
    config.shown.extend(sizes.map(|(key, value): (_, u64)| (key, value.to_string())));
}

/// The secret key of the data directory, and what follows from it.
async fn identity(io: &Io, dir: &Path) -> Result<([u8; 32], String), StartError> {
    let (sender, receiver) = oneshot::channel();
    let (world, dir) = (io.clone(), dir.to_owned());
    let body = async move {
        let read = async {
            Ok((node_key::secret(&world, &dir).await?, node_key::peer_id(&world, &dir).await?))
        };
        let read: Result<_, IdentityError> = read.await;
        let failed = |error: IdentityError| StartError::Identity {
            dir: dir.clone(),
            cause: error.to_string(),
        };
        drop(sender.send(read.map_err(failed))); // nobody waits if the start was given up
    };
    io.spawner().dedicated(TaskName { role: "start", key: 0 }, Box::pin(body));
    receiver.await.unwrap_or(Err(StartError::Interrupted))
}

async fn links(
    io: &Io,
    cluster: &ClusterConfig,
    (node, id): (NodeId, u128),
    #[cfg_attr(
        not(feature = "libp2p"),
        expect(unused_variables, reason = "sockets prove nothing")
    )]
    (secret, password): ([u8; 32], Option<String>),
) -> Result<Links, StartError> {
    let options =
        LinkOptions { node, cluster: id, listen: cluster.listen, seeds: cluster.seeds.clone() };
    #[cfg(feature = "libp2p")]
    if cluster.transport == Transport::Libp2p {
        let finding = match cluster.looks_around {
            LooksAround::No => Finding::Off,
            LooksAround::Here => Finding::ThisMachine,
            LooksAround::Everywhere => Finding::Network,
        };
        let links =
            Links::over_libp2p(io.clone(), options, P2pOptions { secret, password, finding });
        return links.map_err(|cause| StartError::Links { cause });
    }
    if password.is_some() {
        let text =
            "plain sockets cannot prove cluster.secret: links must be those of libp2p".to_owned();
        return Err(StartError::Config { text });
    }
    let address = cluster.listen.to_string();
    let links = Links::over_tcp(io.clone(), options).await;
    links.map_err(|source| StartError::Listen { address, source })
}

/// The node with this index.
pub(crate) fn node_of(index: u16) -> NodeId {
    NodeId(u32::from(index) + 1)
}

/// Equal on all nodes with the same name and fixed sizes, and on no others.
fn cluster_id(config: &Config, cluster: &ClusterConfig) -> u128 {
    let sizes = &config.database;
    let numbers = [
        u64::from(cluster.count),
        u64::from(cluster.factor),
        u64::from(sizes.partition_count),
        u64::from(sizes.bucket_count),
        sizes.segment_size_bytes,
    ];
    let numbers: Vec<u8> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
    xxh3_128(&[numbers.as_slice(), cluster.name.as_bytes()].concat())
}

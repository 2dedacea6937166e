//! Validates the settings of nodes, replication and the cluster network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use sierradb_cluster::{NodeName, Zone};
use sierradb_net::{Admission, host_and_port, multiaddr, socket_addr};

use super::{MdnsScope, NO_SECRET, Settings, Transport, config_error, split_address};
use crate::base::config::load::ConfigError;
use crate::base::config::value::Value;

/// The settings of a server that is, or may become, a cluster node.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The cluster name. Nodes with a different name are refused.
    pub name: String,
    /// Whether `cluster.name` was set explicitly.
    pub is_name_chosen: bool,
    /// This node's index, from 0; `None` if it comes from the data directory or is assigned by the cluster.
    pub index: Option<u16>,
    /// This node's index if it may create the cluster: it is below `count`, and is given or implied by `cluster.allow_join`.
    pub founder_index: Option<u16>,
    /// The name in `node.name`.
    pub node_name: Option<NodeName>,
    /// Whether an empty directory replaces the member with its name without an operator.
    pub auto_replace: bool,
    /// The zone that this node runs in.
    pub zone: Option<Zone>,
    /// The number of nodes that the cluster is created with (`node.count`).
    pub count: u16,
    /// Whether the settings ask for cluster mode. If false, the server runs in cluster mode only if its data directory
    /// already records other nodes.
    pub is_wanted: bool,
    /// The client address of a member of the cluster to join. It is used only if this node's data directory is new.
    pub join: Option<String>,
    /// How long a node may be down before its replicas are rebuilt on other nodes. This requires more nodes than the
    /// replication factor. Zero disables the rebuilding.
    pub replace_after: Duration,
    /// The maximum rate at which a bucket's log is copied to new replicas.
    pub copy_bytes_per_second: u64,
    /// The replication factor: the number of copies of each event.
    pub factor: u16,
    /// The address to listen on for other nodes; port 0 picks a free port.
    pub listen: SocketAddr,
    /// Addresses of other nodes, as multiaddrs.
    pub seeds: Vec<String>,
    /// The scope of mDNS discovery of other nodes.
    pub mdns_scope: MdnsScope,
    /// The peers that are admitted without a secret. Startup adds the recorded members.
    pub admission: Admission,
    /// The transport between nodes.
    pub transport: Transport,
    /// How long a node with an empty data directory waits to hear from an existing cluster before it creates a
    /// database.
    pub call_wait: Duration,
}

impl ClusterConfig {
    /// Returns whether a new directory finds its place by [name](Self::sought_name), and may join through a seed. That
    /// holds except for a first node and a node with `cluster.join`, which need neither a name nor an index.
    pub fn is_found_by_name(&self) -> bool {
        self.join.is_none() && self.count > 1 || self.has_name_and_seeds()
    }

    /// Returns `node.name`. For a node that is found by name, it defaults to `node-<index>`.
    pub fn sought_name(&self) -> Option<NodeName> {
        let index = self.index.filter(|_| self.is_found_by_name());
        self.node_name.clone().or(index.map(NodeName::of_index))
    }

    /// Returns whether the node is given a name and seeds, as an orchestrator does. If it is removed, it joins again at
    /// its next start.
    pub fn has_name_and_seeds(&self) -> bool {
        self.node_name.is_some() && self.join.is_none() && !self.seeds.is_empty()
    }

    /// Returns whether the node is a founder without seeds. It has nobody to ask before it opens its directory, and mDNS
    /// then connects it to the other founders, or to the members of the cluster that has its settings.
    pub fn has_only_mdns(&self) -> bool {
        self.count > 1
            && self.join.is_none()
            && self.seeds.is_empty()
            && self.mdns_scope != MdnsScope::Off
    }
}

/// Validates the node, replication and cluster network settings. Returns `None` for a standalone server.
pub(super) fn check_nodes(
    settings: &mut Settings,
    entries: u64,
    warnings: &mut Vec<String>,
) -> Result<Option<ClusterConfig>, ConfigError> {
    settings.set_default("node.count", Value::Number(entries.max(1)));
    let count = settings.number("node.count");
    let join = settings.text("cluster.join").filter(|join| !join.is_empty());
    let has_index = settings.text("node.index").is_some();
    let node_name = settings.text("node.name").map(NodeName::try_from).transpose();
    let node_name = node_name.map_err(|error| ConfigError(format!("node.name: {error}")))?;
    let seeds = settings.list("cluster.seeds");
    let has_name = node_name.is_some() || has_index && count > 1;
    let asks_seeds = has_name && join.is_none() && !seeds.is_empty();
    let may_join = join.is_some() || asks_seeds;
    let auto_replace = settings.boolean("cluster.auto_replace");
    if auto_replace && !asks_seeds {
        return config_error(
            "cluster.auto_replace requires node.name and cluster.seeds, and no cluster.join. With node.count above 1, node.index can stand for the name",
        );
    }
    if count > 1 && !has_index && !may_join {
        return config_error(
            "node.index is required when node.count > 1 (use --node-index or set it in the config file)",
        );
    }
    // Default the index to 0 only if the node is not joining. The cluster assigns an index to a joining node, and would
    // treat index 0 as a request to replace the first node.
    if !may_join {
        settings.set_default("node.index", Value::Number(0));
    }
    let index = settings.number("node.index");
    if index >= count && !may_join {
        return config_error(format!(
            "node index {index} is out of bounds for count {count} (the first node has index 0)"
        ));
    }
    let zone = settings.text("node.zone").map(Zone::try_from).transpose();
    let zone = zone.map_err(|error| ConfigError(format!("node.zone: {error}")))?;
    let uses_mdns = count > 1 && seeds.is_empty() && join.is_none();
    settings.set_default("network.mdns", Value::Switch(uses_mdns));
    if let Some(seed) = seeds.iter().find(|seed| host_and_port(seed).is_none()) {
        return config_error(format!(
            "invalid seed address: {seed}; expected /ip4/<ip>/tcp/<port>"
        ));
    }
    let mdns_scope = match settings.boolean("network.mdns") {
        false => MdnsScope::Off,
        true if settings.is_explicit("network.mdns") || settings.is_explicit("cluster.name") => {
            MdnsScope::LocalNetwork
        }
        true => MdnsScope::ThisMachine,
    };
    let is_loopback_seed = |seed: &String| host_and_port(seed).is_some_and(|it| is_loopback(&it.0));
    let seeks_other_machines = mdns_scope == MdnsScope::LocalNetwork
        || !seeds.iter().all(is_loopback_seed)
        || join.as_deref().is_some_and(|it| !is_loopback_address(it));
    let client_address = settings.text("network.client_address").unwrap_or_default();
    if count > 1 && !seeks_other_machines && is_loopback_address(&client_address) {
        let loopback = multiaddr((Ipv4Addr::LOCALHOST, 0).into());
        change_default(settings, "network.cluster_address", loopback);
    }
    let cluster_address = settings.text("network.cluster_address").unwrap_or_default();
    let listen = socket_addr(&cluster_address).ok_or_else(|| {
        ConfigError(format!(
            "invalid cluster address: {cluster_address}; expected /ip4/<ip>/tcp/<port>"
        ))
    })?;
    let name = settings.text("cluster.name").unwrap_or_default();
    if name.is_empty() || name.len() > 255 {
        return config_error("cluster.name must be 1 to 255 bytes long");
    }
    if count > 1 && !settings.boolean("network.cluster_enabled") {
        return config_error("network.cluster_enabled = false requires node.count = 1");
    }
    let may_grow = count == 1 && listen.port() != 0 && settings.boolean("network.cluster_enabled");
    if let Some(join) = join.as_ref().filter(|it| !is_client_address(it)) {
        return config_error(format!(
            "cluster.join must be the client address of a node, such as 10.0.0.1:9090; found {join}"
        ));
    }
    let is_first = count == 1 && settings.boolean("cluster.allow_join");
    // A founder without `node.name` is found by its index, and dials its seeds from any port.
    let is_plain_founder = node_name.is_none() && join.is_none() && index < count;
    if is_first || may_join && !is_plain_founder {
        let key = match is_first {
            true => "cluster.allow_join",
            false if asks_seeds && node_name.is_some() => "node.name with cluster.seeds",
            false if asks_seeds => "a node.index that is not below node.count",
            false => "cluster.join",
        };
        check_reachable(key, listen, settings)?;
    }
    if count == 1 && !may_grow && !seeds.is_empty() {
        return config_error("cluster.seeds requires node.count above 1");
    }
    // Clients and new nodes of a cluster of several machines need its client ports, which a password protects.
    let spans_machines =
        (count > 1 || may_grow) && seeks_other_machines || is_first && !listen.ip().is_loopback();
    if spans_machines
        && ["auth.password", "auth.password_file"].iter().any(|it| settings.is_explicit(it))
    {
        change_default(settings, "network.client_address", "0.0.0.0:9090".to_owned());
    }
    let is_open = settings.text("cluster.secret").as_deref() == Some(NO_SECRET);
    // The upper bound for the replication factor.
    let nodes = if is_first || join.is_some() || asks_seeds && count == 1 {
        u64::from(u16::MAX)
    } else {
        count
    };
    settings.set_default("replication.factor", Value::Number(nodes.min(3)));
    let factor = settings.number("replication.factor");
    if factor > nodes {
        warnings.push(format!(
            "replication.factor {factor} is more than node.count {count}; using {count}"
        ));
    }
    let small = |number: u64| u16::try_from(number).expect("node indexes fit in u16");
    Ok((count > 1 || may_grow).then(|| ClusterConfig {
        name,
        is_name_chosen: settings.is_explicit("cluster.name"),
        index: has_index.then(|| small(index)),
        founder_index: ((has_index || is_first) && index < count).then(|| small(index)),
        node_name,
        auto_replace,
        zone,
        count: small(count),
        is_wanted: count > 1 || is_first || may_join,
        join,
        replace_after: Duration::from_millis(settings.number("cluster.replace_after_ms")),
        copy_bytes_per_second: settings.number("replication.copy_bytes_per_second"),
        factor: small(factor.min(nodes)),
        listen,
        seeds,
        mdns_scope,
        admission: if is_open { Admission::open() } else { Admission::default() },
        transport: Transport::Libp2p,
        call_wait: sierradb_net::limits::LINK_FOREIGN_DIAL_WAIT,
    }))
}

/// Replaces the value of a setting, unless it was given explicitly.
fn change_default(settings: &mut Settings, name: &'static str, value: String) {
    if !settings.is_explicit(name) {
        settings.map.remove(name);
        settings.set_default(name, Value::Text(value));
    }
}

/// Whether `host:port` leads to the machine that connects to it.
pub(crate) fn is_loopback_address(address: &str) -> bool {
    split_address(address).is_some_and(|(host, _)| is_loopback(host))
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

fn is_client_address(address: &str) -> bool {
    !address.starts_with('/') && split_address(address).is_some_and(|(_, port)| port != 0)
}

/// Checks that cluster networking is enabled and uses a fixed port. Joining requires a fixed port, because nodes
/// reconnect to each other at their last known addresses.
fn check_reachable(key: &str, listen: SocketAddr, settings: &Settings) -> Result<(), ConfigError> {
    if !settings.boolean("network.cluster_enabled") {
        return config_error(format!("{key} requires network.cluster_enabled = true"));
    }
    if listen.port() == 0 {
        return config_error(format!(
            "{key} requires a fixed cluster port, so that other nodes can reconnect after a restart; add --cluster-address /ip4/0.0.0.0/tcp/9191"
        ));
    }
    Ok(())
}

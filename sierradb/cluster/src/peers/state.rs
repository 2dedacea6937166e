//! What this node knows about its peers: the node table, their greetings and reports, and which of them are up.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use sierradb_io::{Class, ClusterLink, NodeId};
use uuid::Uuid;

use super::reports::{ReportCache, Reports};
use super::{PeerTrust, RpcEndpoint};
use crate::base::{NodeContext, lock, node_index};
use crate::message::{
    AuthSource, Envelope, Greeting, JoinDetails, JoinInfo, PeerAuth, Rpc, SecretUsers,
    reachable_client_address,
};
use crate::topology::{NodeName, NodeRow, NodeState, NodeTable, Topology, Zone};

/// The status of a cluster member, as seen by the local node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    /// The node's id.
    pub node: NodeId,
    /// Whether the node is connected and trusted. Always true for the local node.
    pub is_up: bool,
    /// The client address from the node's greeting; empty until one arrives.
    pub client_address: String,
    /// The number of times that the node has started.
    pub boot: u64,
    /// The reason why the node is refused, if it is.
    pub refused: Option<&'static str>,
    /// The node's state in the node table.
    pub state: NodeState,
    /// Whether the node's version is too old to support membership changes.
    pub is_outdated: bool,
    /// The id of an empty data directory that is waiting to replace the node's directory.
    pub waiting: Option<Uuid>,
}

impl NodeView {
    /// Creates the view of a node whose greeting has not arrived yet.
    pub fn disconnected(node: NodeId, state: NodeState) -> Self {
        Self {
            node,
            is_up: false,
            client_address: String::new(),
            boot: 0,
            refused: None,
            state,
            is_outdated: false,
            waiting: None,
        }
    }
}

/// The links to the other nodes, and their last known state.
pub(crate) struct Peers {
    cx: Arc<NodeContext>,
    pub(crate) link: Arc<dyn ClusterLink>,
    pub(crate) calls: Arc<RpcEndpoint>,
    pub(crate) report_cache: ReportCache,
    /// The last saved node table and its placement.
    topology: Mutex<Arc<Topology>>,
    /// This node's greeting, without its authentication settings.
    greeting: Mutex<Greeting>,
    /// This node's authentication settings and users, once the server has published them.
    access: Mutex<Option<Arc<dyn AuthSource>>>,
    /// The last known cluster address of each other member.
    addresses: Mutex<Vec<(NodeId, String)>>,
    views: Mutex<BTreeMap<NodeId, NodeView>>,
    /// The last greeting of each trusted peer on its current link.
    greetings: Mutex<BTreeMap<NodeId, Greeting>>,
}

impl Peers {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        link: Arc<dyn ClusterLink>,
        calls: RpcEndpoint,
        trust: &PeerTrust,
        greeting: Greeting,
    ) -> Arc<Self> {
        let layout = Topology::new(trust.table().clone());
        let view = |row: &NodeRow| (row.node(), NodeView::disconnected(row.node(), row.state));
        let mut views: BTreeMap<_, _> = layout.table.rows.iter().map(view).collect();
        views.entry(cx.id).and_modify(|view| {
            (view.is_up, view.boot) = (true, trust.boot_count());
            view.client_address.clone_from(&greeting.client_address);
        });
        Arc::new(Self {
            cx,
            link,
            calls: Arc::new(calls),
            report_cache: ReportCache::default(),
            topology: Mutex::new(Arc::new(layout)),
            greeting: Mutex::new(greeting),
            access: Mutex::default(),
            addresses: Mutex::new(trust.cluster_file().peers()),
            views: Mutex::new(views),
            greetings: Mutex::default(),
        })
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&lock(&self.topology))
    }

    pub(crate) fn node_views(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeView>> {
        lock(&self.views)
    }

    pub(crate) fn greetings(&self) -> MutexGuard<'_, BTreeMap<NodeId, Greeting>> {
        lock(&self.greetings)
    }

    pub(crate) fn auth_source(&self) -> Option<Arc<dyn AuthSource>> {
        lock(&self.access).clone()
    }

    pub(crate) fn publish_auth(&self, source: Arc<dyn AuthSource>) {
        *lock(&self.access) = Some(source);
        self.connected().into_iter().for_each(|peer| self.greet(peer));
    }

    /// Returns a peer's inter-node protocol version: 0 for release 0.5.0 and older, and for a peer that is not
    /// currently trusted.
    pub(crate) fn protocol_of(&self, peer: NodeId) -> u32 {
        self.greetings().get(&peer).map_or(0, Greeting::protocol)
    }

    /// Returns whether a peer's release supports filtered reads and conditional appends, or `None` if the peer is not
    /// currently trusted.
    pub(crate) fn supports_filters(&self, peer: NodeId) -> Option<bool> {
        self.greetings().get(&peer).map(|greeting| greeting.protocol() >= 1)
    }

    /// Sends this node's greeting and asks for one in reply. If it is lost, one of the two nodes retries.
    pub(crate) fn greet(&self, peer: NodeId) {
        self.send(peer, Rpc::Greeting(self.own_greeting()));
    }

    /// Sends a message that needs no reply. It is lost if the link is down or has no room.
    pub(crate) fn send(&self, peer: NodeId, content: Rpc) {
        let frame = Envelope { number: 0, content }.encode();
        self.link.try_send(peer, Class::Rpc, frame).unwrap_or_default();
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.node_views().get(&node).is_some_and(|peer| peer.is_up)
    }

    /// Returns a connected node whose version does not support membership changes.
    pub(crate) fn outdated_peer(&self) -> Option<NodeId> {
        self.node_views().values().find(|peer| peer.is_up && peer.is_outdated).map(|peer| peer.node)
    }

    /// Returns this node's greeting, which asks the recipient to reply with a greeting of its own.
    fn own_greeting(&self) -> Greeting {
        let access = self.auth_source().map(|source| source.summary());
        let mut greeting = lock(&self.greeting).clone();
        if let Some(extras) = &mut greeting.extras {
            extras.access = access;
            extras.order_clock_ns = self.cx.database.order_clock_ns();
            extras.enabled = self.cx.database.features().names().map(str::to_owned).collect();
        }
        greeting
    }

    /// Builds the reply to a peer's greeting. `trusted` is the peer's greeting, or `None` if the peer is not trusted.
    pub(crate) fn reply_greeting(&self, trusted: Option<&Greeting>) -> Greeting {
        let mut greeting = Greeting { asks_back: false, ..self.own_greeting() };
        if trusted.and_then(|it| it.extras.as_ref()).is_some_and(|extras| extras.wants_users)
            && let Some(extras) = &mut greeting.extras
        {
            extras.users = self.auth_source().map(|source| SecretUsers(source.users()));
        }
        greeting
    }

    pub(crate) fn auth_of(&self, peer: NodeId) -> PeerAuth {
        let link_address = self.link.address_of(peer);
        match self.greetings().get(&peer) {
            None => PeerAuth::Unknown,
            Some(Greeting { extras: Some(extras), .. }) => {
                extras.access.map_or(PeerAuth::Unknown, PeerAuth::Reported)
            }
            Some(greeting) => PeerAuth::NotReported {
                client_address: reachable_client_address(greeting, link_address),
            },
        }
    }

    /// Builds the welcome message for the data directory with id `incarnation`, which is to join the cluster as `node`.
    pub(crate) fn join_info(&self, node: NodeId, incarnation: Uuid, table: NodeTable) -> JoinInfo {
        let cluster_name = lock(&self.greeting).extras.as_ref().map(|it| it.cluster_name.clone());
        let addresses =
            lock(&self.addresses).iter().map(|(node, at)| (node.0, at.clone())).collect();
        let order_clock_ns = self.cx.database.order_clock_ns();
        let details = |cluster_name| JoinDetails { cluster_name, addresses, order_clock_ns };
        let details = cluster_name.map(details);
        let from = self.cx.id.0;
        JoinInfo { node: node.0, incarnation, table, from, address: String::new(), details }
    }

    pub(crate) fn users_of(&self, peer: NodeId) -> Option<String> {
        let users = self.greetings().get(&peer).and_then(|it| it.extras.as_ref()?.users.clone());
        if users.is_none() {
            let mut greeting = self.own_greeting();
            greeting.extras.iter_mut().for_each(|extras| extras.wants_users = true);
            self.send(peer, Rpc::Greeting(greeting)); // the caller asks again
        }
        users.map(|SecretUsers(users)| users)
    }

    /// Returns the peers that are connected and trusted.
    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.greetings().keys().copied().collect()
    }

    /// Returns the reports that are not stale.
    pub(crate) fn reports(&self) -> Reports {
        self.report_cache.fresh_reports(self.cx.io.clock().now())
    }

    /// Passes the addresses of the other members to the link, if they have changed.
    pub(crate) fn set_addresses(&self, addresses: &[(NodeId, String)]) {
        if std::mem::replace(&mut *lock(&self.addresses), addresses.to_vec()) != addresses {
            self.link.set_peers(addresses);
        }
    }

    /// Starts using a saved node table and its target placement.
    pub(crate) fn set_topology(&self, table: &NodeTable) {
        let before = self.topology();
        for row in &table.rows {
            let (node, state) = (row.node(), row.state);
            if before.table.row(node).is_none_or(|old| old.state != state) {
                tracing::info!("node {} is {}", node_index(node), state.name());
            }
            if let Some(zone) =
                table.zone_of(node).filter(|it| before.table.zone_of(node) != Some(it))
            {
                tracing::info!("node {} is in zone {}", node_index(node), zone.as_str());
            }
            if let Some(name) =
                table.names.get(node).filter(|it| before.table.names.get(node) != Some(it))
            {
                tracing::info!("node {} is named {name}", node_index(node));
            }
            self.node_views().entry(node).or_insert(NodeView::disconnected(node, state)).state =
                state;
        }
        *lock(&self.topology) = Arc::new(Topology::new(table.clone()));
        lock(&self.greeting).set_table(table);
    }

    /// Marks a peer as down, and fails the requests that wait for it.
    pub(crate) fn mark_down(&self, peer: NodeId) {
        self.node_views()
            .entry(peer)
            .and_modify(|it| (it.is_up, it.waiting, it.refused) = (false, None, None));
        self.greetings().remove(&peer);
        self.calls.fail_requests_to(peer);
        self.report_cache.remove(peer);
    }

    pub(crate) fn configured_name_of(&self, node: NodeId) -> Option<NodeName> {
        match node == self.cx.id {
            true => lock(&self.greeting).names.own.clone(),
            false => self.greetings().get(&node)?.names.own.clone(),
        }
    }

    pub(crate) fn configured_zone_of(&self, node: NodeId) -> Option<Zone> {
        match node == self.cx.id {
            true => lock(&self.greeting).zone().cloned(),
            false => self.greetings().get(&node)?.zone().cloned(),
        }
    }
}

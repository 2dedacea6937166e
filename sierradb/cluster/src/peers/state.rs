//! What this node knows about its peers: the node table, their greetings and reports, and which of them are up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use sierradb_io::{Class, ClusterLink, LinkEpoch, NodeId};
use uuid::Uuid;

use super::reports::{ReportCache, Reports};
use super::{PeerTrust, RpcEndpoint};
use crate::base::{NodeContext, lock, node_index};
use crate::message::{
    AuthSource, Envelope, Greeting, JoinDetails, JoinInfo, PeerAuth, RELEASE_TOO_OLD, Rpc,
    SecretUsers, log_old_release,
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
    /// The peers that were refused on their current link, because their release is too old.
    too_old: Mutex<BTreeSet<NodeId>>,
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
            too_old: Mutex::default(),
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

    /// Sends this node's greeting and asks for one in reply. If it is lost, one of the two nodes retries.
    pub(crate) fn greet(&self, peer: NodeId) {
        if !lock(&self.too_old).contains(&peer) {
            self.send(peer, Rpc::Greeting(self.own_greeting()));
        }
    }

    /// Answers the greeting of a peer whose release is too old, so that the peer logs the mismatch.
    ///
    /// [`Rpc::Dismissed`] would make the peer suspend its replicas, so one node that was upgraded too far would stop the
    /// whole cluster. Instead, the peer is sent a feature that it cannot know. It then refuses this node, and tells its
    /// operator to upgrade. Releases before 0.6.0 have no features, and log only a message that they cannot decode.
    pub(crate) fn refuse_old_release(&self, peer: NodeId, epoch: LinkEpoch) {
        self.mark_down(peer);
        self.node_views().entry(peer).and_modify(|it| it.refused = Some(RELEASE_TOO_OLD));
        self.link.refuse_peer(peer, epoch);
        if lock(&self.too_old).insert(peer) {
            log_old_release(peer);
            let undecodable = Bytes::from_static(RELEASE_TOO_OLD.as_bytes());
            self.link.try_send(peer, Class::Rpc, undecodable).unwrap_or_default();
        }
        let enabled = vec![RELEASE_TOO_OLD.to_owned()];
        self.send(peer, Rpc::Greeting(Greeting { enabled, ..self.reply_greeting(None) }));
    }

    /// Lets a peer be greeted again on a new link, because it may have been upgraded.
    pub(crate) fn forget_release(&self, peer: NodeId) {
        lock(&self.too_old).remove(&peer);
    }

    /// Sends a message that needs no reply. It is lost if the link is down or has no room.
    pub(crate) fn send(&self, peer: NodeId, content: Rpc) {
        let frame = Envelope { number: 0, content }.encode();
        self.link.try_send(peer, Class::Rpc, frame).unwrap_or_default();
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.node_views().get(&node).is_some_and(|peer| peer.is_up)
    }

    /// Returns this node's greeting, which asks the recipient to reply with a greeting of its own.
    fn own_greeting(&self) -> Greeting {
        let access = self.auth_source().map(|source| source.summary());
        let mut greeting = lock(&self.greeting).clone();
        greeting.access = access;
        greeting.order_clock_ns = self.cx.database.order_clock_ns();
        greeting.enabled = self.cx.database.features().names().map(str::to_owned).collect();
        greeting
    }

    /// Builds the reply to a peer's greeting. `trusted` is the peer's greeting, or `None` if the peer is not trusted.
    pub(crate) fn reply_greeting(&self, trusted: Option<&Greeting>) -> Greeting {
        let mut greeting = Greeting { asks_back: false, ..self.own_greeting() };
        if trusted.is_some_and(|it| it.wants_users) {
            greeting.users = self.auth_source().map(|source| SecretUsers(source.users()));
        }
        greeting
    }

    pub(crate) fn auth_of(&self, peer: NodeId) -> PeerAuth {
        let access = self.greetings().get(&peer).and_then(|it| it.access);
        access.map_or(PeerAuth::Unknown, PeerAuth::Reported)
    }

    /// Builds the welcome message for the data directory with id `incarnation`, which is to join the cluster as `node`.
    pub(crate) fn join_info(&self, node: NodeId, incarnation: Uuid, table: NodeTable) -> JoinInfo {
        let cluster_name = lock(&self.greeting).cluster_name.clone();
        let addresses =
            lock(&self.addresses).iter().map(|(node, at)| (node.0, at.clone())).collect();
        let order_clock_ns = self.cx.database.order_clock_ns();
        let details = JoinDetails { cluster_name, addresses, order_clock_ns };
        let from = self.cx.id.0;
        JoinInfo { node: node.0, incarnation, table, from, address: String::new(), details }
    }

    pub(crate) fn users_of(&self, peer: NodeId) -> Option<String> {
        let users = self.greetings().get(&peer).and_then(|it| it.users.clone());
        if users.is_none() {
            let greeting = Greeting { wants_users: true, ..self.own_greeting() };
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
            true => lock(&self.greeting).zone.clone(),
            false => self.greetings().get(&node)?.zone.clone(),
        }
    }
}

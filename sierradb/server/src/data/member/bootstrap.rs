//! Decides how a server starts if its data directory is not yet a cluster member: as a new node, as a replacement for a
//! member, or as the founder of a cluster.
//!
//! An empty data directory may mean that a member's disk is lost or unmounted, which the command line does not reveal.
//! The server detects this case in three ways: the node that it asks to join may list a member at this server's address,
//! other members may connect to this address expecting that member, or a member may answer at one of its seeds. A new
//! node index is requested last, after every step that can fail. A node that has a name and seeds [asks those](super::named)
//! instead.

use std::time::Duration;

use sierradb::Database;
use sierradb_cluster::{JoinInfo, Node, StoredMembership, random_id};
use sierradb_io::{Io, Mono, NodeId, Shutdown, site};
use sierradb_net::{ForeignDial, ForeignNode, Links, ProbeError};
use tokio::sync::Mutex;
use uuid::Uuid;

use super::links::ClusterPort;
use super::{to_node_id, with_cluster_sizes};
use crate::base::config::{ClusterConfig, Config};
use crate::base::start_error::StartError;
use crate::data::client_port::ClientPort;
use crate::data::creation;
use crate::data::member::join::{ClusterPreview, ContactNode, JoinFailure};

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// How a directory that is not a member starts.
pub(super) enum Beginning {
    /// As its settings say: as a single server, a first node, or one of several founders.
    Configured,
    /// As the first node of a cluster, whatever `node.count` says.
    First,
    /// With the node id that an existing cluster has assigned.
    Join(Box<JoinInfo>),
    /// The directory has changed, so the decision must be made again.
    Again,
}

/// Determines whether a server whose data directory is not yet a member joins a cluster, replaces a member, or starts
/// as configured.
pub(super) struct Bootstrapper<'a> {
    pub(super) io: &'a Io,
    pub(super) config: &'a Config,
    pub(super) cluster: &'a ClusterConfig,
    pub(super) port: &'a ClusterPort,
    client_port: &'a ClientPort,
    pub(super) known: Option<&'a StoredMembership>,
    pub(super) incarnation: Uuid,
    /// Locked while the store is open, so that a stop waits until it is closed.
    store_in_use: Mutex<()>,
}

impl<'a> Bootstrapper<'a> {
    pub(super) fn new(
        io: &'a Io,
        config: &'a Config,
        cluster: &'a ClusterConfig,
        port: &'a ClusterPort,
        client_port: &'a ClientPort,
        known: Option<&'a StoredMembership>,
    ) -> Self {
        let incarnation = known.map_or_else(|| random_id(io), |known| known.incarnation);
        Self {
            io,
            config,
            cluster,
            port,
            client_port,
            known,
            incarnation,
            store_in_use: Mutex::new(()),
        }
    }

    /// Decides how the server starts. Fails once `stop` is cancelled.
    pub(super) async fn find_cluster(&self, stop: &Shutdown) -> Result<Beginning, StartError> {
        let search = async {
            if let Some(name) = self.cluster.name_at_seeds() {
                return self.ask_seeds(name).await;
            }
            let welcome = self.search().await?;
            Ok(welcome.map_or(Beginning::Configured, |it| Beginning::Join(Box::new(it))))
        };
        let stopped = async {
            stop.cancelled().await;
            self.store_in_use.lock().await
        };
        tokio::select! {
            biased; // a stop takes priority
            _closed = stopped => Err(StartError::Interrupted),
            found = Box::pin(search) => found,
        }
    }

    /// Runs a step that opens and closes the store, which a stop must not interrupt.
    pub(super) async fn with_store<T>(&self, step: impl Future<Output = T>) -> T {
        let _in_use = self.store_in_use.lock().await;
        step.await
    }

    async fn search(&self) -> Result<Option<JoinInfo>, StartError> {
        match &self.cluster.join {
            Some(address) => self.join(address).await.map(Some),
            // With `node.count` above 1, the settings identify the cluster and this node contacts the members itself,
            // so it need not wait to be contacted.
            None if self.cluster.count > 1 => Ok(None),
            None if !self.is_empty().await? => {
                self.rule_out_existing_cluster().await.map(|()| None)
            }

            None => self.wait_for_contact().await,
        }
    }

    async fn is_empty(&self) -> Result<bool, StartError> {
        let (io, dir) = (self.io, &self.config.dir);
        if Database::sizes_of(io, dir).await?.is_none() {
            return Ok(true);
        }
        // Check the database for events only if a cluster may expect this node. Otherwise a single-node server would
        // open its database twice at every start.
        let may_be_expected =
            self.cluster.is_wanted || self.known.is_some_and(|it| it.is_replacement);
        Ok(may_be_expected && self.with_store(Node::require_empty(io, dir)).await.is_ok())
    }

    /// Waits for a member of an existing cluster to connect to the cluster port, or to answer at a seed. If one does,
    /// this server does not create a new database in its empty data directory.
    async fn wait_for_contact(&self) -> Result<Option<JoinInfo>, StartError> {
        let (dir, mut wait) = (self.config.dir.display(), self.port.discovery_timeout());
        tracing::info!(
            target: "sierradb_server::member::place",
            "data directory {dir} is empty; waiting {} s in case an existing cluster expects a member at this address",
            wait.as_secs()
        );
        let expected = format!(
            "INCARNATION_CHANGED: data directory {dir} is empty, but a node of an existing cluster expects a member at this address; not serving clients. If the disk is not mounted, stop this server and mount it. If the disk is lost and the other nodes run an older version, restart with --node-index 0 and --join <client address of a member>. To create a new cluster instead, stop the old nodes and empty {dir}"
        );
        // Once a cluster is known to exist, this server creates none, even if that cluster stops answering.
        let mut lasting_reason =
            self.known.filter(|it| it.is_replacement).map(|_| expected.clone());
        // A member that connects because this address is in its seed list does not say which node id it expects here.
        // Accept such a connection only if the settings ask for cluster mode, and then assume node 0.
        let is_wanted = |call: &ForeignDial| matches!(call, ForeignDial::ForMember { node, .. } if node.is_some() || self.cluster.is_wanted);
        let (mut links, mut next_warning) = (self.founder_links()?, self.io.clock().now());
        loop {
            // A call comes first, because it can name the node that belongs at this address.
            let call = self.io.timeout(wait, links.wait_foreign_dial(is_wanted)).await;
            let seeds = links.foreign_seeds();
            let member = seeds.iter().find_map(|(seed, found)| {
                let ForeignNode::Member(cluster) = *found else { return None };
                lasting_reason = Some(self.explain_seed_conflict(seed, *found));
                Some(ForeignDial::ForMember { cluster, node: None, from: seed.clone() })
            });
            if call.is_some() || self.cluster.is_wanted && links.has_foreign_dial() {
                lasting_reason.get_or_insert_with(|| expected.clone());
            }
            if let Some(call) = call.or(member) {
                drop(links);
                if let Some(welcome) = self.handle_contact(call).await? {
                    return Ok(Some(welcome));
                }
                links = self.founder_links()?;
            }
            let of_seed =
                || seeds.first().map(|(seed, found)| self.explain_seed_conflict(seed, *found));
            let Some(reason) = lasting_reason.clone().or_else(of_seed) else {
                creation::check(self.io, self.config).await?;
                self.log_creation();
                return Ok(None);
            };
            self.warn_periodically(&mut next_warning, &reason);
            wait = wait.max(RETRY_PAUSE);
        }
    }

    /// Returns only if no cluster answers at a seed or expects a member here. A directory with events, such as a restored
    /// one, cannot replace a member, and would become a second database.
    async fn rule_out_existing_cluster(&self) -> Result<(), StartError> {
        if !self.cluster.is_wanted {
            return Ok(());
        }
        let (links, mut next_warning) = (self.founder_links()?, self.io.clock().now());
        let is_for_member =
            |call: &ForeignDial| matches!(call, ForeignDial::ForMember { node: Some(_), .. });
        loop {
            let wait = self.port.discovery_timeout();
            let call = self.io.timeout(wait, links.wait_foreign_dial(is_for_member)).await;
            let reason = match (call, links.foreign_seeds().pop()) {
                (Some(ForeignDial::ForMember { from, .. }), _) => format!(
                    "WRONG_CLUSTER: the node at {from} expects a member of its cluster at this address, but {} holds another database, so this server serves no clients. To replace that member, restart on an empty directory. To abandon that cluster, stop all of its nodes and restart this server",
                    self.config.dir.display()
                ),
                (_, Some((seed, found))) => self.explain_seed_conflict(&seed, found),
                (_, None) => return Ok(()),
            };
            self.warn_periodically(&mut next_warning, &reason);
            self.io.sleep(RETRY_PAUSE).await;
        }
    }

    fn founder_links(&self) -> Result<Links, StartError> {
        self.port.non_member_links(Links::UNASSIGNED, Links::FOUNDING, &self.cluster.seeds)
    }

    /// Says why the node at `seed` keeps this server from creating a cluster, and what to do.
    fn explain_seed_conflict(&self, seed: &str, found: ForeignNode) -> String {
        let (problem, remedy) = match found {
            ForeignNode::Member(_) => (
                "belongs to an existing cluster",
                "Check that the right disk is mounted. To enter that cluster, restart on an empty directory with --join <client address of a member>, and with --node-index if this server replaces a node",
            ),
            ForeignNode::Founder => (
                "is also about to create a database",
                "Start only one node with --allow-join, and the others with --join",
            ),
            ForeignNode::Unauthenticated => (
                "answers but fails the handshake",
                "If this lasts, check that the seed is a cluster address, and that both nodes have the same cluster.secret",
            ),
        };
        format!(
            "the seed {seed} {problem}, so this server creates no cluster in {} and serves no clients. {remedy}. To create a separate cluster, restart without that seed",
            self.config.dir.display()
        )
    }

    fn warn_periodically(&self, next: &mut Mono, reason: &str) {
        let now = self.io.clock().now();
        if now >= *next {
            *next = now + WAIT_LOG_INTERVAL;
            tracing::warn!(target: "sierradb_server::member::place", "{reason}");
        }
    }

    fn log_creation(&self) {
        let advice = match self.cluster.seeds.is_empty() {
            _ if !self.cluster.is_wanted => return,
            true => {
                "To let an empty node find its cluster from a new address, set cluster.seeds to the cluster addresses of the other nodes"
            }
            false => "No seed has answered as a member",
        };
        tracing::warn!(
            target: "sierradb_server::member::place",
            "creating a new cluster in {}. {advice}. If the cluster already exists, stop this server, move that directory aside, and restart with --node-index 0 and --join <client address of a member>",
            self.config.dir.display()
        );
    }

    /// Obtains a `JoinInfo` message from the cluster that `call` names, whose members either connect or are seeds. Returns
    /// `None` if no member sends a greeting in time, or if the node id expected at this address does not belong to a member.
    async fn handle_contact(&self, call: ForeignDial) -> Result<Option<JoinInfo>, StartError> {
        let ForeignDial::ForMember { cluster, node, from } = call else { return Ok(None) };
        let seeds = if node.is_none() { &self.cluster.seeds[..] } else { &[] };
        let links = self.port.non_member_links(node.unwrap_or(to_node_id(0)), cluster, seeds)?;
        let greeted = JoinInfo::from_first_greeting(&links, self.incarnation);
        let Some(welcome) = self.io.timeout(self.port.discovery_timeout(), greeted).await.flatten()
        else {
            return Ok(None);
        };
        self.check_cluster_name(welcome.cluster_name())
            .map_err(|it| admission_error(&from, it.cause))?;
        tracing::info!(target: "sierradb_server::member::place", "waiting to replace node {} in the cluster of {from}", welcome.node().0 - 1);
        Ok(Some(welcome))
    }

    /// Asks the node at `address` for admission until it accepts or refuses permanently. If the request cannot be made,
    /// this waits for any member to connect instead, because the node at `address` may have left the cluster or changed
    /// its password.
    async fn join(&self, address: &str) -> Result<JoinInfo, StartError> {
        if self.known.is_none() {
            self.with_store(Node::require_empty(self.io, &self.config.dir)).await?;
        }
        let host = ContactNode::new(self.io, self.config, address);
        let (mut links, mut told) =
            (self.port.non_member_links(Links::UNASSIGNED, 0, &[])?, String::new());
        loop {
            let (JoinFailure { cause, is_transient }, may_be_called) =
                match host.fetch_preview(self.incarnation).await {
                    Ok(preview) => match self.request_admission(&host, preview, &links).await? {
                        Ok(welcome) => return Ok(welcome),
                        Err(refused) => (refused, false),
                    },
                    Err(refused) => (refused, true),
                };
            if !is_transient && !may_be_called {
                return Err(admission_error(address, cause));
            }
            if is_transient && cause != told {
                tracing::warn!(target: "sierradb_server::member::place", "failed to join the cluster, retrying: {cause}");
                told.clone_from(&cause);
            }
            let is_wanted = |call: &ForeignDial| may_be_called && self.is_for_this_node(call);
            let wait = if is_transient { RETRY_PAUSE } else { self.port.discovery_timeout() };
            match self.io.timeout(wait, links.wait_foreign_dial(is_wanted)).await {
                Some(call) => {
                    drop(links);
                    if let Some(welcome) = self.handle_contact(call).await? {
                        return Ok(welcome);
                    }
                    links = self.port.non_member_links(Links::UNASSIGNED, 0, &[])?;
                }
                None if is_transient => {}
                None => return Err(admission_error(address, cause)),
            }
        }
    }

    /// Checks that the cluster in `preview` is reachable, that the data directory is writable and that the client port
    /// can be bound. Only then requests admission, with a new node index if needed.
    pub(super) async fn request_admission(
        &self,
        host: &ContactNode<'_>,
        preview: ClusterPreview,
        links: &Links,
    ) -> Result<Result<JoinInfo, JoinFailure>, StartError> {
        let number = match self.own_node_index(&preview, links).await {
            Ok(number) => number,
            Err(refused) => return Ok(Err(refused)),
        };
        let options = with_cluster_sizes(&self.config.database, preview.welcome.charter());
        self.with_store(Node::prepare_to_join(
            self.io,
            &self.config.dir,
            options,
            self.incarnation,
        ))
        .await?;
        self.client_port.bind_early().await?;
        let welcome = host.request_join(self.incarnation, number).await;
        // Only this table is certain to be current. The contacted node may not have known the name before.
        if let Some((name, welcome)) = self.cluster.node_name.as_ref().zip(welcome.as_ref().ok())
            && let Some(node) = welcome.member_named(name).filter(|it| *it != welcome.node())
            && let Some(welcome) = self.welcome_as(node, welcome)
        {
            self.client_port.release();
            return Ok(Ok(welcome));
        }
        if !welcome.as_ref().is_ok_and(JoinInfo::is_admitted) {
            self.client_port.release();
        }
        match &welcome {
            Ok(it) if it.is_admitted() => {
                self.io.mark(site!("node.admitted"));
                tracing::info!(
                    target: "sierradb_server::member::place",
                    "joining the cluster of {} as node {}",
                    host.address(),
                    it.node().0 - 1
                );
            }
            Ok(it) => tracing::info!(
                target: "sierradb_server::member::place",
                "waiting to replace node {} in the cluster of {}",
                it.node().0 - 1,
                host.address()
            ),
            Err(_) => {}
        }
        Ok(welcome)
    }

    /// Returns the index of the member that this directory belongs to or replaces, or `None` if it needs a new index.
    async fn own_node_index(
        &self,
        preview: &ClusterPreview,
        links: &Links,
    ) -> Result<Option<u16>, JoinFailure> {
        let ClusterPreview { welcome, name, may_lack_member } = preview;
        let (at, own_cluster) = (&welcome.address, welcome.charter().cluster.as_u128());
        let own_address =
            links.probe(at, own_cluster).await.map_err(|error| unreachable_error(at, &error))?;
        self.check_cluster_name(name.as_deref())?;
        let index_of = |node: NodeId| u16::try_from(node.0 - 1).ok();
        if self.cluster.name_at_seeds().is_some() {
            return Ok(None); // its place does not depend on its address or its index
        }
        let own_name = self.cluster.node_name.as_ref();
        if let Some(node) = own_name.and_then(|name| welcome.member_named(name)) {
            return Ok(index_of(node));
        }
        let may_be = |node: NodeId| own_name.is_none() || !welcome.has_name(node);
        if let Some(node) = welcome.member_at(&own_address).filter(|node| may_be(*node)) {
            return Ok(self.cluster.index.or(index_of(node)));
        }
        // This server may be a member that is down and has lost its data, even though the contacted node lists no
        // member at this address. Wait to see whether another node connects here, expecting that member.
        if *may_lack_member && self.cluster.index.is_none() {
            let is_wanted = |call: &ForeignDial| match call {
                ForeignDial::ForMember { cluster, node, .. } => {
                    *cluster == own_cluster && node.is_some_and(may_be)
                }
                ForeignDial::Unidentified => false,
            };
            let wait = self.port.discovery_timeout();
            match self.io.timeout(wait, links.wait_foreign_dial(is_wanted)).await {
                Some(ForeignDial::ForMember { node, .. }) => return Ok(node.and_then(index_of)),
                Some(ForeignDial::Unidentified) | None => {}
            }
        }
        Ok(self.cluster.index)
    }

    /// Compares a cluster's name with `cluster.name`, if that is configured. Otherwise this node adopts the name.
    pub(super) fn check_cluster_name(&self, name: Option<&str>) -> Result<(), JoinFailure> {
        let own = &self.cluster.name;
        let is_checked = self.cluster.is_name_chosen;
        if let Some(theirs) = name.filter(|it| is_checked && *it != own) {
            let cause = format!(
                "WRONG_CLUSTER: its cluster is named {theirs:?}, but cluster.name is {own:?} here. Correct cluster.name or the address"
            );
            return Err(JoinFailure { cause, is_transient: false });
        }
        Ok(())
    }

    fn is_for_this_node(&self, call: &ForeignDial) -> bool {
        let ForeignDial::ForMember { node: Some(node), .. } = call else { return false };
        self.cluster.index.is_none_or(|index| to_node_id(index) == *node)
    }
}

pub(super) fn admission_error(address: &str, cause: String) -> StartError {
    StartError::NotAdmitted { address: address.to_owned(), cause }
}

fn unreachable_error(address: &str, error: &ProbeError) -> JoinFailure {
    let cause = format!("failed to connect to its cluster address {address}: {error}");
    JoinFailure { cause, is_transient: matches!(error, ProbeError::Unreachable(_)) }
}

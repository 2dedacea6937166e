//! Decides how a server starts if its data directory is not a cluster member: as a founder, as a new node, or as the
//! replacement of a member.
//!
//! An empty directory may be a lost or unmounted disk, which the command line does not reveal. So the server repeats one
//! round until it has a result. It [visits](super::survey) its seeds and the nodes that have dialed it, or asks the node
//! in `cluster.join`. If that finds a cluster, it takes the place that the cluster has for it, or asks for a new one.
//! Otherwise the answers of the other founders decide whether it creates one. A first node is a cluster's only founder.
//!
//! A place is found by the node's [name](ClusterConfig::sought_name). A node without one has the place of its index, or
//! that of the member which the others expect at its address.
//!
//! # Invariants
//!
//! - A node joins as a new member only if the committed node table does not have its name.
//! - A new node id is requested last, after every step that can fail.
//! - Anybody can dial this server, so a node that has only done that is never given a password.
//! - The replicas of a removed node are deleted only after its own cluster has answered without it.

use std::time::Duration;

use sierradb::internal::Engine;
use sierradb_cluster::{JoinError, JoinInfo, Node, StoredMembership, random_id};
use sierradb_io::{Io, NodeId, Shutdown, site};
use sierradb_net::{Candidate, DirectoryState, ForeignDial, Links, ProbeError};
use tokio::sync::Mutex;
use uuid::Uuid;

use super::join::{ClusterPreview, ContactNode, JoinFailure};
use super::links::ClusterPort;
use super::survey::{Decision, SeedMember, Survey, cluster_name_of, founders_id};
use super::{is_founders_place, to_node_id, with_cluster_sizes};
use crate::base::config::{ClusterConfig, Config};
use crate::base::messages::format_id_list;
use crate::base::start_error::StartError;
use crate::data::client_port::ClientPort;
use crate::data::creation;

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The pause between two rounds of visits.
const SURVEY_PAUSE: Duration = Duration::from_millis(500);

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

/// The result of one round: how to start, or why not yet.
type Round = Result<Beginning, Decision>;

/// Determines whether a server whose data directory is not yet a member joins a cluster, replaces a member, or starts
/// as configured.
pub(super) struct Bootstrapper<'a> {
    io: &'a Io,
    config: &'a Config,
    cluster: &'a ClusterConfig,
    port: &'a ClusterPort,
    client_port: &'a ClientPort,
    known: Option<&'a StoredMembership>,
    incarnation: Uuid,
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
        let stopped = async {
            stop.cancelled().await;
            self.store_in_use.lock().await
        };
        tokio::select! {
            biased; // a stop takes priority
            _closed = stopped => Err(StartError::Interrupted),
            found = Box::pin(self.search()) => found,
        }
    }

    /// Runs a step that opens and closes the store, which a stop must not interrupt.
    async fn with_store<T>(&self, step: impl Future<Output = T>) -> T {
        let _in_use = self.store_in_use.lock().await;
        step.await
    }

    async fn search(&self) -> Result<Beginning, StartError> {
        if self.cluster.has_only_mdns() || self.is_single_server().await? {
            return Ok(Beginning::Configured);
        }
        // A first node that no other has joined is like a restored directory.
        let member = self.known.filter(|it| it.is_member && !it.is_removed);
        let lone = member.and_then(|it| it.charter.as_ref()).map(|it| it.identity);
        let directory =
            if lone.is_some() { DirectoryState::HasEvents } else { self.directory_state().await? };
        if self.cluster.join.is_some() && directory == DirectoryState::HasEvents {
            return Err(JoinError::NotEmpty { dir: self.config.dir.clone() }.into());
        }
        // A single server with a cluster port decides like a first node whether to create its database.
        let founder = if self.cluster.is_wanted { self.cluster.founder_index } else { Some(0) };
        let mut own = Candidate { founder, directory };
        let links = self.port.non_member_links(founders_id(self.cluster))?;
        let announce = |own| {
            if self.cluster.join.is_none() {
                links.announce(own);
            }
        };
        let may_create = creation::check(self.io, self.config).await;
        let (clock, timeout) = (self.io.clock(), self.port.discovery_timeout());
        let (began, mut first_since, mut told) = (clock.now(), None, (String::new(), clock.now()));
        let mut turn = 0;
        loop {
            announce(own);
            let has_listened = clock.now().since(began) >= timeout;
            let survey = Survey::take(&links, self.cluster).await;
            let call = links.last_foreign_dial().filter(|it| self.is_meant(it, directory));
            let has_met = !survey.members.is_empty() || call.is_some();
            if has_met {
                // An outage of that cluster must not let this node create another one.
                own.directory = DirectoryState::KnowsCluster;
                announce(own);
            }
            let round = match (&self.cluster.join, survey.members.first(), &call) {
                (Some(address), ..) => {
                    self.join(address, &survey, call.as_ref(), has_listened, &links).await?
                }
                (_, Some(it), _) if lone == Some(it.welcome.charter().identity) => {
                    Ok(Beginning::First)
                }
                // A call comes before the seeds, because it can name the node that belongs at this address.
                (_, newest, Some(call)) if call.node.is_some() || newest.is_none() => {
                    self.answer_call(call, &survey, directory)?
                }
                (_, Some(_), _) if !has_listened && !self.cluster.is_found_by_name() => {
                    Err(Decision::Wait("a member has answered at a seed".to_owned()))
                }
                (_, Some(newest), _) => {
                    // Take turns, because a member can be cut off from the others.
                    turn += 1;
                    let host = survey.members.get(turn % survey.members.len()).unwrap_or(newest);
                    match self.check_cluster(directory, &newest.welcome, &survey.members)? {
                        Some(conflict) => Err(Decision::Blocked(conflict)),
                        None => self.enter(&newest.welcome, host, &links).await?,
                    }
                }
                // The other founders may have met it already, and then wait for it as for any member.
                _ if lone.is_some() && own.directory == directory => Err(Decision::BecomeFirst),
                _ => {
                    let place = self.place_among_callers(&survey, directory);
                    place.ok_or_else(|| survey.decide(own, self.cluster.count))
                }
            };
            let decision = match round {
                Ok(beginning) => return Ok(beginning),
                Err(decision) => decision,
            };
            let creates = decision == Decision::FoundTogether
                || decision == Decision::BecomeFirst && directory == DirectoryState::Empty;
            let decision = match &may_create {
                // A node that is not found by name fails instead, once it has waited for a call.
                Err(error) if creates && self.cluster.is_found_by_name() => {
                    Decision::Blocked(error.to_string())
                }
                _ => decision,
            };
            let now = clock.now();
            let mut is_news = |text: &String| {
                let is_due = *text != told.0 || now.since(told.1) >= WAIT_LOG_INTERVAL;
                is_due.then(|| told = (text.clone(), now)).is_some()
            };
            match &decision {
                Decision::FoundTogether => {
                    // A single server may have run here, as the Debian package starts one.
                    if self.known.is_none() {
                        self.with_store(Node::remove_empty_replicas(self.io, &self.config.dir))
                            .await?;
                    }
                    return Ok(Beginning::Configured);
                }
                // Give the members of an earlier cluster time to connect, as founders do.
                Decision::BecomeFirst if now.since(first_since.unwrap_or(now)) >= timeout => {
                    if creates {
                        may_create?;
                    }
                    self.log_creation();
                    return Ok(Beginning::First);
                }
                Decision::BecomeFirst if first_since.is_none() => tracing::info!(
                    "waiting {} s in case an existing cluster expects a member at this address",
                    timeout.as_secs()
                ),
                Decision::Wait(text) if is_news(text) => tracing::info!("{text}"),
                Decision::Blocked(text) if is_news(text) => {
                    tracing::warn!("not serving clients: {text}")
                }
                _ => {}
            }
            first_since = (decision == Decision::BecomeFirst).then(|| first_since.unwrap_or(now));
            self.io.sleep(SURVEY_PAUSE).await;
        }
    }

    /// Returns whether the settings ask for no cluster, and the directory has a database that no cluster has claimed. It
    /// does not open that database, which a single server would otherwise do twice at every start.
    async fn is_single_server(&self) -> Result<bool, StartError> {
        Ok(!self.cluster.is_wanted
            && !self.known.is_some_and(|it| it.is_replacement)
            && Engine::sizes_of(self.io, &self.config.dir).await?.is_some())
    }

    fn log_creation(&self) {
        if !self.cluster.is_wanted {
            return;
        }
        self.io.mark(site!("node.became_first"));
        let dir = self.config.dir.display();
        tracing::info!(
            "no cluster has answered, so data directory {dir} becomes the first member of a new one"
        );
        if self.cluster.count == 1 && self.cluster.seeds.is_empty() {
            tracing::warn!(
                "if the cluster already exists, stop this server, move {dir} aside, and restart with --node-index 0 and --join <client address of a member>. To let an empty node find its cluster from a new address, set cluster.seeds to the cluster addresses of the other nodes"
            );
        }
    }

    async fn directory_state(&self) -> Result<DirectoryState, StartError> {
        let (io, dir) = (self.io, &self.config.dir);
        if self.known.is_some_and(|it| it.is_replacement || it.is_removed) {
            return Ok(DirectoryState::KnowsCluster);
        }
        if Engine::sizes_of(io, dir).await?.is_none() {
            return Ok(DirectoryState::Empty);
        }
        match self.with_store(Node::require_empty(io, dir)).await.map_err(StartError::from) {
            Ok(()) => Ok(DirectoryState::Empty),
            Err(StartError::Join(JoinError::NotEmpty { .. })) => Ok(DirectoryState::HasEvents),
            Err(error) => Err(error),
        }
    }

    /// Returns the reason why this directory cannot enter `cluster`, which is that of the first of `members`.
    fn check_cluster(
        &self,
        directory: DirectoryState,
        cluster: &JoinInfo,
        members: &[SeedMember],
    ) -> Result<Option<String>, StartError> {
        let (dir, at, database) =
            (self.config.dir.display(), &cluster.address, cluster.charter().identity);
        if let Some(other) = members.iter().find(|it| it.welcome.charter().identity != database) {
            return Ok(Some(format!(
                "WRONG_CLUSTER: the nodes at {at} and {} belong to different clusters. Stop the one that should not run, and move its data directory aside or remove its seed",
                other.welcome.address
            )));
        }
        self.check_cluster_name(Some(cluster_name_of(cluster)))
            .map_err(|it| admission_error(at, it.cause))?;
        Ok(match self.known.filter(|it| it.is_removed) {
            None if directory == DirectoryState::HasEvents => {
                self.io.mark(site!("node.restored_meets_cluster"));
                Some(format!(
                    "WRONG_CLUSTER: data directory {dir} holds a restored database or that of a single server, but a cluster is running at {at}. To be a member of that cluster, restart on an empty directory. To abandon that cluster, stop all nodes and empty all directories except this one"
                ))
            }
            Some(known) if known.charter.as_ref().is_none_or(|it| it.identity != database) => {
                Some(format!(
                    "WRONG_CLUSTER: data directory {dir} was removed from another cluster than the one at {at}. Restart on an empty directory"
                ))
            }
            Some(known) if cluster.member_with(known.incarnation).is_some() => {
                Some(format!("the node at {at} has not learned of the removal of this node yet"))
            }
            _ => None,
        })
    }

    /// Returns whether `call` concerns this server, which is not found by name but by its index or address.
    fn is_meant(&self, call: &ForeignDial, directory: DirectoryState) -> bool {
        let cluster = self.cluster;
        match call.node {
            _ if cluster.is_found_by_name() => false,
            Some(node) => {
                cluster.join.is_none() || cluster.index.is_none_or(|it| to_node_id(it) == node)
            }
            // The member has this address as a seed, and does not know whom it would find here.
            None => {
                cluster.is_wanted
                    && cluster.join.is_none()
                    && directory != DirectoryState::HasEvents
            }
        }
    }

    /// Takes the place of the member that `call` expects at this address, or else that of the first node.
    fn answer_call(
        &self,
        ForeignDial { node, from, .. }: &ForeignDial,
        survey: &Survey,
        directory: DirectoryState,
    ) -> Result<Round, StartError> {
        let dir = self.config.dir.display();
        if directory == DirectoryState::HasEvents {
            return Ok(Err(Decision::Blocked(format!(
                "WRONG_CLUSTER: the node at {from} expects a member of its cluster at this address, but {dir} holds another database. To replace that member, restart on an empty directory. To abandon that cluster, stop all of its nodes and restart this server"
            ))));
        }
        let node = node.unwrap_or(to_node_id(0));
        if let Some(cluster) = survey.callers.iter().find(|it| it.address == *from)
            && cluster.node() != node
        {
            self.check_cluster_name(cluster.cluster_name())
                .map_err(|it| admission_error(from, it.cause))?;
            if let Some(welcome) = self.welcome_as(node, cluster) {
                return Ok(Ok(Beginning::Join(Box::new(welcome))));
            }
        }
        Ok(Err(Decision::Blocked(format!(
            "INCARNATION_CHANGED: data directory {dir} is empty, but the node at {from} expects a member of its cluster at this address. If the disk is not mounted, stop this server and mount it. If the disk is lost and this lasts, restart with --node-index and --join <client address of a member>. To create a new cluster instead, stop the old nodes and empty {dir}"
        ))))
    }

    /// Returns the place of a node whose seeds lead to no member, if a member that has dialed it knows one. A node that is
    /// given a name and seeds trusts only those.
    fn place_among_callers(&self, survey: &Survey, directory: DirectoryState) -> Option<Beginning> {
        let may_ask = self.cluster.is_found_by_name()
            && !self.cluster.has_name_and_seeds()
            && directory != DirectoryState::HasEvents;
        let is_own = |it: &&JoinInfo| may_ask && cluster_name_of(it) == self.cluster.name;
        survey.callers.iter().filter(is_own).find_map(|it| self.known_place(it))
    }

    /// Asks the node at `address` for a place. If the request cannot be made, a member's call can still name one, because
    /// that node may have left the cluster or changed its password.
    async fn join(
        &self,
        address: &str,
        survey: &Survey,
        call: Option<&ForeignDial>,
        has_listened: bool,
        links: &Links,
    ) -> Result<Round, StartError> {
        let host = ContactNode::new(self.io, self.config, address);
        let failure = match (host.fetch_preview(self.incarnation).await, call) {
            (Ok(preview), _) => match self.request_admission(&host, preview, links).await? {
                Ok(welcome) => return Ok(Ok(Beginning::Join(Box::new(welcome)))),
                Err(failure) => failure,
            },
            (Err(_), Some(call)) => return self.answer_call(call, survey, DirectoryState::Empty),
            (Err(failure), None) => {
                JoinFailure { is_transient: failure.is_transient || !has_listened, ..failure }
            }
        };
        if !failure.is_transient {
            return Err(admission_error(address, failure.cause));
        }
        Ok(Err(retry_join(&failure.cause)))
    }

    /// Takes this node's place in `cluster`, which has answered at a seed. If it has none, it asks `member` for a new one.
    async fn enter(
        &self,
        cluster: &JoinInfo,
        member: &SeedMember,
        links: &Links,
    ) -> Result<Round, StartError> {
        let dir = &self.config.dir;
        if self.known.is_some_and(|it| it.is_removed) {
            self.io.mark(site!("node.rejoins"));
            tracing::info!(
                "this node was removed from its cluster; emptying {} to join again",
                dir.display()
            );
            self.with_store(Node::reset_removed(self.io, dir)).await?;
            return Ok(Ok(Beginning::Again));
        }
        if let Some(beginning) = self.known_place(cluster) {
            return Ok(Ok(beginning));
        }
        if !self.cluster.is_found_by_name() {
            return Ok(Err(Decision::Blocked(format!(
                "the seed {} belongs to an existing cluster, so this server creates none in {}. Check that the right disk is mounted. To enter that cluster, restart with --join <client address of a member>, and with --node-index if this server replaces a node. To create a separate cluster, restart without that seed",
                cluster.address,
                dir.display()
            ))));
        }
        if let Err(reason) = member.check_reachable() {
            return Ok(Err(Decision::Blocked(reason)));
        }
        let host = ContactNode::at_seed(self.io, self.config, member);
        match self.join_as_new(&host, &member.welcome, links).await? {
            Ok(beginning) => Ok(Ok(beginning)),
            Err(failure) if failure.is_transient => Ok(Err(retry_join(failure.cause_at_seed()))),
            Err(JoinFailure { cause, .. }) => Err(admission_error(host.address(), cause)),
        }
    }

    /// Returns how to start if `cluster` already has a place for this node.
    fn known_place(&self, cluster: &JoinInfo) -> Option<Beginning> {
        let own = cluster.member_with(self.incarnation);
        let is_replacement = self.known.is_some_and(|it| it.is_replacement);
        if own.is_some_and(|(_, is_founder)| is_founder) && !is_replacement {
            return Some(Beginning::Configured); // it stopped before it had saved the first node table
        }
        // A founder's default name is not recorded, and another name only a moment after the first start.
        let by_index = self.cluster.founder_index.map(to_node_id).filter(|node| {
            match self.cluster.is_found_by_name() {
                true => {
                    cluster.charter().founders == self.cluster.count && self.may_be(*node, cluster)
                }
                false => cluster.node() != *node,
            }
        });
        let by_name = self.cluster.sought_name().and_then(|name| cluster.member_named(&name));
        let node = by_name.or(own.map(|(node, _)| node)).or(by_index)?;
        Some(Beginning::Join(Box::new(self.welcome_as(node, cluster)?)))
    }

    /// Returns whether this server can be the member `node`, which it cannot if both were given names.
    fn may_be(&self, node: NodeId, cluster: &JoinInfo) -> bool {
        self.cluster.node_name.is_none() || !cluster.has_name(node)
    }

    /// Returns the welcome for this directory in the place of the member `node`.
    fn welcome_as(&self, node: NodeId, cluster: &JoinInfo) -> Option<JoinInfo> {
        // A directory that was admitted as another node by mistake needs a new id. That node is removed after a while,
        // because it never connects.
        let is_taken = cluster.member_with(self.incarnation).is_some_and(|(it, _)| it != node);
        let incarnation = if is_taken { random_id(self.io) } else { self.incarnation };
        let welcome = cluster.for_node(node, incarnation)?;
        if !welcome.is_admitted() {
            tracing::info!(
                "waiting to replace node {} in the cluster of {}",
                node.0 - 1,
                cluster.address
            );
        }
        Some(welcome)
    }

    /// Returns the members without a recorded name that this node may have been. A node with a default name is none of
    /// the founders, because its index would have found that place.
    fn possible_selves(&self, cluster: &JoinInfo) -> Vec<NodeId> {
        let charter = cluster.charter();
        let has_own_index =
            self.cluster.node_name.is_none() && charter.founders == self.cluster.count;
        let mut members = cluster.unnamed_members();
        members.retain(|node| !(has_own_index && is_founders_place(*node, charter)));
        members
    }

    async fn join_as_new(
        &self,
        host: &ContactNode<'_>,
        cluster: &JoinInfo,
        links: &Links,
    ) -> Result<Result<Beginning, JoinFailure>, StartError> {
        let retry = |cause| Ok(Err(JoinFailure { cause, is_transient: true }));
        if !self.possible_selves(cluster).is_empty() {
            // If this node was one of those, the others need this long to notice that it has stopped.
            self.io.sleep(self.port.discovery_timeout()).await;
        }
        let preview = match host.fetch_preview(self.incarnation).await {
            Ok(preview) => preview,
            Err(failure) => return Ok(Err(failure)),
        };
        if preview.welcome.charter().identity != cluster.charter().identity {
            return retry(format!(
                "{} is not the client address of the node at {}",
                host.address(),
                cluster.address
            ));
        }
        if let Some(beginning) = self.known_place(&preview.welcome) {
            return Ok(Ok(beginning));
        }
        let unnamed: Vec<u64> =
            self.possible_selves(&preview.welcome).iter().map(|it| u64::from(it.0 - 1)).collect();
        if preview.may_lack_member && !unnamed.is_empty() {
            return retry(format!(
                "a member is down, and no name is recorded for {}, so this node may be one that has lost its data. If this lasts, start that member. If it is lost, restart this node with --join {}, and with its number as --node-index",
                format_id_list("node", &unnamed),
                host.address()
            ));
        }
        let admitted = self.request_admission(host, preview, links).await?;
        Ok(admitted.map(|welcome| Beginning::Join(Box::new(welcome))))
    }

    /// Checks that the cluster in `preview` is reachable, that the data directory is writable and that the client port
    /// can be bound. Only then requests admission, with a new node index if needed.
    async fn request_admission(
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
        if let Some((name, welcome)) = self.cluster.sought_name().zip(welcome.as_ref().ok())
            && let Some(node) = welcome.member_named(&name).filter(|it| *it != welcome.node())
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
                    "joining the cluster of {} as node {}",
                    host.address(),
                    it.node().0 - 1
                );
            }
            Ok(it) => tracing::info!(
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
        if self.cluster.is_found_by_name() {
            return Ok(None); // its place does not depend on its address or its index
        }
        let own_name = self.cluster.node_name.as_ref();
        if let Some(node) = own_name.and_then(|name| welcome.member_named(name)) {
            return Ok(index_of(node));
        }
        let may_be = |node: NodeId| self.may_be(node, welcome);
        if let Some(node) = welcome.member_at(&own_address).filter(|node| may_be(*node)) {
            return Ok(self.cluster.index.or(index_of(node)));
        }
        // This server may be a member that is down and has lost its data, even though the contacted node lists no
        // member at this address. Wait to see whether another node connects here, expecting that member.
        if *may_lack_member && self.cluster.index.is_none() {
            let is_wanted =
                |call: &ForeignDial| call.cluster == own_cluster && call.node.is_some_and(may_be);
            let wait = self.port.discovery_timeout();
            if let Some(call) = self.io.timeout(wait, links.wait_foreign_dial(is_wanted)).await {
                return Ok(call.node.and_then(index_of));
            }
        }
        Ok(self.cluster.index)
    }

    /// Compares a cluster's name with `cluster.name`, if that is configured. Otherwise this node adopts the name.
    fn check_cluster_name(&self, name: Option<&str>) -> Result<(), JoinFailure> {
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
}

fn retry_join(cause: &str) -> Decision {
    Decision::Blocked(format!("failed to join the cluster, retrying: {cause}"))
}

fn admission_error(address: &str, cause: String) -> StartError {
    StartError::NotAdmitted { address: address.to_owned(), cause }
}

fn unreachable_error(address: &str, error: &ProbeError) -> JoinFailure {
    let cause = format!("failed to connect to its cluster address {address}: {error}");
    JoinFailure { cause, is_transient: matches!(error, ProbeError::Unreachable(_)) }
}

//! Starts a node that has a name and seeds, and whose directory is not a member. All nodes of such a cluster have the same
//! command line, so the node [asks its seeds](super::survey) whether to found, join or replace.
//!
//! # Invariants
//!
//! - A node joins as a new member only if the committed node table does not have its name.
//! - The replicas of a removed node are deleted only after its own cluster has answered without it.

use std::time::Duration;

use sierradb::Database;
use sierradb_cluster::{JoinError, JoinInfo, Node, NodeName, random_id};
use sierradb_io::{Io, NodeId, site};
use sierradb_net::{Candidate, DirectoryState, ForeignDial, Links};

use super::bootstrap::{Beginning, Bootstrapper, RETRY_PAUSE, WAIT_LOG_INTERVAL, admission_error};
use super::join::{ContactNode, JoinFailure};
use super::survey::{Decision, SeedMember, Survey, cluster_name_of, founders_id};
use super::to_node_id;
use crate::base::config::{ClusterConfig, Config};
use crate::base::messages::format_id_list;
use crate::base::start_error::StartError;
use crate::data::creation;

/// The pause between two rounds of visits.
const SURVEY_PAUSE: Duration = Duration::from_millis(500);

/// How long a founder tries to create the cluster, beyond its wait for old members, before it asks its seeds again.
const FOUNDING_ATTEMPT: Duration = Duration::from_secs(6);

impl Bootstrapper<'_> {
    pub(super) async fn ask_seeds(&self, name: &NodeName) -> Result<Beginning, StartError> {
        // A first node that no other has joined is like a restored directory.
        let member = self.known.filter(|it| it.is_member && !it.is_removed);
        let lone = member.and_then(|it| it.charter.as_ref()).map(|it| it.identity);
        let directory =
            if lone.is_some() { DirectoryState::HasEvents } else { self.directory_state().await? };
        let mut own = Candidate { founder: self.cluster.founder_index, directory };
        let links =
            self.port.non_member_links(Links::UNASSIGNED, founders_id(self.cluster), &[])?;
        let may_create = creation::check(self.io, self.config).await;
        let (clock, dir) = (self.io.clock(), self.config.dir.display());
        let (mut round, mut first_since, mut told) = (0, None, (String::new(), clock.now()));
        loop {
            links.announce(own);
            let mut survey = Survey::take(&links, self.cluster).await;
            if survey.members.is_empty() {
                survey.check_caller(&links, self.cluster).await;
            }
            let decision = match survey.members.first() {
                // The other founders may have met it already, and then wait for it as for any member.
                None if lone.is_some() && own.directory == directory => Decision::BecomeFirst,
                Some(it) if lone == Some(it.welcome.charter().identity) => {
                    return Ok(Beginning::First);
                }
                None => survey.decide(own, self.cluster.count),
                Some(newest) => {
                    // An outage of that cluster must not let this node create another one.
                    own.directory = DirectoryState::KnowsCluster;
                    links.announce(own);
                    round += 1;
                    let entered =
                        match self.check_cluster(directory, &newest.welcome, &survey.members)? {
                            Some(conflict) => Err(conflict),
                            None => {
                                // Take turns, because a member can be cut off from the others.
                                let host = survey.members.get(round % survey.members.len());
                                self.enter(name, &newest.welcome, host.unwrap_or(newest), &links)
                                    .await?
                            }
                        };
                    match entered {
                        Ok(beginning) => return Ok(beginning),
                        Err(reason) => Decision::Blocked(reason),
                    }
                }
            };
            let creates = decision == Decision::FoundTogether
                || decision == Decision::BecomeFirst && directory == DirectoryState::Empty;
            let decision = match &may_create {
                Err(error) if creates => Decision::Blocked(error.to_string()),
                _ => decision,
            };
            let now = clock.now();
            first_since = (decision == Decision::BecomeFirst).then(|| first_since.unwrap_or(now));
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
                Decision::BecomeFirst
                    if now.since(first_since.unwrap_or(now)) >= self.port.discovery_timeout() =>
                {
                    self.io.mark(site!("node.became_first"));
                    tracing::info!(
                        "no cluster exists, so data directory {dir} becomes the first member of a new one"
                    );
                    return Ok(Beginning::First);
                }
                Decision::Wait(text) if is_news(text) => tracing::info!("{text}"),
                Decision::Blocked(text) if is_news(text) => {
                    tracing::warn!("not serving clients: {text}")
                }
                _ => {}
            }
            self.io.sleep(SURVEY_PAUSE).await;
        }
    }

    async fn directory_state(&self) -> Result<DirectoryState, StartError> {
        let (io, dir) = (self.io, &self.config.dir);
        if self.known.is_some_and(|it| it.is_replacement || it.is_removed) {
            return Ok(DirectoryState::KnowsCluster);
        }
        if Database::sizes_of(io, dir).await?.is_none() {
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

    /// Takes this node's place in `cluster`. If it has none, it asks `member` for a new one. Fails with the reason to wait.
    async fn enter(
        &self,
        name: &NodeName,
        cluster: &JoinInfo,
        member: &SeedMember,
        links: &Links,
    ) -> Result<Result<Beginning, String>, StartError> {
        if self.known.is_some_and(|it| it.is_removed) {
            let dir = &self.config.dir;
            self.io.mark(site!("node.rejoins"));
            tracing::info!(
                "this node was removed from its cluster; emptying {} to join again",
                dir.display()
            );
            self.with_store(Node::reset_removed(self.io, dir)).await?;
            return Ok(Ok(Beginning::Again));
        }
        if let Some(beginning) = self.known_place(name, cluster) {
            return Ok(Ok(beginning));
        }
        if let Err(reason) = member.check_reachable() {
            return Ok(Err(reason));
        }
        let host = ContactNode::at_seed(self.io, self.config, member);
        match self.join_as_new(name, &host, &member.welcome, links).await? {
            Ok(beginning) => Ok(Ok(beginning)),
            Err(failure) if failure.is_transient => Ok(Err(format!(
                "failed to join the cluster, retrying: {}",
                failure.cause_at_seed()
            ))),
            Err(JoinFailure { cause, .. }) => Err(admission_error(host.address(), cause)),
        }
    }

    /// Returns how to start if `cluster` already has a place for this node.
    fn known_place(&self, name: &NodeName, cluster: &JoinInfo) -> Option<Beginning> {
        let own = cluster.member_with(self.incarnation);
        let is_replacement = self.known.is_some_and(|it| it.is_replacement);
        if own.is_some_and(|(_, is_founder)| is_founder) && !is_replacement {
            return Some(Beginning::Configured); // it stopped before it had saved the first node table
        }
        // The names of the founders are recorded a moment after the first start, or after an upgrade.
        let by_index = self.cluster.founder_index.map(to_node_id).filter(|node| {
            cluster.charter().founders == self.cluster.count && !cluster.has_name(*node)
        });
        let by_name = cluster.member_named(name);
        let node = by_name.or(own.map(|(node, _)| node)).or(by_index)?;
        Some(Beginning::Join(Box::new(self.welcome_as(node, cluster)?)))
    }

    /// Returns the welcome for this directory in the place of the member `node`.
    pub(super) fn welcome_as(&self, node: NodeId, cluster: &JoinInfo) -> Option<JoinInfo> {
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

    async fn join_as_new(
        &self,
        name: &NodeName,
        host: &ContactNode<'_>,
        cluster: &JoinInfo,
        links: &Links,
    ) -> Result<Result<Beginning, JoinFailure>, StartError> {
        let retry = |cause| Ok(Err(JoinFailure { cause, is_transient: true }));
        if !cluster.unnamed_members().is_empty() {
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
        if let Some(beginning) = self.known_place(name, &preview.welcome) {
            return Ok(Ok(beginning));
        }
        let unnamed: Vec<u64> =
            preview.welcome.unnamed_members().iter().map(|it| u64::from(it.0 - 1)).collect();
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
}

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
    let is_member = |call: &ForeignDial| matches!(call, ForeignDial::ForMember { .. });
    let call = loop {
        let call = links.wait_foreign_dial(is_member);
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
    if let ForeignDial::ForMember { from, .. } = call {
        tracing::warn!(
            "WRONG_CLUSTER: not creating a cluster, because the node at {from} belongs to another one or has other fixed settings. If its cluster is abandoned, stop that node. To enter its cluster, add that address to cluster.seeds. Otherwise correct the settings and empty the new data directory of the node that had wrong ones, or give each cluster its own cluster.secret"
        );
    }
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

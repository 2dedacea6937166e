//! Asks the seeds what they are, and decides from their answers whether this node may create a cluster.
//!
//! It also asks its *callers*, the nodes that have dialed it. They may be members that its seeds do not lead to, or
//! founders that share only this node as their seed.
//!
//! # Invariant
//!
//! Founding begins only if every founder has answered one of them, and no answer shows that a cluster exists. Silence
//! never allows it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use sierradb_cluster::{JoinInfo, VisitedNode};
use sierradb_io::cold_sort_by_key;
use sierradb_net::{Candidate, DirectoryState, Links, ProbeError, Visited, host_and_port};
use xxhash_rust::xxh3::xxh3_128;

use crate::base::config::check::is_loopback_address;
use crate::base::config::{ClusterConfig, DEFAULT_CLUSTER_NAME};
use crate::base::messages::format_id_list;

const NO_SECRET: &str = "runs on another machine, and is refused without a cluster secret. Give all nodes the same cluster.secret";

/// The cluster id with which a first node of release 0.8.0 waits before it creates a database.
const FIRST_NODE_OF_0_8: u128 = 1;

/// The answers of one round of visits.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The members that have answered at a seed, those with the newest node table first.
    pub(super) members: Vec<SeedMember>,
    /// The callers that are members of any cluster, in the same order.
    pub(super) callers: Vec<JoinInfo>,
    /// The other founders, by index.
    founders: BTreeMap<u16, FounderState>,
    /// An answer that forbids creating a cluster, and its remedy.
    conflict: Option<String>,
}

/// A member of a cluster.
#[derive(Debug)]
pub(super) struct SeedMember {
    pub(super) welcome: JoinInfo,
    /// Where to send it commands.
    pub(super) client_address: String,
    /// The DNS name of its seed, for which its certificate is issued.
    pub(super) seed_name: Option<String>,
    /// Whether it runs on this machine.
    is_local: bool,
}

impl SeedMember {
    /// Fails if `client_address` would lead to this machine instead of the member's, where another server may get the password.
    pub(super) fn check_reachable(&self) -> Result<(), String> {
        if self.is_local || !is_loopback_address(&self.client_address) {
            return Ok(());
        }
        Err(format!(
            "the node at {} serves clients only on its own machine, at {}, so this node cannot log in there. Set network.client_address on that node, for example to 0.0.0.0:9090",
            self.welcome.address, self.client_address
        ))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FounderState {
    Empty,
    /// It is empty, and has begun to create the cluster with the other founders.
    Founding,
    HasEvents,
}

/// What a node does if no member has answered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It creates the cluster together with the other founders.
    FoundTogether,
    /// It becomes the first member, which the others then join.
    BecomeFirst,
    /// It waits for other nodes.
    Wait(String),
    /// It waits for an operator.
    Blocked(String),
}

/// Returns the id by which the founders of one cluster recognize each other before they know its fixed settings, which can
/// come from a restored directory.
pub(super) fn founders_id(cluster: &ClusterConfig) -> u128 {
    xxh3_128(&[&cluster.count.to_le_bytes(), cluster.name.as_bytes()].concat())
}

/// Returns the name of the cluster of `welcome`. Its members send none if it is the default.
pub(super) fn cluster_name_of(welcome: &JoinInfo) -> &str {
    welcome.cluster_name().unwrap_or(DEFAULT_CLUSTER_NAME)
}

impl Survey {
    /// Visits all seeds and callers at once. A node with `cluster.join` ignores its seeds.
    pub(super) async fn take(links: &Links, cluster: &ClusterConfig) -> Self {
        let seeds = if cluster.join.is_none() { &cluster.seeds[..] } else { &[] };
        let resolved = join_all(seeds.iter().map(|seed| links.resolve_seed(seed))).await;
        let mut seed_of = BTreeMap::new();
        for (seed, addresses) in seeds.iter().zip(resolved) {
            seed_of.extend(addresses.into_iter().map(|address| (address, seed)));
        }
        let callers = links.callers();
        let addresses: BTreeSet<&String> = seed_of.keys().chain(&callers).collect();
        let answers = join_all(addresses.iter().map(|address| links.visit(address))).await;
        let mut survey = Self::default();
        for (address, answer) in addresses.into_iter().zip(answers) {
            if callers.contains(address) {
                survey.add_caller(cluster, address, answer.clone());
            }
            let Some(seed) = seed_of.get(address) else { continue };
            let seed_name = host_and_port(seed).filter(|_| seed.starts_with("/dns"));
            if let Err(problem) = survey.add(cluster, address, seed_name.map(|it| it.0), answer) {
                survey.conflict = Some(format!("the node at {address} {problem}"));
            }
        }
        cold_sort_by_key(&mut survey.members, |it| u64::MAX - it.welcome.table_version());
        cold_sort_by_key(&mut survey.callers, |it| u64::MAX - it.table_version());
        survey
    }

    /// Records the answer of a caller. Anybody can dial, so it forbids creating a cluster only if it is a member of one
    /// with the same name, or if this node may not ask it.
    fn add_caller(
        &mut self,
        cluster: &ClusterConfig,
        address: &str,
        answer: Result<Visited, ProbeError>,
    ) {
        let mut caller = Self::default();
        let mut problem = caller.add(cluster, address, None, answer).err();
        problem.take_if(|it| *it != NO_SECRET);
        if let Some(SeedMember { welcome, .. }) = caller.members.pop() {
            problem = (cluster_name_of(&welcome) == cluster.name).then_some(
                "belongs to an existing cluster, and has connected to this one. If that cluster is lost or abandoned, stop that node and move its data directory aside. To enter that cluster, add that address to cluster.seeds. To create a separate one, set another cluster.name",
            );
            self.callers.push(welcome);
        }
        if let Some(problem) = problem.filter(|_| cluster.is_wanted) {
            self.conflict.get_or_insert_with(|| format!("the node at {address} {problem}"));
        }
        if cluster.count > 1 {
            caller.founders.into_iter().for_each(|(index, state)| self.add_founder(index, state));
        }
    }

    fn add_founder(&mut self, index: u16, state: FounderState) {
        self.founders.entry(index).and_modify(|it| *it = state.max(*it)).or_insert(state);
    }

    /// Records one answer. Fails with a problem that forbids creating a cluster.
    fn add(
        &mut self,
        cluster: &ClusterConfig,
        address: &str,
        seed_name: Option<String>,
        answer: Result<Visited, ProbeError>,
    ) -> Result<(), &'static str> {
        const OF_CLUSTER: &str = "has met an existing cluster, or a founder with other fixed settings. Correct those, or start the members of that cluster. Only if it is lost for good, stop all nodes, and delete the contents of every data directory except a restored or recovered one";
        const UNKNOWN: &str = "answers but fails the handshake. If this lasts, check that the seed is a cluster address, and that both nodes have the same cluster.secret";
        let (index, state) = match answer {
            Ok(Visited::Own) | Err(ProbeError::Unreachable(_)) => return Ok(()),
            Err(ProbeError::NoSecret) => return Err(NO_SECRET),
            Err(_) => return Err(UNKNOWN),
            Ok(Visited::Unassigned { cluster: FIRST_NODE_OF_0_8, .. }) => {
                return Err(
                    "is about to create a database with --allow-join. Restart it with --join, or remove that seed",
                );
            }
            Ok(Visited::Unassigned { candidate: None, .. }) => return Ok(()),
            Ok(Visited::Unassigned { cluster: id, candidate: Some(candidate) }) => {
                match (candidate.founder, candidate.directory) {
                    (_, DirectoryState::KnowsCluster) => return Err(OF_CLUSTER),
                    (None, DirectoryState::Empty) => return Ok(()),
                    (None, DirectoryState::HasEvents) => {
                        return Err(
                            "holds events, but is not a founder. Give it a node.index below node.count. Empty its data directory only if those events are not needed",
                        );
                    }
                    (Some(_), _) if id != founders_id(cluster) => {
                        return Err(
                            "has another cluster.name or node.count. Give all founders the same settings",
                        );
                    }
                    (Some(index), DirectoryState::Empty) => (index, FounderState::Empty),
                    (Some(index), DirectoryState::HasEvents) => (index, FounderState::HasEvents),
                }
            }
            Ok(Visited::Node { node, message, is_local }) => {
                match VisitedNode::decode(node, address, &message).ok_or(UNKNOWN)? {
                    VisitedNode::Member { welcome, client_address } => {
                        self.members.push(SeedMember {
                            welcome: *welcome,
                            client_address,
                            seed_name,
                            is_local,
                        });
                        return Ok(());
                    }
                    VisitedNode::OfCluster => return Err(OF_CLUSTER),
                    VisitedNode::Founder => {
                        let index = u16::try_from(node.0.saturating_sub(1)).map_err(|_| UNKNOWN)?;
                        (index, FounderState::Founding)
                    }
                }
            }
        };
        self.add_founder(index, state);
        Ok(())
    }

    /// Decides what the node `own` does, of a cluster that has `count` founders.
    pub(super) fn decide(&self, own: Candidate, count: u16) -> Decision {
        let blocked = |reason: &str| Decision::Blocked(reason.to_owned());
        let index = match (own.directory, own.founder) {
            (DirectoryState::KnowsCluster, _) => {
                let conflict = self.conflict.as_ref().map(|it| format!(". Also, {it}"));
                return Decision::Blocked(format!(
                    "this node has met an existing cluster, and waits for a member of that cluster. Only if that cluster is lost for good, stop all nodes, and delete the contents of every data directory except a restored or recovered one{}",
                    conflict.unwrap_or_default()
                ));
            }
            _ if let Some(conflict) = &self.conflict => return blocked(conflict),
            (DirectoryState::HasEvents, None) => {
                return blocked(
                    "this node holds events, but is not a founder. Give it a node.index below node.count. Empty its data directory only if those events are not needed",
                );
            }
            (DirectoryState::Empty, None) => {
                return Decision::Wait("waiting for a member to answer at a seed".to_owned());
            }
            (_, Some(index)) => index,
        };
        let with = |state: Option<FounderState>| -> Vec<u64> {
            let others = (0..count).filter(|it| *it != index);
            others.filter(|it| self.founders.get(it).copied() == state).map(u64::from).collect()
        };
        let list = |indexes: &[u64]| format_id_list("founder", indexes);
        let [missing, founding, restored] =
            [None, Some(FounderState::Founding), Some(FounderState::HasEvents)].map(with);
        let has_events = own.directory == DirectoryState::HasEvents;
        // A founder that has begun has met all others, even if the seeds of this node do not lead to them.
        let follows = !has_events && !founding.is_empty();
        if self.founders.contains_key(&index) && count == 1 {
            blocked(
                "a seed is also about to create a database. Start only one node with --allow-join, and the others with --join",
            )
        } else if self.founders.contains_key(&index) {
            Decision::Blocked(format!(
                "another node has the index {index} too. Give each node its own node.index"
            ))
        } else if restored.len() + usize::from(has_events) > 1 {
            Decision::Blocked(format!(
                "events or a key rule of an earlier start are in the data directory of {}{}, but only one can begin the cluster. Move the others aside",
                list(&restored),
                if has_events { " and of this node" } else { "" }
            ))
        } else if !missing.is_empty() && !follows {
            Decision::Wait(format!(
                "waiting for {} to answer at a seed, or for a member of an existing cluster. cluster.seeds must list all founders",
                list(&missing)
            ))
        } else if !restored.is_empty() {
            Decision::Wait(format!(
                "waiting for {} to begin the cluster with its events",
                list(&restored)
            ))
        } else if has_events && !founding.is_empty() {
            // That founder may have met an earlier directory of this node, and may be about to create a cluster with it.
            Decision::Wait(format!(
                "waiting for {} to notice the events of this node",
                list(&founding)
            ))
        } else if has_events || count == 1 {
            Decision::BecomeFirst
        } else {
            Decision::FoundTogether
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Decides for founder 0 of three. Each letter is the state of a further founder.
    fn decide(directory: DirectoryState, others: &str) -> Decision {
        let state = |letter| match letter {
            'e' => Some(FounderState::Empty),
            'f' => Some(FounderState::Founding),
            'h' => Some(FounderState::HasEvents),
            _ => None,
        };
        let founders = (1..).zip(others.chars()).filter_map(|(at, it)| Some((at, state(it)?)));
        let survey = Survey { founders: founders.collect(), ..Survey::default() };
        survey.decide(Candidate { founder: Some(0), directory }, 3)
    }

    #[test]
    fn founding_begins_only_after_one_founder_has_met_all_and_with_at_most_one_history() {
        for others in "-efh".chars().flat_map(|a| "-efh".chars().map(move |b| format!("{a}{b}"))) {
            let together = decide(DirectoryState::Empty, &others);
            assert_eq!(
                together == Decision::FoundTogether,
                others == "ee" || others.contains('f') && !others.contains('h'),
                "{others}"
            );
            assert_ne!(together, Decision::BecomeFirst);
            let first = decide(DirectoryState::HasEvents, &others);
            assert_eq!(first == Decision::BecomeFirst, others == "ee", "{others}");
            assert_ne!(first, Decision::FoundTogether);
            assert_matches!(decide(DirectoryState::KnowsCluster, &others), Decision::Blocked(_));
        }
    }

    #[test]
    fn a_node_that_has_met_a_lost_cluster_does_not_advise_deleting_restored_events() {
        let Decision::Blocked(text) = decide(DirectoryState::KnowsCluster, "") else { panic!() };
        assert!(text.ends_with("except a restored or recovered one"), "{text}");
    }

    #[test]
    fn a_waiting_node_names_the_missing_founders() {
        let Decision::Wait(text) = decide(DirectoryState::Empty, "e-") else { panic!() };
        assert!(text.starts_with("waiting for founder 2 "), "{text}");
    }
}

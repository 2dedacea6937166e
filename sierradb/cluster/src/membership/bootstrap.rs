//! How a directory that is of no cluster yet gets its place in one.
//!
//! Nodes that begin together do so once all have met, each with a new directory. One that meets a cluster which has begun
//! without it waits until an operator lets it replace the directory that had its number: an empty one may as well be a disk
//! that is not mounted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sierradb_io::{Class, ClusterLink, Io, LinkEpoch, LinkEvent, NodeId, mutant, site};
use uuid::Uuid;

use super::ids::index_of;
use super::record::{Record, RecordError, identity_of};
use super::table::{Charter, Table};
use super::trust::Greeting;
use crate::limits::{GREET_AGAIN, WAITING_TOLD};
use crate::message::rpc::{Content, Envelope};

/// Why a directory has no part in the cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum JoinError {
    #[error("data directory {dir} belongs to node {found}, this is node {expected}", dir = dir.display())]
    OtherNode { dir: PathBuf, found: u32, expected: u32 },
    #[error(
        "INCARNATION_CHANGED: the cluster knows node {node} by another data directory than {dir}, which is not empty either. Only an empty one can take its place", dir = dir.display()
    )]
    Stranger { dir: PathBuf, node: u32 },
    #[error("{cause}")]
    Record { cause: String },
    #[error("data directory {dir} holds events: only an empty one can join a cluster", dir = dir.display())]
    NotEmpty { dir: PathBuf },
    #[error(
        "data directory {dir} was node {node}, which was removed or replaced: empty it to join again", dir = dir.display()
    )]
    Removed { dir: PathBuf, node: u32 },
    #[error(
        "data directory {dir} is of a cluster that began with another cluster.name, node.count, replication.factor or size: keep those settings, also when nodes have come or gone", dir = dir.display()
    )]
    OtherSettings { dir: PathBuf },
    #[error("`sierradb recover` has not finished with data directory {dir}: run it again", dir = dir.display())]
    Recovering { dir: PathBuf },
}

impl From<RecordError> for JoinError {
    fn from(error: RecordError) -> Self {
        Self::Record { cause: error.to_string() }
    }
}

/// A directory that has no place yet.
pub(crate) struct Applicant<'a> {
    pub(crate) io: &'a Io,
    pub(crate) link: &'a dyn ClusterLink,
    pub(crate) dir: &'a Path,
    pub(crate) client_address: &'a str,
    pub(crate) record: &'a Record,
    /// Of the cluster that it is meant for; without identity if that may not have begun.
    pub(crate) charter: &'a Charter,
    /// The nodes that it greets.
    pub(crate) peers: Vec<NodeId>,
    /// Whether it may begin that cluster with them.
    pub(crate) is_founder: bool,
    pub(crate) has_entries: bool,
}

/// Nodes that have greeted, each on its link.
pub(crate) type Met = BTreeMap<NodeId, (LinkEpoch, Greeting)>;

impl Applicant<'_> {
    /// Waits until there is a table with this directory. Returns it, and whom it has met if it has made the table itself.
    ///
    /// # Errors
    /// [`JoinError::Stranger`].
    pub(crate) async fn find_place(mut self) -> Result<(Table, Met), JoinError> {
        let (own, mut met) = (self.link.local(), Met::new());
        let mut next_greeting = self.io.clock().now();
        let mut next_line = next_greeting;
        loop {
            let missing = self.peers.iter().filter(|it| !met.contains_key(it));
            let missing: Vec<u32> = missing.copied().map(index_of).collect();
            if self.is_founder && missing.is_empty() {
                let others = met.iter().map(|(node, (_, it))| (node.0, it.incarnation));
                let directories = others.chain([(own.0, self.record.incarnation)]).collect();
                tracing::info!("all {} nodes have met: the cluster begins", met.len() + 1);
                return Ok((first_table(self.charter, &directories), met));
            }
            let now = self.io.clock().now();
            if now >= next_line {
                next_line = now + WAITING_TOLD;
                self.tell_waiting(&missing);
            }
            if now >= next_greeting {
                next_greeting = now + GREET_AGAIN;
                self.peers.iter().for_each(|peer| self.greet(*peer));
            }
            let event = tokio::select! {
                biased;
                () = self.io.clock().sleep_until(next_greeting) => continue,
                event = self.link.recv() => event,
            };
            match event {
                LinkEvent::Up { peer, .. } => self.greet(peer),
                LinkEvent::Down { peer, .. } => drop(met.remove(&peer)),
                LinkEvent::Frame { peer, epoch, class: Class::Rpc, body } => {
                    let Ok(Envelope { content: Content::Greeting(greeting), .. }) =
                        Envelope::decode(&body)
                    else {
                        continue;
                    };
                    let was_founder = self.is_founder;
                    if greeting.members.is_empty() {
                        met.extend(self.peers.contains(&peer).then_some((peer, (epoch, greeting))));
                    } else if let Some(table) = self.hear(peer, &greeting)? {
                        self.link.set_waiting(false);
                        return Ok((table, Met::new()));
                    } else if was_founder {
                        next_line = now;
                    }
                }
                LinkEvent::Frame { .. } => {}
            }
        }
    }

    /// A peer's cluster has begun. Its table, if that has this directory: which was stopped before it could write that down,
    /// or has been waiting.
    fn hear(&mut self, peer: NodeId, greeting: &Greeting) -> Result<Option<Table>, JoinError> {
        let own = self.link.local();
        let table = greeting.table().cloned();
        let table = table.unwrap_or_else(|| first_table(self.charter, &greeting.members));
        let is_meant =
            self.charter.identity.is_nil() || self.charter.identity == table.charter.identity;
        let is_known = table.knows(own, self.record.incarnation);
        if is_meant && (is_known || mutant!(self.io, stranger_trusted)) {
            return Ok(Some(table));
        }
        if self.has_entries {
            return Err(JoinError::Stranger { dir: self.dir.to_owned(), node: index_of(own) });
        }
        self.io.mark(site!("node.waits"));
        self.is_founder = false;
        self.link.set_waiting(true);
        if !self.peers.contains(&peer) {
            self.peers.push(peer);
        }
        Ok(None)
    }

    fn tell_waiting(&self, missing: &[u32]) {
        let (node, dir) = (index_of(self.link.local()), self.dir.display());
        match self.is_founder {
            true => tracing::info!("waiting for the first start of nodes {missing:?}"),
            false => tracing::warn!(
                "INCARNATION_CHANGED: the cluster knows node {node} by another data directory than {dir}, which is empty. If that one is lost for good, tell another node: ECLUSTER REPLACE {node}"
            ),
        }
    }

    /// Whoever is not reached is told again.
    fn greet(&self, peer: NodeId) {
        let greeting = Greeting::envelope(self.record, self.client_address, true).encode();
        self.link.try_send(peer, Class::Rpc, greeting).unwrap_or_default();
    }
}

/// The table of a cluster that began with these directories.
pub(crate) fn first_table(charter: &Charter, directories: &BTreeMap<u32, Uuid>) -> Table {
    let charter = Charter { identity: identity_of(directories), ..charter.clone() };
    Table::first(charter, directories.values().copied())
}

/// Notes what the nodes that began a cluster together said of themselves, and returns their links.
pub(crate) fn note_met(record: &mut Record, met: Met) -> BTreeMap<NodeId, LinkEpoch> {
    for (node, (_, greeting)) in &met {
        if let Some(member) = record.member(*node) {
            (member.boot, member.life) =
                (greeting.boot, greeting.lives.last().copied().unwrap_or(0));
        }
    }
    met.into_iter().map(|(node, (epoch, _))| (node, epoch)).collect()
}

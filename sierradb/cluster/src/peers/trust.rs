//! Decides which peers to trust: a peer must have the directory that the [table](crate::topology::node_table) lists, the key that it
//! first presented, and no sign of a rollback.
//!
//! A node with a different directory, or an older copy of its own, has lost votes and acknowledged entries. It is
//! refused with a specific reason, and the others continue without it. Greetings carry the table, so a node that was
//! down learns about new members from those members.
//!
//! A directory has a random *incarnation*, a count of its startups (*boot*), and a random id for each of its last
//! hundred startups (*lives*). A node syncs each new startup of a peer to disk before it lets that peer participate.
//!
//! | Refusal | Cause |
//! |---|---|
//! | `KEY_CHANGED` | The key that the link proved differs from the one of the peer's first greeting. |
//! | `INCARNATION_CHANGED` | The peer has a different directory, usually an empty one. |
//! | `BOOT_WENT_BACK` | The peer's lives lack the last recorded one, so its directory is an older copy. |
//! | `FEATURE_UNSUPPORTED` | One of the nodes has enabled a feature that the other's release lacks. |
//!
//! The refused node is told, and suspends its replicas. A copy that was made while the node ran, and restored before
//! any further startup, is not refused; `repair::rollback` lets it catch up.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::BTreeMap;
use std::path::PathBuf;

use sierradb_io::{ClusterLink, Io, LinkEpoch, Mono, NodeId, Proof};

use super::cluster_file::{ClusterFile, Member};
use crate::base::limits::SAVE_RETRY_DELAY;
use crate::base::node_index;
use crate::message::{Greeting, NODE_ID_TAKEN};
use crate::topology::NodeTable;

/// The reason for refusing a peer temporarily, when this node could not yet save the details from the peer's greeting.
pub(crate) const NOT_SAVED: &str = "NOT_NOTED";

/// The reason for refusing a peer that runs on an older copy of its data directory.
pub(crate) const BOOT_WENT_BACK: &str = "BOOT_WENT_BACK";

/// The reason for refusing a peer when one of the two nodes has enabled a feature that the other node's release lacks.
pub(crate) const FEATURE_UNSUPPORTED: &str = "FEATURE_UNSUPPORTED";

/// The reason for refusing a peer whose transport key differs from the key recorded for it.
const KEY_CHANGED: &str = "KEY_CHANGED";

/// Tracks the peers that this node trusts, and owns the cluster record.
pub(crate) struct PeerTrust {
    io: Io,
    dir: PathBuf,
    /// The contents of the `cluster` file. They always include a node table.
    record: ClusterFile,
    /// Whether the node table is saved on disk. A table derived from the configuration is saved only after a peer has
    /// confirmed it.
    pub(crate) is_table_saved: bool,
    /// The trusted peers, each with the epoch of the connection on which its greeting was accepted.
    trusted: BTreeMap<NodeId, LinkEpoch>,
    /// For each peer, the connection of its latest greeting. A refused peer keeps greeting, so a refusal is logged only
    /// for the first greeting on a connection.
    told: BTreeMap<NodeId, LinkEpoch>,
    /// Links on which [`Self::revoke`] has logged a refusal, so that it logs only once per link.
    withdrawn: BTreeMap<NodeId, LinkEpoch>,
    /// The earliest time to retry after the record could not be written.
    next_save: Mono,
}

impl PeerTrust {
    /// Creates the state with the peers that are already `trusted`. `record` must contain a table.
    pub(crate) fn new(
        io: Io,
        dir: PathBuf,
        record: ClusterFile,
        trusted: BTreeMap<NodeId, LinkEpoch>,
    ) -> Self {
        #[cfg(feature = "recompute")]
        io.recompute(|_| record.table.iter().for_each(NodeTable::check_placement));
        let (told, withdrawn) = (BTreeMap::new(), BTreeMap::new());
        Self { io, dir, record, is_table_saved: true, trusted, told, withdrawn, next_save: Mono(0) }
    }

    pub(crate) fn table(&self) -> &NodeTable {
        self.record.table.as_ref().expect("a member has a node table")
    }

    /// Returns true if the node table lists this node with its current data directory.
    pub(crate) fn is_member(&self) -> bool {
        self.table().has_incarnation(NodeId(self.record.node), self.record.incarnation)
    }

    pub(crate) fn cluster_file(&self) -> &ClusterFile {
        &self.record
    }

    /// Whether `reason` says that another process is running with a copy of this directory.
    pub(crate) fn is_duplicate_refusal(&self, reason: &str) -> bool {
        let holder = reason.strip_prefix(NODE_ID_TAKEN).and_then(|it| it.parse().ok());
        holder == Some(self.record.incarnation)
    }

    /// Marks this data directory as a stale copy in the `cluster` file. If saving fails, peers refuse the directory
    /// again at its next startup.
    pub(crate) async fn mark_stale_copy(&mut self) {
        let mut next = self.record.clone();
        next.is_outrun = true;
        self.save(next).await.unwrap_or_default();
    }

    /// Records that the server has compared its authentication settings with its peers' settings. If saving fails, the
    /// server compares them again at its next startup.
    pub(crate) async fn mark_auth_checked(&mut self) {
        let mut next = self.record.clone();
        next.is_access_unchecked = false;
        self.save(next).await.unwrap_or_default();
    }

    /// Adopts a committed node table if it is newer than the current one, and durably saves it in the `cluster` file.
    ///
    /// # Errors
    /// Fails with [`NOT_SAVED`] if the file cannot be saved.
    pub(crate) async fn adopt_table(
        &mut self,
        table: &NodeTable,
        link: &dyn ClusterLink,
    ) -> Result<(), &'static str> {
        if !table.supersedes(self.table()) {
            return Ok(());
        }
        let (mut next, mut trusted) = (self.record.clone(), self.trusted.clone());
        next.set_table(table.clone());
        #[cfg(feature = "recompute")]
        self.io.recompute(|_| self.check_adopted_table(&next));
        trusted.retain(|node, _| {
            self.table().row(*node).is_some_and(|row| table.has_incarnation(*node, row.incarnation))
        });
        for (node, epoch) in &trusted {
            // Save the address only if the trusted link is still open. A newer link with the same node id may come from
            // a refused copy of the node.
            let is_same_link = !matches!(link.proof_of(*node, *epoch), Proof::Gone);
            let address = link.address_of(*node).filter(|_| is_same_link);
            if let Some((member, address)) = next.member_mut(*node).zip(address) {
                member.address = address;
            }
        }
        self.save(next).await?;
        self.trusted = trusted;
        Ok(())
    }

    /// Checks a peer's greeting and trusts the peer on this link. Returns its startup count.
    ///
    /// # Errors
    /// Fails with the reason why the peer is refused.
    pub(crate) async fn verify_greeting(
        &mut self,
        peer: NodeId,
        epoch: LinkEpoch,
        greeting: &Greeting,
        link: &dyn ClusterLink,
    ) -> Result<u64, &'static str> {
        let key = match link.proof_of(peer, epoch) {
            Proof::Key(key) => Some(key),
            Proof::Nothing => None,
            Proof::Gone => return Err(NOT_SAVED),
        };
        let is_news = self.told.insert(peer, epoch) != Some(epoch);
        if key.as_ref().is_some_and(|key| self.has_wrong_key(peer, greeting, key)) {
            if is_news {
                log_refusal(node_index(peer), KEY_CHANGED, greeting);
            }
            return Err(KEY_CHANGED);
        }
        if let Some(table) = greeting.table() {
            self.adopt_table(&table, link).await?;
        }
        let known = self.record.member_mut(peer).cloned();
        let known = self.check_directory(known, greeting).inspect_err(|reason| {
            if is_news {
                log_refusal(node_index(peer), reason, greeting);
            }
        })?;
        let mut member = Member { key: key.unwrap_or_else(|| known.key.clone()), ..known.clone() };
        if greeting.boot > member.boot {
            member.boot = greeting.boot;
            member.life = greeting.lives.last().copied().unwrap_or(0);
        }
        // Save the address, because the configuration lists only the founders.
        if let Some(address) = link.address_of(peer).filter(|_| self.table().version > 0) {
            member.address = address;
        }
        if member != known || !self.is_table_saved {
            let mut next = self.record.clone();
            next.members.insert(peer.0.to_string(), member);
            self.save(next).await?;
        }
        self.trusted.insert(peer, epoch);
        #[cfg(feature = "recompute")]
        self.io.recompute(|_| self.check_accepted_peer(peer, greeting));
        Ok(greeting.boot)
    }

    /// Stops trusting a peer that [`Self::verify_greeting`] has just accepted, and logs `reason` once per connection, unless the
    /// refusal is temporary.
    pub(crate) fn revoke(
        &mut self,
        peer: NodeId,
        epoch: LinkEpoch,
        reason: &str,
        greeting: &Greeting,
    ) {
        self.trusted.remove(&peer);
        if reason != NOT_SAVED && self.withdrawn.insert(peer, epoch) != Some(epoch) {
            log_refusal(node_index(peer), reason, greeting);
        }
    }

    /// Returns true if the peer claims its recorded data directory id, but presents a transport key other than the
    /// recorded key.
    fn has_wrong_key(&mut self, peer: NodeId, greeting: &Greeting, key: &str) -> bool {
        let known =
            self.record.member_mut(peer).filter(|it| it.incarnation == greeting.incarnation);
        known.is_some_and(|known| !known.key.is_empty() && known.key != key)
    }

    /// Checks that a greeting comes from the recorded directory of its node, and not from an older copy.
    fn check_directory(
        &self,
        known: Option<Member>,
        greeting: &Greeting,
    ) -> Result<Member, &'static str> {
        let known = known.ok_or("NO_MEMBER")?;
        if known.incarnation != greeting.incarnation {
            return Err("INCARNATION_CHANGED");
        }
        if !includes_known_boot(greeting, &known) {
            return Err(BOOT_WENT_BACK);
        }
        Ok(known)
    }

    /// Saves `next` as the `cluster` file and adopts it. Durable on return.
    async fn save(&mut self, next: ClusterFile) -> Result<(), &'static str> {
        let now = self.io.clock().now();
        if now < self.next_save {
            return Err(NOT_SAVED);
        }
        if let Err(error) = next.store(&self.io, &self.dir).await {
            self.next_save = now + SAVE_RETRY_DELAY;
            tracing::error!(%error, "failed to save the file `cluster`; nodes that have joined or restarted cannot work with this node until a retry succeeds. Check the disk");
            return Err(NOT_SAVED);
        }
        (self.record, self.is_table_saved) = (next, true);
        Ok(())
    }

    pub(crate) fn boot_count(&self) -> u64 {
        self.record.boot
    }

    /// Returns the trusted peers.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.trusted.keys().copied()
    }

    pub(crate) fn is_trusted(&self, peer: NodeId, epoch: LinkEpoch) -> bool {
        self.trusted.get(&peer) == Some(&epoch)
    }
}

fn log_refusal(index: u32, reason: &str, greeting: &Greeting) {
    match reason {
        BOOT_WENT_BACK => tracing::error!(
            "BOOT_WENT_BACK: refused node {index}: its data directory is an older copy. Start that node on its current directory. If that directory is lost, empty the copy, restart the node and run `sierradb cluster replace {index}`"
        ),
        KEY_CHANGED => tracing::error!(
            "KEY_CHANGED: refused node {index}: its key differs from the recorded one. If its node.key is lost, and every bucket has a majority without it, move its data directory aside, restart it and run `sierradb cluster replace {index}`"
        ),
        FEATURE_UNSUPPORTED => tracing::error!(
            "FEATURE_UNSUPPORTED: refused node {index}: the cluster uses a feature that the older of the two releases does not have. Upgrade the node with the older release"
        ),
        "NO_MEMBER" => tracing::warn!(
            "refused node {index}, which is not a member of this cluster; if it was removed, stop its process"
        ),
        _ if greeting.joining_incarnation().is_some() => tracing::error!(
            "{reason}: refused node {index}: its data directory was emptied or replaced. Check that its disk is mounted. If the data is permanently lost, run `sierradb cluster replace {index}`, unless that node has cluster.auto_replace"
        ),
        _ => tracing::error!(
            "{reason}: refused node {index}: its data directory was emptied or replaced. Start that node on its original directory, or see its log"
        ),
    }
}

/// Returns true if the sender's startup history includes the last startup recorded in `known`. Also true if `known`
/// records no startup, or one that is too old to be in the history.
fn includes_known_boot(greeting: &Greeting, known: &Member) -> bool {
    let Some(since) = greeting.boot.checked_sub(known.boot) else { return false };
    let since = usize::try_from(since).unwrap_or(usize::MAX);
    known.boot == 0 || greeting.lives.iter().rev().nth(since).is_none_or(|life| *life == known.life)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use sierradb_io::sim::Fault;
    use sierradb_io::{Class, Fut, LinkEvent, SendError};
    use uuid::Uuid;

    use super::*;
    use crate::topology::node_table::TableChange;
    use crate::topology::node_table::tests::table;

    /// A link that never delivers anything.
    struct NoLink;

    impl ClusterLink for NoLink {
        fn local(&self) -> NodeId {
            NodeId(1)
        }

        fn set_peers(&self, _: &[(NodeId, String)]) {}

        fn try_send(&self, _: NodeId, _: Class, _: Bytes) -> Result<(), SendError> {
            Err(SendError::Down)
        }

        fn ready(&self, _: NodeId, _: Class) -> Fut<'_, ()> {
            Box::pin(async {})
        }

        fn recv(&self) -> Fut<'_, LinkEvent> {
            Box::pin(std::future::pending())
        }
    }

    /// Returns a greeting from node 2.
    fn greeting(boot: u64, lives: &[u64]) -> Greeting {
        Greeting {
            incarnation: Uuid::from_u128(2),
            boot,
            lives: lives.to_vec(),
            ..Greeting::default()
        }
    }

    /// Returns the `PeerTrust` of node 1 in a three-node cluster.
    fn trust(io: &Io) -> PeerTrust {
        let mut record = ClusterFile::new(NodeId(1), Uuid::from_u128(1));
        record.set_table(table(3, 3));
        PeerTrust::new(io.clone(), "/data".into(), record, BTreeMap::new())
    }

    #[test]
    fn an_older_directory_copy_is_detected_even_after_restarts() {
        let known = Member { boot: 7, life: 70, ..Member::default() };
        let original = [(7, vec![60, 70]), (9, vec![70, 80, 90]), (200, vec![1990, 2000])];
        for (boot, lives) in original {
            assert!(includes_known_boot(&greeting(boot, &lives), &known), "{boot}");
        }
        let copies = [(6, vec![60]), (7, vec![60, 71]), (8, vec![60, 71, 81])];
        for (boot, lives) in copies {
            assert!(!includes_known_boot(&greeting(boot, &lives), &known), "{boot}");
        }
        let unheard = Member { boot: 0, life: 0, ..known };
        assert!(includes_known_boot(&greeting(1, &[10]), &unheard));
    }

    #[test]
    fn a_restarted_peer_is_trusted_only_after_its_restart_is_recorded_on_disk() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, peer) = (host.boot(), NodeId(2));
            host.make_dir("/data");
            let (mut trust, epoch) = (trust(&io), LinkEpoch(1));
            let second_start = greeting(2, &[10, 20]);
            host.inject(Fault::Fill { free_bytes: 0 });
            for _ in 0..3 {
                let verified = trust.verify_greeting(peer, epoch, &second_start, &NoLink).await;
                assert_eq!(verified, Err(NOT_SAVED));
                assert!(!trust.is_trusted(peer, LinkEpoch(1)));
                io.sleep(SAVE_RETRY_DELAY).await;
            }
            host.inject(Fault::Free);
            assert_eq!(trust.verify_greeting(peer, epoch, &second_start, &NoLink).await, Ok(2));
            assert!(trust.is_trusted(peer, LinkEpoch(1)));
        });
    }

    #[test]
    fn a_replacement_directory_is_trusted_and_the_old_one_is_refused() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, peer, incarnation) = (host.boot(), NodeId(2), Uuid::from_u128(22));
            host.make_dir("/data");
            let (mut trust, old) = (trust(&io), greeting(1, &[10]));
            assert_eq!(trust.verify_greeting(peer, LinkEpoch(1), &old, &NoLink).await, Ok(1));
            let next = table(3, 3).with_change(TableChange::Replace { node: 2, incarnation });
            let table = NodeTable::decode(50, &next.unwrap().unwrap().encode());
            let new = Greeting { incarnation, bare_table: table, ..old.clone() };
            assert_eq!(trust.verify_greeting(peer, LinkEpoch(2), &new, &NoLink).await, Ok(1));
            let refused = trust.verify_greeting(peer, LinkEpoch(3), &old, &NoLink).await;
            assert_eq!(refused, Err("INCARNATION_CHANGED"));
            assert!(![1, 3].into_iter().any(|epoch| trust.is_trusted(peer, LinkEpoch(epoch))));
        });
    }
}

//! The core of a replica: [`Replica::step`] takes one input and lists the effects that the driver must carry out.
//!
//! It wraps the `RawNode` of the `raft` crate, and performs no I/O. Each write to the log is an order with a ticket.
//! Messages that depend on a write are held until the driver reports that ticket as durable, so the replica keeps running
//! while the disk syncs.
//!
//! Raft runs with pre-vote, check-quorum and `ReadOnlyOption::Safe`. A tick is 100 ms, and a heartbeat is sent every
//! second tick. A leader sends entries before its own fsync, and counts itself toward the quorum only after it.
//! Conflicting entries are truncated, zeroed and synced before new ones are written. If the disk fails, nothing from
//! that step is sent.
//!
//! These behaviours of `raft` 0.7.0 need workarounds:
//! - It silently drops `read_index` without a leader, before the first commit of a term, on a term change, or when a
//!   message is lost. The request is repeated after 4 ticks, with a fresh context.
//! - It ignores rejections at or below the index that it believes a follower has. So a replica that has lost
//!   acknowledged entries gets them back before it has a `RawNode`, and one that has lost its votes never gets one.
//! - It ends the process in impossible states, so corruption is handled before `RawNode::new`.
//! - It panics when an empty replica is fed from index 1, so the log starts from a base at index 1, term 1.
//! - It panics at the next commit of a leader that has applied its own removal, so that leader steps down first.
//! - It replaces a rejected membership change with an empty entry, so changes are proposed as normal entries.
//! - It lets any learner be promoted, and any replica campaign. So the leader checks that a learner is caught up, and
//!   only a sole voter campaigns immediately.
//!
//! # Invariants
//!
//! 1. After each call into the library, every `Ready` is drained, in order.
//! 2. Within a `Ready`, a new term or vote is stored before the entries.
//! 3. A replica that is not the leader sends a message only when all earlier writes are durable. There are two
//!    exceptions, so that a slow fsync neither stops reads nor causes an election: read requests promise nothing, and
//!    heartbeat replies may leave at once while the term and vote on disk match those in memory.
//! 4. A leader starts to plan appends only after it has applied its whole log, including the first entry of its own
//!    term. By then, every entry of an earlier leader is either committed or gone.
//! 5. A leader that steps down emits [`Effect::Follow`] before it applies any entry that another leader planned.
//! 6. A leader neither sends messages nor reports that it leads before its own vote is durable. The `raft` crate elects
//!    a sole voter at once, but a power loss could still undo that election.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, NO_LIMIT, RawNode, ReadOnlyOption, StateRole};
use sierradb::internal::replica::{LogStart, Membership, Order, ReplicaEntry};
use sierradb_io::MutantFlag;

use super::effect::{Effect, Input};
use super::election::ElectionTimeouts;
use super::log_storage::{LogStorage, from_raft, into_raft, limit_entries};
use super::member_change::ChangeProposal;
use super::raft_logger::raft_logger;
use crate::base::knobs::{
    MAX_HELD, MAX_INFLIGHT_MESSAGES, MAX_MESSAGE_BYTES, MAX_UNSTORED, MAX_UNSTORED_BYTES,
};
use crate::base::limits::{ELECTION_TICKS, HEARTBEAT_TICKS};

/// The Raft state machine of one replica.
pub(crate) struct Replica {
    pub(super) node: RawNode<LogStorage>,
    timeouts: ElectionTimeouts,
    /// The membership in effect: the last applied change, or a later one that the replica was created with.
    pub(super) members: Membership,
    /// A membership change that waits until all earlier entries are applied.
    pub(super) proposal: Option<ChangeProposal>,
    /// On the leader, the ticks since the last message from each other replica.
    pub(super) silent_ticks: BTreeMap<u64, u32>,
    /// Makes the contexts of read index requests unique across restarts.
    nonce: u64,
    /// The ticket (serial number) and total entry size in bytes of each log write that is not durable yet.
    unstored: VecDeque<(u64, u64)>,
    /// Outgoing messages that wait for the disk. Each batch is paired with the ticket (serial number) of the last log
    /// write that must be durable before the batch is sent.
    held: VecDeque<(u64, Vec<Message>)>,
    /// The ticket (serial number) of the last log write that was reported to the `raft` crate as durable.
    reported_ticket: u64,
    last_ready: u64,
    /// The term and vote last passed to the log writer. `stored_vote` is the last term and vote known to be durable.
    submitted_vote: (u64, u64),
    stored_vote: (u64, u64),
    vote_tickets: VecDeque<(u64, (u64, u64))>,
    /// The term in which this replica accepts appends as the leader.
    pub(super) planning: Option<u64>,
    /// On the leader, the commit index last sent to each other replica. If that message is lost, the next heartbeat
    /// repeats the index.
    pub(super) sent_commits: BTreeMap<u64, u64>,
    /// Whether `Effect::LostEntries` was emitted, which happens only once.
    is_loss_reported: bool,
    /// Deliberate bug: locally durable entries count as committed.
    pub(crate) commits_tail: MutantFlag,
}

/// The current term and leader, as far as a replica knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// The leader's replica id; 0 if it is unknown.
    pub(crate) leader: u64,
}

/// The entries of a leader's log that are not applied yet.
pub(crate) struct UnappliedEntries {
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) entries: Vec<ReplicaEntry>,
}

impl Replica {
    /// Creates a replica from the state of its log. `seed` is the cluster's seed, and `nonce` must differ at every
    /// startup.
    pub(crate) fn new(
        start: &LogStart,
        members: Membership,
        group: u64,
        seed: u64,
        nonce: u64,
    ) -> Self {
        let config = Config {
            id: start.replica,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: start.committed,
            max_size_per_msg: NO_LIMIT, // see `limit_entries`
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES.get(),
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_committed_size_per_ready: NO_LIMIT,
            skip_bcast_commit: true, // see `send_commit_index`
            ..Config::default()
        };
        let storage = LogStorage::new(start, &members);
        let node = RawNode::new(&config, storage, &raft_logger(group));
        let mut replica = Self {
            node: node.expect("the configuration is valid"),
            timeouts: ElectionTimeouts::new(seed, group),
            members,
            proposal: None,
            silent_ticks: BTreeMap::new(),
            nonce,
            unstored: VecDeque::new(),
            held: VecDeque::new(),
            reported_ticket: 0,
            last_ready: 0,
            submitted_vote: (start.term, start.vote),
            stored_vote: (start.term, start.vote),
            vote_tickets: VecDeque::new(),
            planning: None,
            sent_commits: BTreeMap::new(),
            is_loss_reported: false,
            commits_tail: MutantFlag::default(),
        };
        replica.limit_inflight();
        replica.reset_election_timeout();
        replica
    }

    /// Starts the replica. A sole voter campaigns at once, without waiting for the election timeout.
    pub(crate) fn start(&mut self, effects: &mut Vec<Effect>) {
        if self.members.voters == [self.node.raft.id] {
            let stood = self.node.campaign();
            assert!(stood.is_ok(), "a sole voter failed to campaign: {stood:?}");
        }
        self.drain_ready(effects);
    }

    pub(crate) fn leadership(&self) -> Leadership {
        let raft = &self.node.raft;
        let is_unconfirmed = raft.state == StateRole::Leader && !self.is_vote_stored();
        Leadership { term: raft.term, leader: if is_unconfirmed { 0 } else { raft.leader_id } }
    }

    /// Whether the current term and vote are durable.
    fn is_vote_stored(&self) -> bool {
        (self.node.raft.term, self.node.raft.vote) == self.stored_vote
    }

    /// On the leader, returns the best target for a leadership transfer: the recently active voter with the longest
    /// log. Voters in `avoided` come last.
    pub(crate) fn successor(&self, avoided: &[u64]) -> Option<u64> {
        let raft = &self.node.raft;
        let others =
            raft.prs().iter().filter(|(id, _)| **id != raft.id && self.can_take_leadership(**id));
        let next = others.max_by_key(|(id, known)| {
            (!avoided.contains(id), known.recent_active, known.matched, **id)
        });
        next.map(|(id, _)| *id).filter(|_| raft.state == StateRole::Leader)
    }

    /// Returns the index of the last log entry, whether or not it is durable.
    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// Returns the index of the last entry known to be committed, whether or not it is durable on this node.
    pub(crate) fn commit_index(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    pub(crate) fn uncommitted_count(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        log.last_index() - log.committed
    }

    pub(crate) fn other_voters(&self) -> Vec<u64> {
        self.members.voters.iter().copied().filter(|voter| *voter != self.node.raft.id).collect()
    }

    /// On the leader, returns the last index that `replica` is known to have.
    pub(crate) fn matched_index(&self, replica: u64) -> u64 {
        self.node.raft.prs().get(replica).map_or(0, |progress| progress.matched)
    }

    /// Returns the unapplied entries, or `None` if this replica is not the leader.
    pub(crate) fn unapplied_entries(&self) -> Option<UnappliedEntries> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return None;
        }
        let (committed, term) = (raft.raft_log.applied(), raft.term);
        let entries = self.node.store().entries_after(committed).map(from_raft).collect();
        Some(UnappliedEntries { term, committed, entries })
    }

    pub(crate) fn step(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Tick => {
                self.node.tick();
                self.count_silent_ticks();
            }
            Input::Peer(message) if !self.is_valid_message(&message) => {
                if !std::mem::replace(&mut self.is_loss_reported, true) {
                    effects.push(Effect::LostEntries(message.from.max(1)));
                }
            }
            Input::Peer(message) if self.exceeds_backlog(&message) => {}
            Input::Peer(message) => {
                // The content of entries must not be logged: it includes payloads and password hashes.
                tracing::trace!(
                    kind = ?message.get_msg_type(),
                    message.from,
                    message.term,
                    message.log_term,
                    message.index,
                    message.commit,
                    message.reject,
                    entries = message.entries.len(),
                    "received a Raft message"
                );
                self.silent_ticks.remove(&message.from);
                let (is_notice, answers) = (is_commit_notice(&message), self.node.raft.msgs.len());
                // Stale or unexpected messages are ignored.
                if let Err(error) = self.node.step(message) {
                    tracing::debug!(%error, "ignored a Raft message");
                }
                if is_notice {
                    self.node.raft.msgs.truncate(answers);
                }
            }
            Input::Unreachable(peer) => self.node.report_unreachable(peer),
            Input::Planned(entries) => self.propose(entries),
            Input::Read(request) => {
                let parts = [self.node.raft.id, self.nonce, request].map(u64::to_le_bytes);
                self.node.read_index(parts.as_flattened().to_vec());
            }
            Input::Stored(ticket) => self.mark_durable(ticket),
            Input::Fetched(wanted, entries) => {
                let contexts = self.node.mut_store().store_fetched(wanted, &entries);
                if !entries.is_empty() {
                    contexts.into_iter().for_each(|it| self.node.on_entries_fetched(it));
                }
            }
            Input::Transfer(peer) if self.can_take_leadership(peer) => {
                self.node.transfer_leader(peer)
            }
            Input::Transfer(_) => {} // the requester retries
            Input::Propose(proposal) => self.queue_change(proposal),
        }
        self.drain_ready(effects);
    }

    /// Drops all applied entries from memory. Later sends read them from disk.
    pub(crate) fn drop_applied(&mut self) {
        self.node.mut_store().drop_applied();
    }

    /// On the leader, sends the commit index to followers that do not know it. Appends carry it too, so this is
    /// unnecessary when new entries are about to be sent.
    pub(crate) fn send_commit_index(&mut self, effects: &mut Vec<Effect>) {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return;
        }
        let committed = raft.raft_log.committed;
        for peer in self.members.replicas().filter(|peer| *peer != raft.id) {
            let matched = self.matched_index(peer);
            let commit = matched.min(committed);
            let told = self.sent_commits.entry(peer).or_default();
            if *told < commit {
                *told = commit;
                effects.push(Effect::Send(commit_notice(raft.id, peer, raft.term, commit)));
            }
        }
    }

    fn propose(&mut self, entries: Vec<ReplicaEntry>) {
        let Some(first) = entries.first() else { return };
        if self.planning != Some(self.node.raft.term) {
            return; // `Effect::Follow` has already failed these appends
        }
        let next = self.node.raft.raft_log.last_index() + 1;
        assert_eq!(first.index, next, "new entries must follow the last one");
        self.append(entries);
    }

    /// Puts entries at the end of a leader's log.
    pub(super) fn append(&mut self, entries: Vec<ReplicaEntry>) {
        let committed = self.node.raft.raft_log.committed;
        self.sent_commits.values_mut().for_each(|told| *told = committed);
        let mut entries: Vec<Entry> = entries.into_iter().map(into_raft).collect();
        while !entries.is_empty() {
            let count = limit_entries(entries.iter(), u64::MAX, MAX_MESSAGE_BYTES.get()).count();
            let rest = entries.split_off(count);
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgPropose);
            message.from = self.node.raft.id;
            message.set_entries(std::mem::replace(&mut entries, rest).into());
            let taken = self.node.raft.step(message);
            assert!(taken.is_ok(), "a leader refuses entries: {taken:?}");
        }
    }

    fn mark_durable(&mut self, ticket: u64) {
        while self.unstored.pop_front_if(|(first, _)| *first <= ticket).is_some() {}
        while let Some((_, vote)) = self.vote_tickets.pop_front_if(|(at, _)| *at <= ticket) {
            self.stored_vote = vote;
        }
    }

    fn drain_ready(&mut self, effects: &mut Vec<Effect>) {
        self.reset_election_timeout();
        self.maybe_stop_appends(effects);
        loop {
            self.report_durable(effects);
            self.send_without_sync(effects);
            if !self.node.has_ready() && !self.append_change() {
                break;
            }
            self.handle_ready(effects);
        }
        self.reset_election_timeout();
        self.maybe_stop_appends(effects); // the replica may have applied its own removal
        self.maybe_start_appends(effects);
        effects.extend(self.node.mut_store().take_fetch_requests().into_iter().map(Effect::Fetch));
    }

    fn handle_ready(&mut self, effects: &mut Vec<Effect>) {
        let mut ready = self.node.ready();
        let ticket = ready.number();
        self.last_ready = ticket;
        let mut held = ready.take_persisted_messages();
        if self.is_vote_stored() {
            effects.extend(ready.take_messages().into_iter().map(Effect::Send));
        } else {
            held.extend(ready.take_messages());
        }
        for state in ready.take_read_states() {
            effects.extend(self.read_index_effect(&state.request_ctx, state.index));
        }
        let vote = ready.hs().map(|state| (state.term, state.vote));
        let vote = vote.filter(|vote| *vote != self.submitted_vote);
        let entries = ready.take_entries();
        if vote.is_some() || !entries.is_empty() {
            effects.push(Effect::Store(self.prepare_write(ticket, vote, entries)));
        }
        if !held.is_empty() {
            self.held.push_back((ticket, held));
        }
        let committed = ready.take_committed_entries();
        if self.commits_tail.is_on() && self.unstored.is_empty() {
            effects.push(Effect::Commit(self.node.raft.raft_log.persisted));
        }
        self.node.advance_append_async(ready);
        if let Some(index) = committed.last().map(|entry| entry.index) {
            effects.push(Effect::Commit(index));
            committed.iter().for_each(|entry| self.apply_change(entry, effects));
            self.node.advance_apply();
            let held = self.min_matched_index();
            self.node.mut_store().mark_applied(index, held);
        }
    }

    /// On the leader, returns the last log index that all replicas have. On a follower, returns `u64::MAX`, because a
    /// follower need not keep entries in memory for other replicas.
    fn min_matched_index(&self) -> u64 {
        let raft = &self.node.raft;
        let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
        matched.min().filter(|_| raft.state == StateRole::Leader).unwrap_or(u64::MAX)
    }

    fn prepare_write(
        &mut self,
        ticket: u64,
        vote: Option<(u64, u64)>,
        entries: Vec<Entry>,
    ) -> Order {
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        self.unstored.push_back((ticket, bytes));
        if let Some(vote) = vote {
            self.submitted_vote = vote;
            self.vote_tickets.push_back((ticket, vote));
        }
        let storage = self.node.mut_store();
        let first = entries.first().map(|entry| entry.index);
        let cut_from = first.filter(|first| *first <= storage.last_entry_index());
        let order = entries.iter().map(from_raft).collect();
        storage.append(entries);
        Order { ticket, vote, cut_from, entries: order, ..Order::default() }
    }

    /// Sends the messages that need not wait for the disk: read index requests, and heartbeat replies if the term and
    /// vote are durable. Drops the other outgoing messages if too many are already waiting for the disk; Raft tolerates
    /// the loss.
    fn send_without_sync(&mut self, effects: &mut Vec<Effect>) {
        let is_vote_stored = self.is_vote_stored();
        let raft = &mut self.node.raft;
        let is_unbound = |message: &mut Message| match message.get_msg_type() {
            MessageType::MsgReadIndex => true,
            MessageType::MsgHeartbeatResponse => is_vote_stored,
            _ => false,
        };
        effects.extend(raft.msgs.extract_if(.., is_unbound).map(Effect::Send));
        if self.held.len() >= MAX_HELD.get() {
            raft.msgs.clear();
        }
    }

    /// Reports durable writes to the `raft` crate, and sends the messages that waited for them.
    fn report_durable(&mut self, effects: &mut Vec<Effect>) {
        let durable = match self.unstored.front() {
            Some((first, _)) => first - 1,
            None => self.last_ready,
        };
        if durable > self.reported_ticket {
            self.reported_ticket = durable;
            self.node.on_persist_ready(durable);
        }
        while let Some((_, messages)) = self.held.pop_front_if(|(ticket, _)| *ticket <= durable) {
            effects.extend(messages.into_iter().map(Effect::Send));
        }
    }

    /// Converts a read index result to an effect, unless the request came from another replica or an earlier startup.
    fn read_index_effect(&self, context: &[u8], index: u64) -> Option<Effect> {
        let (parts, _) = context.as_chunks::<8>();
        let [id, nonce, request] = parts else { return None };
        let is_own = u64::from_le_bytes(*id) == self.node.raft.id
            && u64::from_le_bytes(*nonce) == self.nonce;
        let request = u64::from_le_bytes(*request);
        is_own.then_some(Effect::Readable { request, index })
    }

    /// Restores the deterministic election timeout, which the `raft` crate may randomize in nearly any call.
    fn reset_election_timeout(&mut self) {
        let (id, term) = (self.node.raft.id, self.node.raft.term);
        let ticks = self.timeouts.timeout_ticks(&self.members.voters, id, term);
        let ticks = usize::try_from(ticks).expect("a timeout is below 20 ticks");
        self.node.raft.set_randomized_election_timeout(ticks);
    }

    /// Returns true if a message is consistent with the protocol and the local log. The `raft` crate panics on an
    /// inconsistent message.
    fn is_valid_message(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                let is_old = message.term < self.node.raft.term;
                is_old || message.commit <= self.node.raft.raft_log.last_index()
            }
            // Reject a follower's reply whose index is beyond the end of this leader's log, as the follower's commit
            // index can be. The `raft` crate would treat that follower as holding entries that do not exist yet.
            MessageType::MsgAppendResponse if self.node.raft.state == StateRole::Leader => {
                message.term != self.node.raft.term || message.index <= self.last_index()
            }
            MessageType::MsgReadIndex => message.term == 0,
            MessageType::MsgPropose => false,
            _ => true,
        }
    }

    /// Whether to drop an append because too many writes are pending, as they are on a stalled disk.
    fn exceeds_backlog(&self, message: &Message) -> bool {
        let bytes = || self.unstored.iter().map(|(_, bytes)| bytes).sum::<u64>();
        message.get_msg_type() == MessageType::MsgAppend
            && (self.unstored.len() >= MAX_UNSTORED.get() || bytes() >= MAX_UNSTORED_BYTES.get())
    }

    pub(super) fn is_leading(&self) -> bool {
        self.node.raft.state == StateRole::Leader && self.node.raft.lead_transferee.is_none()
    }

    fn maybe_stop_appends(&mut self, effects: &mut Vec<Effect>) {
        let term = self.node.raft.term;
        let goes_on = self.is_leading() && self.proposal.is_none();
        if self.planning.is_some_and(|planning| planning != term || !goes_on) {
            self.planning = None;
            effects.push(Effect::Follow);
        }
    }

    /// Whether the whole log is applied and ends in the current term.
    pub(super) fn is_log_applied(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.applied() == log.last_index() && log.last_term() == self.node.raft.term
    }

    fn maybe_start_appends(&mut self, effects: &mut Vec<Effect>) {
        if self.planning.is_none() && self.is_leading() && self.is_log_applied() {
            self.planning = Some(self.node.raft.term);
            effects.push(Effect::Lead(self.node.raft.term));
        }
    }
}

/// Builds a heartbeat that only announces the commit index and needs no reply. It is marked by `reject`, which normal
/// heartbeats never set.
fn commit_notice(from: u64, to: u64, term: u64, commit: u64) -> Message {
    let msg_type = MessageType::MsgHeartbeat;
    Message { msg_type, from, to, term, commit, reject: true, ..Message::default() }
}

fn is_commit_notice(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeat && message.reject
}

//! The task that runs one replica: it feeds events to the [`Replica`] and carries out the resulting effects.
//!
//! The loop waits for the next tick, completed write, message, planned append or disk read, and passes it to the replica.
//! It then hands writes to the log's writer, sends messages, wakes readers and publishes the replica's [`Status`]. The
//! driver also throttles copies to learners, and transfers leadership when the local disk is slow, full or unreadable.
//!
//! A leader hands over to the most advanced follower if no fsync has completed for a second, if it cannot read entries
//! that a follower needs, or if its disk is full and a follower has space. A replica whose disk stalls for a second
//! sends its reads to other nodes.
//!
//! At most 1,024 messages from peers wait for a driver, and at most 128 writes or 32 MiB are unsynced. Further messages
//! and entries are dropped, and Raft resends them.
//!
//! # Invariants
//!
//! - The driver never waits for the disk, and ticks take priority over all other work, so neither a slow disk nor a
//!   flood of messages stops heartbeats.
//! - Effects are carried out in the order in which the replica produced them.
//! - After a failed write or fsync, the driver stops, and the replica stays suspended until the node restarts.

#[cfg(feature = "recompute")]
mod recompute;

use std::sync::Arc;
use std::time::Duration;

use sierradb::internal::replica::LogStart;
use sierradb_io::{Clock, ClusterLink, Fut, Io, Mono, Shutdown, mutant_flag, site};
use tokio::sync::oneshot;

use super::fetches::{FetchQueue, FetchResult};
use super::leader_check::{LeaderCheck, Verification};
use super::outbox::Outbox;
use super::pacing::BatchPacer;
use super::read_index::ReadIndexQueue;
use super::{ReplicaHandle, Status, WritePermit};
use crate::base::knobs::{FETCH_BYTES, LARGE_ROUND_ENTRIES};
use crate::base::limits::{BLOCKED_TICKS, FEW_ENTRIES, SLOW_DISK_TICKS, STUCK_TICKS, TICK};
use crate::base::{node_index, node_of};
use crate::replica::{DeferredAppends, Effect, Input, Leadership, Replica, is_vote};

/// Copying to learners is throttled by a pause after each disk read. The read's own duration counts toward that pause,
/// up to this many nanoseconds.
const COPY_CREDIT_NS: u64 = 20_000_000;

/// The maximum throttling pause between disk reads for learners. Reads for voters wait in the same queue, so one huge
/// entry must not cause a long pause.
const LONGEST_COPY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Driver {
    io: Io,
    handle: Arc<ReplicaHandle>,
    replica: Replica,
    outbox: Outbox,
    reads: ReadIndexQueue,
    effects: Vec<Effect>,
    /// The ticket (serial number) of the last log write that is durable.
    stored: u64,
    /// The ticket (serial number) of the last write that was submitted to the log writer.
    submitted: u64,
    disk: DiskHealth,
    /// Whether a vote for another replica is about to be sent.
    has_voted: bool,
    status: Status,
    /// The leadership that was logged last, so that resuming after a membership change is not logged again.
    announced: Leadership,
    fetches: FetchQueue,
    /// The earliest time at which the copy rate limit allows the next disk read of entries for learners.
    next_copy: Mono,
    pacer: BatchPacer,
    turn: WritePermit,
    deferred: DeferredAppends,
    check: LeaderCheck,
    /// After a failed read for another replica: the remaining ticks for which this leader is reported as blocked, and
    /// the index of the unreadable entry.
    blocked: (u32, u64),
    /// The log's count of completed redaction passes (removals of erased content from disk) when the cached entries
    /// were last dropped.
    redaction_rounds: u64,
    /// Whether the log was redacted since the last disk read finished, so that the next read's result may still contain
    /// erased content.
    is_fetch_stale: bool,
}

/// Tracks whether the local disk is healthy enough for a leader.
#[derive(Default)]
struct DiskHealth {
    /// The number of ticks for which the leader's disk has been slow, full or unreadable.
    unfit_ticks: u32,
    /// The ticket (serial number) of the last durable log write, as of the previous tick.
    stored: u64,
    /// Ticks for which writes have been pending and none has completed.
    stuck_ticks: u32,
    /// The progress of lookups and of writes at the previous tick, if an append was waiting for a lookup.
    progress: Option<(u64, u64)>,
    /// Whether this node has failed to read log entries that another replica needs.
    is_unreadable: bool,
}

enum Event {
    Stop,
    Tick,
    Stored(Result<u64, String>),
    Inbox,
    Planned,
    /// The leader's wait for more entries to fill the next replication batch has timed out.
    BatchTimeout,
    FlushDeferred,
    Fetched(FetchResult),
}

impl Driver {
    /// Creates the driver of a replica. `seed` is the cluster's seed.
    pub(crate) fn new(
        io: Io,
        handle: Arc<ReplicaHandle>,
        link: Arc<dyn ClusterLink>,
        turn: WritePermit,
        start: &LogStart,
        seed: u64,
    ) -> Self {
        let group = handle.log.bucket_id() + 1;
        let nonce = io.entropy().stream("replica", u64::from(group)).next_u64();
        let members = handle.members();
        let (applied, is_voter) = (start.committed, members.voters.contains(&handle.id));
        let mut replica = Replica::new(start, members, u64::from(group), seed, nonce);
        replica.commits_tail = mutant_flag!(io, commit_from_tail);

        Self {
            pacer: BatchPacer::new(io.clock().now(), io.knob(site!("replica.few"), FEW_ENTRIES, 0)),
            turn,
            io,
            outbox: Outbox::new(link, group),
            handle,
            replica,
            reads: ReadIndexQueue::default(),
            effects: Vec::new(),
            stored: 0,
            submitted: 0,
            disk: DiskHealth::default(),
            has_voted: false,
            announced: Leadership::default(),
            status: Status { applied, is_running: true, is_voter, ..Status::default() },
            fetches: FetchQueue::default(),
            next_copy: Mono(0),
            deferred: DeferredAppends::default(),
            check: LeaderCheck::default(),
            blocked: (0, 0),
            redaction_rounds: 0,
            is_fetch_stale: false,
        }
    }

    /// Runs until `stop` fires or the disk fails. After a failure, the bucket continues without this replica.
    pub(crate) async fn run(mut self, stop: Shutdown) {
        self.replica.start(&mut self.effects);
        self.run_effects();
        let io = self.io.clone();
        let mut next_tick = io.clock().now() + TICK;
        let mut tick = io.clock().sleep_until(next_tick);
        loop {
            #[cfg(feature = "recompute")]
            io.recompute(|_| self.recompute());
            let event = self.next_event(&stop, &mut tick).await;
            match self.drop_erased(event) {
                Event::Stop => break,
                Event::Tick => {
                    #[cfg(feature = "recompute")]
                    io.recompute(|_| self.replica.recompute_at_tick(self.handle.members()));
                    // Skip missed ticks, for example after the machine was suspended.
                    next_tick = (next_tick + TICK).max(io.clock().now());
                    tick = io.clock().sleep_until(next_tick);
                    self.pacer.tick();
                    self.turn.tick();
                    self.defer_appends_to(None);
                    // Choose the successor before the Raft tick, which may reset the followers' `recent_active` flags.
                    let successor = self.replica.successor(&self.handle.low_space_voters());
                    self.step(Input::Tick);
                    self.handle.set_progress(self.replica.progress());
                    self.handle.count_idle_tick();
                    self.check_disk();
                    self.blocked.0 = self.blocked.0.saturating_sub(1);
                    self.transfer_if_unhealthy(successor);
                    if let Some(question) = self.reads.tick() {
                        self.step(Input::Read(question));
                    }
                }
                Event::Stored(Ok(ticket)) => {
                    self.stored = ticket;
                    self.step(Input::Stored(ticket));
                }
                Event::Stored(Err(cause)) => {
                    self.io.mark(site!("replica.disk_failed"));
                    let bucket = self.handle.log.bucket_id();
                    tracing::error!(bucket, %cause, "failed to write or sync the log; the replica is suspended, and the bucket stays available only if its other replicas form a quorum. Check the disk, then restart this node");
                    self.status.is_stuck = true;
                    break;
                }
                Event::Inbox => self.process_inbox(),
                Event::BatchTimeout => {} // the next iteration sends the entries planned so far
                Event::FlushDeferred => {
                    self.deferred.flush().iter().for_each(|deferred| self.outbox.add(deferred))
                }
                Event::Planned => {
                    self.turn.stop_waiting();
                    let term = self.status.planning.unwrap_or_default();
                    let entries = self.handle.log.take_planned(term);
                    if let Some(last) = entries.last() {
                        let others = self.replica.other_voters();
                        let turn = self.handle.log.bucket_id();
                        let now = io.clock().now();
                        let count = entries.len();
                        let spared = self.pacer.start_batch(now, last.index, count, others, turn);
                        if spared.is_some() {
                            io.mark(site!("replica.spared"));
                        }
                        self.defer_appends_to(spared);
                    }
                    self.step(Input::Planned(entries));
                }
                Event::Fetched((wanted, entries)) => {
                    self.disk.is_unreadable |= entries.is_empty();
                    if entries.is_empty() {
                        self.blocked = (BLOCKED_TICKS, wanted.index);
                    } else if self.blocked.1 == wanted.index {
                        self.blocked.0 = 0;
                    }
                    if self.replica.is_for_learners(wanted.index) {
                        self.throttle_copy(entries.iter().map(|entry| entry.stored_len()).sum());
                    }
                    self.step(Input::Fetched(wanted, entries));
                }
            }
            if !self.handle.log.has_planned() {
                self.replica.send_commit_index(&mut self.effects);
            }
            self.run_effects();
            if self.status.planning.is_some() {
                let (replica, applied) = (&self.replica, self.status.applied);
                self.pacer.record_progress(io.clock().now(), applied, |other| {
                    replica.matched_index(other)
                });
            }
        }
        self.handle.log.follow();
        let Status { applied, is_stuck, .. } = self.status;
        self.handle.set_status(Status { applied, is_stuck, ..Status::default() });
    }

    /// Purges redacted content from cached and fetched entries, so that it is never sent to another replica.
    fn drop_erased(&mut self, event: Event) -> Event {
        let (log, before) = (&self.handle.log, self.redaction_rounds);
        self.redaction_rounds = log.redaction_rounds();
        if self.redaction_rounds != before {
            self.replica.drop_applied();
            self.is_fetch_stale = true;
        }
        match event {
            Event::Fetched((wanted, entries)) if self.is_fetch_stale => {
                self.is_fetch_stale = false;
                let entries = entries.into_iter().map(|it| log.without_erased(it)).collect();
                Event::Fetched((wanted, entries))
            }
            event => event,
        }
    }

    /// Defers appends to `replica` from now on, and flushes those deferred for the previous follower.
    fn defer_appends_to(&mut self, replica: Option<u64>) {
        if let Some(deferred) = self.deferred.set_follower(replica) {
            self.outbox.add(&deferred);
        }
    }

    /// Throttles copying: delays the next read for learners by the time that `bytes` take at the configured rate.
    fn throttle_copy(&mut self, bytes: u64) {
        self.handle.count_copied(bytes);
        let rate = self.handle.copy_bytes_per_second();
        let micros = bytes.saturating_mul(1_000_000).checked_div(rate).unwrap_or(0);
        // The duration of the read counts toward the pause, but idle time does not.
        let begun =
            self.next_copy.max(Mono(self.io.clock().now().0.saturating_sub(COPY_CREDIT_NS)));
        self.next_copy = begun + Duration::from_micros(micros).min(LONGEST_COPY_PAUSE);
    }

    /// Updates `is_behind` and `is_stuck` from the disk's progress, and logs a stalled disk.
    fn check_disk(&mut self) {
        let is_stuck = self.submitted > self.stored && self.stored == self.disk.stored;
        self.disk.stored = self.stored;
        self.disk.stuck_ticks = if is_stuck { self.disk.stuck_ticks + 1 } else { 0 };
        if self.disk.stuck_ticks == SLOW_DISK_TICKS {
            let bucket = self.handle.log.bucket_id();
            tracing::warn!(
                bucket,
                "disk is slow or full: no write has completed for 1 s, so appends may time out; check the disk"
            );
        }
        if self.disk.stuck_ticks == STUCK_TICKS {
            self.io.mark(site!("replica.stuck"));
            tracing::error!(
                bucket = self.handle.log.bucket_id(),
                "the replica is stuck: it has stored nothing for 10 s, so the bucket has one copy less. Free disk space, or check the disk"
            );
        }
        self.status.is_stuck = self.disk.stuck_ticks >= STUCK_TICKS;
        self.status.is_behind = self.disk.stuck_ticks >= SLOW_DISK_TICKS
            || self.reads.longest_wait_ticks() >= SLOW_DISK_TICKS
            || (self.status.is_behind && self.reads.is_behind(self.status.applied));
    }

    /// Transfers leadership if this node cannot write, or cannot read what appends or followers need.
    fn transfer_if_unhealthy(&mut self, successor: Option<u64>) {
        // If every append first needs a lookup, a stalled disk has no pending write.
        let progress = self.handle.log.lookup_progress().map(|lookups| (lookups, self.stored));
        let before = std::mem::replace(&mut self.disk.progress, progress);
        let is_stuck = self.disk.stuck_ticks > 0 || (progress.is_some() && progress == before);
        // If the successor's disk is nearly full too, keep the leadership: retention needs a stable leader to free
        // space.
        let short = self.handle.low_space_voters();
        let are_all_short =
            short.contains(&self.handle.id) && successor.is_some_and(|it| short.contains(&it));
        let has_room = self.handle.log.takes_appends() || are_all_short;
        let is_fit = !is_stuck && !self.disk.is_unreadable && has_room;
        let Some(next) = successor.filter(|_| !is_fit) else {
            (self.disk.unfit_ticks, self.disk.is_unreadable) = (0, false);
            return;
        };
        self.disk.unfit_ticks += 1;
        // Wait longer if the leader is not accepting appends, as happens after a failed transfer or while the first
        // entry of its term is being stored.
        let patience =
            if self.status.planning.is_some() { SLOW_DISK_TICKS } else { 3 * SLOW_DISK_TICKS };
        if self.disk.unfit_ticks.is_multiple_of(patience) {
            self.disk.is_unreadable = false; // set again if the next read fails
            let bucket = self.handle.log.bucket_id();
            self.io.mark(site!("replica.unfit_to_lead"));
            tracing::warn!(
                bucket,
                next = node_index(node_of(next)),
                "transferring leadership, because the disk of this node is slow, full or unreadable; check the disk"
            );
            self.step(Input::Transfer(next));
        }
    }

    async fn next_event(&mut self, stop: &Shutdown, tick: &mut Fut<'_, ()>) -> Event {
        let (log, clock) = (&self.handle.log, self.io.clock());
        // A bucket without a leader causes no load, however long its entries stay uncommitted.
        let open =
            if self.status.leadership.leader == 0 { 0 } else { self.replica.uncommitted_count() };
        self.pacer.set_other_load(self.turn.report_uncommitted(open));
        // Entries that arrive while a batch is being replicated wait for the next batch, which costs only one message
        // and one sync per node. They do not wait if few entries are in flight, because the load is then low and the
        // round trip may be long.
        let is_round_over = self.submitted == self.stored
            && (self.turn.is_waiting()
                || self.pacer.is_light_load(self.replica.uncommitted_count()))
            && !self.pacer.awaits_follower();
        let is_planning = self.status.planning.is_some() && is_round_over;
        let company = if is_planning { self.pacer.batch_target(clock.now()) } else { None };
        let (count, until) = company.unzip();
        if self.submitted == self.stored {
            self.turn.release();
        }
        if !is_planning {
            self.turn.stop_waiting();
        }
        let round = async {
            if !self.turn.is_waiting() {
                log.planned(count.unwrap_or(1)).await;
            }
            tokio::select! {
            biased; // prefer a turn, which makes smaller rounds wait
            () = self.turn.acquire() => {}
            () = log.planned(LARGE_ROUND_ENTRIES.get()) => {}
            }
        };
        tokio::select! {
            biased; // ticks first, so that other work cannot starve heartbeats
            () = stop.cancelled() => Event::Stop,
            () = tick => Event::Tick,
            stored = log.stored(self.stored) => Event::Stored(stored),
            () = self.handle.inbox_filled.notified() => Event::Inbox,
            () = round, if is_planning => Event::Planned,
            () = wait_until(clock, self.deferred.flush_deadline()), if self.deferred.flush_deadline().is_some() => Event::FlushDeferred,
            () = wait_until(clock, until), if until.is_some() => Event::BatchTimeout,
            fetched = self.fetches.next_result() => Event::Fetched(fetched),
        }
    }

    fn process_inbox(&mut self) {
        let inbox = self.handle.take_inbox();
        for peer in inbox.unreachable {
            self.check.stop_ignoring(peer);
            self.step(Input::Unreachable(peer));
        }
        for (leader, checked) in inbox.checked {
            for message in self.check.finish(leader, checked) {
                self.step(Input::Peer(message));
            }
        }
        for message in inbox.messages {
            if let Some(message) =
                self.check.filter_message(message, self.replica.leadership().term)
            {
                self.step(Input::Peer(message));
            }
        }
        if let Some(peer) = inbox.transfer {
            self.step(Input::Transfer(peer));
        }
        if let Some(proposal) = inbox.proposal {
            self.step(Input::Propose(proposal));
        }
        self.status.is_voter &= !inbox.is_removed;
        self.reads.add(inbox.readers);
        self.disk.is_unreadable |= inbox.is_unreadable;
        for asked in inbox.tail_requests {
            if let Some(open) = self.replica.unapplied_entries() {
                drop(asked.send(open)); // the requester may have given up
            }
        }
    }

    fn step(&mut self, input: Input) {
        self.replica.step(input, &mut self.effects);
    }

    /// Carries out all pending effects in order, and publishes the status.
    fn run_effects(&mut self) {
        loop {
            for effect in std::mem::take(&mut self.effects) {
                self.run_effect(effect);
            }
            for peer in self.outbox.send_all() {
                self.step(Input::Unreachable(peer));
            }
            if std::mem::take(&mut self.has_voted) {
                self.io.mark(site!("replica.voted"));
            }
            self.status.verification = self.check.verification;
            if !self.status.can_serve() {
                self.reads.reject_all();
            }
            if self.status.is_behind {
                self.reads.reject_forwardable(self.status.applied);
            }
            if let Some(question) = self.reads.next_request() {
                self.step(Input::Read(question));
            }
            if self.effects.is_empty() {
                break;
            }
        }
        self.begin_fetch();
        self.status.leadership = self.replica.leadership();
        self.status.last_index = self.replica.last_index();
        self.check.enter_term(self.status.leadership.term);
        self.status.unchecked = self.check.unchecked;
        self.status.is_blocked = self.blocked.0 > 0;
        self.handle.set_status(self.status);
    }

    fn run_effect(&mut self, effect: Effect) {
        let log = &self.handle.log;
        let bucket_field = ("b", u64::from(log.bucket_id()));
        match effect {
            Effect::Store(order) => {
                if let Some((term, vote @ 1..)) = order.vote {
                    self.io.event(
                        "raft.vote",
                        &[bucket_field, ("term", term), ("for", node_of(vote).0.into())],
                    );
                }
                if let Some(index) = order.cut_from {
                    self.io.event("raft.cut", &[bucket_field, ("index", index)]);
                }
                self.submitted = order.ticket;
                log.set_known_commit(self.replica.commit_index());
                log.submit(order);
            }
            Effect::Send(message) => {
                self.has_voted |= is_vote(&message);
                let leaving = self.deferred.send_or_defer(self.io.clock().now(), message);
                leaving.for_each(|message| self.outbox.add(&message));
            }
            Effect::LostEntries(node) => {
                self.io.mark(site!("replica.lacks_acknowledged"));
                self.status.lacks_entries_of = node;
                let bucket = log.bucket_id();
                tracing::error!(
                    bucket,
                    node = node_index(node_of(node)),
                    "this node is missing entries that it has acknowledged: its data directory is an older copy, or its disk has lost writes. It is fetching them again. Keep the other nodes running until `sierradb cluster wait` succeeds, or acknowledged events can be lost"
                );
            }
            Effect::Commit(index) => {
                self.io.event("raft.commit", &[bucket_field, ("index", index)]);
                log.commit(index);
                self.status.applied = index;
                self.reads.wake_applied(index);
            }
            Effect::Lead(term) => {
                let bucket = log.bucket_id();
                if self.replica.leadership() != self.announced {
                    tracing::info!(bucket, term, "became leader");
                    self.io.event("raft.lead", &[bucket_field, ("term", term)]);
                }
                self.announced = self.replica.leadership();
                self.check.verification = Verification::Passed;
                log.lead(term);
                self.status.planning = Some(term);
            }
            Effect::Follow => {
                if !self.replica.is_changing_members() {
                    tracing::info!(bucket = log.bucket_id(), "stepped down as leader");
                    self.io.event("raft.follow", &[bucket_field]);
                    self.announced = Leadership::default();
                }
                self.status.planning = None;
                log.follow();
                self.defer_appends_to(None);
            }
            Effect::Readable { request, index } => {
                self.reads.set_read_index(request, index);
                self.reads.wake_applied(self.status.applied);
            }
            Effect::Members(members) => {
                self.io.mark(site!("replica.change_applied"));
                self.status.is_voter = members.voters.contains(&self.handle.id);
                self.handle.set_members(members);
                self.handle.set_progress(self.replica.progress());
            }
            // Drop reads for learners while copying is paused. Raft requests the entries again later.
            Effect::Fetch(wanted)
                if self.handle.copy_bytes_per_second() == 0
                    && self.replica.is_for_learners(wanted.index) => {}
            Effect::Fetch(wanted) => self.fetches.push(wanted),
        }
    }

    fn begin_fetch(&mut self) {
        let (io, log, end) = (&self.io, &self.handle.log, self.status.applied + 1);
        self.fetches.start_next(|index| {
            io.mark(site!("replica.catch_up_from_disk"));
            let (io, log, handle) = (io.clone(), log.clone(), Arc::clone(&self.handle));
            let not_before = self.replica.is_for_learners(index).then_some(self.next_copy);
            Box::pin(async move {
                wait_until(io.clock(), not_before).await;
                let (tell, told) = oneshot::channel();
                let read = async move { drop(tell.send(log.fetch(index, end, FETCH_BYTES.get()).await)) };
                // Run the read on the compute thread, because verifying and re-encoding about a thousand frames is
                // slow, and must not delay appends.
                io.spawner().offload_blocking(Box::pin(read)).await;
                told.await.unwrap_or(Ok(Vec::new())).unwrap_or_else(|error| {
                    if handle.set_read_error(&error.to_string()) {
                        tracing::warn!(bucket = handle.log.bucket_id(), %error, "failed to read entries for another replica, which cannot catch up from this node until they are repaired from a third node. Check the disk and `sierradb cluster status`");
                    }
                    Vec::new()
                })
            })
        });
    }
}

async fn wait_until(clock: &dyn Clock, until: Option<Mono>) {
    if let Some(until) = until {
        clock.sleep_until(until).await;
    }
}

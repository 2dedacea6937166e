//! The only task that receives from the links. It checks greetings, and routes Raft messages to replicas and requests to
//! the parts that serve them.
//!
//! # Invariants
//!
//! - Only greetings are accepted from a peer until it is trusted on its current link.
//! - The node uses a new table only after [`Trust`] has saved it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb::Feature;
use sierradb::backup::LogPlace;
use sierradb_io::{Class, LinkEpoch, LinkEvent, NodeId, mutant, site};

use super::handle::Parts;
use crate::base::{index_of, node_of};
use crate::message::raft::take as take_message;
use crate::message::transactions::{take_all, take_conditional};
use crate::message::{Content, Envelope, Greeting, Held, NODE_ID_TAKEN, RepairCall, Report};
use crate::peers::{BOOT_WENT_BACK, CallId, NOT_NOTED, Trust};
use crate::read::SMALL_REPLY_BYTES;
use crate::topology::Row;

impl Parts {
    /// Receives and dispatches link events until the node stops.
    pub(super) async fn listen(self: Arc<Self>, mut trust: Trust) {
        // Greet all members again: the bootstrap consumed their `Up` events, and kept only part of their greetings.
        let nodes = trust.table().rows.iter().map(Row::node);
        nodes.filter(|node| *node != self.cx.id).for_each(|peer| self.peers.greet(peer));
        let mut is_access_unchecked = self.is_access_unchecked;
        loop {
            let event = tokio::select! {
                biased; // shutdown takes priority
                () = self.cx.stop.cancelled() => return,
                () = self.access_checked.cancelled(), if is_access_unchecked => {
                    is_access_unchecked = false;
                    trust.note_access_checked().await;
                    continue;
                }
                table = self.registry.offered() => {
                    let before: Vec<NodeId> = trust.peers().collect();
                    // Ignore a failure to save the node table. It will be received again, from the log or in a
                    // greeting.
                    trust.adopt(&table, self.peers.link.as_ref()).await.unwrap_or_default();
                    self.follow_table(&trust, &before);
                    continue;
                }
                event = self.peers.link.recv() => event,
            };
            match event {
                LinkEvent::Up { peer, .. } => {
                    tracing::info!("node {} connected", index_of(peer));
                    self.peers.greet(peer);
                }
                LinkEvent::Down { peer, .. } => {
                    tracing::info!("node {} disconnected", index_of(peer));
                    self.lose(peer);
                }
                LinkEvent::Frame { peer, epoch, class: Class::Raft, body } => {
                    if trust.is_trusted(peer, epoch) {
                        self.pass_on(peer, body);
                    } else {
                        self.peers.greet(peer); // the peer's greeting was lost or not sent yet
                    }
                }
                LinkEvent::Frame { peer, epoch, body, .. } => {
                    match self.open(&trust, peer, epoch, &body) {
                        Ok(Envelope { content: Content::Greeting(greeting), .. }) => {
                            self.hear_greeting(&mut trust, peer, epoch, greeting).await;
                        }
                        Ok(Envelope { content: Content::Dismissed { reason }, .. })
                            if trust.is_trusted(peer, epoch)
                                && trust.names_own_copy(&reason)
                                && !mutant!(self.cx.io, copy_keeps_running) =>
                        {
                            self.cx.io.mark(site!("node.outrun"));
                            self.cx.dismissed.cancel();
                            trust.note_outrun().await;
                            self.outrun.cancel();
                        }
                        Ok(envelope) if trust.is_trusted(peer, epoch) => {
                            self.take_call(peer, epoch, envelope);
                        }
                        Ok(_) => self.peers.greet(peer), // the peer's greeting was lost or not sent yet
                        Err(error) => {
                            tracing::warn!(node = index_of(peer), %error, "failed to decode a request from another node; ignoring it. Check that the nodes run compatible versions");
                        }
                    }
                }
            }
        }
    }

    /// Decodes a message. If the sender is trusted, advances the local order clock to at least the sender's order
    /// clock.
    fn open(
        &self,
        trust: &Trust,
        peer: NodeId,
        epoch: LinkEpoch,
        body: &Bytes,
    ) -> Result<Envelope, postcard::Error> {
        let (envelope, clock_ns) = Envelope::decode_with_clock(body)?;
        if trust.is_trusted(peer, epoch) && !mutant!(self.cx.io, forwarded_without_clock) {
            self.cx.database.raise_order_clock(clock_ns);
        }
        Ok(envelope)
    }

    async fn hear_greeting(
        &self,
        trust: &mut Trust,
        peer: NodeId,
        epoch: LinkEpoch,
        greeting: Greeting,
    ) {
        let before: Vec<NodeId> = trust.peers().collect();
        let mut heard = trust.hear(peer, epoch, &greeting, self.peers.link.as_ref()).await;
        self.cx.io.chaos(site!("greeting.heard")).await;
        if heard.is_ok()
            && let Err(reason) = self.features.share_features(&greeting).await
        {
            trust.refuse(peer, epoch, reason, &greeting);
            heard = Err(reason);
        }
        self.follow_table(trust, &before);
        self.peers.views().entry(peer).and_modify(|it| {
            (it.is_up, it.refused) = (heard.is_ok(), heard.err());
            it.boot = heard.unwrap_or(it.boot);
            it.client_address.clone_from(&greeting.client_address);
            it.is_outdated = greeting.is_outdated();
            it.waiting = greeting
                .newcomer()
                .filter(|_| heard.is_err() && self.features.is_supported_by(&greeting));
        });
        match heard {
            Ok(_) => {
                self.cx.database.raise_order_clock(greeting.order_clock_ns());
                let for_rivals =
                    vec![self.peers.greeting_back(None).encode(), greeting.rejection_of_rivals()];
                self.peers.link.accept_peer(peer, epoch, for_rivals);
            }
            Err(NOT_NOTED) if !mutant!(self.cx.io, unsaved_peer_dismissed) => {}
            Err(reason) => {
                self.peers.link.refuse_peer(peer, epoch);
                // The peer then suspends its replicas, so that it cannot mislead nodes that still trust it.
                self.peers.send(peer, Content::Dismissed { reason: reason.to_owned() });
            }
        }
        if greeting.asks_back {
            let reply = self.peers.greeting_back(heard.is_ok().then_some(&greeting));
            self.peers.send(peer, Content::Greeting(reply));
        }
        match heard {
            Ok(_) => self.peers.greetings().insert(peer, greeting),
            Err(_) => self.peers.greetings().remove(&peer),
        };
        self.features.decide_on_salts();
    }

    /// Starts using the node table that `trust` last saved, if it is new, and then exchanges greetings again with the
    /// previously trusted `peers`.
    fn follow_table(&self, trust: &Trust, peers: &[NodeId]) {
        self.peers.set_addresses(&trust.record().peers());
        if trust.table().follows(&self.peers.layout().table) {
            self.set_table(trust);
            peers.iter().for_each(|peer| self.peers.greet(*peer));
        }
    }

    /// Starts using the node table that `trust` has saved: updates the peers and the target placement, and stops the
    /// replicas if this node was removed.
    fn set_table(&self, trust: &Trust) {
        let (table, before) = (trust.table(), self.peers.layout());
        for old in before.table.rows.iter().filter(|it| !table.knows(it.node(), it.incarnation)) {
            let what = if table.row(old.node()).is_some() { "replaced" } else { "removed" };
            tracing::info!("node {} was {what}", index_of(old.node()));
            if old.node() != self.cx.id {
                self.lose(old.node());
                self.peers.views().remove(&old.node());
            }
        }
        self.peers.set_layout(table);
        self.features.decide_on_salts();
        if !trust.is_member() {
            self.cx.io.mark(site!("node.removed"));
            self.cx.dismissed.cancel();
            self.removed.cancel();
        }
    }

    /// Marks a peer as down, because its link has ended or its directory was replaced.
    fn lose(&self, peer: NodeId) {
        self.peers.mark_down(peer);
        for handle in self.replicas.all() {
            let members = handle.members();
            let there = members.replicas().filter(|id| node_of(*id) == peer);
            handle.put(|inbox| inbox.unreachable.extend(there));
        }
    }

    /// Handles a refusal of this node by a trusted peer.
    fn dismissed_by(&self, peer: NodeId, reason: &str) {
        // Once the node table has changed, only the table decides membership. A refusal other than `BOOT_WENT_BACK`
        // then just means that the peer's table is outdated.
        let is_told_by_table = self.peers.layout().table.version > 0 && reason != BOOT_WENT_BACK;
        // `NODE_ID_TAKEN` here means that the peer has a different data directory recorded under this node's id. Ignore
        // the refusal, because the peer's node table is outdated.
        let is_of_other = reason.starts_with(NODE_ID_TAKEN);
        if !self.cx.dismissed.is_cancelled() && !is_told_by_table && !is_of_other {
            self.cx.io.mark(site!("node.dismissed"));
            tracing::error!(
                "{reason}: node {} has refused this node, because this data directory does not match its records. All replicas on this node are suspended. Stop this node; the log of the other node gives the remedy",
                index_of(peer)
            );
            self.cx.dismissed.cancel();
        }
    }

    /// Routes the Raft messages of a frame to their replicas.
    fn pass_on(&self, peer: NodeId, mut frame: Bytes) {
        loop {
            let (group, message) = match take_message(&mut frame) {
                Ok(Some(next)) => next,
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(node = index_of(peer), %error, "failed to decode a Raft message; ignoring it. Check that the nodes run compatible versions");
                    return;
                }
            };
            let handle = group.checked_sub(1).and_then(|bucket| self.replicas.handle(bucket));
            // `from` need not be the peer: a former leader forwards read index requests with their original sender.
            let is_meant = |id: u64| message.to == id && message.from != id;
            // Drop messages for a suspended replica, because it would never drain its inbox.
            if let Some(handle) = handle.filter(|it| is_meant(it.id) && it.takes_part()) {
                handle.message(message);
            }
        }
    }

    /// Returns true if a forwarded append should be processed, and false if a later request from the same peer has
    /// already arrived.
    fn takes_append(&self, peer: NodeId, epoch: LinkEpoch, number: u64) -> bool {
        let is_next = self.peers.calls.is_next(peer, epoch, number);
        if !is_next {
            self.cx.io.mark(site!("append.overtaken"));
        }
        is_next || mutant!(self.cx.io, late_call_taken)
    }

    fn take_call(
        self: &Arc<Self>,
        peer: NodeId,
        epoch: LinkEpoch,
        Envelope { number, content }: Envelope,
    ) {
        let id = CallId { peer, number };
        match content {
            Content::Append { term, after, transactions } => {
                if self.takes_append(peer, epoch, number) {
                    self.appends.serve_forwarded(id, term, after, take_all(transactions));
                }
            }
            Content::AppendIf { term, after, conditions, transactions } => {
                if self.takes_append(peer, epoch, number) {
                    let transactions = take_conditional(transactions, conditions);
                    self.appends.serve_forwarded(id, term, after, transactions);
                }
            }
            Content::Stored { bucket_id, term, marks } => {
                // `is_next` records this as the peer's latest request, so an earlier append that arrives after it is
                // ignored and cannot invalidate the reply.
                if self.peers.calls.is_next(peer, epoch, number) {
                    self.reply("look-back", id, async move |this| {
                        let stored = this.appends.find_stored(peer, bucket_id, term, marks).await;
                        Content::StoredAre(stored)
                    });
                }
            }
            Content::WhoLeads { bucket_id } => {
                let (leader, term) = self.replicas.leader(bucket_id).unwrap_or((NodeId(0), 0));
                let content = Content::Leads { leader: leader.0.into(), term };
                self.peers.calls.answer(id, content);
            }
            Content::HandOver { bucket_id, to } => self.leaders.hand_over(bucket_id, node_of(to)),
            Content::Refill { bucket_id, from } => self.reply("refill", id, async move |this| {
                Content::Refilled(this.repairs.entries_from(bucket_id, from).await)
            }),
            Content::Read(question) => self.reads.serve_read(id, question),
            Content::Entry { bucket_id, index } => self.reply("entry", id, async move |this| {
                Content::EntryIs(this.repairs.entry_for_peer(bucket_id, index).await)
            }),
            Content::Watch { bucket_id, known } => self.reads.serve_watch(id, bucket_id, known),
            Content::Report(report) => self.hear_report(peer, (epoch, number), report),
            Content::Amend(amendment) => {
                // Ignore a node table change that arrives out of order, because it could undo a later decision of an
                // operator.
                if self.peers.calls.is_next(peer, epoch, number) {
                    self.reply("amend", id, async move |this| {
                        let outcome = this.registry.amend_here(amendment).await;
                        let zones = outcome.as_ref().and_then(|it| it.as_ref().ok()?.zones.clone());
                        Content::Amended(outcome, zones)
                    });
                }
            }
            Content::Repair(RepairCall::Sample { bucket_id, authority, first, count }) => {
                self.reply("sample", id, async move |this| {
                    let sample = this.repairs.sample(bucket_id, authority, first, count).await;
                    Content::Repair(RepairCall::Sampled(sample))
                });
            }
            Content::Repair(RepairCall::History) => self.reply("history", id, async move |this| {
                Content::Repair(RepairCall::HistoryIs(this.repairs.history_for_peer().await))
            }),
            Content::Repair(RepairCall::Blocked { bucket_id, reason }) => {
                self.repairs.note_blockage(bucket_id, reason);
            }
            Content::Enable { feature } => self.reply("enable", id, async move |this| {
                let Some(feature) = Feature::named(&feature) else { return Content::Enabled(None) };
                Content::Enabled(this.features.enable_on(this.cx.id, feature).await)
            }),
            Content::Close { bucket_id, time_ns } => self.reply("close", id, async move |this| {
                let closed = this.reads.close_here(bucket_id, time_ns).await;
                Content::Closed(closed.map(|it| (it.newest_ns, it.ends)))
            }),
            Content::Coordinate(request) => self.serve_coordinator(id, request),
            Content::Hold { is_on } => self.appends.gate.set(&self.cx.io, is_on),
            Content::Count { bucket_id } => self.reply("count", id, async move |this| {
                Content::Counted(this.backups.count_here(bucket_id).await.ok())
            }),
            Content::Copy { bucket_id, segment, offset, index } => {
                let place = LogPlace { bucket_id, segment, offset, index };
                self.reply("copy", id, async move |this| {
                    let frames = this.backups.frames_here(place).await.ok();
                    Content::Copied(frames.map(|it| (it.segment, it.bytes)))
                });
            }
            Content::Appended(_)
            | Content::Enabled(_)
            | Content::Closed(_)
            | Content::Coordinated(_)
            | Content::Counted(_)
            | Content::Copied(_)
            | Content::Amended(..)
            | Content::Leads { .. }
            | Content::Refilled(_)
            | Content::Found(_)
            | Content::Watermarks(_)
            | Content::EntryIs(_)
            | Content::Repair(RepairCall::Sampled(_) | RepairCall::HistoryIs(_))
            | Content::StoredAre(_) => self.peers.calls.answered(id, content),
            Content::Dismissed { reason } => self.dismissed_by(peer, &reason),
            Content::Greeting(_) => {} // already handled in `listen`
        }
    }

    /// Handles a report from another node.
    fn hear_report(&self, peer: NodeId, place: (LinkEpoch, u64), report: Report) {
        let mut terms = BTreeMap::new();
        for Held { bucket_id, members, lead, .. } in &report.replicas {
            self.replicas.learn(*bucket_id, members);
            if let Some(lead) = lead {
                self.replicas.hint(*bucket_id, (peer, lead.term));
                terms.insert(*bucket_id, lead.term);
            }
        }
        for bucket_id in 0..self.cx.database.bucket_count() {
            self.replicas.record_claim(bucket_id, peer, terms.get(&bucket_id).copied());
        }
        if report.table_version < self.peers.layout().table.version {
            self.peers.greet(peer);
        }
        self.peers.gossip.hear(peer, place, self.cx.io.clock().now(), report);
    }

    /// Spawns a task that replies to request `id` with the result of `handler`.
    fn reply<F>(
        self: &Arc<Self>,
        role: &'static str,
        id: CallId,
        handler: impl FnOnce(Arc<Self>) -> F,
    ) where
        F: Future<Output = Content> + Send + 'static,
    {
        let (calls, reply) = (Arc::clone(&self.peers.calls), handler(Arc::clone(self)));
        self.cx.serve(role, id.peer, async move { calls.answer(id, reply.await) });
    }

    /// Passes the request of another node to the coordinator.
    fn serve_coordinator(self: &Arc<Self>, id: CallId, request: Bytes) {
        let this = Arc::clone(self);
        self.cx.serve("coordinate", id.peer, async move {
            let reply = match this.leaders.coordinator() {
                Some(coordinator) => Some(coordinator.answer(request).await),
                None => None,
            };
            // A full batch of ordinary events is below this size. A larger reply that has no slot counts as lost, so the
            // caller repeats its request.
            let is_large = reply.as_ref().is_some_and(|it| it.len() > 4 * SMALL_REPLY_BYTES);
            let slot = is_large
                .then(|| this.reads.read_permits.large_batches(id.peer).try_acquire_owned().ok())
                .flatten();
            let reply = reply.filter(|_| !is_large || slot.is_some());
            this.peers.calls.answer_holding(id, Content::Coordinated(reply), slot);
        });
    }
}

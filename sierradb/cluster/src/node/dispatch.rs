//! Receives everything that other nodes send, and dispatches it.

use std::sync::Arc;

use sierradb::backup::LogPlace;
use sierradb_io::{Class, LinkEpoch, LinkEvent, NodeId, mutant, site};

use crate::append::{forward, look_back};
use crate::backup;
use crate::base::ids::{index_of, node_of};
use crate::membership::{features, registry};
use crate::message::raft::take as take_message;
use crate::message::rpc::{Content, Envelope};
use crate::message::transactions::{take_all, take_conditional};
use crate::node::coordinator;
use crate::node::handle::Shared;
use crate::peers::calls::CallId;
use crate::peers::trust::{BOOT_WENT_BACK, Greeting, NODE_ID_TAKEN, NOT_NOTED, Trust};
use crate::read::{ask, ordered, watermarks};
use crate::repair::{entry_repair, log_recovery};
use crate::topology::table::Row;

impl Shared {
    /// Receives and dispatches link events until the node stops.
    pub(crate) async fn listen(self: Arc<Self>, mut trust: Trust) {
        // Greet all members again: the bootstrap consumed their `Up` events, and kept only part of their greetings.
        let nodes = trust.table().rows.iter().map(Row::node);
        nodes.filter(|node| *node != self.id()).for_each(|peer| self.greet(peer));
        let mut is_access_unchecked = self.is_access_unchecked;
        loop {
            let event = tokio::select! {
                biased; // shutdown takes priority
                () = self.stop.cancelled() => return,
                () = self.access_checked.cancelled(), if is_access_unchecked => {
                    is_access_unchecked = false;
                    trust.note_access_checked().await;
                    continue;
                }
                table = self.offered() => {
                    let before: Vec<NodeId> = trust.peers().collect();
                    // Ignore a failure to save the node table. It will be received again, from the log or in a
                    // greeting.
                    trust.adopt(&table, self.link.as_ref()).await.unwrap_or_default();
                    self.follow_table(&trust, &before);
                    continue;
                }
                event = self.link.recv() => event,
            };
            match event {
                LinkEvent::Up { peer, .. } => {
                    tracing::info!("node {} connected", index_of(peer));
                    self.greet(peer);
                }
                LinkEvent::Down { peer, .. } => {
                    tracing::info!("node {} disconnected", index_of(peer));
                    self.lose(peer);
                }
                LinkEvent::Frame { peer, epoch, class: Class::Raft, body } => {
                    if trust.is_trusted(peer, epoch) {
                        self.pass_on(peer, body);
                    } else {
                        self.greet(peer); // the peer's greeting was lost or not sent yet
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
                                && !mutant!(self.io, copy_keeps_running) =>
                        {
                            self.io.mark(site!("node.outrun"));
                            self.dismissed.cancel();
                            trust.note_outrun().await;
                            self.outrun.cancel();
                        }
                        Ok(envelope) if trust.is_trusted(peer, epoch) => {
                            self.take_call(peer, epoch, envelope);
                        }
                        Ok(_) => self.greet(peer), // the peer's greeting was lost or not sent yet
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
        body: &bytes::Bytes,
    ) -> Result<Envelope, postcard::Error> {
        let (envelope, clock_ns) = Envelope::decode_with_clock(body)?;
        if trust.is_trusted(peer, epoch) && !mutant!(self.io, forwarded_without_clock) {
            self.database.raise_order_clock(clock_ns);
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
        let mut heard = trust.hear(peer, epoch, &greeting, self.link.as_ref()).await;
        self.io.chaos(site!("greeting.heard")).await;
        if heard.is_ok()
            && let Err(reason) = self.share_features(&greeting).await
        {
            trust.refuse(peer, epoch, reason, &greeting);
            heard = Err(reason);
        }
        self.follow_table(trust, &before);
        self.peers().entry(peer).and_modify(|it| {
            (it.is_up, it.refused) = (heard.is_ok(), heard.err());
            it.boot = heard.unwrap_or(it.boot);
            it.client_address.clone_from(&greeting.client_address);
            it.is_outdated = greeting.is_outdated();
            it.waiting =
                greeting.newcomer().filter(|_| heard.is_err() && self.is_supported_by(&greeting));
        });
        match heard {
            Ok(_) => {
                self.database.raise_order_clock(greeting.order_clock_ns());
                let for_rivals =
                    vec![self.greeting_back(None).encode(), greeting.rejection_of_rivals()];
                self.link.accept_peer(peer, epoch, for_rivals);
            }
            Err(NOT_NOTED) if !mutant!(self.io, unsaved_peer_dismissed) => {}
            Err(reason) => {
                self.link.refuse_peer(peer, epoch);
                self.dismiss(peer, reason);
            }
        }
        if greeting.asks_back {
            let reply = self.greeting_back(heard.is_ok().then_some(&greeting));
            self.send(peer, Envelope { number: 0, content: Content::Greeting(reply) });
        }
        match heard {
            Ok(_) => self.greetings().insert(peer, greeting),
            Err(_) => self.greetings().remove(&peer),
        };
        self.decide_on_salts();
    }

    /// Starts using the node table that `trust` last saved, if it is new, and then exchanges greetings again with the
    /// previously trusted `peers`.
    fn follow_table(&self, trust: &Trust, peers: &[NodeId]) {
        let addresses = trust.record().peers();
        if std::mem::replace(&mut *self.addresses(), addresses.clone()) != addresses {
            self.link.set_peers(&addresses);
        }
        if trust.table().follows(&self.layout().table) {
            self.set_table(trust);
            peers.iter().for_each(|peer| self.greet(*peer));
        }
    }

    /// Marks a peer as down, because its link has ended or its directory was replaced.
    pub(crate) fn lose(&self, peer: NodeId) {
        self.peers()
            .entry(peer)
            .and_modify(|it| (it.is_up, it.waiting, it.refused) = (false, None, None));
        self.greetings().remove(&peer);
        self.calls.lost(peer);
        self.gossip.forget(peer);
        for handle in self.replicas.all() {
            let members = handle.members();
            let there = members.replicas().filter(|id| node_of(*id) == peer);
            handle.put(|inbox| inbox.unreachable.extend(there));
        }
    }

    /// Sends a message that needs no reply. If it is lost, one of the two nodes greets again.
    fn send(&self, peer: NodeId, envelope: Envelope) {
        self.link.try_send(peer, Class::Rpc, envelope.encode()).unwrap_or_default();
    }

    /// Notifies a peer that it is refused, so that it suspends its replicas and cannot mislead nodes that still trust
    /// it.
    fn dismiss(&self, peer: NodeId, reason: &str) {
        let content = Content::Dismissed { reason: reason.to_owned() };
        self.send(peer, Envelope { number: 0, content });
    }

    /// Handles a refusal of this node by a trusted peer.
    fn dismissed_by(&self, peer: NodeId, reason: &str) {
        // Once the node table has changed, only the table decides membership. A refusal other than `BOOT_WENT_BACK`
        // then just means that the peer's table is outdated.
        let is_told_by_table = self.layout().table.version > 0 && reason != BOOT_WENT_BACK;
        // `NODE_ID_TAKEN` here means that the peer has a different data directory recorded under this node's id. Ignore
        // the refusal, because the peer's node table is outdated.
        let is_of_other = reason.starts_with(NODE_ID_TAKEN);
        if !self.dismissed.is_cancelled() && !is_told_by_table && !is_of_other {
            self.io.mark(site!("node.dismissed"));
            tracing::error!(
                "{reason}: node {} has refused this node, because this data directory does not match its records. All replicas on this node are suspended. Stop this node; the log of the other node gives the remedy",
                index_of(peer)
            );
            self.dismissed.cancel();
        }
    }

    /// Routes the Raft messages of a frame to their replicas.
    fn pass_on(&self, peer: NodeId, mut frame: bytes::Bytes) {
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
        let is_next = self.calls.is_next(peer, epoch, number);
        if !is_next {
            self.io.mark(site!("append.overtaken"));
        }
        is_next || mutant!(self.io, late_call_taken)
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
                    forward::answer(self, id, term, after, take_all(transactions));
                }
            }
            Content::AppendIf { term, after, conditions, transactions } => {
                if self.takes_append(peer, epoch, number) {
                    let transactions = take_conditional(transactions, conditions);
                    forward::answer(self, id, term, after, transactions);
                }
            }
            Content::Stored { bucket_id, term, marks } => {
                // `is_next` records this as the peer's latest request, so an earlier append that arrives after it is
                // ignored and cannot invalidate the reply.
                if self.calls.is_next(peer, epoch, number) {
                    look_back::answer(self, id, bucket_id, term, marks);
                }
            }
            Content::WhoLeads { bucket_id } => {
                let (leader, term) = self.replicas.leader(bucket_id).unwrap_or((NodeId(0), 0));
                let content = Content::Leads { leader: leader.0.into(), term };
                self.calls.answer(id, content);
            }
            Content::HandOver { bucket_id, to } => self.hand_over(bucket_id, node_of(to)),
            Content::Refill { bucket_id, from } => {
                log_recovery::answer(self, id, bucket_id, from);
            }
            Content::Read(question) => ask::answer(self, id, question),
            Content::Entry { bucket_id, index } => {
                entry_repair::answer(self, id, bucket_id, index);
            }
            Content::Watch { bucket_id, known } => {
                watermarks::answer(self, id, bucket_id, known);
            }
            Content::Report(report) => self.hear_report(peer, (epoch, number), report),
            Content::Amend(amendment) => {
                // Ignore a node table change that arrives out of order, because it could undo a later decision of an
                // operator.
                if self.calls.is_next(peer, epoch, number) {
                    registry::answer(self, id, amendment);
                }
            }
            Content::Repair(call) => self.take_repair_call(id, call),
            Content::Enable { feature } => features::answer(self, id, &feature),
            Content::Close { bucket_id, time_ns } => {
                ordered::answer(self, id, bucket_id, time_ns);
            }
            Content::Coordinate(request) => coordinator::answer(self, id, request),
            Content::Hold { is_on } => self.gate.set(&self.io, is_on),
            Content::Count { bucket_id } => backup::answer_count(self, id, bucket_id),
            Content::Copy { bucket_id, segment, offset, index } => {
                let place = LogPlace { bucket_id, segment, offset, index };
                backup::answer_copy(self, id, place);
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
            | Content::StoredAre(_) => {
                self.calls.answered(id, content);
            }
            Content::Dismissed { reason } => self.dismissed_by(peer, &reason),
            Content::Greeting(_) => {} // already handled in `listen`
        }
    }
}

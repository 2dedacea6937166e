//! The only task that receives from the links. It checks greetings, and routes Raft messages to replicas and requests to
//! the parts that serve them.
//!
//! # Invariants
//!
//! - Only greetings are accepted from a peer until it is trusted on its current link.
//! - The node uses a new table only after [`PeerTrust`] has saved it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sierradb::backup::LogPlace;
use sierradb::internal::Feature;
use sierradb::internal::replica::EntryPlace;
use sierradb_io::{Class, LinkEpoch, LinkEvent, NodeId, site};

use super::handle::NodeParts;
use crate::base::limits::MAX_NODE;
use crate::base::{node_index, node_of};
use crate::message::raft::decode_next as take_message;
use crate::message::transactions::{decode_all, decode_conditional};
use crate::message::{
    Envelope, EnvelopeError, Greeting, NODE_ID_TAKEN, NodeReport, RepairCall, ReplicaReport, Rpc,
};
use crate::peers::{BOOT_WENT_BACK, CallId, NOT_SAVED, PeerTrust};
use crate::read::SMALL_REPLY_BYTES;
use crate::topology::NodeRow;

impl NodeParts {
    pub(super) async fn dispatch_loop(self: Arc<Self>, mut trust: PeerTrust) {
        // Greet all members again: the bootstrap consumed their `Up` events, and kept only part of their greetings.
        let nodes = trust.table().rows.iter().map(NodeRow::node);
        nodes.filter(|node| *node != self.cx.id).for_each(|peer| self.peers.greet(peer));
        let mut is_access_unchecked = self.is_auth_unchecked;
        loop {
            let event = tokio::select! {
                biased; // shutdown takes priority
                () = self.cx.stop.cancelled() => return,
                () = self.auth_checked.cancelled(), if is_access_unchecked => {
                    is_access_unchecked = false;
                    trust.mark_auth_checked().await;
                    continue;
                }
                table = self.table.next_queued_table() => {
                    let before: Vec<NodeId> = trust.peers().collect();
                    // Ignore a failure to save the node table. It will be received again, from the log or in a
                    // greeting.
                    trust.adopt_table(&table, self.peers.link.as_ref()).await.unwrap_or_default();
                    self.apply_saved_table(&trust, &before);
                    continue;
                }
                event = self.peers.link.recv() => event,
            };
            match event {
                // A new directory that visits this node needs only its greeting.
                LinkEvent::Up { peer, .. } if peer.0 > MAX_NODE => self.peers.greet(peer),
                LinkEvent::Down { peer, .. } if peer.0 > MAX_NODE => {}
                LinkEvent::Up { peer, .. } => {
                    tracing::info!("node {} connected", node_index(peer));
                    self.peers.forget_release(peer);
                    self.peers.greet(peer);
                }
                LinkEvent::Down { peer, .. } => {
                    tracing::info!("node {} disconnected", node_index(peer));
                    self.handle_peer_down(peer);
                }
                LinkEvent::Frame { peer, epoch, class: Class::Raft, body } => {
                    if trust.is_trusted(peer, epoch) {
                        self.route_raft_messages(peer, body);
                    } else {
                        self.peers.greet(peer); // the peer's greeting was lost or not sent yet
                    }
                }
                LinkEvent::Frame { peer, epoch, body, .. } => {
                    match self.decode_envelope(&trust, peer, epoch, &body) {
                        Ok(Envelope { content: Rpc::Greeting(greeting), .. }) => {
                            self.handle_greeting(&mut trust, peer, epoch, greeting).await;
                        }
                        Ok(Envelope { content: Rpc::Dismissed { reason }, .. })
                            if trust.is_trusted(peer, epoch)
                                && trust.is_duplicate_refusal(&reason) =>
                        {
                            self.cx.io.mark(site!("node.outrun"));
                            self.cx.stop_replicas.cancel();
                            trust.mark_stale_copy().await;
                            self.duplicate_detected.cancel();
                        }
                        Ok(envelope) if trust.is_trusted(peer, epoch) => {
                            self.dispatch_rpc(peer, epoch, envelope);
                        }
                        Ok(_) => self.peers.greet(peer), // the peer's greeting was lost or not sent yet
                        Err(EnvelopeError::OldRelease) => {
                            self.peers.refuse_old_release(peer, epoch)
                        }
                        Err(error) => {
                            tracing::warn!(node = node_index(peer), %error, "failed to decode a request from another node; ignoring it. Check that the nodes run compatible versions");
                        }
                    }
                }
            }
        }
    }

    /// Decodes a message. If the sender is trusted, advances the local order clock to at least the sender's order
    /// clock.
    fn decode_envelope(
        &self,
        trust: &PeerTrust,
        peer: NodeId,
        epoch: LinkEpoch,
        body: &Bytes,
    ) -> Result<Envelope, EnvelopeError> {
        let (envelope, clock_ns) = Envelope::decode_with_clock(body)?;
        if trust.is_trusted(peer, epoch) {
            self.cx.database.raise_order_clock(clock_ns);
        }
        Ok(envelope)
    }

    async fn handle_greeting(
        &self,
        trust: &mut PeerTrust,
        peer: NodeId,
        epoch: LinkEpoch,
        greeting: Greeting,
    ) {
        let before: Vec<NodeId> = trust.peers().collect();
        let mut heard =
            trust.verify_greeting(peer, epoch, &greeting, self.peers.link.as_ref()).await;
        self.cx.io.chaos(site!("greeting.heard")).await;
        if heard.is_ok()
            && let Err(reason) = self.features.adopt_peer_features(&greeting).await
        {
            trust.revoke(peer, epoch, reason, &greeting);
            heard = Err(reason);
        }
        self.apply_saved_table(trust, &before);
        let names = greeting.names.own.as_ref().zip(trust.table().names.get(peer));
        let may_replace = names.is_none_or(|(own, recorded)| own == recorded);
        self.peers.node_views().entry(peer).and_modify(|it| {
            (it.is_up, it.refused) = (heard.is_ok(), heard.err());
            it.boot = heard.unwrap_or(it.boot);
            it.client_address.clone_from(&greeting.client_address);
            it.waiting = greeting.joining_incarnation().filter(|_| {
                heard.is_err() && may_replace && self.features.is_supported_by(&greeting)
            });
        });
        match heard {
            Ok(_) => {
                self.cx.database.raise_order_clock(greeting.order_clock_ns);
                let for_rivals =
                    vec![self.peers.reply_greeting(None).encode(), greeting.duplicate_refusal()];
                self.peers.link.accept_peer(peer, epoch, for_rivals);
            }
            Err(NOT_SAVED) => {}
            Err(reason) => {
                self.peers.link.refuse_peer(peer, epoch);
                // The peer then suspends its replicas, so that it cannot mislead nodes that still trust it.
                self.peers.send(peer, Rpc::Dismissed { reason: reason.to_owned() });
            }
        }
        if greeting.asks_back {
            let reply = self.peers.reply_greeting(heard.is_ok().then_some(&greeting));
            self.peers.send(peer, Rpc::Greeting(reply));
        }
        match heard {
            Ok(_) => self.peers.greetings().insert(peer, greeting),
            Err(_) => self.peers.greetings().remove(&peer),
        };
        if heard.is_ok() {
            self.backups.send_last_backups(&[peer]);
        }
    }

    /// Starts using the node table that `trust` last saved, if it is new, and then exchanges greetings again with the
    /// previously trusted `peers`.
    fn apply_saved_table(&self, trust: &PeerTrust, peers: &[NodeId]) {
        self.peers.set_addresses(&trust.cluster_file().peers());
        if trust.table().supersedes(&self.peers.topology().table) {
            self.set_table(trust);
            peers.iter().for_each(|peer| self.peers.greet(*peer));
        }
    }

    /// Starts using the node table that `trust` has saved: updates the peers and the target placement, and stops the
    /// replicas if this node was removed.
    fn set_table(&self, trust: &PeerTrust) {
        let (table, before) = (trust.table(), self.peers.topology());
        for old in
            before.table.rows.iter().filter(|it| !table.has_incarnation(it.node(), it.incarnation))
        {
            let what = if table.row(old.node()).is_some() { "replaced" } else { "removed" };
            tracing::info!("node {} was {what}", node_index(old.node()));
            if old.node() != self.cx.id {
                self.handle_peer_down(old.node());
                self.peers.node_views().remove(&old.node());
            }
        }
        self.peers.set_topology(table);
        if !trust.is_member() {
            self.cx.io.mark(site!("node.removed"));
            self.cx.stop_replicas.cancel();
            self.removed.cancel();
        }
    }

    /// Marks a peer as down, because its link has ended or its directory was replaced.
    fn handle_peer_down(&self, peer: NodeId) {
        self.peers.mark_down(peer);
        for handle in self.replicas.all() {
            let members = handle.members();
            let there = members.replicas().filter(|id| node_of(*id) == peer);
            handle.with_inbox(|inbox| inbox.unreachable.extend(there));
        }
    }

    /// Handles a refusal of this node by a trusted peer.
    fn handle_refusal(&self, peer: NodeId, reason: &str) {
        // Once the node table has changed, only the table decides membership. A refusal other than `BOOT_WENT_BACK`
        // then just means that the peer's table is outdated.
        let is_told_by_table = self.peers.topology().table.version > 0 && reason != BOOT_WENT_BACK;
        // `NODE_ID_TAKEN` here means that the peer has a different data directory recorded under this node's id. Ignore
        // the refusal, because the peer's node table is outdated.
        let is_of_other = reason.starts_with(NODE_ID_TAKEN);
        if !self.cx.stop_replicas.is_cancelled() && !is_told_by_table && !is_of_other {
            self.cx.io.mark(site!("node.dismissed"));
            tracing::error!(
                "{reason}: node {} has refused this node, because this data directory does not match its records. All replicas on this node are suspended. Stop this node; the log of the other node gives the remedy",
                node_index(peer)
            );
            self.cx.stop_replicas.cancel();
        }
    }

    fn route_raft_messages(&self, peer: NodeId, mut frame: Bytes) {
        loop {
            let (group, message) = match take_message(&mut frame) {
                Ok(Some(next)) => next,
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(node = node_index(peer), %error, "failed to decode a Raft message; ignoring it. Check that the nodes run compatible versions");
                    return;
                }
            };
            let handle = group.checked_sub(1).and_then(|bucket| self.replicas.handle(bucket));
            // `from` need not be the peer: a former leader forwards read index requests with their original sender.
            let is_meant = |id: u64| message.to == id && message.from != id;
            // Drop messages for a suspended replica, because it would never drain its inbox.
            if let Some(handle) = handle.filter(|it| is_meant(it.id) && it.is_running()) {
                handle.queue_message(message);
            }
        }
    }

    /// Returns true if a forwarded append should be processed, and false if a later request from the same peer has
    /// already arrived.
    fn is_append_in_order(&self, peer: NodeId, epoch: LinkEpoch, number: u64) -> bool {
        let is_next = self.peers.calls.accept_if_newest(peer, epoch, number);
        if !is_next {
            self.cx.io.mark(site!("append.overtaken"));
        }
        is_next
    }

    fn dispatch_rpc(
        self: &Arc<Self>,
        peer: NodeId,
        epoch: LinkEpoch,
        Envelope { number, content }: Envelope,
    ) {
        let id = CallId { peer, number };
        match content {
            Rpc::Append { term, after, transactions } => {
                if self.is_append_in_order(peer, epoch, number) {
                    self.appends.serve_forwarded(id, term, after, decode_all(transactions));
                }
            }
            Rpc::AppendIf { term, after, conditions, transactions } => {
                if self.is_append_in_order(peer, epoch, number) {
                    let transactions = decode_conditional(transactions, conditions);
                    self.appends.serve_forwarded(id, term, after, transactions);
                }
            }
            Rpc::Stored { bucket_id, term, marks } => {
                // `is_next` records this as the peer's latest request, so an earlier append that arrives after it is
                // ignored and cannot invalidate the reply.
                if self.peers.calls.accept_if_newest(peer, epoch, number) {
                    self.reply("look-back", id, async move |this| {
                        let stored = this.appends.find_stored(peer, bucket_id, term, marks).await;
                        Rpc::StoredAre(stored)
                    });
                }
            }
            Rpc::WhoLeads { bucket_id } => {
                let (leader, term) = self.replicas.leader(bucket_id).unwrap_or((NodeId(0), 0));
                let content = Rpc::Leads { leader: leader.0.into(), term };
                self.peers.calls.reply(id, content);
            }
            Rpc::HandOver { bucket_id, to } => {
                self.leaders.transfer_to_node(bucket_id, node_of(to))
            }
            Rpc::Refill { bucket_id, from } => self.reply("refill", id, async move |this| {
                Rpc::Refilled(this.repairs.tail_for_peer(bucket_id, from).await)
            }),
            Rpc::Read(question) => self.reads.serve_read(id, question),
            Rpc::Entry { bucket_id, index } => self.reply("entry", id, async move |this| {
                Rpc::EntryIs(this.repairs.entry_for_peer(bucket_id, index).await)
            }),
            Rpc::Watch { bucket_id, known } => self.reads.serve_watch(id, bucket_id, known),
            Rpc::Report(report) => self.handle_report(peer, (epoch, number), report),
            Rpc::Amend(amendment) => {
                // Ignore a node table change that arrives out of order, because it could undo a later decision of an
                // operator.
                if self.peers.calls.accept_if_newest(peer, epoch, number) {
                    self.reply("amend", id, async move |this| {
                        let outcome = this.table.change_as_leader(amendment).await;
                        let table = outcome.as_ref().and_then(|it| it.as_ref().ok());
                        let trailer = table.map(|it| (it.zones.clone(), it.names.clone()));
                        let (zones, names) = trailer.unwrap_or_default();
                        Rpc::Amended(outcome, zones, names)
                    });
                }
            }
            Rpc::Repair(RepairCall::Sample { bucket_id, authority, first, count }) => {
                self.reply("sample", id, async move |this| {
                    let sample = this.repairs.sample_log(bucket_id, authority, first, count).await;
                    Rpc::Repair(RepairCall::Sampled(sample))
                });
            }
            Rpc::Repair(RepairCall::Salvage { bucket_id, index, segment, offset }) => {
                let place = EntryPlace { index, segment, offset };
                self.reply("salvage", id, async move |this| {
                    let entries = this.repairs.salvage_for_peer(bucket_id, place).await;
                    Rpc::Repair(RepairCall::Salvaged(entries))
                });
            }
            Rpc::Repair(RepairCall::History) => self.reply("history", id, async move |this| {
                Rpc::Repair(RepairCall::HistoryIs(this.repairs.history_for_peer().await))
            }),
            Rpc::Repair(RepairCall::Blocked { bucket_id, reason }) => {
                self.repairs.record_blocked_copy(bucket_id, reason);
            }
            Rpc::Enable { feature } => self.reply("enable", id, async move |this| {
                let Some(feature) = Feature::named(&feature) else { return Rpc::Enabled(None) };
                Rpc::Enabled(this.features.enable_on_node(this.cx.id, feature).await)
            }),
            Rpc::Close { bucket_id, time_ns } => self.reply("close", id, async move |this| {
                let closed = this.reads.close_time_locally(bucket_id, time_ns).await;
                Rpc::Closed(closed.map(|it| (it.newest_ns, it.ends)))
            }),
            Rpc::Coordinate(request) => self.serve_coordinator(id, request),
            Rpc::Hold { .. } => {}
            Rpc::LastBackups(reports) => {
                let database = self.cx.database.clone();
                database.merge_backup_reports(reports);
                let save = async move { database.save_last_backups().await };
                self.cx.spawn_handler("last-backups", peer, save);
            }
            Rpc::Count { bucket_id } => self.reply("count", id, async move |this| {
                Rpc::Counted(this.backups.local_event_count(bucket_id).await.ok())
            }),
            Rpc::Copy { bucket_id, segment, offset, index } => {
                let place = LogPlace { bucket_id, segment, offset, index };
                self.reply("copy", id, async move |this| {
                    let frames = this.backups.local_frames(place).await.ok();
                    Rpc::Copied(frames.map(|it| (it.segment, it.bytes)))
                });
            }
            Rpc::Appended(_)
            | Rpc::Enabled(_)
            | Rpc::Closed(_)
            | Rpc::Coordinated(_)
            | Rpc::Counted(_)
            | Rpc::Copied(_)
            | Rpc::Amended(..)
            | Rpc::Leads { .. }
            | Rpc::Refilled(_)
            | Rpc::Found(_)
            | Rpc::Watermarks(_)
            | Rpc::EntryIs(_)
            | Rpc::Repair(
                RepairCall::Sampled(_) | RepairCall::Salvaged(_) | RepairCall::HistoryIs(_),
            )
            | Rpc::StoredAre(_) => self.peers.calls.deliver_reply(id, content),
            Rpc::Dismissed { reason } => self.handle_refusal(peer, &reason),
            Rpc::Greeting(_) => {} // already handled in `dispatch_loop`
        }
    }

    fn handle_report(&self, peer: NodeId, place: (LinkEpoch, u64), report: NodeReport) {
        let mut terms = BTreeMap::new();
        for ReplicaReport { bucket_id, members, lead, .. } in &report.replicas {
            self.replicas.record_members(*bucket_id, members);
            if let Some(lead) = lead {
                self.replicas.set_leader_hint(*bucket_id, (peer, lead.term));
                terms.insert(*bucket_id, lead.term);
            }
        }
        for bucket_id in 0..self.cx.database.bucket_count() {
            self.replicas.record_leader_claim(bucket_id, peer, terms.get(&bucket_id).copied());
        }
        if report.table_version < self.peers.topology().table.version {
            self.peers.greet(peer);
        }
        self.peers.report_cache.insert(peer, place, self.cx.io.clock().now(), report);
    }

    /// Spawns a task that replies to request `id` with the result of `handler`.
    fn reply<F>(
        self: &Arc<Self>,
        role: &'static str,
        id: CallId,
        handler: impl FnOnce(Arc<Self>) -> F,
    ) where
        F: Future<Output = Rpc> + Send + 'static,
    {
        let (calls, reply) = (Arc::clone(&self.peers.calls), handler(Arc::clone(self)));
        self.cx.spawn_handler(role, id.peer, async move { calls.reply(id, reply.await) });
    }

    fn serve_coordinator(self: &Arc<Self>, id: CallId, request: Bytes) {
        let this = Arc::clone(self);
        self.cx.spawn_handler("coordinate", id.peer, async move {
            let reply = match this.leaders.coordinator() {
                Some(coordinator) => Some(coordinator.handle_request(request).await),
                None => None,
            };
            // A full batch of ordinary events is below this size. A larger reply that has no slot counts as lost, so the
            // caller repeats its request.
            let is_large = reply.as_ref().is_some_and(|it| it.len() > 4 * SMALL_REPLY_BYTES);
            let slots = is_large.then(|| this.reads.read_permits.large_batch_slots(id.peer));
            let slot = slots.and_then(|slots| slots.try_acquire_owned().ok());
            let reply = reply.filter(|_| !is_large || slot.is_some());
            this.peers.calls.reply_with_permit(id, Rpc::Coordinated(reply), slot);
        });
    }
}

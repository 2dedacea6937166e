//! The task of one connection: moves requests and replies between its socket and its session.
//!
//! The task is polled by hand. On each wake-up it handles all finished work and buffered requests before it touches the
//! socket, and it writes before it reads. So a wake-up costs one write, however many replies are ready. Pipelined
//! replies are briefly held back to share a write ([`WriteCoalescer`]). Only read commands use much CPU time: once they have
//! produced a lot of output, the task writes it and yields.
//!
//! The task ends when the client has closed and all requests are answered, when it is killed, when the socket fails,
//! after a final reply (`QUIT`, a protocol error), or when the server stops.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use sierradb_io::{Fut, mutant, site};
use sierradb_net::{AuthState, Connection, IoEvent, ReadMode};
use tokio::sync::futures::OwnedNotified;

use crate::base::clients::Client;
use crate::base::knobs::{READ_AHEAD_BYTES, RECEIVE_TURN_BYTES, ROUNDS_PER_WAKE};
use crate::base::limits::{DRAIN_TIMEOUT, LINGER_TIMEOUT, PREVIEW_MAX_BYTES};
use crate::serve::conn::coalesce::WriteCoalescer;
use crate::serve::conn::lazy_signal::LazySignal;
use crate::serve::memory::uploads::Upload;
use crate::serve::session::Session;
use crate::serve::session::repeats::RepeatTracker;
use crate::serve::shared::Shared;

pub(crate) async fn serve(shared: Arc<Shared>, client: Arc<Client>, connection: Connection) {
    let mut task = ConnectionTask {
        session: Session::new(Arc::clone(&shared), Arc::clone(&client)),
        connection,
        killed: LazySignal::new(client.kill.clone().cancelled_owned()),
        stopping: Some(LazySignal::new(shared.stopping.clone().cancelled_owned())),
        is_at_end: false,
        deadline: None,
        received: 0,
        sent: 0,
        append_bytes: 0,
        upload: Upload::default(),
        is_uploaded: false,
        coalescer: WriteCoalescer::default(),
        freed: None,
        was_refused: false,
        previewed: 0,
        shared,
        client,
    };
    task.sync_decoder_access();
    let ended = std::future::poll_fn(|context| task.poll(context)).await;
    if !mutant!(task.shared.io, subscription_leaked) {
        task.session.end_subscriptions();
    }
    if ended == CloseReason::AfterReply {
        task.linger().await;
    }
    task.record_traffic();
    // A repeat must not overtake an append that is still being prepared on another thread.
    let prepared = std::future::poll_fn(|context| task.session.poll_unanswered_appends(context));
    task.shared.stopping.run_until_cancelled(prepared).await;
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.update_budget(0);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// The client is gone, was killed or timed out, so the socket can be dropped at once.
    Gone,
    /// The server closes the connection after a final reply. The client may still be sending.
    AfterReply,
}

struct ConnectionTask {
    shared: Arc<Shared>,
    client: Arc<Client>,
    connection: Connection,
    session: Session,
    killed: LazySignal,
    /// The shutdown signal; `None` once it has fired.
    stopping: Option<LazySignal>,
    /// Whether the client has closed its sending side.
    is_at_end: bool,
    /// The deadline for draining replies, set once no more requests are accepted.
    deadline: Option<Fut<'static, ()>>,
    /// The bytes received and sent that have already been added to the metrics.
    received: u64,
    sent: u64,
    /// The bytes of this connection's in-flight appends that are currently charged to the node's append budget.
    append_bytes: usize,
    /// The connection's upload slot, which it needs to receive a large request.
    upload: Upload,
    /// Whether the request for which the connection took a large upload slot is complete.
    is_uploaded: bool,
    coalescer: WriteCoalescer,
    /// A future that resolves when some of the node's append budget is freed. Set only while that budget is exhausted.
    freed: Option<Pin<Box<OwnedNotified>>>,
    /// Whether buffered requests may have been left unprocessed because the append budget was exhausted.
    was_refused: bool,
    /// The number of buffered requests that [`Session::claim_ahead`] has seen.
    previewed: usize,
}

impl ConnectionTask {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<CloseReason> {
        if self.poll_signals(context).is_ready() {
            return Poll::Ready(CloseReason::Gone);
        }
        self.session.reset_poll_budget();
        let received = self.received;
        for _ in 0..ROUNDS_PER_WAKE.get() {
            if let Some(repeats) = self.session.repeats()
                && (repeats.is_waiting() || self.connection.decoder().buffered_bytes() > 0)
            {
                repeats.probe(|| self.connection.is_peer_closed());
            }
            while self.drive_session(context) && !self.session.must_yield() {}
            self.end_subscriptions();
            self.update_budget(self.session.append_bytes());
            let unsent = self.connection.outgoing().unsent_reply_bytes();
            if self.coalescer.should_yield(context, unsent, self.append_bytes) {
                return Poll::Pending;
            }
            let was_held_back = self.connection.outgoing().is_over_budget();
            let is_stalled = self.poll_budget(context).is_pending();
            if !is_stalled && std::mem::take(&mut self.was_refused) {
                continue; // budget was freed, perhaps by this task, so no wake-up will follow
            }
            self.finish_upload();
            let is_reading = !self.is_at_end
                && !is_stalled
                && (self.can_start_requests() || self.should_read_ahead())
                && self.may_receive(context);
            let reading = if is_reading { ReadMode::On } else { ReadMode::Off };
            let turn = self.drive_io(context, reading);
            self.record_traffic();
            match turn {
                Poll::Ready(Ok(IoEvent::Received | IoEvent::Drained)) => {}
                Poll::Ready(Ok(IoEvent::Ended)) => {
                    self.is_at_end = true;
                    self.client.closed.cancel();
                    self.session.repeats().into_iter().for_each(RepeatTracker::mark_closed);
                }
                Poll::Ready(Err(_)) => return Poll::Ready(CloseReason::Gone),
                // The output is below its limit again, so loop to resume the replies and requests that were held back.
                Poll::Pending if was_held_back && !self.connection.outgoing().is_over_budget() => {}
                Poll::Pending if self.session.must_yield() => {}
                Poll::Pending => {
                    self.record_backlog();
                    return self.poll_end(context);
                }
            }
            self.end_subscriptions();
            if let Poll::Ready(ended) = self.poll_end(context) {
                return Poll::Ready(ended);
            }
            if self.session.must_yield() || self.received - received >= RECEIVE_TURN_BYTES.get() {
                break;
            }
        }
        self.record_backlog();
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes and reads the socket, and records which appends count as answered.
    fn drive_io(
        &mut self,
        context: &mut Context<'_>,
        reading: ReadMode,
    ) -> Poll<std::io::Result<IoEvent>> {
        let Self { session, connection, .. } = self;
        let is_complete = session.is_idle() && connection.decoder().buffered_bytes() == 0;
        let next_reply = session.next_reply_number();
        let has_replies = connection.outgoing().unsent_reply_bytes() > 0;
        let mut repeats = session.repeats().filter(|it| has_replies && it.has_unanswered());
        if let Some(repeats) = &mut repeats {
            repeats.probe(|| connection.is_peer_closed());
        }
        let turn = pin!(connection.drive_io(reading)).poll(context);
        if let Some(repeats) = repeats.filter(|_| connection.outgoing().unsent_reply_bytes() == 0) {
            repeats.mark_written(next_reply, is_complete);
        }
        turn
    }

    /// Collects finished work and starts buffered requests, without socket I/O. Returns whether it made progress.
    fn drive_session(&mut self, context: &mut Context<'_>) -> bool {
        let moved = self.session.poll(context, self.connection.outgoing());
        self.start_requests() || moved
    }

    fn start_requests(&mut self) -> bool {
        // Check the node's append budget once per call, not per request. All connections contend on that counter, and
        // this connection's usage is only added to it after the whole batch.
        if self.shared.budget.is_exhausted() {
            self.was_refused = true;
            self.shared.io.mark(site!("appends.exhausted"));
            return false;
        }
        self.sync_decoder_access(); // a deferred request may have changed the login state
        let mut now = None;
        while self.session.can_accept() && !self.connection.outgoing().is_over_budget() {
            let next = self.connection.decoder().next();
            if let Ok(None) = next {
                break;
            }
            let now = *now.get_or_insert_with(|| {
                // Reset the idle time before the request runs, because `CLIENT INFO` reports the idle time.
                let now = self.shared.io.clock().now();
                self.client.record_activity(now);
                now
            });
            match next {
                Ok(Some(request)) => self.session.accept_request(&request, now),
                Ok(None) => break,
                Err(error) => self.session.handle_protocol_error(error, now),
            }
            self.sync_decoder_access();
            self.previewed = self.previewed.saturating_sub(1);
        }
        if self.previewed == 0 && self.session.awaits_ordered_append() {
            self.preview_requests();
        }
        if now.is_some() {
            self.upload.stop_waiting();
            self.is_uploaded = self.upload.is_large();
        }
        now.is_some()
    }

    /// Shows the session the buffered requests, without consuming them.
    fn preview_requests(&mut self) {
        let decoder = self.connection.decoder();
        if decoder.buffered_bytes() <= PREVIEW_MAX_BYTES {
            let mut copy = decoder.clone();
            while let Ok(Some(request)) = copy.next() {
                self.session.claim_ahead(&request);
                self.previewed += 1;
            }
        }
    }

    fn can_start_requests(&self) -> bool {
        self.session.can_accept() && !self.shared.budget.is_exhausted()
    }

    /// Returns whether to keep reading although no request can start now. A request may be queued behind a command that
    /// blocks forever, and only reading the socket detects a disconnect.
    fn should_read_ahead(&mut self) -> bool {
        !self.session.is_closing()
            && self.connection.decoder().buffered_bytes() < READ_AHEAD_BYTES.get()
    }

    /// Passes on the slot of a complete large request, once that request holds no memory outside the other budgets.
    fn finish_upload(&mut self) {
        if !self.is_uploaded {
            return;
        }
        if self.session.can_accept() && !self.connection.outgoing().is_over_budget() {
            (self.upload, self.is_uploaded) = (Upload::default(), false);
        }
        // Reading replies counts as progress, and waiting for the disk is not the client's fault.
        let is_uploading = self.is_uploaded && self.append_bytes == 0;
        self.client.set_received_bytes(self.received + self.sent, is_uploading);
    }

    /// Returns whether there is memory for the incoming request. If not, `context` is woken once there is.
    fn may_receive(&mut self, context: &mut Context<'_>) -> bool {
        if self.is_uploaded {
            return true; // the connection still has its slot
        }
        let is_due = self.session.can_accept();
        let decoder = self.connection.decoder();
        // Count the bytes that are still missing from the next request only if the session can start that request.
        // Otherwise the connection buffers at most `READ_AHEAD_BYTES`, so it needs no more memory.
        let bytes = decoder.buffered_bytes() + if is_due { decoder.missing_bytes() } else { 0 };
        let had_place = self.upload.has_slot();
        let place = self.upload.poll(&self.shared.io, &self.shared.uploads, bytes, context);
        if had_place || self.upload.has_slot() {
            // A client that waits for a larger slot has not stalled.
            self.client
                .set_received_bytes(self.received, self.upload.has_slot() && place.is_ready());
        }
        place.is_ready()
    }

    /// Returns `Ready` if the node's append budget has room. Otherwise `context` is woken once it does.
    fn poll_budget(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.shared.budget.is_exhausted() {
            self.freed = None;
            return Poll::Ready(());
        }
        let budget = &self.shared.budget;
        let freed = self.freed.get_or_insert_with(|| Box::pin(budget.wait_for_release()));
        if freed.as_mut().poll(context).is_ready() || !budget.is_exhausted() {
            self.freed = None;
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn update_budget(&mut self, append_bytes: usize) {
        self.shared.budget.update_usage(self.append_bytes, append_bytes);
        self.append_bytes = append_bytes;
    }

    /// Returns `Ready` if the connection was killed or its drain deadline has passed. Starts draining when the server
    /// stops.
    fn poll_signals(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.killed.poll(context).is_ready() {
            return Poll::Ready(());
        }
        if let Some(stopping) = &mut self.stopping
            && stopping.poll(context).is_ready()
        {
            self.stopping = None;
            self.session.stop();
            self.set_drain_deadline();
        }
        match &mut self.deadline {
            Some(deadline) => deadline.as_mut().poll(context),
            None => Poll::Pending,
        }
    }

    /// Ends all of the connection's subscriptions, even newly started ones, after the client has closed its sending
    /// side, sent `QUIT` or caused a protocol error. A server shutdown does not end them here, so that they can send
    /// their final message.
    fn end_subscriptions(&mut self) {
        let is_last_answer = self.session.is_closing() && self.stopping.is_some();
        if mutant!(self.shared.io, subscription_leaked) {
            return;
        }
        if self.is_at_end || is_last_answer {
            self.session.end_subscriptions();
            self.set_drain_deadline();
        }
    }

    fn set_drain_deadline(&mut self) {
        if self.deadline.is_none() {
            let io = self.shared.io.clone();
            self.deadline = Some(Box::pin(async move { io.sleep(DRAIN_TIMEOUT).await }));
        }
    }

    /// Returns `Ready` once no more requests will come and all replies are sent, or the drain deadline has passed.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<CloseReason> {
        // Poll the deadline again: if it was set during this wake-up, its timer is not registered yet.
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(CloseReason::Gone);
        }
        let is_last = self.session.is_closing() || (self.is_at_end && self.can_start_requests());
        if !is_last || !self.session.is_idle() || !self.session.subscriptions_ended(context) {
            return Poll::Pending;
        }
        let is_flushed = self.connection.is_flushed();
        let outgoing = self.connection.outgoing();
        if !is_flushed || !outgoing.is_empty() || outgoing.waiting_push_bytes() > 0 {
            return Poll::Pending;
        }
        let ended =
            if self.session.is_closing() { CloseReason::AfterReply } else { CloseReason::Gone };
        Poll::Ready(ended)
    }

    fn sync_decoder_access(&mut self) {
        let is_authenticated = self.session.is_authenticated();
        let access = if is_authenticated { AuthState::Granted } else { AuthState::BeforeAuth };
        self.connection.decoder().set_auth_state(access);
    }

    fn record_backlog(&mut self) {
        let unsent = self.connection.outgoing().unsent_reply_bytes();
        self.client.set_buffered_bytes(self.connection.decoder().buffered_bytes(), unsent);
    }

    fn record_traffic(&mut self) {
        let (received, sent) = (self.connection.received_bytes(), self.connection.sent_bytes());
        if received > self.received {
            self.shared.metrics.input_bytes.add(received - self.received);
        }
        if sent > self.sent {
            self.shared.metrics.output_bytes.add(sent - self.sent);
            self.client.set_sent_bytes(sent);
        }
        (self.received, self.sent) = (received, sent);
    }

    /// Shuts down the write side and briefly discards input. Closing a socket with unread bytes resets the connection,
    /// and the client could miss the final reply.
    async fn linger(&mut self) {
        let io = self.shared.io.clone();
        let connection = &mut self.connection;
        let read_on = async {
            if connection.shutdown().await.is_err() {
                return;
            }
            while let Ok(IoEvent::Received) = connection.drive_io(ReadMode::On).await {
                connection.decoder().clear();
            }
        };
        if io.timeout(LINGER_TIMEOUT, read_on).await.is_none() {
            // A client that is still sending gets a reset, which is acceptable.
            io.mark(site!("server.linger_timed_out"));
        }
    }
}

//! Drives the requests of one connection from parsing to their replies.
//!
//! A request is parsed, checked against the login and the connection mode, and started as soon as [`ReplyQueue`] admits it.
//! While a request waits for admission, no further request is accepted. The connection task polls the session, which
//! encodes finished replies into the output buffer.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use sierradb::internal::Arrival;
use sierradb_io::{Fut, Mono, TaskName, mutant};
use sierradb_net::{OutputBuffer, ProtocolError};
use sierradb_protocol::command::{
    AppendEvent, ClientCommand, Command, LibraryAttribute, Properties, Spec, table,
};
use sierradb_protocol::{
    DEFAULT_USER, ErrorCode, ExpectedVersion, ParseError, Refusal, Request, StreamId, Word,
};

use crate::base::clients::Client;
use crate::base::compute::offload_blocking;
use crate::base::debug::json_line::JsonLine;
use crate::base::ids::IdGenerator;
use crate::base::knobs::LONG_REQUEST_WORDS;
use crate::base::metrics::{OutcomeBatch, RequestOutcome, RequestStatus};
use crate::base::slow_log::RequestSummary;
use crate::serve::handler::{self, Caller, Suspects, Target};
use crate::serve::memory::requests::refuse_oversized;
use crate::serve::pubsub::push_format::pubsub_dialect;
use crate::serve::session::repeats::{Admission, RepeatTracker};
use crate::serve::session::reply_queue::{DataAccess, ReplyQueue, RequestInfo, Work};
use crate::serve::session::request_log::{self, RequestLogger};
use crate::serve::session::state::{AppendOrder, ReplyMode, SessionState};
use crate::serve::session::stream_use::StreamUse;
use crate::serve::session::{PendingSubscription, Reply, ReplyFormat};
use crate::serve::shared::Shared;
use crate::serve::subscription::handle::Subscription;
use crate::serve::subscription::registry::Subscriptions;
use crate::serve::subscription::task::run_subscription;
use crate::services::users::permissions;

pub(crate) struct Session {
    shared: Arc<Shared>,
    client: Arc<Client>,
    state: SessionState,
    ids: IdGenerator,
    /// The cached arrival time of the last append.
    arrival: Option<Arrival>,
    replies: ReplyQueue,
    subscriptions: Subscriptions,
    /// A request that cannot start until another thread has parsed it or hashed its password.
    offloaded: Option<OffloadedRequest>,
    /// A request with suspicious arguments, which are looked up once all earlier requests have finished.
    screened: Option<ScreenedRequest>,
    /// A parsed request that must wait for earlier requests to finish.
    waiting: Option<WaitingRequest>,
    /// The lookup that decides whether the append in `waiting` is a repeat.
    repeat_check: Option<Fut<'static, ()>>,
    /// Set once the client has named its library.
    repeats: Option<Box<RepeatTracker>>,
    /// Whether exclusive work, such as creating a subscription or changing users, is blocking later requests.
    is_exclusive: bool,
    /// Whether the connection is closing and accepts no further requests.
    is_closing: bool,
    /// The position in the reply queue of the latest long-lived request: a subscription, blocking read or transaction.
    /// The client's [`long_lived_users`](crate::base::clients::ClientAttributes::long_lived_users) set, which names the users who started such
    /// requests, is not cleared before this request is answered. `None` once that set is cleared.
    last_long_lived: Option<u64>,
    /// The most recently started command.
    last_command: Option<&'static Spec>,
    /// The request log for debug bundles, if enabled.
    request_log: Option<RequestLogger>,
}

struct OffloadedRequest {
    command: Fut<'static, Result<Command, ParseError>>,
    name: Bytes,
    received: Mono,
}

struct ScreenedRequest {
    command: Command,
    verdict: Fut<'static, Result<(), Refusal>>,
    received: Mono,
}

struct WaitingRequest {
    command: Command,
    target: Target,
    streams: Option<StreamUse>,
}

impl Session {
    pub(crate) fn new(shared: Arc<Shared>, client: Arc<Client>) -> Self {
        let state = SessionState::new(&shared, &client);
        client.with_attributes(|named| {
            (named.resp, named.user) = (state.dialect.version(), DEFAULT_USER.to_owned())
        });
        Self {
            ids: IdGenerator::new(&shared.io, client.id),
            arrival: None,
            subscriptions: Subscriptions::new(state.dialect, client.kill.clone()),
            replies: ReplyQueue::default(),
            offloaded: None,
            screened: None,
            waiting: None,
            repeat_check: None,
            repeats: None,
            is_exclusive: false,
            is_closing: false,
            last_long_lived: None,
            last_command: None,
            request_log: shared.debug.ops.clone().map(|log| RequestLogger::new(log, client.id)),
            shared,
            client,
            state,
        }
    }

    /// Ends all subscriptions without a final frame, because the client is no longer reading.
    pub(crate) fn end_subscriptions(&mut self) {
        self.subscriptions.end_all();
    }

    /// If this returns false, `context` is woken when the next subscription ends.
    pub(crate) fn subscriptions_ended(&mut self, context: &Context<'_>) -> bool {
        self.subscriptions.push_context().register_end_waker(context); // register first, to avoid a lost wake-up
        self.subscriptions.count() == 0
    }

    /// Whether a further request may be given to [`Session::accept_request`].
    pub(crate) fn can_accept(&self) -> bool {
        let is_open = !self.is_closing && !self.is_exclusive;
        is_open && !self.has_unstarted_request() && self.replies.can_start(DataAccess::Nothing)
    }

    /// Whether the connection is to be closed once everything is answered.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(crate) fn is_idle(&self) -> bool {
        !self.has_unstarted_request() && self.replies.is_empty()
    }

    fn has_unstarted_request(&self) -> bool {
        self.offloaded.is_some() || self.screened.is_some() || self.waiting.is_some()
    }

    pub(crate) fn repeats(&mut self) -> Option<&mut RepeatTracker> {
        self.repeats.as_deref_mut()
    }

    /// The number of the first request whose reply is not in the output buffer yet.
    pub(crate) fn next_reply_number(&self) -> u64 {
        self.replies.first
    }

    /// After the connection has ended, finishes the large appends that the client's library may repeat.
    pub(crate) fn poll_unanswered_appends(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.repeats.as_ref().is_some_and(|it| it.has_unanswered()) {
            return Poll::Ready(());
        }
        self.replies.reset_poll_budget();
        self.replies.poll_reads(context);
        if self.replies.must_yield() {
            context.waker().wake_by_ref();
        }
        match self.replies.pending_work().any(|work| matches!(work, Work::LargeAppend { .. })) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    /// Resets the count of bytes read since the last yield. Called each time the connection task is polled.
    pub(crate) fn reset_poll_budget(&mut self) {
        self.replies.reset_poll_budget();
    }

    /// Whether the task has reached its limit on bytes read in one poll. It must then wake itself.
    pub(crate) fn must_yield(&self) -> bool {
        self.replies.must_yield()
    }

    pub(crate) fn append_bytes(&self) -> usize {
        self.replies.append_bytes()
    }

    /// Returns whether the client is logged in. Before login, a smaller request size limit applies.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.state.user.is_some()
    }

    /// Begins shutdown: accepts no further requests, drops those that have not started, and ends subscriptions with a
    /// final frame. In-flight requests are still answered.
    pub(crate) fn stop(&mut self) {
        self.is_closing = true;
        (self.offloaded, self.screened, self.waiting) = (None, None, None);
        self.subscriptions.end_gracefully();
    }

    /// Accepts one request. A long request is parsed on another thread.
    pub(crate) fn accept_request(&mut self, request: &Request<'_>, now: Mono) {
        let name = request.words().next().map(Word::as_bytes).unwrap_or_default();
        if let Some(refusal) = refuse_oversized(request, self.shared.config.memory_limit_bytes) {
            return self.reject(error_reply(&refusal), table::find(name), now);
        }
        let rule = self.shared.database.key_rule();
        if request.len() < LONG_REQUEST_WORDS.get() {
            return self.handle_parsed(Command::parse(request, rule), name, now);
        }
        let (io, name, request) =
            (self.shared.io.clone(), Bytes::copy_from_slice(name), request.kept());
        let command = async move {
            offload_blocking(&io, move || Command::parse(&request.request(), rule)).await
        };
        self.offloaded = Some(OffloadedRequest { command: Box::pin(command), name, received: now });
    }

    /// Whether an append waits for the previous one because of `CLIENT ORDERED`.
    pub(crate) fn awaits_ordered_append(&self) -> bool {
        self.state.append_order == AppendOrder::On
            && self.waiting.is_some()
            && !self.replies.has_only_planned_appends()
    }

    /// Claims the ids of the streams that a later request will create under its own key. Otherwise each ordered append
    /// would wait for the sync of the previous one's claim.
    pub(crate) fn claim_ahead(&self, request: &Request<'_>) {
        let (database, user) = (&self.shared.database, self.state.user.as_deref());
        let command = (request.len() < LONG_REQUEST_WORDS.get())
            .then(|| Command::parse(request, database.key_rule()));
        let Some((Ok(command), user)) = command.zip(user) else { return };
        let Target::Append(key, _) = handler::resolve_target(&self.shared, &command) else {
            return;
        };
        if key.is_implied() || permissions::check(user, &command).is_err() {
            return;
        }
        let claim = |event: &AppendEvent| {
            if event.expected_version == ExpectedVersion::Empty {
                database.local().claim_ahead(key.partition_key(), &event.stream_id);
            }
        };
        match &command {
            Command::EAppend(it) => claim(&it.event),
            Command::EMAppend(it) => it.events.iter().for_each(claim),
            Command::EWrite(it) if !it.is_copy => it.events.iter().for_each(|it| claim(&it.event)),
            _ => {}
        }
    }

    /// Resumes the request in `offloaded` once another thread has parsed it or hashed its password. Returns whether it was
    /// resumed.
    fn poll_offloaded(&mut self, context: &mut Context<'_>) -> bool {
        let Some(unread) = &mut self.offloaded else { return false };
        let Poll::Ready(command) = unread.command.as_mut().poll(context) else { return false };
        if let Some(OffloadedRequest { name, received, .. }) = self.offloaded.take() {
            self.handle_parsed(command, &name, received);
        }
        true
    }

    /// Resumes the request in `screened` once its arguments are looked up. Returns whether it was resumed.
    fn poll_screened(&mut self, context: &mut Context<'_>) -> bool {
        let Some(request) = self.screened.as_mut().filter(|_| self.replies.is_empty()) else {
            return false;
        };
        let Poll::Ready(verdict) = request.verdict.as_mut().poll(context) else { return false };
        if let Some(ScreenedRequest { command, received, .. }) = self.screened.take() {
            // The user may have lost a permission during the lookup.
            match self.check_allowed(&command).or(verdict.err()) {
                Some(refusal) => self.reject(error_reply(&refusal), Some(command.spec()), received),
                None => self.admit(command, received),
            }
        }
        true
    }

    /// Rejects, queues or admits a request after parsing. `name` is its first word.
    fn handle_parsed(&mut self, command: Result<Command, ParseError>, name: &[u8], now: Mono) {
        // This precedes the permission check, because libraries ignore a refusal of the command.
        if let Ok(Command::Client(ClientCommand::SetInfo { attribute, value })) = &command
            && *attribute == LibraryAttribute::Name
            && !self.shared.config.require_event_id
        {
            let track = || Box::new(RepeatTracker::new(&self.shared, &self.client, value, now));
            self.repeats.get_or_insert_with(track);
        }
        match command {
            Ok(command) => match self.check_allowed(&command) {
                Some(refusal) => {
                    let spec = command.spec();
                    let is_open = self.state.multi.is_some() || self.state.is_multi_refused;
                    let error = match spec.name == "EXEC" && is_open {
                        true => exec_aborted(format!("{} {refusal}", refusal.code())),
                        false => error_reply(&refusal),
                    };
                    self.reject(error, Some(spec), now);
                }
                None => match Suspects::of(&command) {
                    Some(suspects) => {
                        let verdict = Box::pin(suspects.verify(Arc::clone(&self.shared)));
                        self.screened = Some(ScreenedRequest { command, verdict, received: now });
                    }
                    None => self.admit(command, now),
                },
            },
            Err(error) => {
                let (code, text) = self.parse_error_reply(&error, name);
                let spec = table::find(name);
                let error = match spec {
                    Some(spec) if spec.name == "EXEC" => exec_aborted(text),
                    _ => (code, text),
                };
                self.reject(error, spec, now);
            }
        }
    }

    /// Starts or queues a valid request that its user may send.
    #[inline]
    fn admit(&mut self, command: Command, now: Mono) {
        // A login is allowed after a refused `MULTI`, because its absence may be the cause.
        if self.state.is_multi_refused
            && !Properties::of(&command).skips_queue
            && !command.spec().runs_before_login()
        {
            self.reject(error_reply(&Refusal::AfterRefusedMulti), Some(command.spec()), now);
        } else if self.state.multi.is_some() && !Properties::of(&command).skips_queue {
            self.queue_for_exec(command, now);
        } else {
            self.start_or_defer(command, now);
        }
    }

    /// Starts a request, or stores it in `waiting` if earlier requests must finish first.
    fn start_or_defer(&mut self, command: Command, now: Mono) {
        let target = match command {
            Command::Exec => handler::transaction::take_exec_target(&mut self.state),
            _ => handler::resolve_target(&self.shared, &command),
        };
        let streams = StreamUse::of(&self.shared.database, &command, &target);
        if self.can_start(&target, streams.as_ref()) {
            self.start_request(command, target, streams, now);
        } else {
            self.waiting = Some(WaitingRequest { command, target, streams });
        }
    }

    fn can_start(&self, target: &Target, streams: Option<&StreamUse>) -> bool {
        self.replies.can_start(target.data_access())
            && !streams.is_some_and(|it| self.replies.has_rival(it))
            && (self.state.append_order != AppendOrder::On
                || !target.is_append()
                || self.replies.has_only_planned_appends())
    }

    fn queue_for_exec(&mut self, command: Command, now: Mono) {
        let spec = command.spec();
        let line = self.request_log.is_some().then(|| {
            request_log::request_line(&command, &Target::Nothing, self.shared.database.key_rule())
        });
        let queued = self.state.multi.as_mut().map_or(Ok(()), |multi| multi.queue(command));
        match queued {
            Ok(()) => {
                let ticket = self.request_info(Some(spec), now);
                if let Some(line) = line {
                    self.log_request(|| line, now);
                }
                self.replies.push(ticket, Work::Done(Reply::Queued));
            }
            Err(refusal) => self.reject(error_reply(&refusal), Some(spec), now),
        }
    }

    /// Replies to malformed RESP input, and marks the connection as closing.
    pub(crate) fn handle_protocol_error(&mut self, error: ProtocolError, now: Mono) {
        self.is_closing = true;
        if let Some(text) = error.reply() {
            let ticket = RequestInfo { is_muted: false, ..self.request_info(None, now) };
            self.log_request(|| request_log::rejection_line(None), now);
            self.replies.push(ticket, Work::Done(Reply::Rejected(ErrorCode::Err, text)));
        }
    }

    /// Returns the reply to a parse error. Before login, most argument errors are replaced by `NOAUTH`.
    fn parse_error_reply(&self, error: &ParseError, name: &[u8]) -> (ErrorCode, String) {
        let is_open =
            matches!(error, ParseError::UnknownCommand { .. } | ParseError::WrongArity { .. })
                || table::find(name).is_some_and(|spec| spec.runs_before_login());
        if self.is_authenticated() || is_open {
            return (error.code(), error.to_string());
        }
        error_reply(&self.shared.users.explain(Refusal::NotLoggedIn))
    }

    fn check_allowed(&mut self, command: &Command) -> Option<Refusal> {
        let spec = command.spec();
        // Record the user of a long-lived request before checking its permissions. A concurrent ACL change then either
        // finds this connection in order to close it, or is visible to the permission check below.
        if Properties::of(command).lasts && self.is_authenticated() {
            self.last_long_lived = Some(self.replies.next_slot_number());
            self.client.with_attributes(|named| {
                named.long_lived_users.insert(named.user.clone());
                named.has_subscribed |= !matches!(command, Command::Multi);
            });
        } else if self.state.multi.is_some() {
            // Keep the transaction's user in `long_lived_users` until this request is answered, so that an ACL change can still
            // close the connection. An `EXEC` may wait behind other requests, and does not recheck the permissions of
            // its queued commands.
            self.last_long_lived = Some(self.replies.next_slot_number());
        }
        self.refresh_user();
        let (Shared { io, denials, users, .. }, standing) = (&*self.shared, self.state.standing);
        let check =
            |user| permissions::check(user, command).and_then(|()| standing.check(user, command));
        match self.state.user.as_deref().map(check) {
            None if !spec.runs_before_login() => return Some(users.explain(Refusal::NotLoggedIn)),
            Some(Err(refusal)) => {
                self.last_command = Some(spec);
                self.client.record_command(spec.name);
                denials.record_request(io, &self.client, spec, &refusal);
                return Some(refusal);
            }
            None | Some(Ok(())) => {}
        }
        let is_subscriber = self.state.is_subscriber(&mut self.subscriptions);
        if is_subscriber && !spec.runs_in_subscriber_mode() {
            return Some(Refusal::SubscriberMode { command: spec.name });
        }
        None
    }

    /// Clears the set of users with long-lived requests (`long_lived_users`) once the connection has no subscription, blocking
    /// read or transaction left. From then on, reducing those users' permissions does not close the connection.
    fn clear_long_lived_users(&mut self) {
        if self.last_long_lived.is_some_and(|number| self.replies.is_answered(number))
            && self.state.multi.is_none()
            && !self.subscriptions.has_open()
        {
            self.last_long_lived = None;
            self.client.with_attributes(|named| named.long_lived_users.clear());
        }
    }

    /// Reloads the connection's user if the user table has changed. Closes the connection if its user was deleted, or
    /// has lost permissions during a subscription or transaction. An ACL change closes the other affected connections
    /// directly, but relies on this check for the connection that sent it.
    fn refresh_user(&mut self) {
        let users = &self.shared.users;
        let generation = users.generation();
        if generation == self.state.generation || mutant!(self.shared.io, rights_of_login_kept) {
            return;
        }
        self.state.generation = generation;
        let Some(before) = self.state.user.take() else { return };
        self.state.user = users.get(before.name.as_bytes());
        let lives_on = self.state.multi.is_some() || self.subscriptions.count() > 0;
        self.is_closing |=
            self.state.user.as_ref().is_none_or(|now| lives_on && !now.has_permissions_of(&before));
    }

    fn reject(
        &mut self,
        (code, text): (ErrorCode, String),
        command: Option<&'static Spec>,
        now: Mono,
    ) {
        if command.is_some_and(|spec| matches!(spec.name, "EXEC" | "DISCARD")) {
            // End the transaction even though `EXEC` or `DISCARD` was rejected, because the client considers it ended.
            // Otherwise the next append would be queued and never stored.
            (self.state.multi, self.state.is_multi_refused) = (None, false);
        } else if let Some(multi) = &mut self.state.multi {
            multi.abort(Refusal::Discarded);
        } else if command.is_some_and(|spec| spec.name == "MULTI") {
            self.state.is_multi_refused = true;
        }
        let ticket = self.request_info(command, now);
        self.log_request(|| request_log::rejection_line(command), now);
        self.replies.push(ticket, Work::Done(Reply::Rejected(code, text)));
    }

    fn log_request(&mut self, request: impl FnOnce() -> JsonLine, now: Mono) {
        if let Some(journal) = &mut self.request_log {
            journal.record_request(request(), now);
        }
    }

    fn request_info(&mut self, command: Option<&'static Spec>, started: Mono) -> RequestInfo {
        let (is_muted, dialect) = (self.state.take_muted(), self.state.dialect);
        RequestInfo {
            command,
            started,
            dialect,
            is_muted,
            may_block: false,
            stream_id: None,
            streams: None,
        }
    }

    /// Starts the waiting request once it is admitted, or rejects it if its user has lost the permission. Returns
    /// whether either happened.
    fn resume_waiting(&mut self, now: Mono) -> bool {
        let can_start = self.repeat_check.is_none()
            && self
                .waiting
                .as_ref()
                .is_some_and(|it| self.can_start(&it.target, it.streams.as_ref()));
        let Some(waiting) = self.waiting.take_if(|_| can_start) else { return false };
        let is_outdated = self.shared.users.generation() != self.state.generation;
        match is_outdated.then(|| self.check_allowed(&waiting.command)).flatten() {
            Some(refusal) => self.reject(error_reply(&refusal), Some(waiting.command.spec()), now),
            None => self.start_request(waiting.command, waiting.target, waiting.streams, now),
        }
        true
    }

    /// Starts a request that does not conflict with those in flight.
    fn start_request(
        &mut self,
        mut command: Command,
        mut target: Target,
        streams: Option<StreamUse>,
        now: Mono,
    ) {
        #[cfg(feature = "recompute")]
        self.shared.io.recompute(|_| {
            self.state.check_invariants(&self.shared, &command);
            self.replies.check_invariants();
        });
        if self.state.append_order == AppendOrder::Stopped && target.is_append() {
            target = Target::Refused(Refusal::EarlierError);
        }
        let slot = self.replies.next_slot_number();
        // A client that has turned replies off does not miss them.
        if let (Some(repeats), Some(user)) = (&mut self.repeats, &self.state.user)
            && target.is_append()
            && self.state.replies == ReplyMode::On
        {
            match repeats.admit(&user.name, (&mut command, &mut target), &mut self.ids, slot, now) {
                Admission::Start => {}
                Admission::Refuse(refusal) => target = Target::Refused(refusal),
                Admission::After(check) => {
                    self.repeat_check = Some(check);
                    self.waiting = Some(WaitingRequest { command, target, streams });
                    return;
                }
            }
        }
        let properties = Properties::of(&command);
        if let Some(auth) = properties.login
            && let Some(hashed) = self.shared.users.prepare_login(&self.client, auth)
        {
            let command = Box::pin(async move {
                hashed.await;
                Ok(command)
            });
            self.offloaded = Some(OffloadedRequest { command, name: Bytes::new(), received: now });
            return;
        }
        let spec = command.spec();
        let mut before = self.request_info(Some(spec), now);
        before.stream_id = properties.stream_id.cloned();
        before.may_block = properties.may_block;
        if let Some(journal) = &mut self.request_log {
            let rule = self.shared.database.key_rule();
            journal.record_request(request_log::request_line(&command, &target, rule), now);
        }
        let sets_replies = matches!(command, Command::Client(ClientCommand::Reply(_)));
        let replies_before = self.state.replies;
        let mut caller = Caller {
            shared: &self.shared,
            client: &self.client,
            state: &mut self.state,
            ids: &mut self.ids,
            subscriptions: &mut self.subscriptions,
            now,
            arrival: &mut self.arrival,
            must_close: false,
        };
        if self.last_command.is_none_or(|ran| !std::ptr::eq(ran, spec)) {
            self.last_command = Some(spec);
            caller.client.record_command(spec.name);
        }
        let work = handler::run(&mut caller, command, target);
        self.is_closing |= caller.must_close;
        if let Some(repeats) = &mut self.repeats {
            repeats.record_ids(&mut self.ids, slot);
        }
        if self.client.subscription_count() > 0 {
            self.client.set_subscriptions(self.subscriptions.counts_by_kind());
        }
        self.is_exclusive |= matches!(work, Work::Exclusive { .. });
        // The reply to `HELLO` uses the new protocol version, and the reply to `CLIENT REPLY` follows the new reply
        // mode.
        let is_muted = if self.state.replies == replies_before && !sets_replies {
            before.is_muted
        } else {
            self.state.replies != ReplyMode::On
        };
        let dialect = match spec.group {
            "pubsub" => pubsub_dialect(self.state.dialect),
            _ => self.state.dialect,
        };
        self.replies.push(RequestInfo { dialect, is_muted, streams, ..before }, work);
    }

    /// Polls the in-flight requests and writes the replies that are ready. Returns whether any progress was made.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, out: &mut OutputBuffer) -> bool {
        let has_taken = self.poll_offloaded(context) | self.poll_screened(context);
        self.repeat_check.take_if(|check| check.as_mut().poll(context).is_ready());
        self.replies.poll_reads(context);
        let first = self.replies.pop_ready(context, |it| it.repeat(Arc::clone(&self.shared)));
        if first.is_none() && self.waiting.is_none() {
            self.clear_long_lived_users(); // a subscription can end without a request
            return has_taken;
        }
        let now = self.shared.io.clock().now();
        let has_replied = first.is_some();
        if let Some(first) = first {
            self.write_replies(first, context, out, now);
            self.clear_long_lived_users();
        }
        self.resume_waiting(now) || has_replied || has_taken
    }

    /// Writes `first` and the finished replies that follow it, until the output buffer is full.
    fn write_replies(
        &mut self,
        first: (RequestInfo, Reply),
        context: &mut Context<'_>,
        out: &mut OutputBuffer,
        now: Mono,
    ) {
        let mut tally = OutcomeBatch::new(now);
        let mut replies = out.replies();
        let mut due = Some(first);
        let mut subscribed = Vec::new();
        while let Some((ticket, mut reply)) = due {
            let RequestInfo { command, started, dialect, is_muted, may_block, stream_id, .. } =
                ticket;
            let outcome = RequestOutcome { command, started, status: reply.status() };
            if self.state.append_order == AppendOrder::On
                && !matches!(outcome.status, RequestStatus::Succeeded)
            {
                self.state.append_order = AppendOrder::Stopped;
            }
            self.record_metrics(&mut tally, outcome, &reply);
            if let Some(journal) = &mut self.request_log {
                journal.record_reply(&reply, dialect, now);
            }
            if self.shared.settings.is_slow_or_spike(now.0.saturating_sub(started.0))
                && let Some(command) = command.filter(|_| !may_block)
            {
                self.record_if_slow(command, stream_id, reply.status(), started, now);
            }
            let is_lost =
                mutant!(self.shared.io, refusal_lost) && matches!(reply, Reply::Failed(..));
            // As in Redis, the confirmations of `SUBSCRIBE` and `UNSUBSCRIBE` count as push frames, so they are never
            // suppressed.
            if (!is_muted || matches!(reply, Reply::PubSub(..))) && !is_lost {
                reply.write(replies.encoder(dialect));
            }
            if std::mem::take(&mut self.is_exclusive) {
                self.refresh_user();
                // A subscription may belong to an earlier login, which `refresh_user` does not check.
                self.is_closing |=
                    self.client.with_attributes(|it| std::mem::take(&mut it.has_revoked_itself))
                        && self.subscriptions.count() > 0;
            }
            match reply {
                // Drop a suppressed reply's memory leases now. Leases passed to `hold_lease` are released only by a socket
                // write, and this reply causes none.
                Reply::Leased(_) if is_muted => {}
                Reply::Leased(long) => {
                    long.leases.into_iter().for_each(|it| replies.hold_lease(it))
                }
                Reply::Subscribed(prepared) => {
                    subscribed.push(*prepared);
                    break;
                }
                Reply::PubSub(_, mut prepared) => {
                    subscribed.append(&mut prepared);
                    break;
                }
                _ => {}
            }
            if replies.is_over_budget() {
                break;
            }
            due = self.replies.pop_ready(context, |it| it.repeat(Arc::clone(&self.shared)));
        }
        drop(replies);
        tally.flush(&self.shared.metrics);
        for prepared in subscribed {
            self.subscribe(prepared, out);
        }
    }

    /// Records a request in the metrics. Queued commands are recorded when their `EXEC` finishes.
    fn record_metrics(&self, tally: &mut OutcomeBatch, outcome: RequestOutcome, reply: &Reply) {
        match reply {
            Reply::Queued => return,
            Reply::Executed(_, parts) => parts.iter().for_each(|part| {
                let status = match &part.answer {
                    ReplyFormat::Ready(reply) => reply.status(),
                    _ => RequestStatus::Succeeded,
                };
                let command = Some(part.command);
                tally.add(&self.shared.metrics, RequestOutcome { command, status, ..outcome });
            }),
            _ => {}
        }
        tally.add(&self.shared.metrics, outcome);
    }

    fn record_if_slow(
        &self,
        command: &'static Spec,
        stream_id: Option<StreamId>,
        ended: RequestStatus,
        started: Mono,
        now: Mono,
    ) {
        let Shared { settings, slow_log, io, .. } = &*self.shared;
        let took = now.since(started);
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        if settings.is_slow(took_ns) {
            let error = match ended {
                RequestStatus::Succeeded => None,
                RequestStatus::Failed(code) | RequestStatus::Rejected(code) => Some(code),
            };
            let request =
                RequestSummary { command: command.name, stream_id: stream_id.as_ref(), error };
            let at_ns = io.clock().wall_ns();
            slow_log.record(&self.client, request, at_ns, took_ns / 1_000, settings.slowlog_len());
        }
        if settings.is_spike(took_ns) {
            slow_log.record_spike(io.clock().wall_ns() / 1_000_000_000, took_ns / 1_000_000);
        }
    }

    /// Starts the task of a subscription. Its frames follow the reply that contains its id.
    fn subscribe(&mut self, prepared: PendingSubscription, out: &OutputBuffer) {
        let PendingSubscription { id, sources, search, window, form, memory } = prepared;
        let lane = Arc::clone(self.subscriptions.push_context());
        let sender = out.push_sender();
        let subscription = Arc::new(Subscription::new(id, form, window, lane, sender));
        if self.is_closing {
            subscription.ends.cancel(); // shutdown began while the subscription was being created
        }
        self.subscriptions.register(Arc::clone(&subscription));
        if subscription.form.channel().is_some() {
            self.shared.pubsub.register(Arc::clone(&subscription));
        }
        let counts = self.subscriptions.counts_by_kind();
        self.client.set_subscriptions(counts);
        let count = u64::try_from(counts.total()).unwrap_or(u64::MAX);
        let name = TaskName { role: "subscription", key: self.client.id };
        let (shared, client) = (Arc::clone(&self.shared), Arc::clone(&self.client));
        let body = run_subscription(shared, subscription, client, sources, search, count);
        self.shared.io.spawner().spawn(name, Box::pin(body.map(|()| drop(memory))));
    }
}

fn exec_aborted(cause: String) -> (ErrorCode, String) {
    error_reply(&Refusal::DiscardedFor { cause })
}

fn error_reply(refusal: &Refusal) -> (ErrorCode, String) {
    (refusal.code(), refusal.to_string())
}

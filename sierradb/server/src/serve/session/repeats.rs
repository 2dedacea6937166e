//! Keeps a client library from storing an append without ids twice, when it repeats the request after a lost reply.
//!
//! A connection whose client has named its library remembers the generated ids of its unanswered appends. If it ends
//! first, it leaves them in [`LostReplies`], and an equal request gets the same ids. Other clients are left alone,
//! because they may close their sending side and still read their replies.
//!
//! Writing to a socket succeeds even if the client has closed it. So an append counts as answered only if its reply was
//! written while the client was known to be connected.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foldhash::quality::FixedState;
use sierradb::internal::Subject;
use sierradb::{EventRecord, ReadError, ReadRange};
use sierradb_io::{Fut, Mono, site};
use sierradb_protocol::command::Command;
use sierradb_protocol::{Refusal, StreamId};
use uuid::Uuid;

use super::fingerprint;
use crate::base::clients::Client;
use crate::base::ids::IdGenerator;
use crate::base::lost_replies::{
    AbandonedAppends, AbandonedId, Fingerprint, LostReplies, REPEAT_WINDOW, Sender,
};
use crate::data::store::Store;
use crate::data::stream_ids::Place;
use crate::serve::handler::Target;
use crate::serve::shared::Shared;

/// For this long, a client that was found connected is assumed to be so. Reply timeouts are longer, and the system call
/// is too costly for each request.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// A client that closes after this much silence is taken to have timed out.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// A library that has timed out connects again within this time.
const RECONNECT_TIME: Duration = Duration::from_millis(250);

/// The most ids that a connection remembers. The oldest requests are forgotten first.
const UNANSWERED_IDS_MAX: usize = 1 << 16;

/// The beginnings of the names of the libraries that repeat a pipeline as a whole, even the part that was answered.
const REPEAT_PIPELINES: [&[u8]; 3] = [b"redis-py", b"valkey-py", b"go-redis"];

/// What a session must do with an append.
pub(super) enum Admission {
    Start,
    /// Ask again once this has finished.
    After(Fut<'static, ()>),
    Refuse(Refusal),
}

struct UnansweredId {
    /// The number of the request's slot in the reply queue.
    slot: u64,
    request: Fingerprint,
    event_id: Uuid,
}

/// The unanswered appends of one connection of a client library.
pub(crate) struct RepeatTracker {
    shared: Arc<Shared>,
    client: Arc<Client>,
    /// The hash of the client's host.
    host: u64,
    repeats_pipelines: bool,
    unanswered: VecDeque<UnansweredId>,
    /// The request under which this connection is registered in [`LostReplies`].
    registered: Option<Fingerprint>,
    /// The request that is being started, whose ids the generator records.
    starting: Option<Fingerprint>,
    /// The generator's buffer, between requests.
    spare: Vec<Uuid>,
    /// The abandoned appends that this connection is known to repeat.
    repeated: Option<Arc<AbandonedAppends>>,
    /// The abandoned appends whose stream was last looked up.
    checked: Option<Arc<AbandonedAppends>>,
    /// When the first append began to wait for equal ones of older connections.
    waits_since: Option<Mono>,
    /// When the earliest of the connections that this one repeats has ended.
    first_ended_at: Option<Mono>,
    has_appended: bool,
    has_replied: bool,
    /// Whether the first append of this connection, or the pipeline that it belongs to, is still unanswered.
    is_first_call: bool,
    /// The last time at which the client was known to be connected.
    open_at: Mono,
    /// `open_at` when the oldest unanswered append was registered.
    asked_at: Mono,
    is_closed: bool,
    /// Whether the client has closed, and a newer connection is already running these requests.
    is_replaced: bool,
}

impl RepeatTracker {
    pub(super) fn new(
        shared: &Arc<Shared>,
        client: &Arc<Client>,
        library: &[u8],
        now: Mono,
    ) -> Self {
        // The run id keeps clients from constructing collisions.
        let host =
            FixedState::default().hash_one((&shared.run_id, client.addr.ip().to_canonical()));
        Self {
            shared: Arc::clone(shared),
            client: Arc::clone(client),
            host,
            repeats_pipelines: REPEAT_PIPELINES.iter().any(|it| library.starts_with(it)),
            unanswered: VecDeque::new(),
            registered: None,
            starting: None,
            spare: Vec::new(),
            repeated: None,
            checked: None,
            waits_since: None,
            first_ended_at: None,
            has_appended: false,
            has_replied: false,
            is_first_call: true,
            open_at: now,
            asked_at: now,
            is_closed: false,
            is_replaced: false,
        }
    }

    fn table(&self) -> &LostReplies {
        &self.shared.clients.lost_replies
    }

    pub(crate) fn has_unanswered(&self) -> bool {
        !self.unanswered.is_empty()
    }

    /// Whether the first append waits for equal ones of older connections.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waits_since.is_some() && !self.has_appended
    }

    /// Asks `is_peer_closed`, unless its last answer is recent. Call it before requests start or replies are written.
    pub(crate) fn probe(&mut self, is_peer_closed: impl FnOnce() -> bool) {
        let now = self.shared.io.clock().now();
        let is_first_call = self.is_waiting() || self.has_unanswered() && !self.has_replied;
        if !self.is_closed && (is_first_call || now.since(self.open_at) >= PROBE_INTERVAL) {
            self.is_closed = is_peer_closed();
            if !self.is_closed {
                self.open_at = now;
            }
        }
    }

    pub(crate) fn mark_closed(&mut self) {
        self.is_closed = true;
    }

    /// Decides whether an append of `user` may start in reply slot `slot`, and gives it the ids of the attempt that it
    /// repeats. After [`Admission::Start`], the caller must run it and call [`Self::record_ids`].
    pub(super) fn admit(
        &mut self,
        user: &str,
        (command, target): (&mut Command, &mut Target),
        ids: &mut IdGenerator,
        slot: u64,
        now: Mono,
    ) -> Admission {
        let Some((request, count)) = fingerprint::of_append((self.host, user), command, target)
        else {
            return Admission::Start;
        };
        if self.registered.is_none() {
            self.is_replaced |= self.register(request);
        }
        // If the client has given up on a request that still waits, the ids belong to its next attempt.
        self.is_replaced |= self.is_closed && self.is_waiting();
        if self.is_replaced {
            self.shared.io.mark(site!("repeats.overtaken"));
            return Admission::Refuse(Refusal::RepeatedElsewhere);
        }
        // Equal requests may swap their ids, so nobody takes any before its own first attempt has left them in the table.
        if !self.has_appended
            && let Some(wait) = self.wait_for_older_attempts(request, now)
        {
            return Admission::After(wait);
        }
        match self.table().find(request, now, |it| self.is_repeat_of(it)) {
            Some(first)
                if self.is_repeat_of(&first.appends)
                    || self.checked.iter().any(|it| Arc::ptr_eq(it, &first.appends)) =>
            {
                self.reuse_ids((request, first), count, command, target, slot);
            }
            Some(first) if let Some(check) = self.check_last(command, target, &first) => {
                self.checked = Some(first.appends);
                return Admission::After(check);
            }
            _ => {}
        }
        (self.has_appended, self.starting) = (true, Some(request));
        ids.recorded = Some(std::mem::take(&mut self.spare));
        Admission::Start
    }

    /// Remembers the ids that were generated for the request in `slot`.
    pub(super) fn record_ids(&mut self, ids: &mut IdGenerator, slot: u64) {
        let Some((request, mut recorded)) = self.starting.take().zip(ids.recorded.take()) else {
            return;
        };
        let entry = |event_id| UnansweredId { slot, request, event_id };
        self.unanswered.extend(recorded.drain(..).map(entry));
        recorded.shrink_to(1);
        self.spare = recorded;
        while self.unanswered.len() > UNANSWERED_IDS_MAX
            && let Some(oldest) = self.unanswered.front().map(|it| it.slot)
        {
            self.forget_before(oldest + 1);
        }
        if self.unanswered.is_empty() {
            self.unregister();
        }
    }

    /// Records that the replies before `slot` were written. `is_complete` says that no further request had arrived.
    pub(crate) fn mark_written(&mut self, slot: u64, is_complete: bool) {
        let is_due = self.unanswered.front().is_some_and(|it| it.slot < slot);
        if self.is_closed || !is_due {
            return;
        }
        self.has_replied = true;
        if self.repeats_pipelines && !is_complete {
            return;
        }
        self.forget_before(slot);
        self.is_first_call &= self.has_unanswered();
        self.unregister();
        match self.unanswered.front() {
            Some(oldest) => _ = self.register(oldest.request),
            None => self.unanswered.shrink_to(64),
        }
    }

    fn forget_before(&mut self, slot: u64) {
        while self.unanswered.pop_front_if(|it| it.slot < slot).is_some() {}
    }

    fn register(&mut self, request: Fingerprint) -> bool {
        (self.registered, self.asked_at) = (Some(request), self.open_at);
        let sender = Sender {
            client_id: self.client.id,
            new_since: (!self.has_appended).then_some(self.client.since),
            closed_after: self.is_closed.then_some(self.open_at),
        };
        self.table().register(request, sender)
    }

    fn unregister(&mut self) {
        if let Some(request) = self.registered.take() {
            self.table().unregister(request, self.client.id);
        }
    }

    /// Returns a wait until older connections have finished `request`, unless none has it, or this one has waited long enough.
    fn wait_for_older_attempts(
        &mut self,
        request: Fingerprint,
        now: Mono,
    ) -> Option<Fut<'static, ()>> {
        let signal = self.table().older_attempt(request, self.client.id)?;
        let left = REPEAT_WINDOW.saturating_sub(now.since(*self.waits_since.get_or_insert(now)));
        let io = self.shared.io.clone();
        io.mark(site!("repeats.awaits_first"));
        let wait = async move { _ = io.timeout(left, signal.cancelled()).await };
        (!left.is_zero()).then(|| Box::pin(wait) as Fut<'static, ()>)
    }

    /// Whether this connection evidently repeats `appends`, even if other writers have appended in between.
    fn is_repeat_of(&self, appends: &Arc<AbandonedAppends>) -> bool {
        let AbandonedAppends { open_at, ended_at, has_timed_out, .. } = **appends;
        let follows_at_once = (open_at..=ended_at + RECONNECT_TIME).contains(&self.client.since);
        // An attempt in between may have ended before it had started all requests of the pipeline.
        let is_earlier_attempt = self.first_ended_at.is_some_and(|it| ended_at >= it);
        self.repeated.iter().any(|it| Arc::ptr_eq(it, appends))
            || self.is_first_call && has_timed_out && (follows_at_once || is_earlier_attempt)
    }

    /// Returns work that marks the appends of `first` as superseded if the stream has moved on, because an equal request may then be meant as a
    /// new event, as in "switched on, off, and on again".
    fn check_last(
        &self,
        command: &mut Command,
        target: &mut Target,
        first: &AbandonedId,
    ) -> Option<Fut<'static, ()>> {
        let mut stream_id = None;
        fingerprint::for_each_event(command, target, |event| {
            if stream_id.is_none() && event.event_id.is_none() {
                stream_id = Some(event.stream_id.detached());
            }
        });
        let (key, partition) = match target {
            Target::Append(key, partition) => (&*key, *partition),
            Target::Transaction(multi, Some(partition)) => (multi.key.as_ref()?, *partition),
            _ => return None,
        };
        let place = if key.is_implied() { Place::Home(partition) } else { Place::Keyed(partition) };
        let (shared, stream_id) = (Arc::clone(&self.shared), stream_id?);
        let (first_id, appends) = (first.event_id, Arc::clone(&first.appends));
        Some(Box::pin(async move {
            let check = has_moved_on(&shared.database, place, stream_id, first_id, &appends);
            // If the read fails, the append probably fails too, and its repeat needs the ids.
            if check.await == Ok(true) {
                appends.is_superseded.store(true, Ordering::Release);
            }
        }))
    }

    fn reuse_ids(
        &mut self,
        (request, first): (Fingerprint, AbandonedId),
        count: usize,
        command: &mut Command,
        target: &mut Target,
        slot: u64,
    ) {
        self.shared.io.mark(site!("repeats.recognised"));
        let mut ids = self.table().take(request, &first, count).into_iter();
        let earliest = first.appends.first_ended_at;
        self.first_ended_at = Some(self.first_ended_at.map_or(earliest, |it| it.min(earliest)));
        self.repeated = Some(first.appends);
        fingerprint::for_each_event(command, target, |event| {
            if event.event_id.is_none()
                && let Some(event_id) = ids.next()
            {
                event.event_id = Some(event_id);
                self.unanswered.push_back(UnansweredId { slot, request, event_id });
            }
        });
    }
}

impl Drop for RepeatTracker {
    fn drop(&mut self) {
        if self.has_unanswered() {
            let ids = self.unanswered.iter().map(|it| (it.request, it.event_id)).collect();
            let (open_at, ended_at) = (self.open_at, self.shared.io.clock().now());
            let is_superseded = AtomicBool::new(false);
            let first_ended_at =
                self.first_ended_at.filter(|_| self.is_first_call).unwrap_or(ended_at);
            self.table().abandon(AbandonedAppends {
                ids,
                open_at,
                ended_at,
                first_ended_at,
                has_timed_out: ended_at.since(self.asked_at) >= REPLY_TIMEOUT_MIN,
                is_superseded,
            });
        }
        self.unregister();
    }
}

/// Whether the event `first_id` is stored, and the last event of its stream is not one of `appends`.
async fn has_moved_on(
    database: &Store,
    place: Place,
    stream_id: StreamId,
    first_id: Uuid,
    appends: &AbandonedAppends,
) -> Result<bool, ReadError> {
    let partition = database.find(place, &stream_id).await?;
    if database.read_event_in(partition, first_id).await?.is_none() {
        return Ok(false);
    }
    let Some(version) = database.stream_version(partition, &stream_id).await? else {
        return Ok(false);
    };
    let (subject, mut last) = (Subject::Stream(stream_id), Vec::<EventRecord>::new());
    database.visit(partition, &subject, ReadRange::from(version, 1), &mut last).await?;
    Ok(last.first().is_some_and(|last| appends.ids.iter().all(|(_, it)| *it != last.event_id)))
}

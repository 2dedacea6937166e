//! One consumer of a worker: it reads batches, runs the handler and reports the results.
//!
//! Invariants:
//!
//! - A second task acknowledges progress and renews the lease. It only ever sends the sequence of the first unfinished
//!   event, so it can neither end a delivery nor acknowledge too much.
//! - A request for a batch is never cancelled. The server might have sent one, and its lease would expire as a failed try.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::time::Duration;

use redis::{Cmd, ToRedisArgs};
use sierradb_protocol::reply::{GroupBatch, GroupInfo};
use sierradb_protocol::{Delivery, Value};
use tracing::{Instrument, Span};

use super::error::Error;
use super::event::{Event, RawEvent};
use super::limits::{ACK_INTERVAL, FAIL_DELAY_MAX, FAIL_DELAY_MIN, WORKER_BLOCK_TIME};
use super::router::Target;
use super::session::{ConnectionKind, SendOptions, Session, lock, words};
use super::worker::{Handler, HandlerError, HandlerInput, Worker};
use crate::group::milliseconds;
use crate::system::{self, Stopwatch};

pub(super) struct WorkerContext {
    pub(super) session: Arc<Session>,
    pub(super) worker: Worker,
    pub(super) group: String,
    pub(super) input: HandlerInput,
    pub(super) handler: Handler,
    pub(super) handler_timeout: Duration,
}

/// Runs a consumer until its worker stops.
pub(super) async fn run(job: Arc<WorkerContext>) {
    let (name, mut lease) = (system::random_name(), None);
    while !job.worker.stop_signal().is_set() {
        match job.next_batch(&name, &mut lease).await {
            Ok(()) => {}
            Err(error @ Error::Unavailable { .. }) => {
                tracing::warn!(group = job.group, %error, "failed to read a group, retrying")
            }
            Err(Error::Closed { .. }) => return,
            Err(error) => job.stop_with(error),
        }
    }
}

impl WorkerContext {
    async fn next_batch(
        self: &Arc<Self>,
        consumer: &str,
        known_lease: &mut Option<Duration>,
    ) -> Result<(), Error> {
        let Some(duration) = *known_lease else {
            let info = self.send(words!["EGROUP", "INFO", &self.group], Duration::ZERO).await?;
            *known_lease = Some(Duration::from_millis(GroupInfo::read(&info)?.lease_ms));
            return Ok(());
        };
        let mut words = words!["EGROUP", "READ", &self.group, consumer, "WITHPOSITION"];
        let whole = (self.input == HandlerInput::Batch).then_some("WHOLE");
        words.arg(("BLOCK", milliseconds(WORKER_BLOCK_TIME), whole));
        let renewed = Stopwatch::start();
        let Some(batch) = GroupBatch::read(&self.send(words, WORKER_BLOCK_TIME).await?)? else {
            return Ok(());
        };
        self.session.observe_position(batch.position);
        let next = batch.events.first().map_or(batch.next, |it| it.partition_sequence);
        let progress = LeaseProgress {
            next,
            acknowledged: next,
            renewed,
            handler_started: Stopwatch::start(),
            phase: LeasePhase::Held,
        };
        let lease = Arc::new(Lease {
            context: Arc::clone(self),
            delivery: batch.delivery,
            duration,
            progress: Mutex::new(progress),
        });
        system::runtime()
            .spawn(keep_lease_alive(Arc::downgrade(&lease), ACK_INTERVAL.min(duration / 6)));
        lease.process(batch).await;
        if lease.progress().phase == LeasePhase::Lost {
            // An update may have shortened it.
            *known_lease = None;
        }
        Ok(())
    }

    async fn run_handler(&self, events: Vec<RawEvent>) -> Result<(), HandlerError> {
        let mut handled = pin!(async {
            let hook = self.session.hooks.span.as_ref();
            let span = hook.map_or_else(Span::none, |hook| hook(&self.group, &events));
            let handling = span.in_scope(|| (self.handler)(events))?;
            handling.instrument(span).await
        });
        poll_fn(|context| {
            catch_unwind(AssertUnwindSafe(|| handled.as_mut().poll(context)))
                .unwrap_or_else(|_| Poll::Ready(Err(HandlerError::panicked())))
        })
        .await
    }

    async fn send(&self, words: Cmd, block: Duration) -> Result<Value, Error> {
        let channel = ConnectionKind::Worker(self.worker.stop_signal());
        self.session.send(words, SendOptions { channel, block, ..SendOptions::default() }).await
    }

    fn stop_with(&self, error: Error) {
        tracing::error!(group = self.group, %error, "a worker has stopped");
        self.worker.fail(error);
    }
}

/// The delivery of one batch.
struct Lease {
    context: Arc<WorkerContext>,
    delivery: Delivery,
    duration: Duration,
    progress: Mutex<LeaseProgress>,
}

#[derive(Clone, Copy)]
struct LeaseProgress {
    /// The sequence of the first unfinished event.
    next: u64,
    acknowledged: u64,
    /// It starts when the request is sent, because the lease starts no earlier.
    renewed: Stopwatch,
    handler_started: Stopwatch,
    phase: LeasePhase,
}

#[derive(Clone, Copy, PartialEq)]
enum LeasePhase {
    Held,
    Ended,
    Lost,
}

impl Lease {
    async fn process(&self, batch: GroupBatch) {
        let (job, first) = (&self.context, self.progress().next);
        let is_single = job.input == HandlerInput::Event;
        let delivery = Some(self.delivery.number);
        let events = batch.events.into_iter().filter_map(RawEvent::from_non_snapshot);
        let mut events = events.map(|event| Event { delivery, ..event }).peekable();
        while let Some(event) = events.peek() {
            let (stream, version) = (event.stream.clone(), event.version);
            let next = if is_single { event.sequence } else { first };
            if !self.advance(next).await {
                return;
            }
            if job.worker.stop_signal().is_set() {
                return self.end(self.build_command("RELEASE", next)).await;
            }
            let portion = events.by_ref().take(if is_single { 1 } else { usize::MAX }).collect();
            let Err(HandlerError { error, reason, parks }) = job.run_handler(portion).await else {
                continue;
            };
            tracing::error!(
                group = job.group,
                stream,
                version,
                error = &*error,
                "failed to handle an event"
            );
            if parks && is_single {
                return self.end(self.build_command("PARK", (next, error.to_string()))).await;
            }
            // The batch counts the tries of its first event only.
            let failures = if next == first { batch.tries.saturating_sub(1) } else { 0 };
            let delay =
                FAIL_DELAY_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(FAIL_DELAY_MAX);
            let failed = if is_single { next.to_string() } else { "*".to_owned() };
            return self
                .end(self.build_command("FAIL", (failed, milliseconds(delay), reason)))
                .await;
        }
        self.end(self.build_command("ACK", batch.next)).await;
    }

    /// Marks the events before `next` as finished. Returns false if no further handler may start.
    async fn advance(&self, next: u64) -> bool {
        let LeaseProgress { phase, renewed, .. } = {
            let mut progress = lock(&self.progress);
            (progress.next, progress.handler_started) = (next, Stopwatch::start());
            *progress
        };
        // After a pause or an outage, another worker may already have these events.
        if phase == LeasePhase::Held && renewed.elapsed() > self.duration * 2 / 3 {
            self.renew().await;
        }
        self.progress().phase == LeasePhase::Held
    }

    async fn renew(&self) {
        let (next, sent) = (self.progress().next, Stopwatch::start());
        match self.send(self.build_command("ACK", next)).await {
            Ok(_) => {
                let mut progress = lock(&self.progress);
                (progress.acknowledged, progress.renewed) = (next, sent);
            }
            // A stopping worker does not retry requests, but its handler still needs the lease. The next tick tries again.
            Err(Error::Closed { .. }) => {}
            Err(error) if self.progress().phase == LeasePhase::Held => self.abandon(error),
            // The delivery has ended in the meantime.
            Err(_) => {}
        }
    }

    async fn end(&self, words: Cmd) {
        lock(&self.progress).phase = LeasePhase::Ended;
        if let Err(error) = self.send(words).await {
            self.abandon(error);
        }
    }

    async fn send(&self, words: Cmd) -> Result<Value, Error> {
        let target = Target::Partition(self.delivery.partition);
        let channel = ConnectionKind::Worker(self.context.worker.stop_signal());
        let options = SendOptions { target, channel, ..SendOptions::default() };
        self.context.session.send(words, options).await
    }

    fn abandon(&self, error: Error) {
        lock(&self.progress).phase = LeasePhase::Lost;
        if matches!(
            error,
            Error::NotFound { .. } | Error::Unavailable { .. } | Error::Closed { .. }
        ) {
            tracing::warn!(group = self.context.group, %error, "a batch will be delivered again");
        } else {
            self.context.stop_with(error);
        }
    }

    fn build_command(&self, subcommand: &str, arguments: impl ToRedisArgs) -> Cmd {
        let Delivery { partition, number } = self.delivery;
        words!["EGROUP", subcommand, &self.context.group, partition.get(), number, arguments]
    }

    fn progress(&self) -> LeaseProgress {
        *lock(&self.progress)
    }
}

/// Acknowledges progress and renews a lease while it is held.
async fn keep_lease_alive(lease: Weak<Lease>, tick: Duration) {
    loop {
        system::sleep(tick).await;
        let Some(lease) = lease.upgrade() else { return };
        let LeaseProgress { next, acknowledged, renewed, handler_started, phase: LeasePhase::Held } =
            lease.progress()
        else {
            return;
        };
        let is_in_time = handler_started.elapsed() <= lease.context.handler_timeout;
        if next > acknowledged || (is_in_time && renewed.elapsed() > lease.duration / 3) {
            lease.renew().await;
        } else if renewed.elapsed() > lease.duration {
            lease.abandon(Error::unavailable("the handler has exceeded handler_timeout"));
        }
    }
}

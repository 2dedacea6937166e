//! One consumer of a worker: it reads batches, runs the handler and reports the results.
//!
//! Invariants:
//!
//! - A second task acknowledges progress and renews the lease. It only ever sends the sequence of the first unfinished
//!   event, so it can neither end a delivery nor acknowledge too much.
//! - A request for a batch is cancelled only if a stop runs out of time. The server might have sent one, and its lease
//!   would expire as a failed try.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use redis::{Cmd, ToRedisArgs};
use sierradb_protocol::reply::{GroupBatch, GroupInfo};
use sierradb_protocol::{Delivery, ErrorCode, Value};

use super::error::Error;
use super::event::{Event, RawEvent};
use super::group::warn_if_narrow;
use super::handler::{HandlerError, HandlerFuture, WorkerContext, failure_delay};
use super::limits::{ACK_INTERVAL, WORKER_BLOCK_TIME};
use crate::base::sync::lock;
use crate::base::system::{self, Stopwatch, milliseconds};
use crate::connection::convert::words;
use crate::connection::router::Target;

/// Decodes events, and passes them to the application's handler.
pub(super) type Handler = Arc<dyn Fn(Vec<RawEvent>) -> Result<HandlerFuture, Error> + Send + Sync>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum HandlerInput {
    Event,
    Batch,
}

/// Runs a consumer until its worker stops.
pub(super) async fn run(context: Arc<WorkerContext>, input: HandlerInput, handler: Handler) {
    let mut consumer =
        Consumer { context, input, handler, name: system::random_name(), known_lease: None };
    while consumer.context.may_continue().await {
        if let Err(error) = consumer.next_batch().await {
            consumer.context.report(error);
        }
    }
}

struct Consumer {
    context: Arc<WorkerContext>,
    input: HandlerInput,
    handler: Handler,
    name: String,
    known_lease: Option<Duration>,
}

impl Consumer {
    async fn next_batch(&mut self) -> Result<(), Error> {
        let (context, group) = (&self.context, self.context.worker.name());
        let send = |words, block| context.send(words, Target::Database, block);
        let Some(duration) = self.known_lease else {
            let info = send(words!["EGROUP", "INFO", group], Duration::ZERO).await?;
            let info = GroupInfo::read(&info)?;
            warn_if_narrow(&context.session, group, &info);
            self.known_lease = Some(Duration::from_millis(info.lease_ms));
            return Ok(());
        };
        let mut words = words!["EGROUP", "READ", group, &self.name, "WITHPOSITION"];
        let whole = (self.input == HandlerInput::Batch).then_some("WHOLE");
        words.arg(("BLOCK", milliseconds(WORKER_BLOCK_TIME), whole));
        let renewed = Stopwatch::start();
        let Some(batch) = GroupBatch::read(&send(words, WORKER_BLOCK_TIME).await?)? else {
            return Ok(());
        };
        context.session.observe_position(batch.position);
        let next = batch.events.first().map_or(batch.next, |it| it.partition_sequence);
        let progress = LeaseProgress { next, acknowledged: next, renewed, phase: LeasePhase::Held };
        let lease = Arc::new(Lease {
            context: Arc::clone(context),
            delivery: batch.delivery,
            duration,
            progress: Mutex::new(progress),
        });
        let (weak, worker) = (Arc::downgrade(&lease), context.worker.clone());
        system::runtime().spawn(async move {
            worker.run_until_halted(keep_lease_alive(weak, ACK_INTERVAL.min(duration / 6))).await;
        });
        lease.process(batch, self.input, &self.handler).await;
        if lease.progress().phase == LeasePhase::Lost {
            // An update may have shortened it.
            self.known_lease = None;
        }
        Ok(())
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
    phase: LeasePhase,
}

#[derive(Clone, Copy, PartialEq)]
enum LeasePhase {
    Held,
    Ended,
    Lost,
}

impl Lease {
    async fn process(&self, batch: GroupBatch, input: HandlerInput, handler: &Handler) {
        let (job, first) = (&self.context, self.progress().next);
        let is_single = input == HandlerInput::Event;
        let delivery = Some(self.delivery.number);
        let events = batch.events.into_iter().filter_map(RawEvent::from_non_snapshot);
        let mut events = events.map(|event| Event { delivery, ..event }).peekable();
        while let Some(event) = events.peek() {
            let (stream, version) = (event.stream.clone(), event.version);
            let next = if is_single { event.sequence } else { first };
            if !self.advance(next).await {
                return;
            }
            if job.is_stopping() || job.is_full() {
                return self.end(self.build_command("RELEASE", next)).await;
            }
            let portion = events.by_ref().take(if is_single { 1 } else { usize::MAX }).collect();
            let handler = Arc::clone(handler);
            let Err(HandlerError { error, reason, parks }) =
                job.handle(portion, move |it| handler(it)).await
            else {
                continue;
            };
            tracing::error!(
                group = job.worker.name(),
                stream,
                version,
                error = &*error,
                "failed to handle an event"
            );
            if parks && is_single {
                lock(&self.progress).phase = LeasePhase::Ended;
                match self.send(self.build_command("PARK", (next, error.to_string()))).await {
                    // The lane has no room. An ordinary failure frees this consumer for the other lanes.
                    Err(Error::Invalid { code: Some(ErrorCode::TryAgain), .. }) => {}
                    Err(error) => return self.abandon(error),
                    Ok(_) => return,
                }
            }
            // The batch counts the tries of its first event only.
            let failures = if next == first { batch.tries.saturating_sub(1) } else { 0 };
            let delay = failure_delay(failures);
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
            progress.next = next;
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
        self.context.send(words, Target::Partition(self.delivery.partition), Duration::ZERO).await
    }

    fn abandon(&self, error: Error) {
        lock(&self.progress).phase = LeasePhase::Lost;
        let worker = &self.context.worker;
        let blocked = worker.health().blocked_since(self.progress().renewed);
        match error {
            Error::NotFound { .. } if blocked.is_some_and(|it| it > self.duration / 2) => {
                tracing::warn!(
                    group = worker.name(),
                    "a batch will be delivered again, because a handler has blocked the runtime until the lease expired: move blocking work to spawn_blocking, or lengthen the lease"
                );
            }
            Error::NotFound { .. } | Error::Unavailable { .. } | Error::Closed { .. } => {
                tracing::warn!(group = worker.name(), %error, "a batch will be delivered again");
            }
            _ => self.context.stop_with(error),
        }
    }

    fn build_command(&self, subcommand: &str, arguments: impl ToRedisArgs) -> Cmd {
        let Delivery { partition, number } = self.delivery;
        words!["EGROUP", subcommand, self.context.worker.name(), partition.get(), number, arguments]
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
        let LeaseProgress { next, acknowledged, renewed, phase: LeasePhase::Held } =
            lease.progress()
        else {
            return;
        };
        if next > acknowledged || renewed.elapsed() > lease.duration / 3 {
            lease.renew().await;
        }
    }
}

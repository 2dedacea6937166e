//! Starts and stops the consumers of a worker, and reports the error that stopped them.

use std::any::type_name;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::Span;

use super::consumer::{self, WorkerContext};
use super::error::{BoxError, Error};
use super::event::RawEvent;
use super::limits::{CONCURRENCY_MAX, HANDLER_TIMEOUT};
use super::session::{BoxFuture, Session, Signal, lock};
use crate::system;

tokio::task_local! {
    /// The worker whose handler is running, which must not wait for itself.
    static CURRENT_WORKER: Worker;
}

type HandlerFuture = BoxFuture<'static, Result<(), HandlerError>>;
/// Decodes events, and passes them to the application's handler.
pub(super) type Handler = Box<dyn Fn(Vec<RawEvent>) -> Result<HandlerFuture, Error> + Send + Sync>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum HandlerInput {
    Event,
    Batch,
}

/// The running consumers of a [`Group`](super::Group). Dropping this handle does not stop them.
///
/// A worker retries for as long as the database is unavailable. Any other error, such as a deleted group, stops it.
#[derive(Debug, Clone)]
pub struct Worker(Arc<WorkerState>);

#[derive(Debug, Default)]
struct WorkerState {
    stopping: Signal,
    /// Each running consumer holds a receiver.
    running: watch::Sender<()>,
    error: Mutex<Option<Error>>,
    reported: Signal,
}

impl Worker {
    pub(super) fn start(
        session: &Arc<Session>,
        group: &str,
        options: WorkerOptions,
        input: HandlerInput,
        handler: Handler,
    ) -> Result<Self, Error> {
        let WorkerOptions { concurrency, handler_timeout } = options;
        if !(1..=CONCURRENCY_MAX).contains(&concurrency) {
            return Err(Error::invalid(format!(
                "concurrency must be 1 to {CONCURRENCY_MAX}, not {concurrency}"
            )));
        }
        let worker = Self(Arc::default());
        let running = worker.0.running.subscribe();
        session.workers.add(&worker)?;
        let job = Arc::new(WorkerContext {
            session: Arc::clone(session),
            worker: worker.clone(),
            group: group.to_owned(),
            input,
            handler,
            handler_timeout,
        });
        for _ in 0..concurrency {
            let job = Arc::clone(&job);
            let running = ConsumerGuard { worker: worker.clone(), _receiver: running.clone() };
            session.workers.runtime.spawn(CURRENT_WORKER.scope(worker.clone(), async move {
                consumer::run(job).await;
                drop(running);
            }));
        }
        Ok(worker)
    }

    /// Waits for the running handlers, and releases the other events. If a handler calls it, it returns at once.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the worker.
    pub async fn stop(&self) -> Result<(), Error> {
        self.0.stopping.set();
        if self.is_current() { Ok(()) } else { self.join().await }
    }

    /// Waits until the worker has stopped.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the worker. Fails if one of its handlers calls it.
    pub async fn join(&self) -> Result<(), Error> {
        if self.is_current() {
            return Err(Error::invalid(
                "a handler cannot wait for its own worker: call stop instead",
            ));
        }
        self.0.running.closed().await;
        self.0.reported.set();
        lock(&self.0.error).clone().map_or(Ok(()), Err)
    }

    pub(super) fn stop_signal(&self) -> &Signal {
        &self.0.stopping
    }

    pub(super) fn fail(&self, error: Error) {
        lock(&self.0.error).get_or_insert(error);
        self.0.stopping.set();
    }

    fn is_current(&self) -> bool {
        CURRENT_WORKER.try_with(|it| Arc::ptr_eq(&it.0, &self.0)).unwrap_or(false)
    }
}

/// Keeps `join` waiting, and makes it fail if a consumer's task ends without a request to stop.
struct ConsumerGuard {
    worker: Worker,
    _receiver: watch::Receiver<()>,
}

impl Drop for ConsumerGuard {
    fn drop(&mut self) {
        if !self.worker.stop_signal().is_set() {
            self.worker.fail(Error::Closed {
                message: "the worker's task has ended: keep its runtime alive".into(),
            });
        }
    }
}

pub(super) struct Workers {
    runtime: Handle,
    started: Mutex<Vec<Worker>>,
    closing: Signal,
}

impl Workers {
    pub(super) fn new() -> Self {
        Self { runtime: system::runtime(), started: Mutex::default(), closing: Signal::default() }
    }

    fn add(&self, worker: &Worker) -> Result<(), Error> {
        let mut started = lock(&self.started);
        if self.closing.is_set() {
            return Err(Error::closed());
        }
        started.retain(|it| !it.0.reported.is_set());
        started.push(worker.clone());
        Ok(())
    }

    /// Stops all workers, and returns the first error that has not been reported.
    pub(super) async fn stop(&self) -> Result<(), Error> {
        self.closing.set();
        let mut workers = lock(&self.started).clone();
        workers.retain(|it| !it.0.reported.is_set());
        workers.iter().for_each(|it| it.stop_signal().set());
        let mut stopped = Ok(());
        for worker in workers {
            stopped = stopped.and(worker.stop().await);
        }
        stopped
    }
}

/// The options of [`Group::start`](super::Group::start).
#[derive(Debug, Clone)]
#[must_use]
pub struct WorkerOptions {
    concurrency: usize,
    handler_timeout: Duration,
}

impl Default for WorkerOptions {
    fn default() -> Self {
        Self { concurrency: 1, handler_timeout: HANDLER_TIMEOUT }
    }
}

impl WorkerOptions {
    /// Runs one consumer, whose handler has five minutes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs 1 to 256 consumers. They need [lanes](super::GroupOptions::lanes) to share a partition.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Sets how long the lease is renewed for one call of the handler. It then expires, but the handler is not interrupted.
    pub fn handler_timeout(self, handler_timeout: Duration) -> Self {
        Self { handler_timeout, ..self }
    }
}

/// The failure of a handler. `?` converts any error to it.
///
/// The worker logs the error, and sends only the name of its type to the server. A message can quote the payload, and
/// erasure does not remove reasons.
#[derive(Debug)]
pub struct HandlerError {
    pub(super) error: BoxError,
    pub(super) reason: &'static str,
    pub(super) parks: bool,
}

impl HandlerError {
    /// Parks the event's stream until it is retried. The server stores the reason as given. For a handler of batches, this
    /// is an ordinary failure.
    pub fn park(reason: impl Into<String>) -> Self {
        let reason =
            Some(reason.into()).filter(|it| !it.is_empty()).unwrap_or_else(|| "Park".to_owned());
        Self { error: reason.into(), reason: "Park", parks: true }
    }

    pub(super) fn panicked() -> Self {
        Self { error: "the handler panicked".into(), reason: "panic", parks: false }
    }
}

impl<X: Into<BoxError>> From<X> for HandlerError {
    fn from(error: X) -> Self {
        Self { error: error.into(), reason: type_name::<X>(), parks: false }
    }
}

/// Adapts a blocking handler, which runs on another thread with the consumer's span and worker.
pub(crate) fn wrap_blocking<T: Send + 'static>(
    handler: impl Fn(T) -> Result<(), HandlerError> + Send + Sync + 'static,
) -> impl Fn(T) -> HandlerFuture + Send + Sync {
    let handler = Arc::new(handler);
    move |events| {
        let handler = Arc::clone(&handler);
        spawn_blocking(Box::new(move || handler(events)))
    }
}

fn spawn_blocking(work: Box<dyn FnOnce() -> Result<(), HandlerError> + Send>) -> HandlerFuture {
    let (worker, span) = (CURRENT_WORKER.get(), Span::current());
    let thread = system::runtime()
        .spawn_blocking(move || CURRENT_WORKER.sync_scope(worker, || span.in_scope(work)));
    Box::pin(async { thread.await.unwrap_or_else(|_| Err(HandlerError::panicked())) })
}

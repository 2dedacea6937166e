//! Runs the application's functions for the workers of groups and projections.
//!
//! Each call has its own task. So the worker can go on after a timeout, even if the call blocks its thread.

use std::any::type_name;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::Cmd;
use sierradb_protocol::Value;
use tracing::{Instrument, Span};

use super::error::Error;
use super::event::RawEvent;
use super::limits::{ABANDONED_HANDLERS_MAX, FAIL_DELAY_MAX, FAIL_DELAY_MIN, POLL_INTERVAL};
use super::session::Session;
use super::worker::Worker;
use crate::base::error::BoxError;
use crate::base::sync::BoxFuture;
use crate::base::system::{self, Stopwatch, doubled, with_timeout};
use crate::connection::router::Target;
use crate::connection::send::{ConnectionKind, SendOptions};

tokio::task_local! {
    static CURRENT_CALL: Arc<Call>;
}

pub(super) type HandlerFuture<T = ()> = BoxFuture<'static, Result<T, HandlerError>>;

/// What the consumers of one worker share.
pub(super) struct WorkerContext {
    pub(super) session: Arc<Session>,
    pub(super) worker: Worker,
    pub(super) handler_timeout: Duration,
}

impl WorkerContext {
    /// Passes events to a handler, inside the application's span.
    pub(super) async fn handle(
        &self,
        events: Vec<RawEvent>,
        handler: impl FnOnce(Vec<RawEvent>) -> Result<HandlerFuture, Error> + Send + 'static,
    ) -> Result<(), HandlerError> {
        let span = match &self.session.hooks.span {
            Some(hook) => catch_unwind(AssertUnwindSafe(|| hook(self.worker.name(), &events)))
                .map_err(|_| HandlerError::panicked())?,
            None => Span::none(),
        };
        span.record("messaging.operation.name", "process");
        span.record("messaging.operation.type", "process");
        let handling = async move { handler(events)?.await }.instrument(span.clone());
        self.call(Box::pin(handling)).await.inspect_err(|failure| {
            span.record("error.type", failure.reason);
        })
    }

    /// Runs a function of the application until the timeout. A panic counts as a failure.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        work: HandlerFuture<T>,
    ) -> Result<T, HandlerError> {
        let call = Arc::new(Call { worker: self.worker.clone(), is_abandoned: false.into() });
        let timed = time_polls(self.worker.clone(), work);
        let task = system::spawn(CURRENT_CALL.scope(Arc::clone(&call), timed));
        let Ok(ended) = with_timeout(self.handler_timeout, task).await else {
            self.worker.health().add_abandoned();
            call.is_abandoned.store(true, Ordering::Relaxed);
            return Err(HandlerError::timed_out());
        };
        ended.unwrap_or_else(|_| Err(HandlerError::panicked()))
    }

    /// Waits until the worker may take more events. Returns false if it is stopping.
    pub(super) async fn may_continue(&self) -> bool {
        while !self.is_stopping() && self.is_full() {
            self.pause(POLL_INTERVAL).await;
        }
        !self.is_stopping()
    }

    /// Returns true if too many handlers still run after their timeout.
    pub(super) fn is_full(&self) -> bool {
        self.worker.health().abandoned() >= ABANDONED_HANDLERS_MAX
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.worker.stop_signal().is_set()
    }

    /// Sleeps, unless the worker is stopped.
    pub(super) async fn pause(&self, time: Duration) {
        self.worker.stop_signal().run_until_set(system::sleep(time)).await.unwrap_or_default();
    }

    pub(super) async fn send(
        &self,
        words: Cmd,
        target: Target<'_>,
        block: Duration,
    ) -> Result<Value, Error> {
        let channel = ConnectionKind::Unlimited(Some(self.worker.stop_signal()));
        let how = SendOptions { target, channel, block, ..SendOptions::default() };
        self.worker.health().watch(self.session.send(words, how)).await
    }

    /// Handles an error of the worker's own reads. Only an outage is retried.
    pub(super) fn report(&self, error: Error) {
        match error {
            Error::Unavailable { .. } => {
                tracing::warn!(group = self.worker.name(), %error, "failed to read events, retrying");
            }
            Error::Closed { .. } => self.worker.stop_signal().set(),
            _ => self.stop_with(error),
        }
    }

    pub(super) fn stop_with(&self, error: Error) {
        tracing::error!(group = self.worker.name(), %error, "a worker has stopped");
        self.worker.fail(error);
    }
}

/// One call of the application. It lives until its task and its thread have ended.
struct Call {
    worker: Worker,
    is_abandoned: AtomicBool,
}

impl Drop for Call {
    fn drop(&mut self) {
        if *self.is_abandoned.get_mut() {
            self.worker.health().remove_abandoned();
        }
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

    fn timed_out() -> Self {
        let error = "the handler has exceeded handler_timeout: give its calls their own timeouts, or raise the limit";
        Self { error: error.into(), reason: "HandlerTimeout", parks: false }
    }

    pub(super) fn is_timeout(&self) -> bool {
        self.reason == Self::timed_out().reason
    }

    fn panicked() -> Self {
        Self { error: "the handler panicked".into(), reason: "panic", parks: false }
    }
}

impl<X: Into<BoxError>> From<X> for HandlerError {
    fn from(error: X) -> Self {
        Self { error: error.into(), reason: type_name::<X>(), parks: false }
    }
}

/// Returns the worker whose handler is running, which must not wait for itself.
pub(super) fn current_worker() -> Option<Worker> {
    CURRENT_CALL.try_with(|it| it.worker.clone()).ok()
}

/// Returns the pause after a failure that follows this many others.
pub(super) fn failure_delay(earlier: u32) -> Duration {
    doubled(FAIL_DELAY_MIN, earlier).min(FAIL_DELAY_MAX)
}

/// Measures how long a future keeps its thread, during which the runtime may be unable to renew leases.
async fn time_polls<T>(worker: Worker, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let began = Stopwatch::start();
        let polled = work.as_mut().poll(context);
        worker.health().record_poll(began);
        polled
    })
    .await
}

/// Adapts a blocking function, which runs on another thread with the caller's span and worker.
pub(crate) fn wrap_blocking<A: Send + 'static, T: Send + 'static>(
    function: impl Fn(A) -> Result<T, HandlerError> + Send + Sync + 'static,
) -> impl Fn(A) -> HandlerFuture<T> + Send + Sync {
    let function = Arc::new(function);
    move |argument| {
        let function = Arc::clone(&function);
        spawn_blocking(Box::new(move || function(argument)))
    }
}

fn spawn_blocking<T: Send + 'static>(
    work: Box<dyn FnOnce() -> Result<T, HandlerError> + Send>,
) -> HandlerFuture<T> {
    let (call, span) = (CURRENT_CALL.try_with(Arc::clone), Span::current());
    let thread = system::runtime().spawn_blocking(move || match call {
        Ok(call) => CURRENT_CALL.sync_scope(call, || span.in_scope(work)),
        Err(_) => span.in_scope(work),
    });
    Box::pin(async { thread.await.unwrap_or_else(|_| Err(HandlerError::panicked())) })
}

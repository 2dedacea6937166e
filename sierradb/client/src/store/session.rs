//! Sends the requests of a store over the connections of its [`Pool`], and retries them.
//!
//! Requests are built as words, because most command types hold a key as a UUID, which depends on the server's key rule.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::Cmd;
use sierradb_protocol::reply::Fields;
use sierradb_protocol::{ErrorCode, KeyRule, Position, Value};
use tokio::sync::{Semaphore, SetOnce};
use uuid::Uuid;

use super::error::Error;
use super::event::Metadata;
use super::event_types::EventTypes;
use crate::connection::failover::{Cause, Failover, Failure, Retry};
use super::limits::{
    ATTEMPTS_PER_TIMEOUT, DEDICATED_CONNECTIONS_MAX, RETRY_PAUSE_MIN, WAIT_GRACE, WAIT_ONCE_TIME,
};
use super::options::{Hooks, Options};
use crate::connection::pool::{Link, Pool};
use crate::connection::probe::{Patience, Prober};
use crate::connection::router::{Layout, Router, Target};
use super::warnings::Warnings;
use super::worker::Workers;
use crate::base::system::{Backoff, with_timeout};

/// The commands that would change a connection for later requests.
const STATEFUL_COMMANDS: [&str; 12] = [
    "AUTH",
    "HELLO",
    "RESET",
    "QUIT",
    "MULTI",
    "ESUB",
    "EPSUB",
    "SUBSCRIBE",
    "PSUBSCRIBE",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE",
    "CLIENT REPLY",
];

/// Builds a request. An option, tuple or list stands for the words in it.
macro_rules! words {
    ($($word:expr),+ $(,)?) => {{
        // A load or a small append fits without reallocation.
        let mut words = redis::Cmd::with_capacity(16, 256);
        $(words.arg($word);)+
        words
    }};
}
pub(crate) use words;

/// A boxed future is compiled once in this crate, instead of in each crate that awaits it.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The state that a store shares with its clones, readers, groups and workers.
pub(crate) struct Session {
    pool: Arc<Pool>,
    prober: Prober,
    pub(crate) timeout: Duration,
    pub(crate) database_id: Uuid,
    pub(crate) hooks: Hooks,
    pub(crate) workers: Workers,
    pub(crate) types: EventTypes,
    pub(crate) warnings: Warnings,
    /// The highest position seen, which later writes follow.
    position: Mutex<Option<Position>>,
    pub(crate) key_rule: KeyRule,
    /// It is `None` while routing is off.
    router: Option<Router>,
    dedicated: Semaphore,
    /// Followers hold their connections all the time, so other requests would queue behind them.
    followers: Semaphore,
    closed: Signal,
}

/// How a request is sent. By default, it is retried on the shared connection for the store's timeout.
#[derive(Clone, Copy, Default)]
pub(crate) struct SendOptions<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) channel: ConnectionKind<'a>,
    /// How much longer than usual the reply may take.
    pub(crate) block: Duration,
    pub(crate) timeout: Option<Duration>,
    pub(crate) write_id: Option<&'a str>,
    /// Whether only the connecting is retried.
    pub(crate) is_once: bool,
}

#[derive(Clone, Copy, Default)]
pub(crate) enum ConnectionKind<'a> {
    #[default]
    Shared,
    Dedicated,
    /// A dedicated connection for a read that ends when the store is closed.
    Following,
    /// The same for a request of `wait`. If the server is silent at the timeout, it fails with [`Error::WaitTimeout`].
    Waiting,
    /// A dedicated connection outside the limit, so that busy handlers cannot cost a worker its lease. The signal ends
    /// the retries.
    Worker(&'a Signal),
}

impl SendOptions<'_> {
    pub(crate) fn following(block: Duration) -> Self {
        Self { channel: ConnectionKind::Following, block, ..Self::default() }
    }

    pub(crate) fn waiting(left: Duration) -> Self {
        Self { channel: ConnectionKind::Waiting, timeout: Some(left), ..Self::default() }
    }
}

impl Session {
    pub(crate) async fn open(options: Options, types: EventTypes) -> Result<Arc<Self>, Error> {
        let pool = Arc::new(options.build_pool()?);
        let mut session = Self {
            prober: Prober::new(Arc::clone(&pool)),
            pool,
            types,
            warnings: Warnings::default(),
            followers: Semaphore::new(DEDICATED_CONNECTIONS_MAX),
            timeout: options.timeout,
            database_id: Uuid::nil(),
            hooks: options.hooks,
            workers: Workers::new(),
            position: Mutex::default(),
            key_rule: KeyRule::default(),
            router: None,
            dedicated: Semaphore::new(DEDICATED_CONNECTIONS_MAX),
            closed: Signal::default(),
        };
        let hello = session.request(words!["HELLO", "3", "LAYOUT"], Target::Database).await?;
        session.database_id = Fields::of(&hello)?.get("database_id")?.uuid()?;
        let layout = Layout::read(&hello)?;
        session.key_rule = layout.key_rule;
        if session.pool.node_count() > 1
            && options.route.unwrap_or(layout.key_rule == KeyRule::Single)
        {
            let pool = Arc::clone(&session.pool);
            session.router = Some(Router::new(pool, layout, session.silence_limit()));
        }
        Ok(Arc::new(session))
    }

    /// Stops the workers first, because their handlers may still need the store.
    pub(crate) async fn close(&self, timeout: Duration) -> Result<(), Error> {
        let stopped = self.workers.stop(timeout).await;
        self.closed.set();
        if let Some(router) = &self.router {
            router.close();
        }
        self.prober.close();
        self.pool.close();
        stopped
    }

    /// Runs a `wait`, and drops it shortly after its timeout. `needs_server` tells whose silence that was.
    pub(crate) async fn limit_wait(
        &self,
        timeout: Duration,
        wait: impl Future<Output = Result<(), Error>>,
        needs_server: impl FnOnce() -> bool,
    ) -> Result<(), Error> {
        let limit =
            if timeout.is_zero() { WAIT_ONCE_TIME } else { timeout.saturating_add(WAIT_GRACE) };
        let node = self.pool.current_node();
        with_timeout(limit, wait).await.unwrap_or_else(|_| {
            // Short waits end before any probe does, so nothing else would take them off a frozen node.
            if needs_server() {
                self.pool.fail_over(node);
            }
            Err(Error::silent_wait())
        })
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        if self.closed.is_set() { Err(Error::closed()) } else { Ok(()) }
    }

    pub(crate) fn position(&self) -> Option<Position> {
        *lock(&self.position)
    }

    pub(crate) fn observe_position(&self, position: Option<Position>) {
        let mut highest = lock(&self.position);
        *highest = position.max(*highest);
    }

    /// Returns the metadata for all events of one call.
    pub(crate) fn call_metadata(&self) -> Metadata {
        self.hooks.metadata.as_ref().map(|hook| hook()).unwrap_or_default()
    }

    pub(crate) async fn call(&self, words: Vec<Vec<u8>>) -> Result<Value, Error> {
        if words.first().is_none_or(|name| name.is_empty() || name.contains(&b' ')) {
            return Err(Error::invalid(
                "pass the command's name, and then each of its arguments separately",
            ));
        }
        let is_sent = |name: &&str| {
            name.split(' ').enumerate().all(|(at, part)| {
                words.get(at).is_some_and(|it| it.eq_ignore_ascii_case(part.as_bytes()))
            })
        };
        if let Some(name) = STATEFUL_COMMANDS.into_iter().find(is_sent) {
            return Err(Error::invalid(format!(
                "{name} would change a shared connection: use the redis crate for it"
            )));
        }
        let channel = ConnectionKind::Dedicated;
        let options = SendOptions { channel, is_once: true, ..SendOptions::default() };
        self.send(words![words], options).await
    }

    pub(crate) fn request<'a>(
        &'a self,
        words: Cmd,
        target: Target<'a>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        self.send(words, SendOptions { target, ..SendOptions::default() })
    }

    /// Sends a request until it gets a final reply.
    pub(crate) fn send<'a>(
        &'a self,
        words: Cmd,
        how: SendOptions<'a>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let mut may_be_stored = false;
            let retried = self.send_with_retries(&words, how, &mut may_be_stored);
            let reply = match how.channel {
                ConnectionKind::Following | ConnectionKind::Waiting => {
                    self.closed.run_until_set(retried).await.flatten()
                }
                ConnectionKind::Shared | ConnectionKind::Dedicated | ConnectionKind::Worker(_) => {
                    retried.await
                }
            };
            reply.map_err(|error| match how.write_id {
                Some(id) if may_be_stored && !error.proves_not_stored() => error.into_unknown(id),
                _ => error,
            })
        })
    }

    async fn send_with_retries(
        &self,
        words: &Cmd,
        how: SendOptions<'_>,
        may_be_stored: &mut bool,
    ) -> Result<Value, Error> {
        let timeout = how.timeout.unwrap_or(self.timeout);
        let mut attempts = Backoff::starting_now(timeout, RETRY_PAUSE_MIN);
        let (stop, permits) = match how.channel {
            ConnectionKind::Shared => (&self.closed, None),
            ConnectionKind::Worker(stopping) => (stopping, None),
            ConnectionKind::Following => (&self.closed, Some(&self.followers)),
            ConnectionKind::Dedicated | ConnectionKind::Waiting => {
                (&self.closed, Some(&self.dedicated))
            }
        };
        let busy = "all connections stayed busy: follow or wait in fewer places at once";
        let _permit = match permits {
            Some(permits) => Some(
                with_timeout(timeout, permits.acquire())
                    .await
                    .map_err(|_| Error::unavailable(busy))?,
            ),
            None => None,
        };
        let mut leader = match &self.router {
            Some(router) => router.leader(how.target).await,
            None => None,
        };
        let mut failover = Failover::new(self.pool.node_count(), self.silence_limit());
        loop {
            let node = failover.choose(leader.unwrap_or_else(|| self.fallback_node()));
            let failure = match self.attempt(words, how, node, &failover).await {
                Ok(reply) => return Ok(reply),
                Err(Failure { cause: Cause::Final, error }) => return Err(*error),
                Err(failure) => failure,
            };
            self.leave_node(node, leader.take(), failure.cause);
            if failure.cause.was_sent() {
                if how.is_once {
                    return Err(*failure.error);
                }
                *may_be_stored |= matches!(*failure.error, Error::OutcomeUnknown { .. });
            }
            let is_silent = failure.cause.is_silence();
            let goes_on = match failover.record(node, &failure)? {
                // An address that refuses at once costs no time, so the others are tried even after the timeout.
                Retry::AtOnce => !is_silent || !attempts.time_left().is_zero(),
                Retry::AfterPause => stop.run_until_set(attempts.wait_for_retry()).await?,
            };
            if !goes_on {
                return Err(match how.channel {
                    ConnectionKind::Waiting if is_silent => Error::silent_wait(),
                    _ => failover.timeout_error(timeout, &failure),
                });
            }
            tracing::debug!(error = %failure.error, "retrying a request");
        }
    }

    /// Sends a request once, and then keeps or closes the connections as its outcome requires.
    async fn attempt(
        &self,
        words: &Cmd,
        how: SendOptions<'_>,
        node: usize,
        failover: &Failover,
    ) -> Result<Value, Failure> {
        let link = self.connect(how.channel, node, failover.connect_limit(node)).await?;
        let patience = Patience {
            block: how.block,
            limit: self.silence_limit(),
            probe: failover.probe_limit(),
            is_once: how.is_once,
        };
        let reply = self.prober.exchange(&link, words, patience).await;
        // The server closes the connection after some errors with the code `ERR`.
        let is_broken =
            |it: &&Failure| it.cause != Cause::Final || it.error.code() == Some(ErrorCode::Err);
        if let Some(failure) = reply.as_ref().err().filter(is_broken) {
            self.pool.discard(&link);
            match failure.cause {
                // Only a new connection gets another node from a load balancer.
                Cause::Busy => self.pool.close_idle(|it| it.node == node),
                // If a firewall has dropped them too, each would cost a third of the timeout.
                Cause::Lost | Cause::Silent => self.pool.close_idle(|_| true),
                Cause::Frozen { .. } => self.pool.discard_peer(&link.peer),
                _ => {}
            }
        } else if !matches!(how.channel, ConnectionKind::Shared) {
            self.pool.release(link);
        }
        reply
    }

    async fn connect(
        &self,
        channel: ConnectionKind<'_>,
        node: usize,
        limit: Duration,
    ) -> Result<Arc<Link>, Failure> {
        let closed = |error| Failure::new(Cause::Final, error);
        self.check_open().map_err(closed)?;
        let is_shared = matches!(channel, ConnectionKind::Shared);
        // The connection is usually open, and then it needs no timer.
        if is_shared && let Some(link) = self.pool.find_shared(node) {
            return Ok(link);
        }
        let connect = async {
            if is_shared {
                self.pool.shared(node, limit).await
            } else {
                self.pool.dedicated(node, limit).await
            }
        };
        Box::pin(self.closed.run_until_set(connect)).await.map_err(closed)?
    }

    fn fallback_node(&self) -> usize {
        self.router.as_ref().map_or_else(|| self.pool.current_node(), Router::fallback_node)
    }

    /// Moves later requests away from a node that has failed.
    fn leave_node(&self, node: usize, leader: Option<usize>, cause: Cause) {
        if let Cause::Frozen { answering } = cause {
            self.pool.record_silence(node);
            self.pool.move_on(node, answering);
        } else {
            self.pool.fail_over(node);
        }
        if let Some(router) = &self.router {
            router.record_failure(leader);
            if !cause.was_sent() && cause != Cause::Down {
                router.skip_node(node);
            }
        }
    }

    fn silence_limit(&self) -> Duration {
        self.timeout / ATTEMPTS_PER_TIMEOUT
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.fmt(formatter)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct KeyedSession {
    pub(crate) session: Arc<Session>,
    pub(crate) key: Option<Arc<str>>,
}

impl KeyedSession {
    pub(crate) fn target<'a>(&'a self, stream: &'a str) -> Target<'a> {
        Target::Name(self.key.as_deref().unwrap_or(stream))
    }

    pub(crate) fn request<'a>(
        &'a self,
        words: Cmd,
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        self.session.request(words, self.target(stream))
    }

    pub(crate) fn key_arguments(&self) -> Option<(&str, &str)> {
        self.key.as_deref().map(|key| ("KEY", key))
    }
}

/// A flag that stays set, and for which tasks can wait.
#[derive(Debug, Default)]
pub(crate) struct Signal(SetOnce<()>);

impl Signal {
    pub(crate) fn set(&self) {
        // An error only means that it was set before.
        self.0.set(()).unwrap_or_default();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.initialized()
    }

    /// Runs `work`, but drops it and fails with [`Error::Closed`] once the flag is set.
    pub(crate) async fn run_until_set<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased; // no work begins after the flag is set
            () = self.0.wait() => Err(Error::closed()),
            output = work => Ok(output),
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Sends the requests of a store over the connections of a [`SierraClient`], and retries them.
//!
//! Requests are built as words, because most command types hold a key as a UUID, which depends on the server's key rule.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use redis::Cmd;
use sierradb_protocol::reply::Fields;
use sierradb_protocol::{ErrorCode, KeyRule, Position, Value};
use tokio::sync::{Semaphore, SetOnce};
use uuid::Uuid;

use super::error::Error;
use super::event::Metadata;
use super::limits::{ATTEMPTS_PER_TIMEOUT, DEDICATED_CONNECTIONS_MAX, RETRY_PAUSE_MIN};
use super::options::{Hooks, Options};
use super::router::{Layout, Router, Target};
use super::worker::Workers;
use crate::client::SierraClient;
use crate::error::ClientError;
use crate::system::{Backoff, with_timeout};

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
pub(super) use words;

/// A boxed future is compiled once in this crate, instead of in each crate that awaits it.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The state that a store shares with its clones, readers, groups and workers.
pub(super) struct Session {
    client: SierraClient,
    pub(super) timeout: Duration,
    pub(super) database_id: Uuid,
    pub(super) hooks: Hooks,
    pub(super) workers: Workers,
    /// The highest position seen, which later writes follow.
    position: Mutex<Option<Position>>,
    pub(super) is_single: bool,
    /// It is `None` while routing is off.
    router: Option<Router>,
    dedicated: Semaphore,
    closed: Signal,
}

/// How a request is sent. By default, it is retried on the shared connection for the store's timeout.
#[derive(Clone, Copy, Default)]
pub(super) struct SendOptions<'a> {
    pub(super) target: Target<'a>,
    pub(super) channel: ConnectionKind<'a>,
    /// How much longer than usual the reply may take.
    pub(super) block: Duration,
    pub(super) timeout: Option<Duration>,
    pub(super) write_id: Option<&'a str>,
    /// Whether only the connecting is retried.
    pub(super) is_once: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) enum ConnectionKind<'a> {
    #[default]
    Shared,
    Dedicated,
    /// A dedicated connection for a read that ends when the store is closed.
    Waiting,
    /// A dedicated connection outside the limit, so that busy handlers cannot cost a worker its lease. The signal ends
    /// the retries.
    Worker(&'a Signal),
}

impl SendOptions<'_> {
    pub(super) fn blocking(block: Duration) -> Self {
        Self { channel: ConnectionKind::Waiting, block, ..Self::default() }
    }
}

impl Session {
    pub(super) async fn open(options: Options) -> Result<Arc<Self>, Error> {
        let mut session = Self {
            client: options.build_client()?,
            timeout: options.timeout,
            database_id: Uuid::nil(),
            hooks: options.hooks,
            workers: Workers::new(),
            position: Mutex::default(),
            is_single: false,
            router: None,
            dedicated: Semaphore::new(DEDICATED_CONNECTIONS_MAX),
            closed: Signal::default(),
        };
        let hello = session.request(words!["HELLO", "3", "LAYOUT"], Target::Database).await?;
        session.database_id = Fields::of(&hello)?.get("database_id")?.uuid()?;
        let layout = Layout::read(&hello)?;
        session.is_single = layout.key_rule == KeyRule::Single;
        if session.client.node_count() > 1 && options.route.unwrap_or(session.is_single) {
            // Each node gets its own shared connection from now on.
            session.client.disconnect().await;
            let timeout = session.timeout / ATTEMPTS_PER_TIMEOUT;
            session.router = Some(Router::new(session.client.clone(), layout, timeout));
        }
        Ok(Arc::new(session))
    }

    /// Stops the workers first, because their handlers may still need the store.
    pub(super) async fn close(&self) -> Result<(), Error> {
        let stopped = self.workers.stop().await;
        self.closed.set();
        if let Some(router) = &self.router {
            router.close();
        }
        self.client.disconnect().await;
        stopped
    }

    pub(super) fn check_open(&self) -> Result<(), Error> {
        if self.closed.is_set() { Err(Error::closed()) } else { Ok(()) }
    }

    pub(super) fn position(&self) -> Option<Position> {
        *lock(&self.position)
    }

    pub(super) fn observe_position(&self, position: Option<Position>) {
        let mut highest = lock(&self.position);
        *highest = position.max(*highest);
    }

    /// Returns the metadata for all events of one call.
    pub(super) fn call_metadata(&self) -> Metadata {
        self.hooks.metadata.as_ref().map(|hook| hook()).unwrap_or_default()
    }

    pub(super) async fn call(&self, words: Vec<Vec<u8>>) -> Result<Value, Error> {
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

    pub(super) fn request<'a>(
        &'a self,
        words: Cmd,
        target: Target<'a>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        self.send(words, SendOptions { target, ..SendOptions::default() })
    }

    /// Sends a request until it gets a final reply.
    pub(super) fn send<'a>(
        &'a self,
        words: Cmd,
        how: SendOptions<'a>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let mut may_be_stored = false;
            let retried = self.send_with_retries(&words, how, &mut may_be_stored);
            let reply = match how.channel {
                ConnectionKind::Waiting => self.closed.run_until_set(retried).await.flatten(),
                ConnectionKind::Shared | ConnectionKind::Dedicated | ConnectionKind::Worker(_) => {
                    retried.await
                }
            };
            if self.closed.is_set() {
                self.client.disconnect().await;
            }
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
        let (stop, _permit) = match how.channel {
            ConnectionKind::Shared => (&self.closed, None),
            ConnectionKind::Worker(stopping) => (stopping, None),
            ConnectionKind::Dedicated | ConnectionKind::Waiting => {
                match with_timeout(timeout, self.dedicated.acquire()).await {
                    Ok(permit) => (&self.closed, Some(permit)),
                    Err(_) => {
                        return Err(Error::unavailable(
                            "all connections stayed busy: follow or wait in fewer places at once",
                        ));
                    }
                }
            }
        };
        let mut leader = match &self.router {
            Some(router) => router.leader(how.target).await,
            None => None,
        };
        loop {
            let routed =
                self.router.as_ref().map(|it| (it, leader.unwrap_or_else(|| it.fallback_node())));
            let node = routed.map(|(_, node)| node);
            let (error, was_sent) = match self.attempt(words, how, node, attempts.time_left()).await
            {
                Ok(Err(error)) if error.is_temporary() => (error, true),
                Err(error) if error.is_temporary() => (error, false),
                Err(error) if routed.is_some_and(|(router, node)| router.skip_node(node)) => {
                    (error, false)
                }
                reply => return reply.flatten(),
            };
            if let Some((router, node)) = routed {
                router.fail_over(node, leader.take());
            }
            if was_sent && how.is_once {
                return Err(error);
            }
            *may_be_stored |= matches!(error, Error::OutcomeUnknown { .. });
            if !stop.run_until_set(attempts.wait_for_retry()).await? {
                let message = format!("the request failed for {timeout:?}: {error}");
                return Err(Error::Unavailable { message, code: error.code() });
            }
            tracing::debug!(%error, "retrying a request");
        }
    }

    /// Sends a request once. The outer error means that it was not sent.
    async fn attempt(
        &self,
        words: &Cmd,
        how: SendOptions<'_>,
        node: Option<usize>,
        left: Duration,
    ) -> Result<Result<Value, Error>, Error> {
        let client = &self.client;
        let is_shared = matches!(how.channel, ConnectionKind::Shared);
        let timeout = self.timeout / ATTEMPTS_PER_TIMEOUT;
        let connect = async {
            if is_shared {
                client.connection(node).await
            } else {
                client.dedicated_connection(node).await
            }
        };
        // Requests take turns to open the shared connection, so the timeout of each turn does not bound this wait.
        // Those for a given node must leave time to try another.
        let limit = if node.is_some() { timeout } else { left.saturating_add(timeout) };
        self.check_open()?;
        // The connection is usually open, and then it needs no timer.
        let mut connect = std::pin::pin!(connect);
        let connected = match poll_fn(|context| Poll::Ready(connect.as_mut().poll(context))).await {
            Poll::Ready(connected) => Ok(connected),
            Poll::Pending => {
                Box::pin(self.closed.run_until_set(with_timeout(limit, connect))).await?
            }
        };
        let mut connection = connected
            .map_err(|error| Error::unavailable(format!("failed to connect: {error}")))?
            .map_err(Error::from_connect_error)?;
        let reply = connection.send(words, timeout.saturating_add(how.block)).await;
        match reply {
            Err(ClientError::Connection(_)) => {
                connection.retire();
                // If a firewall has dropped them too, each would cost a third of the timeout.
                client.close_idle().await;
            }
            // The server closes the connection after some errors with this code.
            Err(ClientError::Refused { code: ErrorCode::Err, .. }) => connection.retire(),
            _ => {}
        }
        let reply = reply.map_err(Error::from_request_error);
        if reply.as_ref().is_err_and(Error::is_temporary) {
            client.fail_over(connection.node);
        }
        if !is_shared && !connection.is_retired() {
            client.return_connection(connection).await;
        }
        Ok(reply)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.client.fmt(formatter)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct KeyedSession {
    pub(super) session: Arc<Session>,
    pub(super) key: Option<Arc<str>>,
}

impl KeyedSession {
    pub(super) fn target<'a>(&'a self, stream: &'a str) -> Target<'a> {
        Target::Name(self.key.as_deref().unwrap_or(stream))
    }

    pub(super) fn request<'a>(
        &'a self,
        words: Cmd,
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        self.session.request(words, self.target(stream))
    }

    pub(super) fn key_arguments(&self) -> Option<(&str, &str)> {
        self.key.as_deref().map(|key| ("KEY", key))
    }
}

/// A flag that stays set, and for which tasks can wait.
#[derive(Debug, Default)]
pub(super) struct Signal(SetOnce<()>);

impl Signal {
    pub(super) fn set(&self) {
        // An error only means that it was set before.
        self.0.set(()).unwrap_or_default();
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.initialized()
    }

    /// Runs `work`, but drops it and fails with [`Error::Closed`] once the flag is set.
    async fn run_until_set<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased; // no work begins after the flag is set
            () = self.0.wait() => Err(Error::closed()),
            output = work => Ok(output),
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

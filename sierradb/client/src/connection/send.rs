//! Sends a request over the connections of a [`Pool`], and retries it on other nodes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::{AsyncConnectionConfig, Cmd};
use sierradb_protocol::{ErrorCode, Value};
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::failover::{Cause, Failover, Failure, Retry};
use super::limits::{DEDICATED_CONNECTIONS_MAX, PROBE_INTERVAL, RETRY_PAUSE_MIN};
use super::pool::{Link, Pool};
use super::probe::{Patience, Prober};
use super::router::{Layout, Router, Target};
use super::transport::Endpoint;
use crate::base::error::ClientError;
use crate::base::sync::Signal;
use crate::base::system::{Backoff, with_timeout};

/// The connections of one client, and what it knows about their nodes.
pub(crate) struct Connections {
    pool: Arc<Pool>,
    prober: Prober,
    policy: RetryPolicy,
    /// It is `None` while routing is off.
    router: Option<Router>,
    dedicated: Semaphore,
    /// Followers hold their connections all the time, so other requests would queue behind them.
    followers: Semaphore,
    closed: Signal,
}

/// How long the requests of a client wait, and what they retry.
#[derive(Clone, Copy)]
pub(crate) struct RetryPolicy {
    /// How long a request is retried.
    pub(crate) timeout: Duration,
    /// Whether that time includes the first attempt. It must not if a read can block for longer.
    pub(crate) counts_first_attempt: bool,
    /// Connecting may be silent this long at first. The limit doubles each time that a request finds the address silent.
    pub(crate) connect_limit: Duration,
    /// The longest silence of a connection or reply.
    pub(crate) silence_limit: Duration,
    /// Whether a silent request starts probes. They would never end during a read that blocks without a limit.
    pub(crate) probes: bool,
    /// Tells whether a request is retried after this reply.
    pub(crate) is_temporary: fn(&ClientError) -> bool,
}

/// How a request is sent. By default, it is retried on the shared connection for the policy's timeout.
#[derive(Clone, Copy, Default)]
pub(crate) struct SendOptions<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) channel: ConnectionKind<'a>,
    /// How much longer than usual the reply may take.
    pub(crate) block: Duration,
    pub(crate) timeout: Option<Duration>,
    /// Whether only the connecting is retried.
    pub(crate) is_once: bool,
}

#[derive(Clone, Copy, Default)]
pub(crate) enum ConnectionKind<'a> {
    #[default]
    Shared,
    Dedicated,
    /// A dedicated connection for a read that ends when the client is closed.
    Following,
    /// The same for a request that waits for a consumer. It does not queue behind followers.
    Waiting,
    /// A dedicated connection outside the limit, so that busy handlers cannot cost a worker its lease. A signal ends
    /// the retries.
    Unlimited(Option<&'a Signal>),
}

impl SendOptions<'_> {
    pub(crate) fn following(block: Duration) -> Self {
        Self { channel: ConnectionKind::Following, block, ..Self::default() }
    }

    pub(crate) fn waiting(left: Duration) -> Self {
        Self { channel: ConnectionKind::Waiting, timeout: Some(left), ..Self::default() }
    }
}

/// The node of one attempt, and the limits that earlier attempts have left it.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    node: usize,
    connect_limit: Duration,
    probe_limit: Duration,
}

/// A request that has failed.
pub(crate) struct SendError {
    pub(crate) reason: Reason,
    /// The error of the first attempt that the server may have executed. A later error must not hide it.
    pub(crate) unknown_outcome: Option<Box<ClientError>>,
}

/// Why a request or an attempt has ended without its reply.
pub(crate) enum Reason {
    Failed(Failure),
    /// The time for retries is over. `refusal` is a refused certificate, unless that is the last failure.
    TimedOut {
        timeout: Duration,
        last: Failure,
        refusal: Option<Failure>,
    },
    /// All dedicated connections stayed in use.
    NoConnection,
    Closed,
}

impl From<Failure> for Reason {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Connections {
    /// Opens no connection yet. `endpoints` must not be empty.
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        database_id: Option<Uuid>,
        policy: RetryPolicy,
    ) -> Self {
        let pool = Arc::new(Pool::new(endpoints, database_id));
        Self {
            prober: Prober::new(Arc::clone(&pool)),
            pool,
            policy,
            router: None,
            dedicated: Semaphore::new(DEDICATED_CONNECTIONS_MAX),
            followers: Semaphore::new(DEDICATED_CONNECTIONS_MAX),
            closed: Signal::default(),
        }
    }

    /// Sends later requests to the leader of their target, if there are several nodes to choose from.
    pub(crate) fn route(&mut self, layout: Layout) {
        if self.pool.node_count() > 1 {
            let pool = Arc::clone(&self.pool);
            self.router = Some(Router::new(pool, layout, self.policy.silence_limit));
        }
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) fn policy(&self) -> &RetryPolicy {
        &self.policy
    }

    /// Ends the requests that wait, and closes each connection once its attempts have finished.
    pub(crate) fn close(&self) {
        self.closed.set();
        if let Some(router) = &self.router {
            router.close();
        }
        self.prober.close();
        self.pool.close();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_set()
    }

    /// Sends a request until it gets a final reply.
    pub(crate) async fn send(&self, words: &Cmd, how: SendOptions<'_>) -> Result<Value, SendError> {
        self.retry(how, |attempt| self.send_once(words, how, attempt)).await
    }

    /// Runs attempts until one succeeds, or none can.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, Reason>>>(
        &self,
        how: SendOptions<'_>,
        run: impl FnMut(Attempt) -> F,
    ) -> Result<T, SendError> {
        let mut unknown_outcome = None;
        let retried = self.run_attempts(how, run, &mut unknown_outcome);
        let outcome = match how.channel {
            ConnectionKind::Following | ConnectionKind::Waiting => {
                self.closed.run_until_set(retried).await.unwrap_or(Err(Reason::Closed))
            }
            ConnectionKind::Shared | ConnectionKind::Dedicated | ConnectionKind::Unlimited(_) => {
                retried.await
            }
        };
        outcome.map_err(|reason| SendError { reason, unknown_outcome })
    }

    async fn run_attempts<T, F: Future<Output = Result<T, Reason>>>(
        &self,
        how: SendOptions<'_>,
        mut run: impl FnMut(Attempt) -> F,
        unknown_outcome: &mut Option<Box<ClientError>>,
    ) -> Result<T, Reason> {
        let timeout = how.timeout.unwrap_or(self.policy.timeout);
        let mut backoff = match self.policy.counts_first_attempt {
            true => Backoff::starting_now(timeout, RETRY_PAUSE_MIN),
            false => Backoff::new(timeout),
        };
        let (stop, permits) = match how.channel {
            ConnectionKind::Shared => (&self.closed, None),
            ConnectionKind::Unlimited(stop) => (stop.unwrap_or(&self.closed), None),
            ConnectionKind::Following => (&self.closed, Some(&self.followers)),
            ConnectionKind::Dedicated | ConnectionKind::Waiting => {
                (&self.closed, Some(&self.dedicated))
            }
        };
        let _permit = match permits {
            Some(permits) => Some(
                with_timeout(timeout, permits.acquire()).await.map_err(|_| Reason::NoConnection)?,
            ),
            None => None,
        };
        let mut leader = match &self.router {
            Some(router) => router.leader(how.target).await,
            None => None,
        };
        let connect_limits = self.policy.connect_limit..=self.policy.silence_limit;
        let mut failover = Failover::new(self.pool.node_count(), connect_limits);
        loop {
            let node = failover.choose(leader.unwrap_or_else(|| self.fallback_node()));
            let (connect_limit, probe_limit) =
                (failover.connect_limit(node), failover.probe_limit());
            let failure = match run(Attempt { node, connect_limit, probe_limit }).await {
                Err(Reason::Failed(failure)) if failure.cause != Cause::Final => failure,
                outcome => return outcome,
            };
            self.leave_node(node, leader.take(), failure.cause);
            if failure.cause.was_sent() {
                if how.is_once {
                    return Err(failure.into());
                }
                if failure.error.is_outcome_unknown() {
                    unknown_outcome.get_or_insert_with(|| failure.error.clone());
                }
            }
            let goes_on = match failover.record(node, &failure)? {
                // An address that refuses at once costs no time, so the others are tried even after the timeout.
                Retry::AtOnce => !failure.cause.is_silence() || !backoff.time_left().is_zero(),
                Retry::AfterPause => {
                    stop.run_until_set(backoff.wait_for_retry()).await.ok_or(Reason::Closed)?
                }
            };
            if !goes_on {
                let refusal = failover.refusal().filter(|_| failure.cause != Cause::Certificate);
                return Err(Reason::TimedOut { timeout, last: failure, refusal: refusal.cloned() });
            }
            tracing::debug!(error = ?failure.error, "retrying a request");
        }
    }

    /// Sends a request once, and then keeps or closes the connections as its outcome requires.
    async fn send_once(
        &self,
        words: &Cmd,
        how: SendOptions<'_>,
        attempt: Attempt,
    ) -> Result<Value, Reason> {
        let link = self.connect(how.channel, attempt).await?;
        let patience = Patience {
            block: how.block,
            probe: self.policy.probes.then_some(attempt.probe_limit),
            is_once: how.is_once,
            ..self.patience()
        };
        let reply = self.prober.exchange(&link, words, patience).await;
        // The server closes the connection after some errors with the code `ERR`.
        let is_broken =
            |it: &&Failure| it.cause != Cause::Final || it.error.code() == Some(ErrorCode::Err);
        if let Some(failure) = reply.as_ref().err().filter(is_broken) {
            self.pool.discard(&link);
            match failure.cause {
                // Only a new connection gets another node from a load balancer.
                Cause::Busy => self.pool.close_idle(|it| it.node == attempt.node),
                // If a firewall has dropped them too, each would cost the whole limit for silence.
                Cause::Lost | Cause::Silent => self.pool.close_idle(|_| true),
                Cause::Frozen { .. } => self.pool.discard_peer(&link.peer),
                _ => {}
            }
        } else if !matches!(how.channel, ConnectionKind::Shared) {
            self.pool.release(link);
        }
        Ok(reply?)
    }

    /// Returns a connection of the pool for one attempt.
    pub(crate) async fn connect(
        &self,
        channel: ConnectionKind<'_>,
        attempt: Attempt,
    ) -> Result<Arc<Link>, Reason> {
        let Attempt { node, connect_limit, .. } = attempt;
        let is_shared = matches!(channel, ConnectionKind::Shared);
        // The connection is usually open, and then it needs no timer. A closed pool has none.
        if is_shared && let Some(link) = self.pool.find_shared(node) {
            return Ok(link);
        }
        let connect = async {
            if is_shared {
                self.pool.shared(node, connect_limit).await
            } else {
                self.pool.dedicated(node, connect_limit).await
            }
        };
        Ok(Box::pin(self.closed.run_until_set(connect)).await.ok_or(Reason::Closed)??)
    }

    /// Opens a connection outside the pool, such as one whose `config` has a receiver for pushes.
    pub(crate) async fn open(
        &self,
        attempt: Attempt,
        config: AsyncConnectionConfig,
    ) -> Result<Arc<Link>, Failure> {
        self.pool.open_with(attempt.node, attempt.connect_limit, config).await
    }

    /// Sends a request once on a connection from [`open`](Self::open).
    pub(crate) async fn exchange(&self, link: &Link, words: &Cmd) -> Result<Value, Failure> {
        self.prober.exchange(link, words, self.patience()).await
    }

    fn patience(&self) -> Patience {
        Patience {
            block: Duration::ZERO,
            limit: self.policy.silence_limit,
            probe: self.policy.probes.then_some(PROBE_INTERVAL),
            is_once: false,
            is_temporary: self.policy.is_temporary,
        }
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
}

impl fmt::Debug for Connections {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.pool.fmt(formatter)
    }
}

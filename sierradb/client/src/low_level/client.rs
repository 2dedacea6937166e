//! The async client: connection management, failover and retries.
//!
//! All clones of a [`SierraClient`] pipeline their requests over one RESP3 connection. After a connection error or
//! `CLUSTERDOWN`, the client drops that connection, and the next attempt tries the configured nodes in turn. Transient
//! errors are retried with exponential backoff and jitter. A blocking read uses a separate connection, because it
//! would delay every request sent after it.
//!
//! Invariants:
//!
//! - Events get their ids before the first attempt, so every retry of an append sends the same ids. A write id
//!   takes their place.
//! - Every new connection passes the database id check ([`DatabaseIdentity`]) before it carries an application's request.
//! - Once an attempt leaves the outcome of an append unknown, the call reports that error, unless a later attempt
//!   succeeds or is rejected with `WRONGVER`, `DUPEVENT` or, except for `EWRITE`, `INVALIDARG`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, ConnectionInfo, IntoConnectionInfo, ProtocolVersion, PushInfo};
use sierradb_protocol::{Command, ErrorCode, Value};
use socket2::TcpKeepalive;
use tokio::sync::Mutex;
use uuid::Uuid;

use crate::low_level::any_command::SierraAnyCommandExt;
use crate::low_level::commands::SierraAsyncClientExt;
use crate::low_level::connection::Connection;
use crate::connection::convert;
use crate::connection::identity::DatabaseIdentity;
use crate::connection::dial::Dialer;
use crate::base::error::{ClientError, is_transient};
use crate::base::limits::{CONNECT_TIMEOUT, KEEPALIVE, RESPONSE_TIMEOUT, RETRY_FOR};
use crate::low_level::retry::{blocking_time, is_append, proves_not_stored, with_event_ids};
use crate::low_level::subscription::SubscriptionManager;
use crate::base::system::Backoff;

/// An async client with one method for each command. Most applications should use [`Store`](crate::Store) instead.
///
/// Cloning is cheap. All clones share one connection and pipeline their requests, so any number of tasks can use the
/// client at once. Import [`SierraAsyncClientExt`] for the commands.
///
/// If the connection breaks or the server is temporarily unavailable, the client retries the request on the same or the
/// next node, for up to [`ClientOptions::retry_for`]. This is safe for appends: the client gives every event an id
/// before it sends it, and the server returns the original reply if it has stored the append already.
///
/// A client is bound to the database that it first connects to. If it reconnects and finds a different one, for example
/// after a restore, calls and subscriptions fail with [`ClientError::OtherDatabase`].
#[derive(Clone)]
pub struct SierraClient {
    shared: Arc<ClientState>,
    /// The idle connection kept for blocking reads. A blocking read on the shared connection would delay all later
    /// requests.
    idle: Arc<Mutex<Option<Connection>>>,
}

struct ClientState {
    /// The configured nodes. Never empty.
    nodes: Vec<redis::Client>,
    dialer: Option<Arc<Dialer>>,
    retry_for: Duration,
    identity: DatabaseIdentity,
    /// The index of the node in use, which new connections try first.
    current: AtomicUsize,
    /// The connection that all requests share.
    link: Mutex<Option<Connection>>,
}

/// Connection settings for a [`SierraClient`]: the nodes, the retry period and the expected database.
///
/// ```no_run
/// # async fn example() -> Result<(), sierradb_client::ClientError> {
/// use std::time::Duration;
/// use sierradb_client::ClientOptions;
///
/// let client = ClientOptions::new("redis://localhost:9090")
///     .node("redis://localhost:9091")
///     .retry_for(Duration::from_secs(5))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ClientOptions {
    urls: Vec<String>,
    retry_for: Duration,
    database_id: Option<Uuid>,
    pub(crate) dialer: Option<Arc<Dialer>>,
    #[cfg(feature = "tls")]
    pub(crate) tls: crate::connection::tls::Certificates,
}

impl ClientOptions {
    /// Creates options for the node at `url`, such as `redis://localhost:9090` or `redis://default:password@host:9090`.
    pub fn new(url: &str) -> Self {
        Self {
            urls: vec![url.to_owned()],
            retry_for: RETRY_FOR,
            database_id: None,
            dialer: None,
            #[cfg(feature = "tls")]
            tls: crate::connection::tls::Certificates::default(),
        }
    }

    /// Adds another node of the same cluster. The client fails over to it if the others are unreachable.
    #[must_use]
    pub fn node(mut self, url: &str) -> Self {
        self.urls.push(url.to_owned());
        self
    }

    /// Sets how long to keep retrying a request after its first attempt has failed. The default is 30 seconds, and zero
    /// disables retries.
    #[must_use]
    pub fn retry_for(mut self, retry_for: Duration) -> Self {
        self.retry_for = retry_for;
        self
    }

    /// Accepts only the database with this id.
    ///
    /// If your application saves positions, save [`SierraClient::database_id`] with them and pass it here. With `None`,
    /// the client accepts the first database that it connects to.
    #[must_use]
    pub fn database_id(mut self, database_id: impl Into<Option<Uuid>>) -> Self {
        self.database_id = database_id.into();
        self
    }

    /// Connects to the first reachable node.
    ///
    /// If none is reachable, for example during a restart, it retries for 5 seconds, or for
    /// [`ClientOptions::retry_for`] if that is shorter.
    ///
    /// # Errors
    ///
    /// Fails if a URL is invalid, no node accepts a connection within 5 seconds each, the login is rejected, or the
    /// database does not match [`ClientOptions::database_id`].
    pub async fn connect(self) -> Result<SierraClient, ClientError> {
        let mut attempts = Backoff::new(self.retry_for.min(CONNECT_TIMEOUT));
        let client = self.build()?;
        loop {
            match client.connection().await {
                Ok(_) => return Ok(client),
                Err(error) if error.is_transient() && attempts.wait_for_retry().await => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Creates a client that has not connected yet.
    fn build(self) -> Result<SierraClient, ClientError> {
        let nodes =
            self.urls.iter().map(|url| Ok::<_, ClientError>(redis::Client::open(node_info(url)?)?));
        #[cfg(feature = "tls")]
        let nodes = nodes.map(|node| self.tls.apply_to(node?));
        let nodes = nodes.collect::<Result<_, _>>()?;
        Ok(SierraClient {
            shared: Arc::new(ClientState {
                nodes,
                dialer: self.dialer,
                retry_for: self.retry_for,
                identity: DatabaseIdentity::new(self.database_id, None),
                current: AtomicUsize::new(0),
                link: Mutex::default(),
            }),
            idle: Arc::default(),
        })
    }
}

impl std::fmt::Debug for ClientOptions {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // A URL can contain a password.
        let address = |url: &String| match url.as_str().into_connection_info() {
            Ok(info) => info.addr().to_string(),
            Err(_) => "invalid URL".to_owned(),
        };
        formatter
            .debug_struct("ClientOptions")
            .field("nodes", &self.urls.iter().map(address).collect::<Vec<_>>())
            .field("retry_for", &self.retry_for)
            .field("database_id", &self.database_id)
            .finish_non_exhaustive()
    }
}

pub(crate) fn node_info(url: &str) -> Result<ConnectionInfo, ClientError> {
    let info = url.into_connection_info()?;
    // Do not send `CLIENT SETINFO`. Most restricted users lack the permission, and each denial would appear in `ACL
    // LOG`.
    let redis =
        info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3).set_skip_set_lib_name();
    // A dead host sends nothing, so a connection that only receives needs keepalives to detect the failure.
    let alive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(3);
    let tcp = TcpSettings::default().set_nodelay(true).set_keepalive(alive);
    Ok(info.set_redis_settings(redis).set_tcp_settings(tcp))
}

fn connection_config() -> AsyncConnectionConfig {
    AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(Some(RESPONSE_TIMEOUT))
}

impl SierraClient {
    /// Connects to the node at `url` with the default settings. Use [`ClientOptions`] to change them.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid, the server is unreachable for 5 seconds, or the login is rejected.
    pub async fn connect(url: &str) -> Result<Self, ClientError> {
        ClientOptions::new(url).connect().await
    }

    /// Creates a [`SubscriptionManager`], which opens its own connection.
    ///
    /// # Errors
    ///
    /// Fails if no node accepts a connection within 5 seconds each, the login is rejected, or the database has changed.
    pub async fn subscription_manager(&self) -> Result<SubscriptionManager, ClientError> {
        SubscriptionManager::open(self.clone()).await
    }

    /// Returns the id of the database that this client is bound to.
    ///
    /// It is `None` if the server does not report one: 0.4.0 has no id, and 0.5.0 shows it only to users who may run
    /// `INFO`.
    pub fn database_id(&self) -> Option<Uuid> {
        self.shared.identity.get()
    }

    pub(crate) fn retry_period(&self) -> Duration {
        self.shared.retry_for
    }

    /// Returns a clone that caches its own connection for blocking requests. Ordinary clones share one cached
    /// connection, so concurrent blocking requests would keep opening new connections.
    pub(crate) fn with_own_blocking_connection(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), idle: Arc::default() }
    }

    /// Opens a dedicated connection that calls `push` for each push message. The node that the shared connection uses
    /// is tried first.
    pub(crate) async fn open_with_pushes(
        &self,
        push: impl Fn(PushInfo) -> Result<(), std::convert::Infallible> + Clone + Send + Sync + 'static,
    ) -> Result<MultiplexedConnection, ClientError> {
        self.open(&connection_config().set_push_sender(push)).await.map(|(_, it)| it)
    }

    fn current_node(&self) -> usize {
        self.shared.current.load(Ordering::Relaxed)
    }

    /// Returns the shared connection. Connects first if there is no usable one.
    async fn connection(&self) -> Result<Connection, ClientError> {
        let mut link = self.shared.link.lock().await;
        link.take_if(|it| !self.is_usable(it));
        match &*link {
            Some(connection) => Ok(connection.clone()),
            None => Ok(link.insert(self.open_plain().await?).clone()),
        }
    }

    /// Returns a connection that no other request uses.
    async fn dedicated_connection(&self) -> Result<Connection, ClientError> {
        let idle = self.idle.lock().await.take();
        match idle.filter(|it| self.is_usable(it)) {
            Some(connection) => Ok(connection),
            None => self.open_plain().await,
        }
    }

    fn is_usable(&self, connection: &Connection) -> bool {
        !connection.is_retired() && connection.node == self.current_node()
    }

    async fn open_plain(&self) -> Result<Connection, ClientError> {
        // Without the box, every request would allocate and copy room for this large future.
        let (node, redis) = Box::pin(self.open(&connection_config())).await?;
        Ok(Connection::new(redis, node))
    }

    /// Connects to the first reachable node, starting with the one in use.
    async fn open(
        &self,
        config: &AsyncConnectionConfig,
    ) -> Result<(usize, MultiplexedConnection), ClientError> {
        let (nodes, first) = (&self.shared.nodes, self.current_node());
        let in_turn = nodes.iter().enumerate().cycle().skip(first).take(nodes.len());
        let (mut failed, mut foreign) = (None, None);
        for (number, node) in in_turn {
            let opened = async {
                let mut it = match &self.shared.dialer {
                    Some(dialer) => Box::pin(dialer.connect(node, config.clone())).await?,
                    None => node.get_multiplexed_async_connection_with_config(config).await?,
                };
                self.shared.identity.check(&mut it).await.map(|_| it)
            };
            match opened.await {
                Ok(connection) => return Ok((number, connection)),
                // Another node may still have the right database.
                Err(error @ (ClientError::OtherDatabase { .. } | ClientError::NoDatabaseId)) => {
                    foreign = Some(error);
                }
                Err(error) if error.is_node_specific() => failed = Some(error),
                Err(error) => return Err(error),
            }
            self.fail_over(number);
        }
        Err(foreign.or(failed).expect("a client has at least one node"))
    }

    /// Makes later requests use the node after `failed`. Does nothing if the client has already left that node.
    fn fail_over(&self, failed: usize) {
        let next = |node| if node == failed { (node + 1) % self.shared.nodes.len() } else { node };
        self.shared.current.update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    pub(crate) async fn send_once(&self, command: &Command) -> Result<Value, ClientError> {
        let wait = blocking_time(command);
        let mut connection = match wait {
            Some(_) => self.dedicated_connection().await?,
            None => self.connection().await?,
        };
        let timeout = wait.unwrap_or_default().saturating_add(RESPONSE_TIMEOUT);
        let reply = connection.send(&convert::encode_command(command), timeout).await;
        match &reply {
            Ok(_) if wait.is_some() => *self.idle.lock().await = Some(connection),
            Err(error) if error.is_node_specific() => {
                connection.retire();
                self.fail_over(connection.node);
            }
            _ => {}
        }
        reply
    }
}

impl std::fmt::Debug for SierraClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Print only the addresses, because the other connection settings include the password.
        let address = |node: &redis::Client| node.get_connection_info().addr().to_string();
        let nodes: Vec<_> = self.shared.nodes.iter().map(address).collect();
        formatter.debug_struct("SierraClient").field("nodes", &nodes).finish_non_exhaustive()
    }
}

impl SierraAsyncClientExt for SierraClient {
    async fn run(&self, command: Command) -> Result<Value, ClientError> {
        self.run_any(command).await
    }
}

impl SierraAnyCommandExt for SierraClient {
    async fn run_any(&self, command: Command) -> Result<Value, ClientError> {
        let command = with_event_ids(command);
        let is_append = is_append(&command);
        let mut attempts = Backoff::new(self.shared.retry_for);
        // The first error that left the outcome of the append unknown. A later transient error must not hide it.
        let mut open = None;
        loop {
            let error = match self.send_once(&command).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let goes_on = error.is_transient() && command.spec().may_be_repeated();
            if !goes_on || !attempts.wait_for_retry().await {
                let is_final = proves_not_stored(&command, &error);
                return Err(if is_final { error } else { open.unwrap_or(error) });
            }
            if is_append && error.is_outcome_unknown() {
                open.get_or_insert(error);
            }
        }
    }
}

impl ClientError {
    /// Returns true if the error is transient, so the client should retry the request automatically.
    pub(crate) fn is_transient(&self) -> bool {
        match self.code() {
            Some(code) => {
                matches!(code, ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout)
            }
            None => self.is_retryable(),
        }
    }

    /// Returns true if the request may succeed on another node.
    fn is_node_specific(&self) -> bool {
        match self {
            Self::Connection(error) => is_transient(error),
            other => other.code() == Some(ErrorCode::ClusterDown),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn debug_output_of_options_has_addresses_but_no_password() {
        let options = super::ClientOptions::new("redis://ann:hunter2@db:9090").node("hunter2@db");
        let text = format!("{options:?}");
        assert!(text.contains("db:9090") && !text.contains("hunter2"), "{text}");
    }
}

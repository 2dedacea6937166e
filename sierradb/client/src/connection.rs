//! One connection to a node, which knows whether it can still carry requests.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd};
use sierradb_protocol::Value;

use crate::convert;
use crate::error::ClientError;
use crate::limits::{CONNECT_TIMEOUT, RESPONSE_TIMEOUT};

/// A connection that has passed the identity check. Clones pipeline their requests over one socket.
#[derive(Clone)]
pub(crate) struct Connection {
    redis: MultiplexedConnection,
    pub(crate) node: usize,
    liveness: Liveness,
    is_retired: Arc<AtomicBool>,
}

impl Connection {
    pub(crate) fn new(redis: MultiplexedConnection, node: usize, liveness: Liveness) -> Self {
        Self { redis, node, liveness, is_retired: Arc::default() }
    }

    pub(crate) async fn send(
        &mut self,
        words: &Cmd,
        timeout: Duration,
    ) -> Result<Value, ClientError> {
        self.redis.set_response_timeout(timeout);
        convert::from_redis_reply(self.redis.send_packed_command(words).await?)
    }

    /// Keeps later requests off this connection. Requests in flight can still get their replies.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.liveness.0.upgrade().is_none_or(|is_closed| is_closed.load(Ordering::Relaxed))
    }
}

/// Refers to a flag that the push handler owns. The `redis` crate drops that handler when the connection ends.
#[derive(Clone, Default)]
pub(crate) struct Liveness(Weak<AtomicBool>);

impl Liveness {
    /// Watches the connection that is opened with the returned configuration, which must be dropped afterwards.
    pub(crate) fn watch(&mut self, config: AsyncConnectionConfig) -> AsyncConnectionConfig {
        let is_closed = Arc::new(AtomicBool::new(false));
        self.0 = Arc::downgrade(&is_closed);
        config.set_push_sender(move |push: redis::PushInfo| {
            is_closed.fetch_or(push.kind == redis::PushKind::Disconnection, Ordering::Relaxed);
            Ok::<(), Infallible>(())
        })
    }
}

/// The settings in which the connections of a store differ from those of a plain client.
pub(crate) struct ConnectionPolicy {
    pub(crate) connect_timeout: Duration,
    pub(crate) reply_timeout: Duration,
    /// Beyond this number, the oldest idle dedicated connection is closed.
    pub(crate) idle_max: usize,
    /// Whether a connection that the server has closed is replaced before a request, so that a write cannot get an
    /// unknown outcome from it. Otherwise that request fails, which tells the console to read the user's permissions again.
    pub(crate) replaces_closed: bool,
    /// Nodes with an older version are skipped.
    pub(crate) version_min: Option<&'static str>,
}

impl Default for ConnectionPolicy {
    fn default() -> Self {
        Self {
            connect_timeout: CONNECT_TIMEOUT,
            reply_timeout: RESPONSE_TIMEOUT,
            idle_max: 1,
            replaces_closed: false,
            version_min: None,
        }
    }
}

impl ConnectionPolicy {
    pub(crate) fn config(&self) -> AsyncConnectionConfig {
        AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.connect_timeout))
            .set_response_timeout(Some(self.reply_timeout))
    }
}

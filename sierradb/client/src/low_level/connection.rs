//! One connection to a node, which knows whether it can still carry requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::Cmd;
use redis::aio::MultiplexedConnection;
use sierradb_protocol::Value;

use crate::connection::convert;
use crate::base::error::ClientError;

/// A connection that has passed the identity check. Clones pipeline their requests over one socket.
#[derive(Clone)]
pub(crate) struct Connection {
    redis: MultiplexedConnection,
    pub(crate) node: usize,
    is_retired: Arc<AtomicBool>,
}

impl Connection {
    pub(crate) fn new(redis: MultiplexedConnection, node: usize) -> Self {
        Self { redis, node, is_retired: Arc::default() }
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
}

//! Connections over a caller-provided transport. The web console uses this to verify TLS certificates in the same way
//! as the `sierradb` command-line tools.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisResult};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use crate::low_level::client::ClientOptions;
use crate::base::limits::CONNECT_TIMEOUT;
use crate::base::system;

/// An open byte stream to a server, such as a TCP or TLS connection.
#[doc(hidden)]
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A callback that opens a byte stream to a server.
#[doc(hidden)]
pub type Dial = Arc<
    dyn Fn() -> Pin<Box<dyn Future<Output = io::Result<Box<dyn Transport>>> + Send>> + Send + Sync,
>;

/// Opens connections with a [`Dial`] callback. Dropping the `Dialer` closes its connections, even if replies are
/// outstanding.
pub(crate) struct Dialer {
    /// The callback that opens a stream. `AssertUnwindSafe` keeps [`ClientOptions`] unwind safe.
    dial: AssertUnwindSafe<Dial>,
    /// Dropping this sender closes the connections. No value is ever sent on it.
    alive: AssertUnwindSafe<watch::Sender<()>>,
}

impl ClientOptions {
    /// Opens every connection with `dial`. The URL is then used only for the user name and password.
    #[doc(hidden)]
    #[must_use]
    pub fn dial(mut self, dial: Dial) -> Self {
        let (dial, alive) = (AssertUnwindSafe(dial), AssertUnwindSafe(watch::Sender::new(())));
        self.dialer = Some(Arc::new(Dialer { dial, alive }));
        self
    }
}

impl Dialer {
    /// Opens a stream, and logs in with the credentials from the URL of `node`.
    pub(crate) async fn connect(
        &self,
        node: &redis::Client,
        config: AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        let settings = node.get_connection_info().redis_settings();
        let opened = async {
            let stream = (self.dial.0)().await?;
            MultiplexedConnection::new_with_config(settings, stream, config).await
        };
        let (connection, driver) = system::with_timeout(CONNECT_TIMEOUT, opened).await??;
        let mut alive = self.alive.subscribe();
        system::runtime().spawn(async move {
            tokio::select! {
                biased; // check shutdown first: a dropped client reads no more replies
                _ = alive.changed() => {}
                () = driver => {}
            }
        });
        Ok(connection)
    }
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Dialer").finish_non_exhaustive()
    }
}

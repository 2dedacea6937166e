//! TLS on the client port: tells it from plain text by the first byte, and takes new certificates while it serves.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sierradb_io::{Io, Mono, Stream};
use sierradb_net::{Pems, TlsAcceptor, TlsError, peek};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::config::TlsConfig;
use crate::limits::{HANDSHAKE_TIMEOUT, LINGER_TIMEOUT, TLS_FILES_INTERVAL};
use crate::metrics::Counter;

/// What a handshake begins with, and no request.
const HANDSHAKE_RECORD: u8 = 0x16;

const REFUSAL: &[u8] =
    b"-ERR this server takes TLS only: use rediss://, redis-cli --tls, sierradb --cacert or cluster.join_ca_file\r\n";

/// The log names one refused connection in so long.
const REFUSALS_TOLD: Duration = Duration::from_secs(60);

/// TLS of one server.
pub(crate) struct Tls {
    io: Io,
    config: TlsConfig,
    state: Mutex<State>,
    /// Handshakes that failed, and plain connections that were turned away.
    pub(crate) refused: Counter,
}

struct State {
    /// What `acceptor` was made of.
    pems: Pems,
    acceptor: Arc<TlsAcceptor>,
    next_told: Mono,
}

impl Tls {
    pub(crate) async fn load(io: &Io, config: &TlsConfig) -> Result<Self, TlsError> {
        let pems = config.files.read(io).await?;
        let acceptor = Arc::new(TlsAcceptor::new(&pems)?);
        let state = Mutex::new(State { pems, acceptor, next_told: Mono(0) });
        Ok(Self { io: io.clone(), config: config.clone(), state, refused: Counter::default() })
    }

    /// The stream on which a new client is served; `None` if it is refused or gone.
    pub(crate) async fn open(&self, stream: Box<dyn Stream>) -> Option<Box<dyn Stream>> {
        let peer = stream.peer_addr();
        let may_be_plain = self.config.plain.allows(peer.ip(), stream.local_addr().ip());
        let deadline = self.io.clock().now() + HANDSHAKE_TIMEOUT;
        // Pools open plain connections long before they use them.
        let peeked = match may_be_plain {
            true => peek(stream).await,
            false => self.io.timeout(HANDSHAKE_TIMEOUT, peek(stream)).await?,
        };
        let (first, stream) = peeked.ok()?;
        if first != HANDSHAKE_RECORD && may_be_plain {
            return Some(stream);
        }
        if first != HANDSHAKE_RECORD {
            self.count_refusal(peer, "it speaks plain text (tls.allow_plain)");
            self.io.timeout(LINGER_TIMEOUT, turn_away(stream)).await;
            return None;
        }
        let left =
            if may_be_plain { HANDSHAKE_TIMEOUT } else { deadline.since(self.io.clock().now()) };
        let acceptor = Arc::clone(&self.lock().acceptor);
        match self.io.timeout(left, acceptor.accept(stream)).await {
            Some(Ok(stream)) => return Some(stream),
            Some(Err(error)) => self.count_refusal(peer, &error.to_string()),
            None => self.count_refusal(peer, "its handshake takes too long"),
        }
        None
    }

    /// Takes what the files hold whenever that is new and can be used. Never ends.
    pub(crate) async fn follow_files(&self) {
        let mut told = None;
        loop {
            self.io.sleep(TLS_FILES_INTERVAL).await;
            let cause = self.reload().await.err().map(|error| error.to_string());
            if let Some(cause) = cause.as_ref().filter(|_| cause != told) {
                tracing::warn!(target: "sierradb", "TLS goes on with the files as they were: {cause}");
            }
            told = cause;
        }
    }

    async fn reload(&self) -> Result<(), TlsError> {
        let pems = self.config.files.read(&self.io).await?;
        if pems != self.lock().pems {
            let acceptor = Arc::new(TlsAcceptor::new(&pems)?);
            let mut state = self.lock();
            (state.pems, state.acceptor) = (pems, acceptor);
            drop(state);
            tracing::info!(target: "sierradb", "the files of TLS have changed: new connections go by them");
        }
        Ok(())
    }

    fn count_refusal(&self, peer: std::net::SocketAddr, cause: &str) {
        self.refused.add(1);
        let (now, mut state) = (self.io.clock().now(), self.lock());
        if now >= state.next_told {
            state.next_told = now + REFUSALS_TOLD;
            drop(state);
            let count = self.refused.get();
            tracing::warn!(target: "sierradb", count, "TLS: {peer} is refused: {cause}");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Says why, and reads on: a socket closed over unread bytes resets the connection, and the client would not see it.
async fn turn_away(mut stream: Box<dyn Stream>) {
    if stream.write_all(REFUSAL).await.is_ok() && stream.shutdown().await.is_ok() {
        let mut ignored = [0; 512];
        while let Ok(1..) = stream.read(&mut ignored).await {}
    }
}

//! TLS on the client port: detects a handshake by the first byte, and reloads certificates at runtime.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb_io::{Io, Mono, Stream};
use sierradb_net::{PemFiles, TlsAcceptor, TlsError, Validity, peek};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::base::config::TlsConfig;
use crate::base::limits::{HANDSHAKE_TIMEOUT, LINGER_TIMEOUT, TLS_FILES_INTERVAL};
use crate::base::metrics::Counter;
use crate::base::mutex::lock;

/// The first byte of a TLS handshake. No RESP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

const REFUSAL: &[u8] =
    b"-ERR this server accepts only TLS; use rediss://, redis-cli --tls, sierradb --cacert or cluster.join_ca_file\r\n";

const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Tls {
    io: Io,
    config: TlsConfig,
    state: Mutex<AcceptorState>,
    /// The number of failed TLS handshakes and refused plaintext connections.
    pub(crate) refused: Counter,
}

struct AcceptorState {
    /// The PEM data that `acceptor` was built from.
    pems: PemFiles,
    acceptor: Arc<TlsAcceptor>,
    next_log: Mono,
    /// The last warning logged about the TLS files, kept so that the periodic check does not repeat it.
    warned: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum ReloadError {
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error("{0}")]
    Invalid(String),
}

impl Tls {
    pub(crate) async fn load(io: &Io, config: &TlsConfig) -> Result<Self, TlsError> {
        let pems = config.files.read(io).await?;
        let acceptor = Arc::new(TlsAcceptor::new(&pems)?);
        acceptor.warnings().iter().for_each(|it| tracing::warn!(target: "sierradb", "{it}"));
        let state = Mutex::new(AcceptorState { pems, acceptor, next_log: Mono(0), warned: None });
        let tls =
            Self { io: io.clone(), config: config.clone(), state, refused: Counter::default() };
        // Only warn about an expired or not yet valid certificate: local clients can still connect, and a renewed
        // certificate is loaded without a restart.
        tls.warn_once(tls.validity_warning());
        Ok(tls)
    }

    pub(crate) fn validity(&self) -> Validity {
        lock(&self.state).acceptor.validity()
    }

    /// Performs the TLS handshake, or passes an allowed plaintext connection through. Returns `None` if the client is
    /// refused or disconnects.
    pub(crate) async fn accept(&self, stream: Box<dyn Stream>) -> Option<Box<dyn Stream>> {
        let peer = stream.peer_addr();
        let may_be_plain = self.config.plain.allows(peer.ip(), stream.local_addr().ip());
        let deadline = self.io.clock().now() + HANDSHAKE_TIMEOUT;
        // No timeout if plaintext is allowed, because connection pools connect long before they send anything.
        let peeked = match may_be_plain {
            true => peek(stream).await,
            false => self.io.timeout(HANDSHAKE_TIMEOUT, peek(stream)).await?,
        };
        let (first, stream) = peeked.ok()?;
        if first != HANDSHAKE_RECORD && may_be_plain {
            return Some(stream);
        }
        if first != HANDSHAKE_RECORD {
            self.count_refusal(peer, "the client did not use TLS (see tls.allow_plain)");
            self.io.timeout(LINGER_TIMEOUT, reject_plaintext(stream)).await;
            return None;
        }
        let left =
            if may_be_plain { HANDSHAKE_TIMEOUT } else { deadline.since(self.io.clock().now()) };
        let acceptor = Arc::clone(&lock(&self.state).acceptor);
        match self.io.timeout(left, acceptor.accept(stream)).await {
            Some(Ok(stream)) => return Some(stream),
            Some(Err(error)) => self.count_refusal(peer, &error.to_string()),
            None => self.count_refusal(peer, "the TLS handshake timed out"),
        }
        None
    }

    /// Reloads the TLS files periodically, if they have changed and are usable. Never returns.
    pub(crate) async fn watch_files(&self) {
        loop {
            self.io.sleep(TLS_FILES_INTERVAL).await;
            self.check_files().await;
        }
    }

    /// Reloads the TLS files now, and logs the outcome even if it is the same as before.
    pub(crate) async fn reload_and_report(&self) {
        lock(&self.state).warned = None;
        if self.check_files().await {
            let expiry = self.validity().expiry();
            tracing::info!(target: "sierradb", "reloaded the TLS files; the certificate expires at {expiry}");
        }
    }

    /// Reloads the TLS files if they have changed. Returns true if they are loaded and the certificate is currently
    /// valid.
    async fn check_files(&self) -> bool {
        let failure = self.reload().await.err();
        let failure = failure.map(|cause| {
            format!("failed to reload the TLS files; keeping the previous ones: {cause}")
        });
        let warnings = [failure, self.validity_warning()].into_iter().flatten();
        let warning = warnings.reduce(|a, b| format!("{a}. Also, {b}"));
        let is_well = warning.is_none();
        self.warn_once(warning);
        is_well
    }

    /// Loads the TLS files if they have changed, but never replaces a valid certificate with an invalid one. A
    /// certificate that is not valid yet is tried again at each check, so it is loaded as soon as it becomes valid.
    async fn reload(&self) -> Result<(), ReloadError> {
        let pems = self.config.files.read(&self.io).await?;
        if pems == lock(&self.state).pems {
            return Ok(());
        }
        let acceptor = Arc::new(TlsAcceptor::new(&pems)?);
        if let Some(fault) = self.validity_problem(acceptor.validity())
            && self.validity_problem(self.validity()).is_none()
        {
            return Err(ReloadError::Invalid(fault));
        }
        acceptor.warnings().iter().for_each(|it| tracing::warn!(target: "sierradb", "{it}"));
        let mut state = lock(&self.state);
        (state.pems, state.acceptor) = (pems, acceptor);
        drop(state);
        tracing::info!(target: "sierradb", "the TLS files have changed; new connections use them");
        Ok(())
    }

    /// Returns a warning message if the loaded certificate has expired or is not valid yet.
    fn validity_warning(&self) -> Option<String> {
        let fault = self.validity_problem(self.validity())?;
        Some(format!(
            "TLS clients will refuse this server, because {fault}; replace the file, or check the clock"
        ))
    }

    fn validity_problem(&self, validity: Validity) -> Option<String> {
        let fault = validity.invalid_reason(self.io.clock().wall_ns() / 1_000_000_000)?;
        let path = self.config.files.certificate.as_ref()?.display();
        Some(format!("a certificate in {path} {fault}"))
    }

    fn warn_once(&self, warning: Option<String>) {
        let previous = std::mem::replace(&mut lock(&self.state).warned, warning.clone());
        if let Some(warning) = warning.filter(|it| Some(it) != previous.as_ref()) {
            tracing::warn!(target: "sierradb", "{warning}");
        }
    }

    fn count_refusal(&self, peer: std::net::SocketAddr, cause: &str) {
        self.refused.add(1);
        let (now, mut state) = (self.io.clock().now(), lock(&self.state));
        if now >= state.next_log {
            state.next_log = now + REFUSAL_LOG_INTERVAL;
            drop(state);
            let count = self.refused.get();
            tracing::warn!(target: "sierradb", count, "refused a connection from {peer}: {cause}");
        }
    }
}

/// Sends the TLS-required error to a plaintext client, and then discards its input. Closing a socket with unread bytes
/// would reset the connection, and the client could miss the error.
async fn reject_plaintext(mut stream: Box<dyn Stream>) {
    if stream.write_all(REFUSAL).await.is_ok() && stream.shutdown().await.is_ok() {
        let mut ignored = [0; 512];
        while let Ok(1..) = stream.read(&mut ignored).await {}
    }
}

//! The RESP client of the subcommands, the console and joining nodes: connects, sets up TLS, logs in, pipelines requests
//! and reads the replies.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use sierradb_io::{Io, Stream, site};
use sierradb_protocol::reply::HelloReply;
use sierradb_protocol::{Command, DEFAULT_USER, ErrorCode, Sink, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::link::split_address;
use crate::resp::{Dialect, Encoder, ReplyDecoder};
use crate::tls::{TlsConnector, TlsError, TlsFiles};

/// The reply timeout, which is longer than any request should take. Tools also stop retrying after this long without
/// progress.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The major and minor version of the previous release. Older servers are refused.
const SERVER_VERSION_MIN: [u32; 2] = [0, 8];

/// The maximum number of requests that `request_all` pipelines at once.
const PIPELINE_DEPTH: u64 = 1_000;

/// How to reach a server and log in. It has no `Debug`, so that no log can show the password.
#[derive(Clone, Default)]
pub struct Endpoint {
    /// The client address, as `host:port`.
    pub address: String,
    /// The user, if that is not `default`.
    pub user: Option<String>,
    /// The password. Without it and without a user, the client does not log in.
    pub password: Option<String>,
    /// The files for TLS, which are read for each connection, or `None` for plaintext.
    pub tls: Option<TlsFiles>,
    /// The name that the server's certificate must have, if that is not the host of its address.
    pub tls_name: Option<String>,
}

/// The failure of a connection or a request. The messages are worded for the command line.
#[derive(Debug, Clone, thiserror::Error)]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum RespError {
    #[error("failed to connect to {address}: {cause}")]
    Unreachable { address: String, cause: String },
    #[error("the connection to {address} failed: {cause}")]
    Broken { address: String, cause: String },
    #[error("no reply from {address} within {} s", timeout.as_secs())]
    Timeout { address: String, timeout: Duration },
    #[error("{address} requires a password: use --password or set SIERRA_AUTH_PASSWORD")]
    PasswordMissing { address: String },
    #[error(
        "{address} rejected the user name or password: check the password of the user that --user names. Without --user, it is the server's auth.password"
    )]
    PasswordWrong { address: String },
    #[error("failed to set up TLS with {address}: {cause}")]
    Tls { address: String, cause: String },
    #[error(
        "{address} runs SierraDB {version}, but this version works only with 0.8.0 or later: use the binary of that server, or upgrade it through each release in turn"
    )]
    OldServer { address: String, version: String },
    #[error("{code} {text}")]
    Refused { code: ErrorCode, text: String },
}

impl RespError {
    /// A subcommand should not retry after a timeout, because it has already waited for [`REPLY_TIMEOUT`].
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. })
    }

    /// Returns whether another attempt may succeed without a change of settings.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Broken { .. } | Self::Timeout { .. } => true,
            Self::PasswordMissing { .. }
            | Self::PasswordWrong { .. }
            | Self::Tls { .. }
            | Self::OldServer { .. } => false,
            Self::Refused { code: ErrorCode::Err, text } => text == "max number of clients reached",
            Self::Refused { code, .. } => {
                matches!(code, ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout)
            }
        }
    }
}

/// A connection to a server. After an error other than [`RespError::Refused`], it must not be used again.
pub struct RespClient {
    io: Io,
    stream: Box<dyn Stream>,
    address: String,
    requests: BytesMut,
    replies: ReplyDecoder,
    reply_timeout: Duration,
    /// How many partitions the database has.
    pub partitions: u16,
}

impl RespClient {
    /// Connects and logs in, with [`REPLY_TIMEOUT`] as the timeout for each reply and no limit on reply size.
    pub async fn connect(io: &Io, server: &Endpoint) -> Result<Self, RespError> {
        Self::connect_with_limits(io, server, REPLY_TIMEOUT, usize::MAX).await
    }

    /// Connects and logs in. `reply_timeout` and `max_reply_bytes` apply to every reply, including the login reply.
    pub async fn connect_with_limits(
        io: &Io,
        server: &Endpoint,
        reply_timeout: Duration,
        max_reply_bytes: usize,
    ) -> Result<Self, RespError> {
        let address = server.address.clone();
        let unreachable =
            |cause: String| RespError::Unreachable { address: address.clone(), cause };
        let (host, port) =
            split_address(&address).ok_or_else(|| unreachable("expected host:port".to_owned()))?;
        let stream = io.timeout(CONNECT_TIMEOUT, io.net().connect(host, port)).await;
        let stream = stream.ok_or_else(|| unreachable("timed out".to_owned()))?;
        let mut stream = stream.map_err(|error| unreachable(error.kind.to_string()))?;
        stream.set_nodelay(true);
        if let Some(files) = &server.tls {
            let no_tls = |cause: String| RespError::Tls { address: address.clone(), cause };
            let connector = tls_connector(io, files).await.map_err(|it| no_tls(it.to_string()))?;
            let name = server.tls_name.as_deref().unwrap_or(host);
            stream = match io.timeout(CONNECT_TIMEOUT, connector.connect(name, stream)).await {
                Some(Ok(stream)) => stream,
                Some(Err(error)) if is_tls_error(&error) => return Err(no_tls(error.to_string())),
                Some(Err(error)) => return Err(unreachable(error.to_string())),
                None => {
                    return Err(unreachable(
                        "the TLS handshake timed out; check that the server has TLS enabled"
                            .to_owned(),
                    ));
                }
            };
        }
        let mut peer = Self {
            io: io.clone(),
            stream,
            address,
            requests: BytesMut::new(),
            replies: ReplyDecoder::new(max_reply_bytes),
            reply_timeout,
            partitions: 0,
        };
        let mut hello = vec!["HELLO", "3"];
        let user = server.user.as_deref().filter(|user| *user != DEFAULT_USER);
        if user.is_some() || server.password.is_some() {
            let password = server.password.as_deref().unwrap_or_default();
            hello.extend(["AUTH", user.unwrap_or(DEFAULT_USER), password]);
        }
        peer.queue_words(
            hello.into_iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect(),
        );
        let hello = peer.next_reply().await.map_err(|error| match error {
            RespError::Refused { code: ErrorCode::NoAuth, .. } => {
                RespError::PasswordMissing { address: peer.address.clone() }
            }
            RespError::Refused { code: ErrorCode::WrongPass, .. } => {
                RespError::PasswordWrong { address: peer.address.clone() }
            }
            error => error,
        })?;
        let Ok(hello) = HelloReply::read(&hello) else {
            return Err(peer.connection_error("the server is not SierraDB 0.8.0 or later"));
        };
        if hello.version.split('.').map_while(|it| it.parse::<u32>().ok()).lt(SERVER_VERSION_MIN) {
            return Err(RespError::OldServer { address: peer.address, version: hello.version });
        }
        peer.partitions = hello.num_partitions;
        Ok(peer)
    }

    /// Returns the address at which the server was reached.
    pub fn peer_addr(&self) -> std::net::SocketAddr {
        self.stream.peer_addr()
    }

    /// Buffers a request, which the next call to `next_reply` sends.
    pub fn queue(&mut self, command: &Command) {
        self.queue_words(command.to_args());
    }

    fn queue_words(&mut self, words: Vec<Bytes>) {
        let mut encoder = Encoder::new(&mut self.requests, Dialect::Resp3);
        encoder.array(words.len());
        words.iter().for_each(|word| encoder.bulk(word));
    }

    /// Sends the queued requests and returns the next reply. An error reply becomes `RespError::Refused`.
    pub async fn next_reply(&mut self) -> Result<Value, RespError> {
        // Most replies of a pipeline have already arrived, and need no timer.
        let received = self.requests.is_empty().then(|| self.replies.next_reply().ok()?).flatten();
        let (io, timeout) = (self.io.clone(), self.reply_timeout);
        let answer = match received {
            Some(reply) => Some(Ok(reply)),
            None => io.timeout(timeout, self.flush_and_read()).await,
        };
        match answer {
            Some(Ok(Value::Error { code, text })) => Err(RespError::Refused { code, text }),
            Some(answer) => answer,
            None => Err(RespError::Timeout { address: self.address.clone(), timeout }),
        }
    }

    /// Sends a request and returns its reply.
    pub async fn request(&mut self, command: &Command) -> Result<Value, RespError> {
        self.queue(command);
        self.next_reply().await
    }

    /// Pipelines requests and returns their replies in order. Stops at the first error, after which the connection must
    /// not be reused.
    pub async fn request_all(&mut self, commands: &[Command]) -> Result<Vec<Value>, RespError> {
        let mut replies = Vec::with_capacity(commands.len());
        let depth = self.io.knob(site!("client.pipeline_depth"), PIPELINE_DEPTH, 1);
        for some in commands.chunks(usize::try_from(depth).unwrap_or(1)) {
            some.iter().for_each(|command| self.queue(command));
            for _ in some {
                replies.push(self.next_reply().await?);
            }
        }
        Ok(replies)
    }

    async fn flush_and_read(&mut self) -> Result<Value, RespError> {
        if !self.requests.is_empty() {
            let requests = self.requests.split();
            let sent = self.stream.write_all(&requests).await.and(self.stream.flush().await);
            sent.map_err(|error| self.connection_error(&error.to_string()))?;
        }
        loop {
            match self.replies.next_reply() {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(error) => return Err(self.connection_error(&error.to_string())),
            }
            match self.stream.read_buf(self.replies.input()).await {
                Ok(0) => return Err(self.connection_error("the server closed it")),
                Ok(_) => {}
                // A TLS error can still occur here, because the server's rejection of the client certificate arrives
                // only after the client has finished its handshake.
                Err(error) if is_tls_error(&error) => {
                    let address = self.address.clone();
                    return Err(RespError::Tls { address, cause: error.to_string() });
                }
                Err(error) => return Err(self.connection_error(&error.to_string())),
            }
        }
    }

    fn connection_error(&self, cause: &str) -> RespError {
        RespError::Broken { address: self.address.clone(), cause: cause.to_owned() }
    }
}

async fn tls_connector(io: &Io, files: &TlsFiles) -> Result<TlsConnector, TlsError> {
    TlsConnector::new(&files.read(io).await?)
}

/// Returns whether an error comes from TLS. Plain sockets never return `InvalidData`.
fn is_tls_error(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::InvalidData
}

//! Starts the web console, as `sierradb console` or beside the server. The pages are in the crate `sierradb-console`.
//!
//! Invariants:
//! - The console listens beyond loopback only with `--url`, which requires HTTPS and a server that requires a login.
//! - The console gets no password from the settings or the flags.
//! - It has its own thread, so rendering a page never delays the server's tasks.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the console has its own runtime, and never runs in the simulator"
)]

use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use sierradb_console::{Console, ConsoleOptions, MAX_CONNECTIONS};
use sierradb_io::os::OsOptions;
use sierradb_io::{Io, Listener};
use sierradb_net::{Endpoint, TlsAcceptor, TlsConnector, TlsFiles, split_address};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;

use crate::base::config::{Config, PlaintextPolicy};
use crate::cli::tool::{ServerArgs, format_download_line, parse_utc_time};

pub(super) const DEFAULT_ADDRESS: &str = "127.0.0.1:9080";

/// The name of the web console's thread when it runs inside the server process.
pub(super) const THREAD_NAME: &str = "console";

/// The time limit for a browser's TLS handshake, after which the browser is disconnected.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a failure to accept a connection, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Arguments of `console`.
#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("https").args(["https_cert", "behind_proxy"]).requires("url")))]
pub struct ConsoleArgs {
    /// Address to listen on for browsers. An address other than loopback needs --url
    #[arg(long, value_name = "IP:PORT", default_value = DEFAULT_ADDRESS)]
    pub listen: SocketAddr,
    /// The https URL under which other machines reach the console. The server must require a login
    #[arg(long, value_name = "URL", requires = "https")]
    pub url: Option<String>,
    /// Serve HTTPS with this certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "https_key")]
    pub https_cert: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "https_cert")]
    pub https_key: Option<PathBuf>,
    /// Serve plain HTTP to a proxy that terminates TLS
    #[arg(long)]
    pub behind_proxy: bool,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// The web console's listening socket, with the Tokio runtime that will serve it.
pub(super) struct ConsoleListener {
    listener: Box<dyn Listener>,
    io: Io,
    runtime: Runtime,
}

/// Runs `sierradb console` until the process is stopped.
pub(super) fn run_console(args: &ConsoleArgs) -> Result<(), Box<dyn std::error::Error>> {
    let ConsoleArgs { listen, url, server, .. } = args;
    if url.is_none() && !listen.ip().is_loopback() {
        return Err(format!("other machines could reach the console on {listen}; add --url, and either --https-cert or --behind-proxy").into());
    }
    if split_address(server.address()).is_none() {
        return Err(format!(
            "invalid server address '{}'; write it as HOST:PORT",
            server.address()
        )
        .into());
    }
    let port = ConsoleListener::bind(*listen, "--listen IP:PORT")?;
    let read = |files: TlsFiles| port.runtime.block_on(files.read(&port.io));
    let endpoint = Endpoint { user: None, password: None, ..server.endpoint() };
    if let Some(files) = &endpoint.tls {
        // Report unusable files now, and not to each visitor.
        TlsConnector::new(&read(files.clone())?)?;
    }
    let options = ConsoleOptions {
        user: server.user.clone(),
        public_url: url.clone(),
        ..port.options(endpoint)
    };
    let own = TlsFiles {
        certificate: args.https_cert.clone(),
        key: args.https_key.clone(),
        authorities: None,
    };
    let tls = if own.certificate.is_some() {
        Some(Arc::new(TlsAcceptor::new(&read(own)?)?))
    } else {
        None
    };
    let console = Console::new(options)?;
    port.runtime.block_on(console.check_server())?;
    let url = url.clone().unwrap_or_else(|| port.url());
    writeln!(std::io::stdout(), "The console for {} is at {url}", server.address())?;
    port.serve(&console, tls.as_ref());
    Ok(())
}

impl ConsoleListener {
    /// Binds the port for `--console`, before the server opens its data directory.
    pub(super) fn bind_embedded(config: &Config, address: SocketAddr) -> Result<Self, String> {
        if !address.ip().is_loopback() {
            return Err("--console listens only on loopback; for other machines, run `sierradb console --url`".to_owned());
        }
        if config.tls.as_ref().is_some_and(|tls| tls.plain == PlaintextPolicy::Nobody) {
            return Err("--console cannot connect while tls.allow_plain is nobody; run `sierradb console --cacert FILE` instead".to_owned());
        }
        Self::bind(address, "--console=IP:PORT")
    }

    /// Starts a thread that serves the console until the process ends. `server` is the database's client address.
    pub(super) fn start(self, mut server: SocketAddr) {
        match &mut server {
            SocketAddr::V4(it) if it.ip().is_unspecified() => it.set_ip(Ipv4Addr::LOCALHOST),
            SocketAddr::V6(it) if it.ip().is_unspecified() => it.set_ip(Ipv6Addr::LOCALHOST),
            _ => {}
        }
        let endpoint = Endpoint { address: server.to_string(), ..Endpoint::default() };
        let console =
            Console::new(self.options(endpoint)).expect("only a public URL can be invalid");
        let url = self.url();
        let thread = std::thread::Builder::new().name(THREAD_NAME.to_owned());
        match thread.spawn(move || self.serve(&console, None)) {
            Ok(_) => tracing::info!(target: "sierradb", "the console is at {url}"),
            Err(error) => {
                tracing::error!(target: "sierradb", "failed to start the console: {error}")
            }
        }
    }

    fn bind(address: SocketAddr, flag: &str) -> Result<Self, String> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("failed to start the console: {error}"))?;
        let io = Io::os_on(runtime.handle().clone(), OsOptions::default());
        let listener = runtime.block_on(async { io.net().bind(address).await }).map_err(|error| {
            format!("the console failed to listen on {address}: {error}; choose another address with {flag}")
        })?;
        Ok(Self { listener, io, runtime })
    }

    fn url(&self) -> String {
        format!("http://{}/", self.listener.local_addr())
    }

    fn options(&self, server: Endpoint) -> ConsoleOptions {
        ConsoleOptions {
            io: self.io.clone(),
            server,
            user: None,
            public_url: None,
            port: self.listener.local_addr().port(),
            parse_time: parse_utc_time,
            dump_line: format_download_line,
        }
    }

    fn serve(&self, console: &Arc<Console>, tls: Option<&Arc<TlsAcceptor>>) {
        let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        self.runtime.block_on(async {
            while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
                let Ok((stream, _)) = self.listener.accept().await else {
                    self.io.sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                stream.set_nodelay(true);
                let (io, console, tls) = (self.io.clone(), Arc::clone(console), tls.cloned());
                tokio::spawn(async move {
                    if let Some(tls) = tls {
                        let handshake = async move {
                            let secured = io.timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await?;
                            Some(Box::new(secured.ok()?) as Box<dyn sierradb_console::Socket>)
                        };
                        console.serve_after_handshake(Box::pin(handshake)).await;
                    } else {
                        console.serve(Box::new(stream)).await;
                    }
                    drop(permit);
                });
            }
        });
    }
}

//! The state that all requests share, and the entry point for a browser's connection.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use sierradb_io::Io;
use sierradb_net::Endpoint;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_io_timeout::TimeoutWriter;

use crate::error::{PageError, StartError};
use crate::http::connections::{Connection, Connections};
use crate::http::download::DumpLine;
use crate::http::logins::Logins;
use crate::http::origin_guard::OriginGuard;
use crate::http::request::respond;
use crate::limits::{MAX_DOWNLOADS, MAX_LIVE_VIEWS, MAX_PAGES, REQUEST_TIMEOUT, STALL_TIMEOUT};
use crate::list::bookmarks::Bookmarks;
use crate::permitted_pages::PermittedPages;
use crate::server::ServerConnection;

/// The settings of a console.
pub struct ConsoleOptions {
    /// The network through which the console reaches the server.
    pub io: Io,
    /// The server. The console uses each visitor's login, and never the one in here.
    pub server: Endpoint,
    /// The user name that the login form suggests. If set, visitors must log in even if the server requires no login.
    pub user: Option<String>,
    /// The `https` URL under which other machines reach the console. With it, visitors must always log in.
    pub public_url: Option<String>,
    /// The port that the console listens on. It is part of the cookie's name.
    pub port: u16,
    /// Parses a time into milliseconds since 1970, as the command line does. A time without a zone must be read as UTC.
    pub parse_time: fn(&str) -> Result<u64, String>,
    /// Formats a line of a download as `sierradb dump` does, without the line break.
    pub dump_line: fn(&DumpLine<'_>) -> String,
}

/// A connection from a browser.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A console. Its owner accepts connections and passes them to [`Console::serve`].
pub struct Console {
    pub(crate) options: ConsoleOptions,
    pub(crate) guard: OriginGuard,
    pub(crate) logins: Logins,
    pub(crate) bookmarks: Bookmarks,
    /// The pages for visitors without a login.
    pub(crate) anonymous_pages: PermittedPages,
    connections: Connections,
    pub(crate) pages: Semaphore,
    pub(crate) live_views: Arc<Semaphore>,
    pub(crate) downloads: Arc<Semaphore>,
}

// These methods return boxed futures, so that their code is compiled once, in this crate, instead of in each caller.
impl Console {
    /// Creates a console, without contacting the server.
    ///
    /// # Errors
    /// Fails if the public URL is invalid.
    pub fn new(options: ConsoleOptions) -> Result<Arc<Self>, StartError> {
        Ok(Arc::new(Self {
            guard: OriginGuard::new(options.public_url.as_deref())?,
            logins: Logins::new(&options),
            bookmarks: Bookmarks::default(),
            anonymous_pages: PermittedPages::default(),
            connections: Connections::default(),
            pages: Semaphore::new(MAX_PAGES),
            live_views: Arc::new(Semaphore::new(MAX_LIVE_VIEWS)),
            downloads: Arc::new(Semaphore::new(MAX_DOWNLOADS)),
            options,
        }))
    }

    /// Fails if the console has a public URL, and the server is not known to require a login.
    pub fn check_server(&self) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async {
            if self.options.public_url.is_none() {
                return Ok(());
            }
            match ServerConnection::connect(&self.options, None).await {
                Err(PageError::Login) => Ok(()),
                Err(error) => Err(StartError::Unchecked { cause: error.to_string() }),
                Ok(_) => Err(StartError::OpenServer),
            }
        })
    }

    /// Serves the requests of one connection until it is closed.
    pub fn serve(self: Arc<Self>, socket: Box<dyn Socket>) -> BoxFuture<'static, ()> {
        self.serve_after_handshake(std::future::ready(Some(socket)).boxed())
    }

    /// Like `serve`, but first awaits `handshake`, which returns `None` if it fails. The console can close the
    /// connection during the handshake, to make room for another.
    pub fn serve_after_handshake(
        self: Arc<Self>,
        handshake: BoxFuture<'static, Option<Box<dyn Socket>>>,
    ) -> BoxFuture<'static, ()> {
        let connection = Arc::new(self.connections.open());
        Box::pin(async move {
            let served = async {
                if let Some(socket) = handshake.await {
                    self.serve_http(socket, Arc::clone(&connection)).await;
                }
            };
            tokio::select! {
                // Check for eviction first, so that an evicted connection does no more work.
                biased;
                () = connection.wait_evicted() => {}
                () = served => {}
            }
        })
    }

    fn serve_http(
        self: Arc<Self>,
        socket: Box<dyn Socket>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'static, ()> {
        let service = hyper::service::service_fn(move |request| {
            respond(Arc::clone(&self), Arc::clone(&connection), request)
                .map(Ok::<_, Infallible>)
                .boxed()
        });
        let mut socket = TimeoutWriter::new(socket);
        socket.set_timeout(Some(STALL_TIMEOUT));
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
        // Ignore errors. They mean that the browser disconnected, which is how live views normally end.
        builder.serve_connection(TokioIo::new(Box::pin(socket)), service).map(drop).boxed()
    }
}

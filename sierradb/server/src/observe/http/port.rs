//! Accepts HTTP connections, and serves one request on each.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ACCEPT, ALLOW, CONTENT_TYPE, HeaderValue, VARY};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use sierradb_io::{Io, Listener, Shutdown, Stream, TaskName};
use sierradb_net::limits::ACCEPT_PAUSE;
use tokio::sync::Semaphore;

use super::encode::{Format, encode};
use super::metric_table::Snapshot;
use super::slots::{ConnectionSlots, Slot};
use crate::base::start_error::{StartError, resolve_address};
use crate::serve::shared::Shared;

/// Maximum concurrent HTTP connections. At the limit, a new connection evicts the oldest idle connection.
const MAX_CONNECTIONS: usize = 64;

/// Maximum concurrent metrics snapshots, so that scrapes do not slow down clients. Other scrapes wait.
const MAX_SNAPSHOTS: usize = 1;

/// Maximum lifetime of a connection, from accept to the last byte.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of the request headers. Larger ones get status 431.
const MAX_HEADER_BYTES: usize = 16 << 10;

const TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";

/// A handle to the HTTP listener, which closes when the handle is dropped.
pub(crate) struct HttpPort(Arc<HttpServer>);

struct HttpServer {
    io: Io,
    /// The server to report on. Unset until startup completes.
    server: Mutex<Weak<Shared>>,
    /// Whether the server has stopped because its node was removed.
    is_removed: AtomicBool,
    snapshots: Semaphore,
    closed: Shutdown,
}

impl HttpPort {
    pub(crate) async fn open(io: &Io, address: &str) -> Result<Self, StartError> {
        // A stalled sync can block the only worker, and a probe without an answer would get the server killed.
        let io = &io.spawner().isolated(io);
        let bound = io.net().bind(resolve_address(io, address).await?).await;
        let listener =
            bound.map_err(|source| StartError::Listen { address: address.to_owned(), source })?;
        tracing::info!(target: "sierradb", "metrics are at http://{}/metrics", listener.local_addr());
        let site = Arc::new(HttpServer {
            io: io.clone(),
            server: Mutex::default(),
            is_removed: AtomicBool::new(false),
            snapshots: Semaphore::new(MAX_SNAPSHOTS),
            closed: Shutdown::new(),
        });
        site.spawn(0, Arc::clone(&site).accept(listener));
        Ok(Self(site))
    }

    pub(crate) fn attach_server(&self, shared: &Arc<Shared>) {
        *self.0.server() = Arc::downgrade(shared);
    }

    pub(crate) fn report_removal(&self) {
        self.0.is_removed.store(true, Ordering::Relaxed);
        *self.0.server() = Weak::new();
    }
}

impl Drop for HttpPort {
    fn drop(&mut self) {
        self.0.closed.cancel();
    }
}

impl HttpServer {
    fn server(&self) -> MutexGuard<'_, Weak<Shared>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(&self, key: u64, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.closed.clone().run_until_cancelled_owned(task);
        let body = async move { task.await.unwrap_or_default() };
        self.io.spawner().spawn(TaskName { role: "http", key }, Box::pin(body));
    }

    async fn accept(self: Arc<Self>, listener: Box<dyn Listener>) {
        let slots = ConnectionSlots::new(MAX_CONNECTIONS);
        for number in 1..=u64::MAX {
            let Ok((stream, _)) = listener.accept().await else {
                self.io.sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (site, slot) = (Arc::clone(&self), slots.acquire(number).await);
            self.spawn(number, async move {
                let served = site.io.timeout(CONNECTION_TIMEOUT, site.serve(stream, &slot));
                slot.evicted.run_until_cancelled(served).await;
            });
            tokio::task::yield_now().await; // let the connection read its request before it can be evicted
        }
    }

    async fn serve(&self, stream: Box<dyn Stream>, slot: &Slot) {
        let service = service_fn(|request: hyper::Request<_>| {
            slot.record_request();
            let (method, uri) = (request.method().clone(), request.uri().clone());
            let accept = request.headers().get_all(ACCEPT).iter();
            let format = Format::negotiate(accept.filter_map(|value| value.to_str().ok()));
            async move { Ok::<_, Infallible>(self.respond(&method, &uri, format).await) }
        });
        let mut builder = http1::Builder::new();
        // Disable hyper's use of the clock and timers, because time must come from `Io`.
        builder.auto_date_header(false).header_read_timeout(None);
        builder.keep_alive(false).half_close(true).max_buf_size(MAX_HEADER_BYTES);
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(target: "sierradb_server::http::port", %error, "failed to serve an HTTP request");
        }
    }

    async fn respond(&self, method: &Method, uri: &Uri, format: Format) -> Response<Full<Bytes>> {
        if method != Method::GET && method != Method::HEAD {
            let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, "use GET or HEAD");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return response;
        }
        let server = self.server().upgrade();
        match (uri.path().trim_end_matches('/'), server) {
            ("/livez", _) => text_response(StatusCode::OK, "alive"),
            ("/readyz" | "/caught-up" | "/metrics", None) => {
                let state = if self.is_removed.load(Ordering::Relaxed) {
                    "removed from the cluster"
                } else {
                    "starting"
                };
                text_response(StatusCode::SERVICE_UNAVAILABLE, state)
            }
            ("/readyz", Some(shared)) => readiness_response(&shared),
            ("/caught-up", Some(shared)) => caught_up_response(&shared).await,
            ("/metrics", Some(shared)) => {
                let _turn = self.snapshots.acquire().await;
                let text = encode(Snapshot::take(shared).await, format);
                let mut response = build_response(StatusCode::OK, format.content_type(), text);
                response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
                response
            }
            _ => text_response(
                StatusCode::NOT_FOUND,
                "not found; try /metrics, /livez, /readyz or /caught-up",
            ),
        }
    }
}

/// Answers `/readyz`. As with `sierradb ping`, a server counts as ready even if only some buckets accept appends.
fn readiness_response(shared: &Shared) -> Response<Full<Bytes>> {
    if shared.stopping.is_cancelled() {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, "stopping");
    }
    let refusing = shared.database.refusal_reasons(&shared.database.local().stats());
    let is_serving = refusing.len() < shared.database.bucket_count().into();
    match refusing.first() {
        _ if is_serving && !shared.database.stuck_buckets().is_empty() => {
            text_response(StatusCode::SERVICE_UNAVAILABLE, crate::base::messages::STUCK_REPLICA)
        }
        None => text_response(StatusCode::OK, "ready"),
        Some(cause) if is_serving => {
            text_response(StatusCode::OK, &format!("some appends are refused: {cause}"))
        }
        Some(cause) => {
            text_response(StatusCode::SERVICE_UNAVAILABLE, &format!("appends are refused: {cause}"))
        }
    }
}

/// Answers `/caught-up`, which is `/readyz` once the node has caught up since its start.
async fn caught_up_response(shared: &Shared) -> Response<Full<Bytes>> {
    if let Some((node, cluster)) = shared.database.node().zip(shared.config.cluster.as_ref())
        && let Err(reason) = node.check_caught_up(cluster.count).await
    {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, &reason.to_string());
    }
    readiness_response(shared)
}

fn text_response(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    build_response(status, TEXT_CONTENT_TYPE, format!("{text}\n"))
}

fn build_response(status: StatusCode, kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

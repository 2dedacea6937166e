//! Sends the requests of `object_store` with hyper, over our sockets and TLS. It follows no redirects.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST};
use hyper::{Method, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use sierradb_io::{Fut, Io, ObjectError, TaskName};
use sierradb_net::{TlsConnector, TlsFiles};

use super::errors::{OTHER_BUCKET, WEB_PAGE, summarize_reply, xml_element};
use crate::base::mutex::lock;

/// An attempt fails if the server is silent for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// An upload gets more time, as if it were this slow.
const SLOWEST_BYTES_PER_SECOND: u64 = 128 << 10;

/// A longer reply fails. An object with the largest possible transaction fits.
const MAX_REPLY_BYTES: usize = 3 << 30;

/// Where Linux distributions and macOS keep the public CAs.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// An idle connection, and the URL of its last request.
type IdleConnection = (Uri, SendRequest<HttpRequestBody>);

/// An HTTP/1.1 client that reuses its connections. It has at most as many per server as requests were in flight.
#[derive(Clone)]
pub(super) struct PooledClient {
    io: Io,
    ca_bundle: Option<PathBuf>,
    /// The bucket that listings must name, if it is the endpoint that selects the bucket.
    hosted_bucket: Option<String>,
    idle: Arc<Mutex<Vec<IdleConnection>>>,
}

/// Returns an error after which the request is sent again. The contract of `Objects` allows that for all requests.
fn transient_error(cause: impl Display) -> HttpError {
    HttpError::new(HttpErrorKind::Request, ObjectError(cause.to_string()))
}

fn permanent_error(cause: impl Display) -> HttpError {
    HttpError::new(HttpErrorKind::InvalidRequest, ObjectError(cause.to_string()))
}

impl PooledClient {
    pub(super) fn new(io: &Io, ca_bundle: Option<PathBuf>, hosted_bucket: Option<String>) -> Self {
        Self { io: io.clone(), ca_bundle, hosted_bucket, idle: Arc::default() }
    }

    pub(super) async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (uri, len) = (request.uri().clone(), request.body().content_length() as u64);
        let authority = uri.authority().map_or("", |it| it.as_str());
        let silent = || transient_error(format_args!("no reply from {authority}"));
        let broken = |cause: &dyn Display| {
            transient_error(format_args!("the connection to {authority} failed ({cause})"))
        };
        request.headers_mut().entry(HOST).or_insert(authority.parse().map_err(permanent_error)?);
        if [Method::PUT, Method::POST].contains(request.method()) {
            request.headers_mut().insert(CONTENT_LENGTH, len.into());
        }
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let sender = self.io.timeout(STALL_TIMEOUT, self.reuse_or_connect(&uri)).await;
        let mut sender = sender.ok_or_else(silent)??;
        let timeout = STALL_TIMEOUT + Duration::from_secs(len / SLOWEST_BYTES_PER_SECOND);
        let reply =
            self.io.timeout(timeout, sender.send_request(request)).await.ok_or_else(silent)?;
        let (head, body) = reply.map_err(|it| broken(&it))?.into_parts();
        let (mut body, mut bytes) = (Limited::new(body, MAX_REPLY_BYTES), Vec::new());
        while let Some(frame) =
            self.io.timeout(STALL_TIMEOUT, body.frame()).await.ok_or_else(silent)?
        {
            bytes.extend_from_slice(
                &frame.map_err(|it| broken(&it))?.into_data().unwrap_or_default(),
            );
        }
        if head.status.is_success() {
            self.check_origin(&uri, &bytes).map_err(permanent_error)?;
        } else {
            let (status, summary) = (head.status, summarize_reply(&head.headers, &bytes));
            if status.is_client_error() && summary == "RequestTimeout" {
                return Err(broken(&summary));
            }
            // `object_store` would drop the summary of a redirect.
            if status.is_redirection() && status != StatusCode::NOT_MODIFIED {
                return Err(permanent_error(format_args!(
                    "the server replied with a redirect ({status}): {summary}"
                )));
            }
            bytes = summary.into();
        }
        lock(&self.idle).push((uri, sender));
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }

    /// Fails if a successful reply does not come from the bucket. It would pass for a corrupt object, an empty listing
    /// or a deletion.
    fn check_origin(&self, uri: &Uri, body: &[u8]) -> Result<(), &'static str> {
        let starts_with = |text: &str| {
            body.trim_ascii_start()
                .get(..text.len())
                .is_some_and(|it| it.eq_ignore_ascii_case(text.as_bytes()))
        };
        if starts_with("<!doctype html") || starts_with("<html") {
            return Err(WEB_PAGE);
        }
        if let Some(bucket) = &self.hosted_bucket
            && uri.query().is_some_and(|it| it.contains("list-type="))
            && (String::from_utf8_lossy(body).contains("<ListAllMyBucketsResult")
                || xml_element(body, "Name").is_some_and(|it| it != bucket))
        {
            return Err(OTHER_BUCKET);
        }
        Ok(())
    }

    async fn reuse_or_connect(&self, uri: &Uri) -> Result<SendRequest<HttpRequestBody>, HttpError> {
        let is_same = |it: &mut IdleConnection| {
            (it.0.scheme(), it.0.authority()) == (uri.scheme(), uri.authority())
        };
        let idle = lock(&self.idle).extract_if(.., is_same).next();
        if let Some((_, mut sender)) = idle
            && sender.ready().await.is_ok()
        {
            return Ok(sender);
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_plain = uri.scheme_str() == Some("http");
        let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let mut stream = self.io.net().connect(host, port).await.map_err(transient_error)?;
        stream.set_nodelay(true);
        if !is_plain {
            let secured = self.tls_connector().await?.connect(host, stream).await;
            stream = secured.map_err(|error| match error.kind() {
                std::io::ErrorKind::InvalidData => permanent_error(error),
                _ => transient_error(error),
            })?;
        }
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(transient_error)?;
        // The errors of a connection reach its requests.
        let body = Box::pin(async move { drop(connection.await) });
        self.io.spawner().spawn(TaskName { role: "s3", key: 1 }, body);
        Ok(sender)
    }

    async fn tls_connector(&self) -> Result<TlsConnector, HttpError> {
        let mut failure = String::new();
        let configured = self.ca_bundle.clone();
        for path in configured.map_or_else(|| CA_BUNDLES.map(Into::into).to_vec(), |it| vec![it]) {
            match (TlsFiles { authorities: Some(path), ..TlsFiles::default() }).read(&self.io).await
            {
                Ok(pems) => return TlsConnector::new(&pems).map_err(permanent_error),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(permanent_error(format_args!("found no CA certificates ({failure})")))
    }
}

impl HttpService for PooledClient {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> Fut<'f, Result<HttpResponse, HttpError>>
    where
        Self: 'f,
    {
        Box::pin(self.send(request))
    }
}

impl HttpConnector for PooledClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for PooledClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PooledClient").finish_non_exhaustive()
    }
}

//! Sends the requests of `object_store` through the connection pool of hyper-util. It follows no redirects.

use std::error::Error;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::header::CONTENT_LENGTH;
use hyper::{Method, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use sierradb_io::{Fut, Io, ObjectError};

use super::connector::{Connector, STALL_TIMEOUT};
use super::errors::{
    OTHER_BUCKET, WEB_PAGE, permanent_error, root_cause, silence_error, summarize_reply,
    transient_error, xml_element,
};

/// An upload gets more time, as if it were this slow.
const SLOWEST_BYTES_PER_SECOND: u64 = 128 << 10;

/// A longer reply fails. An object with the largest possible transaction fits.
const MAX_REPLY_BYTES: usize = 3 << 30;

/// An HTTP/1.1 client that reuses its connections. It has at most as many per server as requests were in flight.
#[derive(Clone)]
pub(super) struct PooledClient {
    io: Io,
    client: Client<Connector, HttpRequestBody>,
    /// The bucket that listings must name, if it is the endpoint that selects the bucket.
    hosted_bucket: Option<String>,
}

impl PooledClient {
    pub(super) fn new(io: &Io, ca_bundle: Option<PathBuf>, hosted_bucket: Option<String>) -> Self {
        // Connections often die together. When one has stalled, the idle ones have expired, so the retry opens a new one.
        let client = Client::builder(TokioExecutor::new())
            .pool_idle_timeout(STALL_TIMEOUT)
            .build(Connector { io: io.clone(), ca_bundle });
        Self { io: io.clone(), client, hosted_bucket }
    }

    pub(super) async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (uri, len) = (request.uri().clone(), request.body().content_length() as u64);
        let authority = uri.authority().map_or("", |it| it.as_str());
        let silent = || silence_error(&uri);
        let broken = |cause: &dyn Display| {
            transient_error(format_args!("the connection to {authority} failed ({cause})"))
        };
        if [Method::PUT, Method::POST].contains(request.method()) {
            request.headers_mut().insert(CONTENT_LENGTH, len.into());
        }
        let timeout = STALL_TIMEOUT + Duration::from_secs(len / SLOWEST_BYTES_PER_SECOND);
        let reply =
            self.io.timeout(timeout, self.client.request(request)).await.ok_or_else(silent)?;
        let reply = reply.map_err(|error| {
            match error.source().and_then(|it| it.downcast_ref::<HttpError>()) {
                Some(own) => HttpError::new(own.kind(), ObjectError(root_cause(own))),
                None => broken(&root_cause(&error)),
            }
        });
        let (head, body) = reply?.into_parts();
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

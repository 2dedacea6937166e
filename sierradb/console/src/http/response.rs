//! Builds responses. Every response has the headers that keep a browser from running or sharing its content.

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::HeaderValue;

use crate::error::{PageError, Result};
use crate::link::Link;

pub(super) const HTML: &str = "text/html; charset=utf-8";

const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    // Without this, nginx would hold back progress reports and live updates.
    ("x-accel-buffering", "no"),
];

type Body = UnsyncBoxBody<Bytes, PageError>;
pub(crate) type Response = hyper::Response<Body>;

pub(super) fn buffered(status: StatusCode, content_type: &str, body: Bytes) -> Response {
    build(status, content_type, Full::new(body).map_err(|never| match never {}).boxed_unsync())
}

/// Builds a streaming response. An error in `parts` closes the connection.
pub(super) fn streamed(content_type: &str, parts: BoxStream<'static, Result<String>>) -> Response {
    let frames = parts.map_ok(|text| Frame::data(Bytes::from(text)));
    build(StatusCode::OK, content_type, StreamBody::new(frames).boxed_unsync())
}

pub(super) fn plain_text(status: StatusCode, text: &'static str) -> Response {
    buffered(status, "text/plain; charset=utf-8", text.into())
}

pub(super) fn redirect(link: &Link) -> Response {
    with_header(plain_text(StatusCode::SEE_OTHER, ""), "location", &link.to_string())
}

pub(super) fn with_header(mut response: Response, name: &'static str, value: &str) -> Response {
    let value =
        HeaderValue::from_str(value).expect("headers hold only constants, ids and escaped links");
    response.headers_mut().insert(name, value);
    response
}

fn build(status: StatusCode, content_type: &str, body: Body) -> Response {
    let mut response = with_header(Response::new(body), "content-type", content_type);
    *response.status_mut() = status;
    HEADERS.into_iter().fold(response, |response, (name, value)| with_header(response, name, value))
}

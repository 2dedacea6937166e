//! A minimal HTTP client for the port that serves `/metrics`, `/livez` and `/readyz`.

use std::collections::BTreeMap;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::compare::ensure_eq;
use super::stats::Stats;
use crate::violation::CheckResult;

pub(in crate::roles) const HTTP_PORT: u16 = 9190;

/// An HTTP message: either a server's response, or a request received by the trace collector.
#[derive(Debug, Clone)]
pub(in crate::roles) struct Message {
    pub(super) first_line: String,
    /// The headers, by their names in lower case.
    headers: BTreeMap<String, String>,
    pub(super) body: String,
}

impl Message {
    /// Parses an HTTP message, or returns `None` if it is incomplete. `is_head` marks a response to `HEAD`, which has
    /// no body.
    pub(super) fn parse(bytes: &[u8], is_head: bool) -> Option<Self> {
        let (head, body) = std::str::from_utf8(bytes).ok()?.split_once("\r\n\r\n")?;
        let mut lines = head.lines();
        let first_line = lines.next()?.to_owned();
        let headers = lines.filter_map(|line| line.split_once(": "));
        let headers =
            headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let message = Self { first_line, headers, body: body.to_owned() };
        (is_head || message.header("content-length") == body.len().to_string()).then_some(message)
    }

    pub(in crate::roles) fn status(&self) -> &str {
        self.first_line.split(' ').nth(1).unwrap_or_default()
    }

    /// The value of a header, or an empty string.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// Sends one request, such as `GET /livez`, and reads the response. It returns `None` if the connection fails.
pub(super) async fn send_request(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> Option<Message> {
    let head = format!("{request} HTTP/1.1\r\nHost: server\r\n\r\n");
    stream.write_all(head.as_bytes()).await.ok()?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.ok()?;
    Message::parse(&bytes, request.starts_with("HEAD"))
}

pub(super) fn parse_scrape(response: &Message) -> CheckResult<Stats> {
    ensure_eq("http/response", "the status of a scrape", response.status(), "200")?;
    Stats::parse_metrics(&response.body)
}

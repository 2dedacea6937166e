//! Keeps other web sites from using the console through a visitor's browser.
//!
//! The check of `Host` stops a site that points its own DNS name at this machine. The checks of `Origin` and
//! `Sec-Fetch-Site` stop a site that sends requests to the console's real address. Other sites may only link to a page.
//!
//! A console without a public URL needs no login, and the server trusts it as a client of the console's machine. So it
//! refuses requests that a proxy has passed on, which come from loopback although the browser can be anywhere.

use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Uri, Version};
use std::net::IpAddr;

use crate::error::StartError;

/// Headers that proxies add, and that browsers do not send.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

pub(crate) struct OriginGuard {
    /// The host and port of the public URL, as browsers write them.
    public: Option<String>,
}

impl OriginGuard {
    pub(crate) fn new(public_url: Option<&str>) -> Result<Self, StartError> {
        let authority = |url: &str| {
            let uri = url.parse::<Uri>().ok().filter(|it| it.scheme_str() == Some("https"))?;
            Some(normalise_authority(uri.authority()?.as_str())).filter(|it| !it.contains('@'))
        };
        let public = public_url
            .map(|url| authority(url).ok_or_else(|| StartError::Url { url: url.to_owned() }));
        Ok(Self { public: public.transpose()? })
    }

    /// Returns the reason if the request must be refused.
    pub(super) fn check(&self, request: &Parts) -> Result<(), &'static str> {
        let Parts { method, headers, .. } = request;
        let header = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = header("host").unwrap_or_default();
        if !is_loopback(host) && !self.is_public_host(host) {
            return Err(
                "The console does not serve this host name. Use 127.0.0.1, or start it with --url. A proxy must send the host name of that URL (in nginx: proxy_set_header Host $host).",
            );
        }
        if self.public.is_none() && is_proxied(request) {
            return Err(
                "This console serves only its own machine, but the request came through a proxy. Start it with `sierradb console --url URL --behind-proxy`.",
            );
        }
        let own = match &self.public {
            Some(public) => format!("https://{public}"),
            None => format!("http://{host}"),
        };
        let has_own_origin =
            header("origin").map_or(method != Method::POST, |origin| origin == own);
        let is_link = method == Method::GET && header("sec-fetch-dest") == Some("document");
        let is_own_site = matches!(header("sec-fetch-site"), None | Some("same-origin" | "none"));
        match has_own_origin && (is_own_site || is_link) {
            true => Ok(()),
            false => Err(
                "The console refuses requests from other web sites. Behind a proxy, start it with --url.",
            ),
        }
    }

    /// Returns true if `host` has the name of the public URL. A proxy may omit or change the port, and the check of
    /// `Origin` covers it.
    fn is_public_host(&self, host: &str) -> bool {
        let [public, host] =
            [self.public.as_deref(), Some(host)].map(|it| it?.parse::<Authority>().ok());
        public.zip(host).is_some_and(|(public, it)| public.host().eq_ignore_ascii_case(it.host()))
    }
}

/// By default nginx adds no header, but it speaks HTTP/1.0 or replaces `Connection`. Every browser sends HTTP/1.1 with
/// `Connection: keep-alive`, and curl sends no such header. Other clients, such as health checks, may send `close` themselves.
fn is_proxied(request: &Parts) -> bool {
    let header = |name| request.headers.get(name).map(|value| value.as_bytes());
    let is_agent = |name: &[u8]| header("user-agent").is_some_and(|it| it.starts_with(name));
    let is_replaced = match header("connection") {
        Some(value) if value.eq_ignore_ascii_case(b"keep-alive") => false,
        value => is_agent(b"Mozilla/") || is_agent(b"curl/") && value.is_some(),
    };
    is_replaced
        || request.version == Version::HTTP_10
        || PROXY_HEADERS.iter().any(|name| request.headers.contains_key(*name))
}

fn normalise_authority(authority: &str) -> String {
    authority.strip_suffix(":443").unwrap_or(authority).to_ascii_lowercase()
}

/// Returns true if `host` names a loopback address. The port is not checked, because an SSH tunnel can change it.
fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    name.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
}

//! Keeps other web sites from using the console through a visitor's browser.
//!
//! The check of `Host` stops a site that points its own DNS name at this machine. The checks of `Origin` and
//! `Sec-Fetch-Site` stop a site that sends requests to the console's real address. Other sites may only link to a page.

use hyper::http::uri::Authority;
use hyper::{HeaderMap, Method, Uri};
use std::net::IpAddr;

use crate::error::StartError;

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
    pub(super) fn check(&self, method: &Method, headers: &HeaderMap) -> Result<(), &'static str> {
        let header = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = header("host").unwrap_or_default();
        if !is_loopback(host) && !self.is_public_host(host) {
            return Err(
                "The console does not serve this host name. Use 127.0.0.1, or start it with --url. A proxy must send the host name of that URL (in nginx: proxy_set_header Host $host).",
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

//! The options of a store, and the parser of its addresses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::IntoConnectionInfo;
use uuid::Uuid;

use super::error::Error;
use super::event::{Metadata, RawEvent};
use super::limits::{ATTEMPTS_PER_TIMEOUT, CONNECT_LIMIT_MIN};
use crate::base::error::ClientError;
use crate::base::limits::RETRY_FOR;
use crate::connection::failover::is_unavailable;
use crate::connection::send::{Connections, RetryPolicy};
use crate::connection::transport::{TLS_FEATURE_MISSING, TransportOptions};

const DEFAULT_PORT: u16 = 9090;
/// An invalid address is never quoted, because it can contain a password.
const BAD_ADDRESS: &str = "an address is invalid: use host:port or redis[s]://[user:password@]host:port, percent-encode the password, and pass each address separately";

/// The options of [`Store::connect_with`](super::Store::connect_with).
#[derive(Clone)]
pub struct Options {
    addresses: Vec<String>,
    login: Option<[String; 2]>,
    database_id: Option<Uuid>,
    pub(super) timeout: Duration,
    pub(super) route: Option<bool>,
    pub(super) hooks: Hooks,
    transport: TransportOptions,
}

#[derive(Clone, Default)]
pub(super) struct Hooks {
    pub(super) metadata: Option<Arc<dyn Fn() -> Metadata + Send + Sync>>,
    pub(super) span: Option<Arc<SpanHook>>,
}

type SpanHook = dyn Fn(&str, &[RawEvent]) -> tracing::Span + Send + Sync;

impl Options {
    /// Creates the default options for the nodes of one database. An address is `host:port`,
    /// `redis://[user:password@]host:port`, or `rediss://…` for TLS. The default port is 9090.
    pub fn new(addresses: impl IntoIterator<Item: AsRef<str>>) -> Self {
        Self {
            addresses: addresses.into_iter().map(|it| it.as_ref().to_owned()).collect(),
            login: None,
            database_id: None,
            timeout: RETRY_FOR,
            route: None,
            hooks: Hooks::default(),
            transport: TransportOptions::default(),
        }
    }

    /// Sets the login for addresses that contain none. A server with only a password has the user `default`.
    #[must_use]
    pub fn login(self, username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { login: Some([username.into(), password.into()]), ..self }
    }

    /// Accepts only this database. By default, the first connection fixes the id.
    #[must_use]
    pub fn database_id(self, database_id: impl Into<Option<Uuid>>) -> Self {
        Self { database_id: database_id.into(), ..self }
    }

    /// Sets how long each request is retried, 30 seconds by default. A connection or reply may be silent for a
    /// third of it, so the last attempt can end after the timeout.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets whether requests go to the node that leads their bucket. It is the default under the key rule `single`. Under
    /// other rules, a stream read followed by a write to another partition can then lose its causal order.
    #[must_use]
    pub fn route(self, route: bool) -> Self {
        Self { route: Some(route), ..self }
    }

    /// Trusts the CAs in this PEM data instead of the system's, like [`ClientOptions::trust`](crate::ClientOptions::trust).
    /// `host:port` then uses TLS, and `redis://` is refused.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn trust(mut self, authorities: impl Into<Vec<u8>>) -> Self {
        self.transport.tls.authorities = Some(authorities.into());
        self
    }

    /// Sets the client's certificate chain and private key, in PEM format. It turns TLS on like [`trust`](Self::trust).
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn certificate(mut self, chain: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.transport.tls.own =
            Some(crate::connection::tls::OwnCertificate { chain: chain.into(), key: key.into() });
        self
    }

    pub(super) fn connections(&self) -> Result<Connections, Error> {
        if self.timeout.is_zero() {
            return Err(Error::invalid("the timeout must be more than zero"));
        }
        if self.addresses.is_empty() {
            return Err(Error::invalid(
                "there is no address: pass at least one, such as 127.0.0.1:9090",
            ));
        }
        let parse = |address: &String| {
            self.url(address)?.into_connection_info().map_err(|_| Error::invalid(BAD_ADDRESS))
        };
        let nodes = self.addresses.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let endpoints = self.transport.endpoints(&nodes).map_err(Error::invalid)?;
        let policy = RetryPolicy {
            timeout: self.timeout,
            counts_first_attempt: true,
            connect_limit: CONNECT_LIMIT_MIN,
            silence_limit: self.timeout / ATTEMPTS_PER_TIMEOUT,
            probes: true,
            // A write whose reply cannot be decoded may be stored, and a retry finds that out.
            is_temporary: |error| is_unavailable(error) || matches!(error, ClientError::Reply(_)),
        };
        Ok(Connections::new(endpoints, self.database_id, policy))
    }

    fn url(&self, address: &str) -> Result<String, Error> {
        let default = if self.transport.requires_tls() { "rediss" } else { "redis" };
        let (scheme, rest) = address.split_once("://").unwrap_or((default, address));
        let problem = match scheme {
            "rediss" if !cfg!(feature = "tls") => TLS_FEATURE_MISSING,
            "redis" | "rediss" => match self.complete_url(&format!("{scheme}://{rest}")) {
                Some(url) => return Ok(url),
                None => BAD_ADDRESS,
            },
            _ => BAD_ADDRESS,
        };
        Err(Error::invalid(problem))
    }

    /// Adds the default port and the login.
    fn complete_url(&self, url: &str) -> Option<String> {
        let mut url = redis::parse_redis_url(url).filter(|_| !url.contains(['?', '#']))?;
        url.set_port(url.port().or(Some(DEFAULT_PORT))).ok()?;
        if let Some(login) = &self.login {
            // The setters encode everything except the percent sign.
            let [username, password] = login.each_ref().map(|it| it.replace('%', "%25"));
            if url.username().is_empty() {
                url.set_username(&username).ok()?;
            }
            if url.password().is_none() {
                url.set_password(Some(&password)).ok()?;
            }
        }
        // Without a password, the `redis` crate would stay the default user. A user without passwords accepts any.
        if !url.username().is_empty() && url.password().is_none() {
            url.set_password(Some("-")).ok()?;
        }
        ["", "/", "/0"].contains(&url.path()).then(|| url.into())
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An address can contain a password.
        formatter
            .debug_struct("Options")
            .field("database_id", &self.database_id)
            .field("timeout", &self.timeout)
            .field("route", &self.route)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_the_default_port_and_the_login() {
        let password = "%41 @/#?:\té";
        let options = Options::new(["db"]).login("ada", password);
        let info = options.url("db").unwrap().into_connection_info().unwrap();
        assert_eq!(info.addr().to_string(), "db:9090");
        assert_eq!(info.redis_settings().password(), Some(password));
        assert_eq!(options.url("bob:own@[::1]:7").unwrap(), "redis://bob:own@[::1]:7");
    }

    #[test]
    fn an_invalid_address_is_refused_without_showing_its_password() {
        for address in [
            "",
            "a:1,b:2",
            "http://:hunter2@db",
            "ada:hunter2",
            ":hunter2@db/1",
            "rediss://:hunter2@db/#insecure",
        ] {
            let options = Options::new([address]).login("ada", "hunter2");
            let text = format!("{options:?} {:?}", options.connections().unwrap_err());
            assert!(text.contains("Invalid") && !text.contains("hunter2"), "{text}");
        }
    }
}

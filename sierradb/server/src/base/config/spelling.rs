//! Accepts the usual spellings of values whose meaning is clear, and refuses those that would be misread.

use std::net::{IpAddr, SocketAddr};

use super::keys::{Key, ValueKind};
use sierradb_net::split_address;

const CLIENT_PORT: u16 = 9090;

/// The settings whose text has a syntax of its own, in which quotes and surrounding whitespace mean nothing. So do those
/// whose names end in `address`.
const STRUCTURED_KEYS: [&str; 3] = ["cluster.join", "cluster.join_user", "log"];

pub(super) fn is_structured(name: &str) -> bool {
    name.ends_with("address") || STRUCTURED_KEYS.contains(&name)
}

/// Returns the value of an environment variable without what a file of variables has added. `docker run --env-file` passes on
/// quotes and comments, and shells pass on the carriage returns of Windows.
pub(super) fn variable_value<'a>(key: &Key, text: &'a str) -> Result<&'a str, String> {
    if key.name == "auth.users" {
        return Ok(text);
    }
    if matches!(key.kind, ValueKind::Text | ValueKind::Secret) && !is_structured(key.name) {
        return require_plain(text).map(|()| text);
    }
    let value = before_comment(text).trim();
    Ok(unquote(value).unwrap_or(value))
}

/// Fails if a variable with free text, such as a password or a path, has characters that were probably not meant. They cannot
/// be dropped, because they may be part of what is stored.
pub(crate) fn require_plain(text: &str) -> Result<(), String> {
    // A final line feed comes from a secret that was saved with `echo`, which its clients read in the same way.
    let line = text.strip_suffix('\n').unwrap_or(text);
    let problem = if line.ends_with('\r') {
        "ends with a carriage return; save the file with LF line endings"
    } else if line.trim() != line && !line.trim().is_empty() {
        "begins or ends with whitespace; remove it"
    } else if unquote(line).is_some() {
        "is in quotes, which only a shell removes; remove them"
    } else if before_comment(line) != line {
        "has a comment, which only a shell removes; put it on a line of its own"
    } else {
        return Ok(());
    };
    Err(format!(
        "the value {problem}. If you mean exactly this value, set it in the configuration file"
    ))
}

/// As in a shell, a comment begins with a `#` after a space or a tab.
fn before_comment(text: &str) -> &str {
    [" #", "\t#"].into_iter().fold(text, |text, start| text.split(start).next().unwrap_or(text))
}

fn unquote(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

/// Adds the usual port to a listen address that is only an IP address or `localhost`.
pub(super) fn client_address(text: &str) -> String {
    match parse_ip(text) {
        Some(ip) => SocketAddr::new(ip, CLIENT_PORT).to_string(),
        None if text == "localhost" => format!("{text}:{CLIENT_PORT}"),
        None => text.to_owned(),
    }
}

/// Converts `host:port` to a multiaddr, and leaves any other text unchanged.
pub(super) fn multiaddr(text: &str) -> String {
    let Some((host, port)) = split_address(text) else { return text.to_owned() };
    match parse_ip(host) {
        Some(IpAddr::V4(ip)) => format!("/ip4/{ip}/tcp/{port}"),
        Some(IpAddr::V6(ip)) => format!("/ip6/{ip}/tcp/{port}"),
        None if host == "localhost" => format!("/ip4/127.0.0.1/tcp/{port}"),
        None => format!("/dns4/{host}/tcp/{port}"),
    }
}

/// Converts the address of a server to `host:port`. Either part may be absent, and it may be a `redis://` URL.
pub(crate) fn server_address(text: &str, uses_tls: bool) -> Result<String, &'static str> {
    let address = match text.trim().split_once("://") {
        // The error does not repeat the URL, which has a password.
        _ if text.contains('@') => {
            return Err("--server takes no login; pass it with --user and SIERRA_AUTH_PASSWORD");
        }
        Some(("rediss", _)) if !uses_tls => return Err("a rediss:// address needs --cacert"),
        Some(("redis" | "rediss" | "tcp", rest)) => {
            rest.trim_end_matches("/0").trim_end_matches('/')
        }
        Some(_) => return Err("--server must be host:port, or a redis:// URL"),
        None => text.trim(),
    };
    Ok(match (address.trim_start_matches(':').parse::<u16>(), parse_ip(address)) {
        (_, Some(ip)) => SocketAddr::new(ip, CLIENT_PORT).to_string(),
        (Ok(port), None) => format!("127.0.0.1:{port}"),
        _ if address.is_empty() || address.contains(':') => address.to_owned(),
        _ => format!("{address}:{CLIENT_PORT}"),
    })
}

/// Parses an address to listen on. `localhost` and a port alone mean the loopback address.
#[cfg(feature = "console")]
pub(crate) fn parse_listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let port = text.trim().trim_start_matches("localhost:").parse::<u16>();
    let address = port.map(|port| ([127, 0, 0, 1], port).into()).or_else(|_| text.trim().parse());
    address.map_err(|_| "expected an IP address and a port, such as 127.0.0.1:9080")
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text).parse().ok()
}

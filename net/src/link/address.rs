//! Addresses of nodes as multiaddrs: `/ip4/127.0.0.1/tcp/9191`, `/dns4/node-1/tcp/9191`.

use std::net::{IpAddr, SocketAddr};

/// Parses the host and TCP port of a multiaddr, ignoring any later components.
pub fn host_and_port(address: &str) -> Option<(String, u16)> {
    let mut parts = address.strip_prefix('/')?.split('/');
    let (kind, host) = (parts.next()?, parts.next()?);
    let is_valid = match kind {
        "ip4" => host.parse::<std::net::Ipv4Addr>().is_ok(),
        "ip6" => host.parse::<std::net::Ipv6Addr>().is_ok(),
        "dns" | "dns4" | "dns6" => !host.is_empty(),
        _ => false,
    };
    let port = parts.next().filter(|transport| *transport == "tcp").and_then(|_| parts.next())?;
    is_valid.then_some((host.to_owned(), port.parse().ok()?))
}

/// Formats a socket address as a multiaddr.
pub fn multiaddr(address: SocketAddr) -> String {
    let ip = address.ip().to_canonical();
    let kind = if ip.is_ipv4() { "ip4" } else { "ip6" };
    format!("/{kind}/{ip}/tcp/{}", address.port())
}

/// Converts a multiaddr to a socket address. Returns `None` unless its host is an IP address.
pub fn socket_addr(address: &str) -> Option<SocketAddr> {
    let (host, port) = host_and_port(address)?;
    Some(SocketAddr::new(host.parse::<IpAddr>().ok()?, port))
}

/// Host and port of `host:port` or `[v6]:port`.
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    let printable = host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    (!host.is_empty() && printable).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_tcp_multiaddrs_are_parsed() {
        let known = [
            ("/ip4/127.0.0.1/tcp/9191", Some(("127.0.0.1", 9191))),
            ("/dns4/node-1/tcp/9191/p2p/12D3", Some(("node-1", 9191))),
            ("/ip6/::1/tcp/0", Some(("::1", 0))),
            ("/ip4/localhost/tcp/1", None),
            ("/ip4/127.0.0.1/udp/1", None),
            ("/ip4/127.0.0.1/tcp/70000", None),
            ("127.0.0.1:9191", None),
        ];
        for (address, expected) in known {
            let expected = expected.map(|(host, port)| (host.to_owned(), port));
            assert_eq!(host_and_port(address), expected, "{address}");
        }
        assert_eq!(socket_addr("/dns4/node-1/tcp/1"), None);
    }
}

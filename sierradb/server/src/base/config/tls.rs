//! The settings of TLS.

use std::net::IpAddr;

use sierradb_net::{TlsFiles, is_same_machine};

/// TLS on the client port.
#[derive(Debug, Clone)]
pub struct TlsConfig {
    /// The server's certificate and key, and the CA certificates for client authentication, if required.
    pub files: TlsFiles,
    /// The clients that may connect without TLS.
    pub plain: PlaintextPolicy,
}

/// The clients that may connect without TLS when TLS is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// All clients must use TLS.
    Nobody,
    /// Only clients on the server's machine may connect without TLS.
    Local,
    /// Any client may connect without TLS.
    Anybody,
}

impl PlaintextPolicy {
    /// Returns whether a connection from `peer` to the local address `own` may skip TLS.
    pub(crate) fn allows(self, peer: IpAddr, own: IpAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::Local => is_same_machine(own, peer),
            Self::Anybody => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allow_plain_local_permits_plaintext_only_from_loopback_or_the_server_address() {
        let own = "10.0.0.1".parse().unwrap();
        let peers = ["127.0.0.2", "::1", "::ffff:127.0.0.1", "10.0.0.1", "10.0.0.2"];
        let allowed =
            |plain: PlaintextPolicy| peers.map(|it| plain.allows(it.parse().unwrap(), own));
        assert_eq!(allowed(PlaintextPolicy::Local), [true, true, true, true, false]);
        assert_eq!(allowed(PlaintextPolicy::Nobody), [false; 5]);
        assert_eq!(allowed(PlaintextPolicy::Anybody), [true; 5]);
    }
}

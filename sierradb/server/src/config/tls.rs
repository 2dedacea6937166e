//! The settings of TLS.

use std::net::IpAddr;

use sierradb_net::TlsFiles;

/// TLS on the client port.
#[derive(Debug, Clone)]
pub struct TlsConfig {
    /// The server's certificate and key, and the authorities of its clients if they need certificates.
    pub files: TlsFiles,
    /// Who may do without.
    pub plain: AllowPlain,
}

/// Who may speak plain text to a server that has TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowPlain {
    /// Nobody.
    Nobody,
    /// Programs of its own machine.
    Local,
    /// Anybody.
    Anybody,
}

impl AllowPlain {
    /// Whether a connection from `peer` to `own` may.
    pub(crate) fn allows(self, peer: IpAddr, own: IpAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::Local => peer.to_canonical().is_loopback() || peer == own,
            Self::Anybody => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_is_who_comes_from_an_address_of_this_machine() {
        let own = "10.0.0.1".parse().unwrap();
        let peers = ["127.0.0.2", "::1", "::ffff:127.0.0.1", "10.0.0.1", "10.0.0.2"];
        let allowed = |plain: AllowPlain| peers.map(|it| plain.allows(it.parse().unwrap(), own));
        assert_eq!(allowed(AllowPlain::Local), [true, true, true, true, false]);
        assert_eq!(allowed(AllowPlain::Nobody), [false; 5]);
        assert_eq!(allowed(AllowPlain::Anybody), [true; 5]);
    }
}

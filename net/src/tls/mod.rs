//! TLS on the client port, for the server and for the tools that call it.
//!
//! [`TlsFiles`] names the PEM files. Without the feature `tls` nothing can be loaded from them, and so neither a
//! [`TlsAcceptor`] nor a [`TlsConnector`] exists.

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(feature = "tls")]
mod explain;
mod files;
#[cfg(feature = "tls")]
mod handshake;
#[cfg(feature = "tls")]
mod identity;
#[cfg(feature = "tls")]
mod pem;
#[cfg(feature = "tls")]
mod stream;
#[cfg(feature = "tls")]
mod trust;
#[cfg(feature = "tls")]
mod untrusted;
mod validity;
#[cfg(feature = "tls")]
mod x509;

#[cfg(not(feature = "tls"))]
pub use absent::{TlsAcceptor, TlsConnector};
pub use files::{Pems, TlsError, TlsFiles};
#[cfg(feature = "tls")]
pub use handshake::{TlsAcceptor, TlsConnector};
#[cfg(feature = "tls")]
pub use untrusted::parse_certificates;
pub use validity::Validity;

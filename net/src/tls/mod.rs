//! TLS on the client port, for the server and for the tools that call it.
//!
//! [`TlsFiles`] names the PEM files. Without the feature `tls` nothing can be loaded from them, and so neither a
//! [`TlsAcceptor`] nor a [`TlsConnector`] exists.

#[cfg(not(feature = "tls"))]
mod absent;
mod files;
#[cfg(feature = "tls")]
mod handshake;
#[cfg(feature = "tls")]
mod stream;

#[cfg(not(feature = "tls"))]
pub use absent::{TlsAcceptor, TlsConnector};
pub use files::{Pems, TlsError, TlsFiles};
#[cfg(feature = "tls")]
pub use handshake::{TlsAcceptor, TlsConnector};

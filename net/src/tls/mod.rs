//! TLS on the client port, for the server and for the command-line tools.
//!
//! [`TlsFiles`] names the PEM files and reads them. A [`TlsAcceptor`] or a [`TlsConnector`] is built from their contents,
//! and performs the handshake with rustls. Common certificate problems are reported with their cause and a remedy.
//!
//! Without the `tls` feature the same types exist, but their constructors always fail with [`TlsError::NotBuilt`].

#[cfg(feature = "tls")]
mod explain;
mod files;
#[cfg(feature = "fuzzing")]
mod fuzz;
#[cfg(feature = "tls")]
mod handshake;
#[cfg(feature = "tls")]
mod identity;
#[cfg(feature = "tls")]
mod pem;
#[cfg(feature = "tls")]
mod stream;
#[cfg(not(feature = "tls"))]
mod stubs;
#[cfg(feature = "tls")]
mod trust;
#[cfg(feature = "tls")]
mod usage;
mod validity;
#[cfg(feature = "tls")]
mod x509;

pub use files::{PemFiles, TlsError, TlsFiles};
#[cfg(feature = "fuzzing")]
pub use fuzz::parse_certificates;
#[cfg(feature = "tls")]
pub use handshake::{TlsAcceptor, TlsConnector};
#[cfg(not(feature = "tls"))]
pub use stubs::{TlsAcceptor, TlsConnector};
pub use validity::Validity;

//! The server and client sides of the handshake, using rustls with TLS 1.2 and 1.3 and its default ciphers.

use std::io;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ServerConfig};
use sierradb_io::Stream;

use super::explain::with_explanation;
use super::files::{PemFiles, TlsError};
use super::identity::Identity;
use super::pem::CERTIFICATE;
use super::stream::EncryptedStream;
use super::trust::{ClientVerifier, TrustStore};
use super::validity::Validity;

/// Maximum ciphertext to buffer for a client that does not read. It is limited to one TLS record, because the shared
/// output budget does not account for this buffer.
const UNSENT_BYTES: usize = 16 << 10;

/// The server side of the TLS handshake.
pub struct TlsAcceptor {
    acceptor: tokio_rustls::TlsAcceptor,
    validity: Validity,
    warnings: Vec<String>,
}

impl TlsAcceptor {
    /// Creates an acceptor that presents the certificate. If CAs are configured, every client must present a
    /// certificate signed by one of them.
    ///
    /// # Errors
    /// Fails with a [`TlsError`] if a required file is missing or unusable.
    pub fn new(pems: &PemFiles) -> Result<Self, TlsError> {
        let (provider, mut warnings) = (provider(), Vec::new());
        let own = Identity::load(pems, &provider, &mut warnings)?;
        let own = own.ok_or(TlsError::Missing { wanted: CERTIFICATE })?;
        let verifier = match &pems.authorities {
            Some(file) => Arc::new(ClientVerifier::load(file, &provider, &mut warnings)?),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for both versions")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(own.resolver);
        Ok(Self { acceptor: Arc::new(config).into(), validity: own.validity, warnings })
    }

    /// Returns the period in which the server's certificate and its intermediate CAs are all valid.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns warnings about unusable entries in the configured PEM files.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Performs the handshake with a client. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the socket fails or rustls rejects the client.
    pub async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let limit = |tls: &mut rustls::ServerConnection| tls.set_buffer_limit(Some(UNSENT_BYTES));
        let stream = self.acceptor.accept_with(stream, limit).await.map_err(with_explanation)?;
        Ok(Box::new(EncryptedStream(stream.into())))
    }
}

/// The client side of the TLS handshake.
pub struct TlsConnector {
    connector: tokio_rustls::TlsConnector,
    /// Warnings about unusable entries in the configured PEM files. The first is added to handshake errors as a hint.
    warnings: Vec<String>,
}

impl TlsConnector {
    /// Creates a connector that trusts the configured CAs. It presents the certificate, if there is one, when the
    /// server asks.
    ///
    /// # Errors
    /// Fails with a [`TlsError`] if a required file is missing or unusable.
    pub fn new(pems: &PemFiles) -> Result<Self, TlsError> {
        let (provider, mut warnings) = (provider(), Vec::new());
        let own = Identity::load(pems, &provider, &mut warnings)?;
        let file = pems.authorities.as_ref().ok_or(TlsError::Missing { wanted: "CA" })?;
        let trust = TrustStore::load(file, &provider, &mut warnings)?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust));
        let config = match own {
            Some(own) => config.with_client_cert_resolver(own.resolver),
            None => config.with_no_client_auth(),
        };
        Ok(Self { connector: Arc::new(config).into(), warnings })
    }

    /// Performs the handshake with a server whose certificate must name `host`. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the socket fails, or with `InvalidData` if rustls rejects the server.
    pub async fn connect(
        &self,
        host: &str,
        stream: Box<dyn Stream>,
    ) -> io::Result<Box<dyn Stream>> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let connected = self.connector.connect(name, stream).await.map_err(with_explanation);
        match (connected, self.warnings.first()) {
            (Ok(stream), _) => Ok(Box::new(EncryptedStream(stream.into()))),
            (Err(error), Some(warning)) if error.kind() == io::ErrorKind::InvalidData => {
                Err(io::Error::new(error.kind(), format!("{error}. Also, {warning}")))
            }
            (Err(error), _) => Err(error),
        }
    }
}

#[expect(
    deprecated,
    reason = "links between nodes need ring anyway; aws-lc has post-quantum key exchange, and a long C build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

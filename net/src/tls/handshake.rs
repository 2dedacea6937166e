//! Both sides of a handshake, by rustls: TLS 1.2 and 1.3 with its choice of ciphers.

use std::io;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use sierradb_io::Stream;

use super::files::{Pem, Pems, TlsError};
use super::stream::Encrypted;

/// Most that a connection keeps encrypted for a client that does not read: one record. No budget counts it.
const UNSENT_BYTES: usize = 16 << 10;

const CERTIFICATE: &str = "certificate";
const KEY: &str = "private key";

/// The server's side.
pub struct TlsAcceptor(tokio_rustls::TlsAcceptor);

impl TlsAcceptor {
    /// Shows the certificate. With authorities, every client must show one of theirs.
    ///
    /// # Errors
    /// [`TlsError`].
    #[expect(clippy::missing_panics_doc, reason = "the provider is fixed")]
    pub fn new(pems: &Pems) -> Result<Self, TlsError> {
        let provider = provider();
        let own = identity(pems, &provider)?.ok_or(TlsError::Missing { wanted: CERTIFICATE })?;
        let verifier = match &pems.authorities {
            Some(file) => {
                WebPkiClientVerifier::builder_with_provider(roots(file)?, Arc::clone(&provider))
                    .build()
                    .map_err(|error| file.unusable(CERTIFICATE, &error))?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for both versions")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(own);
        Ok(Self(Arc::new(config).into()))
    }

    /// Answers the handshake of a client. It has no deadline of its own.
    ///
    /// # Errors
    /// The socket's, or what rustls has against the client.
    pub async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        let limit = |tls: &mut rustls::ServerConnection| tls.set_buffer_limit(Some(UNSENT_BYTES));
        Ok(Box::new(Encrypted(self.0.accept_with(stream, limit).await?.into())))
    }
}

/// The caller's side.
pub struct TlsConnector(tokio_rustls::TlsConnector);

impl TlsConnector {
    /// Trusts the authorities, and shows the certificate if there is one and the server asks.
    ///
    /// # Errors
    /// [`TlsError`].
    #[expect(clippy::missing_panics_doc, reason = "the provider is fixed")]
    pub fn new(pems: &Pems) -> Result<Self, TlsError> {
        let provider = provider();
        let own = identity(pems, &provider)?;
        let file = pems.authorities.as_ref().ok_or(TlsError::Missing { wanted: "authorities" })?;
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has ciphers for both versions")
            .with_root_certificates(roots(file)?);
        let config = match own {
            Some(own) => config.with_client_cert_resolver(own),
            None => config.with_no_client_auth(),
        };
        Ok(Self(Arc::new(config).into()))
    }

    /// Makes the handshake with a server whose certificate must name `host`. It has no deadline of its own.
    ///
    /// # Errors
    /// The socket's; of the kind `InvalidData` what rustls has against the server.
    pub async fn connect(
        &self,
        host: &str,
        stream: Box<dyn Stream>,
    ) -> io::Result<Box<dyn Stream>> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(Box::new(Encrypted(self.0.connect(name, stream).await?.into())))
    }
}

#[expect(
    deprecated,
    reason = "links between nodes need ring anyway; aws-lc has post-quantum key exchange, and a long C build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn identity(
    pems: &Pems,
    provider: &CryptoProvider,
) -> Result<Option<Arc<SingleCertAndKey>>, TlsError> {
    let (certificate, key) = match (&pems.certificate, &pems.key) {
        (Some(certificate), Some(key)) => (certificate, key),
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(TlsError::Missing { wanted: CERTIFICATE }),
        (Some(_), None) => return Err(TlsError::Missing { wanted: KEY }),
    };
    let chain = certificates(certificate)?;
    let secret = PrivateKeyDer::from_pem_slice(&key.text).map_err(|it| key.unread(KEY, &it))?;
    let secret = provider.key_provider.load_private_key(secret);
    let own = CertifiedKey::new(chain, secret.map_err(|error| key.unusable(KEY, &error))?);
    match own.keys_match() {
        Ok(()) => Ok(Some(Arc::new(own.into()))),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(TlsError::OtherKey { certificate: certificate.path.clone(), key: key.path.clone() })
        }
        Err(error) => Err(certificate.unusable(CERTIFICATE, &error)),
    }
}

fn roots(file: &Pem) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).map_err(|error| file.unusable(CERTIFICATE, &error))?;
    }
    Ok(Arc::new(roots))
}

/// At least one.
fn certificates(file: &Pem) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_slice_iter(&file.text).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(file.unread(CERTIFICATE, &pem::Error::NoItemsFound)),
        Ok(all) => Ok(all),
        Err(error) => Err(file.unread(CERTIFICATE, &error)),
    }
}

impl Pem {
    fn unusable(&self, wanted: &'static str, cause: &dyn std::fmt::Display) -> TlsError {
        TlsError::Unusable { path: self.path.clone(), wanted, cause: cause.to_string() }
    }

    /// Names the usual causes; the parser's own words would quote lines, and those may be of a key.
    fn unread(&self, wanted: &'static str, error: &pem::Error) -> TlsError {
        let text = String::from_utf8_lossy(&self.text);
        let cause = if wanted == KEY && text.contains("ENCRYPTED") {
            "it has a passphrase; take that off with openssl pkey"
        } else if text.contains("-\0-\0-\0") {
            "it is saved as UTF-16; save it as UTF-8"
        } else if !text.contains("-----BEGIN") {
            "it is not PEM, which has a line -----BEGIN; openssl converts DER and PKCS #12"
        } else if matches!(error, pem::Error::NoItemsFound) {
            "it holds something else; are two files swapped?"
        } else {
            "its PEM is cut off or damaged"
        };
        self.unusable(wanted, &cause)
    }
}

//! TLS settings for `rediss://` URLs: trusted CAs and the client certificate.

use std::sync::Arc;

use redis::{ClientTlsConfig, ConnectionAddr, TlsCertificates};
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::low_level::client::ClientOptions;
use crate::base::error::ClientError;
use crate::store::BoxError;

/// The trusted CAs and the client certificate. The defaults are the system's CAs and no client certificate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Certificates {
    pub(crate) authorities: Option<Vec<u8>>,
    pub(crate) own: Option<ClientTlsConfig>,
}

impl ClientOptions {
    /// Trusts the CA certificates in this PEM data for `rediss://` URLs, instead of the system's CAs.
    ///
    /// The rules of rustls apply: the server's certificate needs a `subjectAltName` and must not be marked as a CA (the
    /// error is `CaUsedAsEndEntity`). To create such a certificate with `openssl req`, add `-addext
    /// basicConstraints=CA:FALSE` and `-addext subjectAltName=DNS:<host>`.
    #[must_use]
    pub fn trust(mut self, authorities: impl Into<Vec<u8>>) -> Self {
        self.tls.authorities = Some(authorities.into());
        self
    }

    /// Sets the client certificate chain and its private key, both in PEM format, for servers that require one.
    #[must_use]
    pub fn certificate(mut self, chain: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.tls.own = Some(ClientTlsConfig { client_cert: chain.into(), client_key: key.into() });
        self
    }
}

impl Certificates {
    pub(crate) fn is_empty(&self) -> bool {
        self.authorities.is_none() && self.own.is_none()
    }

    /// Applies these certificates to `node`. Fails if any are set but the URL does not use TLS.
    pub(crate) fn apply_to(&self, node: redis::Client) -> Result<redis::Client, ClientError> {
        let info = node.get_connection_info();
        if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
            install_provider();
        }
        if self.is_empty() {
            return Ok(node);
        }
        let certificates =
            TlsCertificates { client_tls: self.own.clone(), root_cert: self.authorities.clone() };
        Ok(redis::Client::build_with_tls(info.clone(), certificates)?)
    }

    /// Creates the connector of a store, which opens its own sockets.
    pub(crate) fn connector(&self) -> Result<TlsConnector, BoxError> {
        let builder = ClientConfig::builder_with_provider(install_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots()?);
        let mut config = match &self.own {
            Some(own) => builder.with_client_auth_cert(
                CertificateDer::pem_slice_iter(&own.client_cert).collect::<Result<_, _>>()?,
                PrivateKeyDer::from_pem_slice(&own.client_key)?,
            )?,
            None => builder.with_no_client_auth(),
        };
        // A resumed session would not notice that a certificate has expired.
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config).into())
    }

    fn roots(&self) -> Result<RootCertStore, BoxError> {
        let mut roots = RootCertStore::empty();
        if let Some(authorities) = &self.authorities {
            for certificate in CertificateDer::pem_slice_iter(authorities) {
                roots.add(certificate?)?;
            }
            return Ok(roots);
        }
        let mut system = rustls_native_certs::load_native_certs();
        roots.add_parsable_certificates(system.certs);
        match system.errors.pop() {
            Some(error) if roots.is_empty() => Err(error.into()),
            _ => Ok(roots),
        }
    }
}

/// Installs a crypto provider, because rustls picks no default if the program links two providers.
#[expect(
    deprecated,
    reason = "ring, as in the server: aws-lc adds post-quantum key exchange but needs a long C build"
)]
fn install_provider() -> Arc<CryptoProvider> {
    if CryptoProvider::get_default().is_none() {
        // An error only means that another thread installed a provider first.
        drop(ring::default_provider().install_default());
    }
    Arc::clone(CryptoProvider::get_default().expect("a provider has just been installed"))
}

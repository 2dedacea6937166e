//! TLS settings for `rediss://` URLs: trusted CAs and the client certificate.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::base::error::BoxError;

/// The trusted CAs and the client certificate. The defaults are the system's CAs and no client certificate.
#[derive(Clone, Default)]
pub(crate) struct Certificates {
    pub(crate) authorities: Option<Vec<u8>>,
    pub(crate) own: Option<OwnCertificate>,
}

/// A certificate chain and its private key, in PEM format.
#[derive(Clone)]
pub(crate) struct OwnCertificate {
    pub(crate) chain: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl Certificates {
    pub(crate) fn is_empty(&self) -> bool {
        self.authorities.is_none() && self.own.is_none()
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector, BoxError> {
        let builder = ClientConfig::builder_with_provider(install_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots()?);
        let mut config = match &self.own {
            Some(own) => builder.with_client_auth_cert(
                CertificateDer::pem_slice_iter(&own.chain).collect::<Result<_, _>>()?,
                PrivateKeyDer::from_pem_slice(&own.key)?,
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

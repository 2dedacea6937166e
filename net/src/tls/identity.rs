//! Loads the certificate chain and private key that a TLS server or client presents to its peer.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};

use super::explain::{SUPPORTED_KEYS, openssl_hint};
use super::files::{PemFile, PemFiles, TlsError};
use super::pem::{CERTIFICATE, KEY};
use super::validity::Validity;
use super::x509::Certificate;

/// A private key with its certificate chain, leaf certificate first.
pub(super) struct Identity {
    pub(super) resolver: Arc<SingleCertAndKey>,
    /// The period in which the leaf certificate and its intermediate CAs are all valid.
    pub(super) validity: Validity,
}

impl Identity {
    /// Loads the certificate chain and key, whose PEM blocks may be in any order. Returns `None` if neither a
    /// certificate file nor a key file is configured.
    pub(super) fn load(
        pems: &PemFiles,
        provider: &CryptoProvider,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, TlsError> {
        let (file, key_file) = match (&pems.certificate, &pems.key) {
            (Some(certificate), Some(key)) => (certificate, key),
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(TlsError::Missing { wanted: CERTIFICATE }),
            (Some(_), None) => return Err(TlsError::Missing { wanted: KEY }),
        };
        let encoded = file.certificates(warnings)?;
        let parsed = parse_all(file, &encoded)?;
        let keys = signing_keys(key_file, provider)?;
        let key_of = |certificate: &Certificate| {
            let is_it = |key: &&Arc<dyn SigningKey>| {
                key.public_key().is_some_and(|public| certificate.has_key(&public))
            };
            keys.iter().find(is_it)
        };
        let other_key =
            || TlsError::OtherKey { certificate: file.path.clone(), key: key_file.path.clone() };
        let first = parsed.iter().find(|it| key_of(it).is_some()).ok_or_else(other_key)?;
        // The file may contain both an old and a renewed certificate, so use the certificate that expires last.
        let is_own = |it: &Certificate| it.subject() == first.subject() && key_of(it).is_some();
        let all = || parsed.iter().zip(&encoded);
        let own = all().rev().filter(|(it, _)| is_own(it));
        let (leaf, der) =
            own.max_by_key(|(it, _)| it.validity().not_after_secs).ok_or_else(other_key)?;
        leaf.check_version().map_err(|error| file.unusable_error(CERTIFICATE, &error))?;
        let others = all().filter(|(it, _)| !is_own(it)).map(|(_, der)| der);
        let chain = std::iter::once(der).chain(others).cloned().collect();
        let key = Arc::clone(key_of(leaf).ok_or_else(other_key)?);
        let resolver = Arc::new(CertifiedKey::new(chain, key).into());
        Ok(Some(Self { resolver, validity: chain_validity(leaf, &parsed) }))
    }
}

fn parse_all(file: &PemFile, encoded: &[CertificateDer<'_>]) -> Result<Vec<Certificate>, TlsError> {
    let numbered = encoded.iter().zip(1..);
    numbered
        .map(|(der, number)| Certificate::parse(der).ok_or_else(|| file.undecodable_error(number)))
        .collect()
}

fn signing_keys(
    file: &PemFile,
    provider: &CryptoProvider,
) -> Result<Vec<Arc<dyn SigningKey>>, TlsError> {
    let keys = file.keys()?.into_iter();
    let keys: Vec<_> =
        keys.filter_map(|key| provider.key_provider.load_private_key(key).ok()).collect();
    if keys.is_empty() {
        let advice = openssl_hint("localhost");
        let cause =
            format!("the key is corrupt or of an unsupported type. {SUPPORTED_KEYS} {advice}");
        return Err(file.unusable_error(KEY, &cause));
    }
    Ok(keys)
}

/// Returns the period in which `leaf` and its intermediate CAs in `all` are all valid. The root CA is ignored, because
/// clients use their own copy of the root certificate.
fn chain_validity(leaf: &Certificate, all: &[Certificate]) -> Validity {
    let issuer_of = |child: &&Certificate| {
        let issuers = all.iter().filter(|it| it.subject() == child.issuer());
        let newest = issuers.max_by_key(|it| it.validity().not_after_secs);
        newest.filter(|it| !it.is_self_issued())
    };
    // `take` ends the walk if issuers form a cycle.
    let issuers = std::iter::successors(issuer_of(&leaf), issuer_of).take(all.len());
    issuers.fold(leaf.validity(), |so_far, issuer| Validity {
        not_before_secs: so_far.not_before_secs.max(issuer.validity().not_before_secs),
        not_after_secs: so_far.not_after_secs.min(issuer.validity().not_after_secs),
    })
}

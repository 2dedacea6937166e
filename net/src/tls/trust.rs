//! Decides whether the other side's certificate is trusted.
//!
//! rustls applies the rules of the public web, which refuse what the usual `openssl` commands make for a private
//! network. This module leaves the decision to rustls, with three exceptions:
//!
//! * A certificate that is itself in the CA file is trusted, also if it is marked as a CA. This grants nothing new,
//!   because the holder of its key could sign any other certificate.
//! * A version 1 certificate is trusted if a CA of the file has signed it directly. It has no extensions to check.
//! * A server's certificate without a `subjectAltName` may name the host in its common name, if it is in the file or
//!   a CA of the file has signed it directly.
//!
//! No exception applies to a CA with name constraints. The validity period, the server's name and the proof that the
//! other side holds the key are always checked.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::explain::{SUPPORTED_KEYS, how_to_make};
use super::files::{Pem, TlsError};
use super::pem::CERTIFICATE;
use super::x509::{Certificate, PublicKey};

/// The certificates of a CA file. It verifies servers, and [`ClientTrust`] verifies clients with it.
#[derive(Debug)]
pub(super) struct Trust {
    roots: Arc<RootCertStore>,
    /// The certificates that `roots` was made of, in the same order.
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Requires a trusted certificate of every client.
#[derive(Debug)]
pub(super) struct ClientTrust {
    trust: Trust,
    standard: Arc<dyn ClientCertVerifier>,
}

impl Trust {
    pub(super) fn load(
        file: &Pem,
        provider: &CryptoProvider,
        warnings: &mut Vec<String>,
    ) -> Result<Self, TlsError> {
        let (certificates, mut roots) = (file.certificates(warnings)?, RootCertStore::empty());
        for (certificate, number) in certificates.iter().zip(1..) {
            let cause = || format!("certificate {number} in it is corrupt; copy the file again");
            roots.add(certificate.clone()).map_err(|_| file.unusable(CERTIFICATE, &cause()))?;
        }
        let algorithms = provider.signature_verification_algorithms;
        let is_supported = |key: PublicKey<'_>| {
            algorithms.all.iter().any(|it| it.public_key_alg_id().as_ref() == key.algorithm)
        };
        let keys = roots.roots.iter().map(|it| PublicKey::parse(&it.subject_public_key_info));
        if let Some((_, number)) = keys.zip(1..).find(|(key, _)| !key.is_some_and(is_supported)) {
            warnings.push(format!(
                "CA {number} in {} has a key of an unsupported type, so the certificates that it has signed are refused. \
                 {SUPPORTED_KEYS} {}",
                file.path.display(),
                how_to_make("localhost")
            ));
        }
        Ok(Self { roots: Arc::new(roots), certificates, algorithms })
    }

    /// Whether one of the first two exceptions of the module applies. Fails if it does outside the validity period.
    fn accepts_by_exception(&self, der: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let Some(certificate) = Certificate::parse(der) else { return Ok(false) };
        if !self.is_listed(der) {
            if !certificate.is_version_1 {
                return Ok(false);
            }
            self.verify_direct_issuer(&certificate)?;
        }
        let at = |secs| UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs));
        let validity = certificate.validity;
        let (not_before, not_after) = (at(validity.not_before_secs), at(validity.not_after_secs));
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
        }
        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
        }
        Ok(true)
    }

    fn is_listed(&self, der: &CertificateDer<'_>) -> bool {
        let mut all = self.certificates.iter().zip(&self.roots.roots);
        all.any(|(listed, root)| listed == der && root.name_constraints.is_none())
    }

    /// Checks that a CA of the file has signed `certificate`.
    fn verify_direct_issuer(&self, certificate: &Certificate<'_>) -> Result<(), Error> {
        let mut outcome = Err(CertificateError::UnknownIssuer.into());
        for root in &self.roots.roots {
            if outcome.is_err()
                && root.subject.as_ref() == certificate.issuer
                && root.name_constraints.is_none()
                && let Some(key) = PublicKey::parse(&root.subject_public_key_info)
            {
                let algorithms = self.algorithms.all.iter().copied();
                let named = algorithms
                    .filter(|it| it.signature_alg_id().as_ref() == certificate.signature_algorithm);
                outcome = verify_signature(named, key, certificate.signed, certificate.signature);
            }
        }
        outcome
    }

    fn verify_name(&self, der: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
        let Some(certificate) = Certificate::parse(der).filter(|it| !it.has_alt_names) else {
            return verify_server_name(&ParsedCertificate::try_from(der)?, host);
        };
        let is_direct = self.is_listed(der) || self.verify_direct_issuer(&certificate).is_ok();
        let name = certificate.common_name().filter(|_| is_direct);
        if name.is_some_and(|name| names_host(name, host)) {
            return Ok(());
        }
        let presented = name.into_iter().map(|name| name.escape_debug().to_string()).collect();
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }
            .into())
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.accepts_by_exception(der, now)? {
            let (parsed, algorithms) = (ParsedCertificate::try_from(der)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                algorithms,
            )?;
        }
        self.verify_name(der, host).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = Certificate::parse(der).filter(|it| it.is_version_1) else {
            return crypto::verify_tls12_signature(message, der, signed, &self.algorithms);
        };
        let named = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let named = named.flat_map(|(_, algorithms)| algorithms.iter().copied());
        verify_signature(named, certificate.key, message, signed.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = Certificate::parse(der).filter(|it| it.is_version_1) else {
            return crypto::verify_tls13_signature(message, der, signed, &self.algorithms);
        };
        let key = certificate.key_info.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientTrust {
    pub(super) fn load(
        file: &Pem,
        provider: &Arc<CryptoProvider>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, TlsError> {
        let trust = Trust::load(file, provider, warnings)?;
        let (roots, provider) = (Arc::clone(&trust.roots), Arc::clone(provider));
        let standard = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        Ok(Self { trust, standard: standard.map_err(|error| file.unusable(CERTIFICATE, &error))? })
    }
}

impl ClientCertVerifier for ClientTrust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.trust.accepts_by_exception(der, now)? {
            return Ok(ClientCertVerified::assertion());
        }
        self.standard.verify_client_cert(der, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

/// Verifies a signature with the one of `algorithms` that fits the key.
fn verify_signature(
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    key: PublicKey<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), Error> {
    let unsupported = || CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
        signature_algorithm_id: Vec::new(),
        public_key_algorithm_id: key.algorithm.to_vec(),
    };
    let algorithm = algorithms.find(|it| it.public_key_alg_id().as_ref() == key.algorithm);
    let verified =
        algorithm.ok_or_else(unsupported)?.verify_signature(key.bytes, message, signature);
    verified.map_err(|_| CertificateError::BadSignature.into())
}

/// Whether a common name names `host`. The name `localhost` also stands for the loopback addresses.
fn names_host(name: &str, host: &ServerName<'_>) -> bool {
    let host = host.to_str();
    match host.parse::<IpAddr>() {
        Ok(address) => {
            name.parse() == Ok(address) || (address.is_loopback() && name == "localhost")
        }
        Err(_) => name.eq_ignore_ascii_case(&host),
    }
}

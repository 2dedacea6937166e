//! Verifies a TLS peer's certificate against the configured CA file.
//!
//! rustls applies the rules of the public web, which reject the certificates that common `openssl` commands create for
//! a private network. This module leaves the decision to rustls, with two exceptions:
//!
//! * A certificate that is itself in the CA file is trusted, even if it is marked as a CA.
//! * A server certificate without a `subjectAltName` may name the host in its common name, if the certificate is in the
//!   CA file or is signed directly by a CA in that file.
//!
//! No exception applies to a CA with name constraints. The validity period, the server's name and the peer's possession
//! of the private key are always checked.
//!
//! rustls would let every certificate in the CA file sign other certificates. This module restricts each certificate in
//! a chain, including the root, to [the uses that its extensions allow](super::usage). An expired CA in the CA file
//! causes a warning.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_cert::der::Decode;
use x509_cert::der::asn1::AnyRef;

use super::explain::{SUPPORTED_KEYS, openssl_hint};
use super::files::{PemFile, TlsError};
use super::pem::CERTIFICATE;
use super::usage::Role;
use super::x509::Certificate;

/// The trusted certificates from a CA file. This type verifies server certificates, and [`ClientVerifier`] wraps it to
/// verify client certificates.
#[derive(Debug)]
pub(super) struct TrustStore {
    roots: Arc<RootCertStore>,
    /// The full DER certificate of each trust anchor in `roots`, in the same order.
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether the warning about an expired CA has been logged.
    has_warned: AtomicBool,
}

/// A client certificate verifier that requires every client to present a trusted certificate.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: TrustStore,
    standard: Arc<dyn ClientCertVerifier>,
}

/// How a peer's certificate is connected to the CA file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    /// The certificate or its issuer is in the CA file, and has no name constraints.
    Direct,
    Indirect,
}

impl TrustStore {
    pub(super) fn load(
        file: &PemFile,
        provider: &CryptoProvider,
        warnings: &mut Vec<String>,
    ) -> Result<Self, TlsError> {
        let (certificates, mut roots) = (file.certificates(warnings)?, RootCertStore::empty());
        for (certificate, number) in certificates.iter().zip(1..) {
            roots.add(certificate.clone()).map_err(|_| file.undecodable_error(number))?;
        }
        let algorithms = provider.signature_verification_algorithms;
        let is_supported = |root: &TrustAnchor<'_>| {
            AnyRef::from_der_partial(&root.subject_public_key_info).is_ok_and(|(algorithm, _)| {
                algorithms.all.iter().any(|it| it.public_key_alg_id().as_ref() == algorithm.value())
            })
        };
        if let Some((_, number)) = roots.roots.iter().zip(1..).find(|(it, _)| !is_supported(it)) {
            warnings.push(format!(
                "CA {number} in {} has a key of an unsupported type, so the certificates that it has signed are refused. \
                 {SUPPORTED_KEYS} {}",
                file.path.display(),
                openssl_hint("localhost")
            ));
        }
        let roots = Arc::new(roots);
        Ok(Self { roots, certificates, algorithms, has_warned: AtomicBool::new(false) })
    }

    /// Verifies a certificate's chain, validity period and key usage, but not its host name. `standard` runs the rustls
    /// verifier, and is called only to get a specific error for a rejected chain.
    fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
        standard: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Link, Error> {
        let certificate = parse(der)?;
        certificate.check_version()?;
        if !self.is_listed(der) {
            let link = self
                .verify_chain(der, intermediates, role, now)
                .map_err(|own| own.or_else(|| standard().err()))
                .map_err(|cause| cause.unwrap_or(CertificateError::UnknownIssuer.into()))?;
            certificate.check_use(role)?;
            return Ok(link);
        }
        let at = |secs| UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs));
        let validity = certificate.validity();
        let (not_before, not_after) = (at(validity.not_before_secs), at(validity.not_after_secs));
        if now < not_before {
            return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
        }
        if now > not_after {
            return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
        }
        certificate.check_use(role)?;
        Ok(Link::Direct)
    }

    /// Searches for a certificate chain to a trusted CA, as rustls does, but rejects chains that violate a CA's
    /// extensions. On failure, returns that violation, or `None` if no chain was found at all.
    fn verify_chain(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<Link, Option<Error>> {
        let usage = match role {
            Role::Server => KeyUsage::server_auth(),
            Role::Client => KeyUsage::client_auth(),
        };
        let skipped = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, role, now).map_err(|error| {
                skipped.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let leaf = EndEntityCert::try_from(der).map_err(|_| None)?;
        let (algorithms, roots) = (self.algorithms.all, &self.roots.roots);
        let found =
            leaf.verify_for_usage(algorithms, roots, intermediates, now, usage, None, Some(&check));
        let path = found.map_err(|_| skipped.take())?;
        let is_direct = path.intermediate_certificates().next().is_none()
            && path.anchor().name_constraints.is_none();
        Ok(if is_direct { Link::Direct } else { Link::Indirect })
    }

    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        role: Role,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut count = 0;
        for intermediate in path.intermediate_certificates() {
            let intermediate = parse(&intermediate.der())?;
            intermediate.check_issuer(role, count)?;
            // Under RFC 5280, self-issued certificates (used for CA key rollover) do not count towards the path length
            // limit.
            count += usize::from(!intermediate.is_self_issued());
        }
        self.check_root(path.anchor(), role, count, now)
    }

    /// Checks that the trusted CA `root`, an element of `self.roots`, is allowed to issue certificates for `role`.
    fn check_root(
        &self,
        root: &TrustAnchor<'_>,
        role: Role,
        intermediate_count: usize,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut outcome = Err(CertificateError::UnknownIssuer.into());
        // The CA file may contain an old and a renewed certificate with the same name and key, so try each.
        let same = self.certificates.iter().zip(&self.roots.roots).filter(|(_, it)| *it == root);
        for (der, _) in same {
            let ca = parse(der)?;
            let allowed = ca.check_issuer(role, intermediate_count);
            match (allowed, ca.validity().invalid_reason(now.as_secs())) {
                (Ok(()), None) => return Ok(()),
                (Ok(()), Some(fault)) => outcome = Ok((ca.name_for_messages(), fault)),
                (Err(forbidden), _) => outcome = outcome.map_err(|_| Error::from(forbidden)),
            }
        }
        let (name, fault) = outcome?;
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(target: "sierradb", "the CA '{name}' {fault}, but it stays trusted while it is in the CA file; renew it or remove it");
        }
        Ok(())
    }

    fn is_listed(&self, der: &CertificateDer<'_>) -> bool {
        let mut all = self.certificates.iter().zip(&self.roots.roots);
        all.any(|(listed, root)| listed == der && root.name_constraints.is_none())
    }
}

impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let link = self.verify(der, intermediates, Role::Server, now, || {
            let (parsed, algorithms) = (ParsedCertificate::try_from(der)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                algorithms,
            )
        })?;
        verify_name(der, host, link).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, der, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, der, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientVerifier {
    pub(super) fn load(
        file: &PemFile,
        provider: &Arc<CryptoProvider>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, TlsError> {
        let trust = TrustStore::load(file, provider, warnings)?;
        let (roots, provider) = (Arc::clone(&trust.roots), Arc::clone(provider));
        let standard = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        let standard = standard.map_err(|error| file.unusable_error(CERTIFICATE, &error))?;
        Ok(Self { trust, standard })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let standard = || self.standard.verify_client_cert(der, intermediates, now).map(drop);
        self.trust.verify(der, intermediates, Role::Client, now, standard)?;
        Ok(ClientCertVerified::assertion())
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

fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding.into())
}

fn verify_name(der: &CertificateDer<'_>, host: &ServerName<'_>, link: Link) -> Result<(), Error> {
    let certificate = parse(der)?;
    if certificate.has_alt_names() {
        return verify_server_name(&ParsedCertificate::try_from(der)?, host);
    }
    let name = certificate.common_name().filter(|_| link == Link::Direct);
    if name.is_some_and(|name| matches_host(name, host)) {
        return Ok(());
    }
    let presented = name.into_iter().map(|name| name.escape_debug().to_string()).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

/// Returns whether a certificate's common name matches `host`. The name `localhost` also matches loopback addresses.
fn matches_host(name: &str, host: &ServerName<'_>) -> bool {
    let host = host.to_str();
    match host.parse::<IpAddr>() {
        Ok(address) => {
            name.parse() == Ok(address) || (address.is_loopback() && name == "localhost")
        }
        Err(_) => name.eq_ignore_ascii_case(&host),
    }
}

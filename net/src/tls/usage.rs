//! Checks that a certificate's extensions permit its use as a server, client or CA certificate.
//!
//! rustls ignores `keyUsage`, and every extension of a trusted certificate except its name constraints. This module
//! adds the missing checks. They match `openssl verify -purpose`, except that `anyExtendedKeyUsage` permits both server
//! and client authentication.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use x509_cert::der::DecodeOwned;
use x509_cert::der::oid::db::rfc5280 as oids;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};

use super::explain::openssl_hint;
use super::x509::Certificate;

/// The extensions that may be critical. This module or rustls checks the first five. Those for revocation lists and
/// policies are ignored.
const KNOWN_EXTENSIONS: [ObjectIdentifier; 10] = [
    oids::ID_CE_KEY_USAGE,
    oids::ID_CE_SUBJECT_ALT_NAME,
    oids::ID_CE_BASIC_CONSTRAINTS,
    oids::ID_CE_EXT_KEY_USAGE,
    oids::ID_CE_NAME_CONSTRAINTS,
    oids::ID_CE_CRL_DISTRIBUTION_POINTS,
    oids::ID_CE_CERTIFICATE_POLICIES,
    oids::ID_CE_POLICY_MAPPINGS,
    oids::ID_CE_POLICY_CONSTRAINTS,
    oids::ID_CE_INHIBIT_ANY_POLICY,
];

/// The side of the connection that presents a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Server,
    Client,
}

/// The error for a certificate whose extensions do not permit the way in which it is used.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the certificate '{name}' {cause}")]
pub(super) struct UsageError {
    name: String,
    cause: Cause,
}

#[derive(Debug, Clone, Copy, thiserror::Error)]
enum Cause {
    #[error(
        "is not marked as a CA, so the certificates that it has signed are refused. Add those to the CA file, or issue it \
         with `-addext basicConstraints=CA:TRUE`"
    )]
    NotCa,
    #[error(
        "has a keyUsage without keyCertSign, so the certificates that it has signed are refused. Issue it with keyCertSign"
    )]
    NoCertSign,
    #[error(
        "allows fewer intermediate CAs (pathlen) than the chain has. Add the CA that signed the certificate to the CA file"
    )]
    PathTooLong,
    #[error("has a keyUsage without digitalSignature. Issue one with digitalSignature")]
    NoSignature,
    #[error("has an extendedKeyUsage without {0}. Issue one with {0}")]
    Purpose(&'static str),
    #[error("has a critical extension that is not supported. Issue one without it")]
    UnknownCritical,
    #[error("has a malformed or repeated extension, or a pathlen above 255. Issue a new one")]
    Malformed,
    #[error(
        "is of X.509 version 1, which is not supported. Issue one with extensions. {}",
        openssl_hint("localhost")
    )]
    Version1,
}

impl Certificate {
    /// Checks that rustls can verify a handshake with this certificate.
    pub(super) fn check_version(&self) -> Result<(), UsageError> {
        self.require(!self.is_version_1(), Cause::Version1)
    }

    /// Checks that this certificate's key usage extensions permit TLS authentication as `role`.
    pub(super) fn check_use(&self, role: Role) -> Result<(), UsageError> {
        let can_sign = |usage: KeyUsage| {
            usage.digital_signature()
                || usage.key_agreement()
                || (role == Role::Server && usage.key_encipherment())
        };
        self.require(self.extension()?.is_none_or(can_sign), Cause::NoSignature)?;
        self.check_purpose(role)
    }

    /// Checks that this certificate may act as the CA for a `role` certificate, with `intermediate_count` intermediate
    /// CAs in between.
    pub(super) fn check_issuer(
        &self,
        role: Role,
        intermediate_count: usize,
    ) -> Result<(), UsageError> {
        let constraints = self.extension::<BasicConstraints>()?;
        let key_usage = self.extension::<KeyUsage>()?;
        // Legacy root CAs lack `basicConstraints`. Without that extension, treat a certificate as a CA if it is a
        // self-issued version 1 certificate or has `keyUsage`.
        let is_old_root = (self.is_version_1() && self.is_self_issued()) || key_usage.is_some();
        self.require(constraints.as_ref().map_or(is_old_root, |it| it.ca), Cause::NotCa)?;
        self.require(key_usage.is_none_or(|it| it.key_cert_sign()), Cause::NoCertSign)?;
        let max = constraints.and_then(|it| it.path_len_constraint).map(usize::from);
        self.require(max.is_none_or(|max| intermediate_count <= max), Cause::PathTooLong)?;
        self.check_purpose(role)
    }

    fn check_purpose(&self, role: Role) -> Result<(), UsageError> {
        let (wanted, name) = match role {
            Role::Server => (oids::ID_KP_SERVER_AUTH, "serverAuth"),
            Role::Client => (oids::ID_KP_CLIENT_AUTH, "clientAuth"),
        };
        let allows = |ExtendedKeyUsage(purposes)| {
            purposes.contains(&wanted) || purposes.contains(&oids::ANY_EXTENDED_KEY_USAGE)
        };
        self.require(self.extension()?.is_none_or(allows), Cause::Purpose(name))?;
        let mut critical = self.extensions().filter(|it| it.critical);
        self.require(
            critical.all(|it| KNOWN_EXTENSIONS.contains(&it.extn_id)),
            Cause::UnknownCritical,
        )
    }

    fn extension<T: DecodeOwned + AssociatedOid>(&self) -> Result<Option<T>, UsageError> {
        let found = self.fields().get_extension().map_err(|_| self.error(Cause::Malformed))?;
        Ok(found.map(|(_, value)| value))
    }

    fn require(&self, holds: bool, cause: Cause) -> Result<(), UsageError> {
        if holds { Ok(()) } else { Err(self.error(cause)) }
    }

    fn error(&self, cause: Cause) -> UsageError {
        UsageError { name: self.name_for_messages(), cause }
    }
}

impl From<UsageError> for Error {
    fn from(forbidden: UsageError) -> Self {
        CertificateError::Other(OtherError(Arc::new(forbidden))).into()
    }
}

//! Checks that a certificate's extensions permit its use as a server, client or CA certificate.
//!
//! rustls ignores `keyUsage`, and every extension of a trusted certificate except its name constraints. This module
//! adds the missing checks. They match `openssl verify -purpose`, except that `anyExtendedKeyUsage` permits both server
//! and client authentication.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};

use super::x509::Certificate;

/// Bits in the first byte of `keyUsage`.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
const KEY_CERT_SIGN: u8 = 0x04;

/// The object identifiers of `serverAuth` (1.3.6.1.5.5.7.3.1), `clientAuth` (1.3.6.1.5.5.7.3.2) and
/// `anyExtendedKeyUsage` (2.5.29.37.0).
const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];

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
}

impl Certificate<'_> {
    /// Checks that this certificate's key usage extensions permit TLS authentication as `role`.
    pub(super) fn check_use(&self, role: Role) -> Result<(), UsageError> {
        let usages = match role {
            Role::Server => DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT,
            Role::Client => DIGITAL_SIGNATURE | KEY_AGREEMENT,
        };
        self.require(self.key_usage().is_none_or(|bits| bits & usages != 0), Cause::NoSignature)?;
        self.check_purpose(role)
    }

    /// Checks that this certificate may act as the CA for a `role` certificate, with `intermediate_count` intermediate
    /// CAs in between.
    pub(super) fn check_issuer(
        &self,
        role: Role,
        intermediate_count: usize,
    ) -> Result<(), UsageError> {
        let (constraints, key_usage) = (self.basic_constraints(), self.key_usage());
        // Legacy root CAs lack `basicConstraints`. Without that extension, treat a certificate as a CA if it is a
        // self-issued version 1 certificate or has `keyUsage`.
        let is_old_root = (self.is_version_1 && self.is_self_issued()) || key_usage.is_some();
        self.require(constraints.map_or(is_old_root, |it| it.is_ca), Cause::NotCa)?;
        self.require(key_usage.is_none_or(|bits| bits & KEY_CERT_SIGN != 0), Cause::NoCertSign)?;
        let max = constraints.and_then(|it| it.max_intermediates);
        self.require(max.is_none_or(|max| intermediate_count <= max), Cause::PathTooLong)?;
        self.check_purpose(role)
    }

    fn check_purpose(&self, role: Role) -> Result<(), UsageError> {
        let (wanted, name) = match role {
            Role::Server => (SERVER_AUTH, "serverAuth"),
            Role::Client => (CLIENT_AUTH, "clientAuth"),
        };
        let is_allowed =
            self.purposes().is_none_or(|mut all| all.any(|it| it == wanted || it == ANY_PURPOSE));
        self.require(is_allowed, Cause::Purpose(name))?;
        self.require(!self.has_unknown_critical_extension(), Cause::UnknownCritical)
    }

    fn require(&self, holds: bool, cause: Cause) -> Result<(), UsageError> {
        if holds { Ok(()) } else { Err(UsageError { name: self.name_for_messages(), cause }) }
    }
}

impl From<UsageError> for Error {
    fn from(forbidden: UsageError) -> Self {
        CertificateError::Other(OtherError(Arc::new(forbidden))).into()
    }
}

//! The fields of an X.509 certificate that rustls does not expose: the validity period, the common name and the
//! extensions. `x509-cert` decodes them. This module verifies nothing.

use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::name::Name;

use super::validity::Validity;

/// A decoded certificate. The profile `Raw` accepts the overlong serial numbers that rustls accepts too.
pub(super) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    /// Decodes a DER certificate. Returns `None` if it is malformed, has trailing bytes, or has a date before 1970.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        CertificateInner::from_der(der).ok().map(Self)
    }

    pub(super) fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.0.tbs_certificate()
    }

    pub(super) fn is_version_1(&self) -> bool {
        self.fields().version() == Version::V1
    }

    pub(super) fn subject(&self) -> &Name {
        self.fields().subject()
    }

    pub(super) fn issuer(&self) -> &Name {
        self.fields().issuer()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer() == self.subject()
    }

    pub(super) fn validity(&self) -> Validity {
        let validity = self.fields().validity();
        Validity {
            not_before_secs: validity.not_before.to_unix_duration().as_secs(),
            not_after_secs: validity.not_after.to_unix_duration().as_secs(),
        }
    }

    /// Returns whether `key_info`, a DER `SubjectPublicKeyInfo`, is the certificate's key.
    pub(super) fn has_key(&self, key_info: &[u8]) -> bool {
        self.fields().subject_public_key_info().to_der().is_ok_and(|own| own == key_info)
    }

    pub(super) fn extensions(&self) -> impl Iterator<Item = &Extension> {
        self.fields().extensions().into_iter().flatten()
    }

    pub(super) fn has_alt_names(&self) -> bool {
        self.extensions().any(|it| it.extn_id == SubjectAltName::OID)
    }

    /// Returns the subject's common name. If there are several, returns the last, which is the most specific.
    pub(super) fn common_name(&self) -> Option<&str> {
        let name = self.subject().iter().filter(|it| it.oid == COMMON_NAME).last()?;
        str::from_utf8(name.value.value()).ok()
    }

    /// Returns the subject's common name for error messages, with control characters escaped.
    pub(super) fn name_for_messages(&self) -> String {
        self.common_name().unwrap_or("without a common name").escape_debug().to_string()
    }
}

//! Turns the errors of rustls into messages that name the cause and the remedy.

use std::io;
use std::net::IpAddr;

use rustls::{AlertDescription, CertificateError, Error};

use super::usage::UsageError;
use super::validity::format_utc;

pub(super) const SUPPORTED_KEYS: &str = "Supported keys are ECDSA P-256 and P-384, Ed25519, and RSA with 2048 to 4096 \
     bits; P-521, Ed448, signatures with SHA-1, and ECDSA signatures with SHA-512 are not supported.";

const UNTRUSTED: &str =
    "the CA file (--cacert, cluster.join_ca_file, tls.client_ca_file, or AWS_CA_BUNDLE for S3)";

/// Returns advice for error messages: an `openssl` command that creates a supported key and certificate for `host`.
pub(super) fn openssl_hint(host: &str) -> String {
    let names = match host.parse::<IpAddr>() {
        Ok(_) => format!("IP:{host}"),
        Err(_) if host == "localhost" => "DNS:localhost,IP:127.0.0.1".to_owned(),
        Err(_) => format!("DNS:{host}"),
    };
    format!(
        "To create a supported key and certificate for {host}, run `openssl req -x509 -newkey ec -pkeyopt \
         ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN={host} -addext subjectAltName={names} -keyout new.key \
         -out new.crt` (to sign it with your CA, add `-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE`)"
    )
}

/// Replaces the message of a common rustls error with an explanation, and keeps the error kind.
pub(super) fn with_explanation(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()).and_then(explain) {
        Some(text) => io::Error::new(error.kind(), text),
        None => error,
    }
}

fn explain(error: &Error) -> Option<String> {
    Some(match error {
        Error::InvalidCertificate(error) => explain_certificate(error)?,
        Error::NoCertificatesPresented => format!(
            "the client sent no certificate, which tls.client_ca_file requires. A client also sends none if its key is not \
             supported. {SUPPORTED_KEYS}"
        ),
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate; pass one with --cert and --key".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the other side refused our certificate because it has expired or is not valid yet"
                .to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError),
        ) => format!(
            "the other side refused our certificate ({alert:?}); check that it trusts the CA that signed it, and see its log"
        ),
        _ => return None,
    })
}

fn explain_certificate(error: &CertificateError) -> Option<String> {
    Some(match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("its certificate expired at {}; renew it", format_utc(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "its certificate is not valid before {}; check the clocks of both machines",
            format_utc(not_before.as_secs())
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "its certificate is not signed by a CA in {UNTRUSTED}. Add the CA that signed it, with any intermediate CA, or \
             the certificate itself"
        ),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let host = expected.to_str();
            let names = match presented.is_empty() {
                true => "has no subjectAltName".to_owned(),
                false => format!(
                    "names {}",
                    presented.iter().map(|it| bare_name(it)).collect::<Vec<_>>().join(", ")
                ),
            };
            format!(
                "its certificate is not for {host}: it {names}. Connect using a name in the certificate, or replace it. {}",
                openssl_hint(&host)
            )
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "its certificate or its CA uses an unsupported algorithm. {SUPPORTED_KEYS} {}",
            openssl_hint("localhost")
        ),
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!(
                "the extendedKeyUsage of its certificate does not allow {required}; issue one that does"
            )
        }
        CertificateError::Other(other) if other.0.is::<UsageError>() => other.0.to_string(),
        CertificateError::Other(other) => match other.0.downcast_ref::<webpki::Error>()? {
            webpki::Error::CaUsedAsEndEntity => format!(
                "its certificate is marked as a CA, and is not itself in {UNTRUSTED}. Add it there, or issue it with \
                 `-addext basicConstraints=CA:FALSE`"
            ),
            webpki::Error::EndEntityUsedAsCa | webpki::Error::UnsupportedCertVersion => {
                "an intermediate certificate of its chain is not marked as a CA. Issue that certificate with `-addext \
                 basicConstraints=CA:TRUE`"
                    .to_owned()
            }
            webpki::Error::NameConstraintViolation => {
                "its certificate has a name that the name constraints of its CA do not allow; issue one with other names"
                    .to_owned()
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// Extracts the host name or IP address from rustls's notation, such as `DnsName("db")` or `IpAddress(10.0.0.1)`.
fn bare_name(reported: &str) -> &str {
    let inner = reported.strip_prefix("DnsName(").or_else(|| reported.strip_prefix("IpAddress("));
    inner.map_or(reported, |name| name.trim_matches(['"', ')']))
}

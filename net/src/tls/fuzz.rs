//! The entry point through which fuzzers reach the reading of PEM files and certificates.

use bytes::Bytes;

use super::files::PemFile;
use super::usage::Role;
use super::x509::Certificate;

/// Reads `bytes` as a certificate, and as a PEM file. Returns how many certificates with a common name were found.
pub fn parse_certificates(bytes: &[u8]) -> usize {
    let file = PemFile { path: "input.pem".into(), text: Bytes::copy_from_slice(bytes) };
    drop(file.keys()); // the fuzzer only looks for panics
    let found = file.certificates(&mut Vec::new()).unwrap_or_default();
    let all = found.iter().map(|der| der.as_ref()).chain([bytes]);
    let parsed = all.filter_map(Certificate::parse).inspect(|certificate| {
        // The results are ignored: the fuzzer only looks for panics.
        drop((certificate.check_use(Role::Server), certificate.check_issuer(Role::Client, 1)));
    });
    parsed.filter(|certificate| certificate.common_name().is_some()).count()
}

//! Certificates as a TLS peer sends them, and PEM files as people edit them.

use sierradb_net::parse_certificates;

/// Reads the bytes as both. Line ends of Windows must not hide a certificate of a PEM file.
///
/// # Panics
///
/// If a parser panics, or the line ends matter.
pub fn certificate_parse(bytes: &[u8]) {
    let found = parse_certificates(bytes);
    if let Ok(text) = std::str::from_utf8(bytes)
        && text.starts_with("-----BEGIN ")
        && !text.contains('\r')
    {
        assert_eq!(parse_certificates(text.replace('\n', "\r\n").as_bytes()), found);
    }
}

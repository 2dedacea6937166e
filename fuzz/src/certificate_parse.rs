//! Fuzzes the parsing of certificates from TLS peers and from PEM files.

use sierradb_net::parse_certificates;

/// Parses the input as a DER certificate and as a PEM file.
///
/// # Panics
///
/// Panics if a parser panics, or if CRLF line endings change the result.
pub fn certificate_parse(bytes: &[u8]) {
    let found = parse_certificates(bytes);
    if let Ok(text) = std::str::from_utf8(bytes)
        && text.starts_with("-----BEGIN ")
        && !text.contains('\r')
    {
        assert_eq!(parse_certificates(text.replace('\n', "\r\n").as_bytes()), found);
    }
}

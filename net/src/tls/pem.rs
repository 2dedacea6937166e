//! Reads certificates and keys from PEM files that people have joined, pasted and edited.
//!
//! The reader of rustls silently skips a block whose `BEGIN` marker is not a line of its own, as after `cat` of a file
//! without a final newline. So the markers are first moved to their own lines. A block may be indented or quoted, and
//! its line breaks may have become spaces or `\n`. A block that is commented out is never used. Any other certificate
//! that cannot be used causes an error or a warning.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::files::{PemFile, TlsError};

pub(super) const CERTIFICATE: &str = "certificate";
pub(super) const KEY: &str = "private key";

const CORRUPT: &str = "a PEM block in it is truncated or corrupt, or has other text before -----BEGIN on its line; \
     copy the file again";

/// Labels of blocks with certificates that rustls does not read, and the `openssl` command that converts them.
const OTHER_FORMATS: [(&str, &str); 3] = [
    ("TRUSTED CERTIFICATE", "x509"),
    ("X509 CERTIFICATE", "x509"),
    ("PKCS7", "pkcs7 -print_certs"),
];

impl PemFile {
    /// Returns the certificates in this PEM file, and adds a warning for those in other formats. Fails if there are
    /// none, or if one is corrupt.
    pub(super) fn certificates(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let (text, path) = (self.normalized(), self.path.display());
        let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
        // Counting the markers also finds the blocks that rustls skips without an error.
        let count = |marker: &str| {
            text.matches(marker).count() - text.matches(&format!("{marker} REQUEST")).count()
        };
        if [count("BEGIN CERTIFICATE"), count("END CERTIFICATE")] != [found.len(); 2] {
            return Err(self.unusable_error(CERTIFICATE, &CORRUPT));
        }
        let other = OTHER_FORMATS.iter().find(|it| text.contains(&format!("-----BEGIN {}", it.0)));
        let skipped = other.map(|(label, command)| {
            format!("the {label} block is not supported; convert it with `openssl {command} -in {path} -out new.crt`")
        });
        if found.is_empty() {
            let cause = skipped.unwrap_or_else(|| self.explain_missing(&text, "x509"));
            return Err(self.unusable_error(CERTIFICATE, &cause));
        }
        warnings.extend(skipped.map(|cause| format!("a part of {path} is ignored: {cause}")));
        Ok(found)
    }

    /// Returns the unencrypted private keys in this PEM file. Fails if there are none.
    pub(super) fn keys(&self) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
        let (text, path) = (self.normalized(), self.path.display());
        // The reader's errors are not passed on, because they may quote a part of a key.
        let found: Vec<_> = PrivateKeyDer::pem_slice_iter(text.as_bytes()).flatten().collect();
        let cause = if !found.is_empty() {
            return Ok(found);
        } else if text.contains("ENCRYPTED") {
            format!("it has a passphrase; remove that with `openssl pkey -in {path} -out new.key`")
        } else if ["", "RSA ", "EC "].iter().any(|it| text.contains(&format!("BEGIN {it}PRIVATE")))
        {
            CORRUPT.to_owned()
        } else {
            self.explain_missing(&text, "pkey")
        };
        Err(self.unusable_error(KEY, &cause))
    }

    pub(super) fn unusable_error(
        &self,
        wanted: &'static str,
        cause: &dyn std::fmt::Display,
    ) -> TlsError {
        TlsError::Unusable { path: self.path.clone(), wanted, cause: cause.to_string() }
    }

    /// Returns the error for the certificate with this 1-based number, which cannot be decoded.
    pub(super) fn undecodable_error(&self, number: u32) -> TlsError {
        let cause = format!(
            "certificate {number} in it is corrupt, or has a date before 1970; copy the file again, or issue a new one"
        );
        self.unusable_error(CERTIFICATE, &cause)
    }

    /// Returns the text without comments, indentation and quotes, and with a line break after each marker.
    fn normalized(&self) -> String {
        let text = String::from_utf8_lossy(&self.text).replace('\u{feff}', "");
        let lines = text.split(['\n', '\r']).filter(|line| !line.trim_start().starts_with('#'));
        let mut text = lines.collect::<Vec<_>>().join("\n");
        for (from, to) in [
            ("\\n", "\n"),
            ("\\r", "\n"),
            ("----------", "-----\n-----"),
            ("CERTIFICATE-----", "CERTIFICATE-----\n"),
            ("KEY-----", "KEY-----\n"),
            ("-----END ", "\n-----END "),
        ] {
            text = text.replace(from, to);
        }
        let is_padding = |it: char| it.is_whitespace() || matches!(it, '"' | '\'');
        text.lines().map(|line| line.trim_matches(is_padding)).collect::<Vec<_>>().join("\n")
    }

    /// Explains why `text` has no block of the wanted type, which the `openssl` command `tool` handles.
    fn explain_missing(&self, text: &str, tool: &str) -> String {
        let path = self.path.display();
        let label = text.lines().find_map(|it| it.strip_prefix("-----BEGIN ")?.split_once("-----"));
        if let Some((label, _)) = label {
            format!("it holds a block of the type {label}; are two files swapped?")
        } else if self.text.trim_ascii().is_empty() {
            "it is empty".to_owned()
        } else if text.contains("-\0-\0-\0") {
            "it is saved as UTF-16; save it as UTF-8".to_owned()
        } else {
            format!(
                "it is not PEM, which has a line that starts with -----BEGIN; convert DER with `openssl {tool} -inform der \
                 -in {path} -out new.pem`, and PKCS #12 with `openssl pkcs12 -nodes -in {path} -out new.pem`"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\nAAAB\n-----END CERTIFICATE-----\n";

    /// Parses `text` as a PEM file. Returns the number of certificates and the warnings, or the error message.
    fn read(text: &str) -> Result<(usize, Vec<String>), String> {
        let (file, mut warnings) =
            (PemFile { path: "a.crt".into(), text: text.to_owned().into() }, vec![]);
        let found = file.certificates(&mut warnings).map_err(|error| error.to_string())?;
        assert!(found.iter().all(|it| it.as_ref() == [0, 0, 0, 0, 0, 1]), "{text}");
        Ok((found.len(), warnings))
    }

    #[test]
    fn concatenated_indented_and_quoted_pem_certificates_are_all_parsed() {
        for text in [
            ONE.trim_end().to_owned(),
            format!("\u{feff}{}", ONE.replace('\n', "\r\n")),
            format!("    {}", ONE.replace('\n', " \n\t")),
            format!("subject=CN = db\n\n{ONE}"),
            format!("\"{}\"", ONE.replace('\n', "\\n")),
            ONE.replace('\n', " "),
            ONE.replace('\n', "\r"),
        ] {
            assert_eq!(read(&text.repeat(3)), Ok((3, vec![])), "{text}");
        }
    }

    #[test]
    fn commented_out_pem_certificate_is_ignored_without_a_warning() {
        let commented: String = ONE.lines().map(|line| format!("# {line}\n")).collect();
        let escaped = format!("\u{feff}# \"{}\"\n", ONE.repeat(2).replace('\n', "\\n"));
        assert_eq!(read(&format!("{escaped}{commented}{ONE}")), Ok((1, vec![])));
    }

    #[test]
    fn an_unusable_certificate_causes_a_warning_or_an_error() {
        let trusted = ONE.replace(" CERT", " TRUSTED CERT");
        let (count, warnings) = read(&format!("{ONE}{trusted}")).unwrap();
        let remedy = "`openssl x509 -in a.crt -out new.crt`";
        assert!(count == 1 && warnings.concat().contains(remedy), "{warnings:?}");
        assert!(read(&trusted).unwrap_err().contains(remedy));
        for broken in [
            format!("old: {ONE}"),
            format!("# {ONE}"),
            ONE.replace("-----", "\u{2014}"),
            format!("{}{ONE}", &ONE[..34]),
            ONE[..34].to_owned(),
            ONE.replace("AB", "!"),
        ] {
            let error = read(&format!("{ONE}{broken}")).unwrap_err();
            assert!(error.contains("truncated or corrupt"), "{error}");
        }
    }

    #[test]
    fn a_request_and_an_encrypted_key_do_not_hide_a_certificate() {
        let request = ONE.replace("CERTIFICATE", "CERTIFICATE REQUEST");
        let key = ONE.replace("CERTIFICATE", "RSA PRIVATE KEY");
        let key = key.replace("AAAA", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA");
        let text = format!("{request}{key}{ONE}");
        assert_eq!(read(&text), Ok((1, vec![])));
        let error = PemFile { path: "a.key".into(), text: text.into() }.keys().unwrap_err();
        assert!(error.to_string().contains("it has a passphrase"), "{error}");
    }
}

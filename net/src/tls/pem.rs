//! Finds certificates and keys in PEM files that people have joined, pasted and edited.
//!
//! The parser of rustls silently skips a block that does not begin at the start of a line, as after `cat` of a file
//! without a final newline. So this module finds the blocks, and rustls only decodes them. A block may be indented or
//! quoted, and its line breaks may have become spaces or `\n`. A block that is commented out is never used. Any other
//! certificate that cannot be used causes an error or a warning.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::files::{PemFile, TlsError};

pub(super) const CERTIFICATE: &str = "certificate";
pub(super) const KEY: &str = "private key";

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The text between a `BEGIN` line and its `END` line.
#[derive(Debug)]
struct Block {
    label: String,
    body: String,
    line: usize,
}

/// The PEM blocks found in a file, and a message for each part of the file that was skipped.
#[derive(Debug, Default)]
struct Blocks {
    found: Vec<Block>,
    skipped: Vec<String>,
}

impl PemFile {
    /// Returns the certificates in this PEM file, and adds a warning for each skipped certificate. Fails if none is
    /// usable.
    pub(super) fn certificates(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let mut blocks = self.blocks(CERTIFICATE)?;
        let path = self.path.display();
        for Block { label, line, .. } in &blocks.found {
            let command = match label.as_str() {
                "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => "x509",
                "PKCS7" => "pkcs7 -print_certs",
                _ => continue,
            };
            blocks.skipped.push(format!(
                "the {label} block at line {line} is not supported; convert it with `openssl {command} -in {path} -out new.crt`"
            ));
        }
        let certificates = self.decode(&blocks, CERTIFICATE, &["CERTIFICATE"])?;
        warnings.extend(
            blocks.skipped.iter().map(|cause| format!("a part of {path} is ignored: {cause}")),
        );
        Ok(certificates)
    }

    /// Returns the unencrypted private keys in this PEM file. Fails if there are none.
    pub(super) fn keys(&self) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
        let mut blocks = self.blocks(KEY)?;
        let is_encrypted =
            |it: &mut Block| it.label.contains("ENCRYPTED") || it.body.contains(",ENCRYPTED");
        if blocks.found.extract_if(.., is_encrypted).count() > 0 {
            let path = self.path.display();
            let cause = format!(
                "it has a passphrase; remove that with `openssl pkey -in {path} -out new.key`"
            );
            blocks.skipped.insert(0, cause);
        }
        self.decode(&blocks, KEY, &["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"])
    }

    pub(super) fn unusable_error(
        &self,
        wanted: &'static str,
        cause: &dyn std::fmt::Display,
    ) -> TlsError {
        TlsError::Unusable { path: self.path.clone(), wanted, cause: cause.to_string() }
    }

    fn blocks(&self, wanted: &'static str) -> Result<Blocks, TlsError> {
        split_blocks(&String::from_utf8_lossy(&self.text))
            .map_err(|line| self.corrupt_error(wanted, line))
    }

    fn decode<T: PemObject>(
        &self,
        blocks: &Blocks,
        wanted: &'static str,
        labels: &[&str],
    ) -> Result<Vec<T>, TlsError> {
        let mut decoded = Vec::new();
        for Block { label, body, line } in &blocks.found {
            if labels.contains(&label.as_str()) {
                let text = format!("{BEGIN}{label}{DASHES}\n{body}\n-----END {label}{DASHES}\n");
                // The parser's own message is not passed on, because it may quote a part of a key.
                let item = T::from_pem_slice(text.as_bytes());
                decoded.push(item.map_err(|_| self.corrupt_error(wanted, *line))?);
            }
        }
        if decoded.is_empty() {
            return Err(self.unusable_error(wanted, &self.explain_missing(blocks, wanted)));
        }
        Ok(decoded)
    }

    fn corrupt_error(&self, wanted: &'static str, line: usize) -> TlsError {
        let cause =
            format!("the PEM block at line {line} is truncated or corrupt; copy the file again");
        self.unusable_error(wanted, &cause)
    }

    fn explain_missing(&self, blocks: &Blocks, wanted: &str) -> String {
        let path = self.path.display();
        if let Some(cause) = blocks.skipped.first() {
            cause.clone()
        } else if let Some(Block { label, .. }) = blocks.found.first() {
            format!("it holds a block of the type {label}; are two files swapped?")
        } else if self.text.trim_ascii().is_empty() {
            "it is empty".to_owned()
        } else if self.text.windows(6).any(|bytes| bytes == b"-\0-\0-\0") {
            "it is saved as UTF-16; save it as UTF-8".to_owned()
        } else {
            let tool = if wanted == KEY { "pkey" } else { "x509" };
            format!(
                "it is not PEM, which has a line that starts with -----BEGIN; convert DER with `openssl {tool} -inform der \
                 -in {path} -out new.pem`, and PKCS #12 with `openssl pkcs12 -nodes -in {path} -out new.pem`"
            )
        }
    }
}

/// Splits `text` into PEM blocks. If a block is unterminated, returns its starting line number as the error.
fn split_blocks(text: &str) -> Result<Blocks, usize> {
    let (mut blocks, mut rest, mut line) = (Blocks::default(), text, 1);
    while !rest.is_empty() {
        let (first, after) = rest.split_once(['\n', '\r']).unwrap_or((rest, ""));
        let before = rest;
        match first.split_once(BEGIN).filter(|(lead, _)| is_padding(lead)) {
            Some((lead, _)) => {
                let begun = rest.get(lead.len() + BEGIN.len()..).unwrap_or_default();
                let (label, inner) = begun.split_once(DASHES).ok_or(line)?;
                let (body, after) =
                    inner.split_once(&format!("-----END {label}{DASHES}")).ok_or(line)?;
                if body.contains(BEGIN) || label.contains(['\n', '\r']) {
                    return Err(line);
                }
                let body = strip_line_breaks(body);
                blocks.found.push(Block { label: label.to_owned(), body, line });
                rest = after;
            }
            None => {
                let is_marker =
                    ["BEGIN CERTIFICATE", "END CERTIFICATE"].iter().any(|it| first.contains(it));
                if is_marker && !first.trim_start().starts_with('#') && blocks.skipped.is_empty() {
                    blocks.skipped.push(format!(
                        "line {line} belongs to a certificate that does not start with a line -----BEGIN CERTIFICATE-----"
                    ));
                }
                rest = after;
            }
        }
        line += before.get(..before.len() - rest.len()).unwrap_or_default().matches('\n').count();
    }
    Ok(blocks)
}

/// Returns whether `text` consists only of whitespace, escaped line breaks, quotes and byte order marks, which editors,
/// shells and YAML may put before a PEM block.
fn is_padding(text: &str) -> bool {
    strip_line_breaks(text).chars().all(|c| matches!(c, '\u{feff}' | '"' | '\''))
}

fn strip_line_breaks(text: &str) -> String {
    text.replace("\\n", "").replace("\\r", "").split_whitespace().collect()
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
        assert_eq!(read(&format!("{commented}{ONE}")), Ok((1, vec![])));
    }

    #[test]
    fn an_unusable_certificate_causes_a_warning_or_an_error() {
        for (odd, cause) in [
            (format!("old: {ONE}"), "line 5 belongs to a certificate"),
            (ONE.replace("-----", "\u{2014}"), "line 5 belongs to a certificate"),
            (ONE.replace(" CERT", " TRUSTED CERT"), "`openssl x509 -in a.crt -out new.crt`"),
        ] {
            let (count, warnings) = read(&format!("{ONE}{odd}")).unwrap();
            assert!(count == 1 && warnings.concat().contains(cause), "{warnings:?}");
        }
        for broken in [format!("{}{ONE}", &ONE[..34]), ONE[..34].to_owned(), ONE.replace("AB", "!")]
        {
            let error = read(&format!("{ONE}{broken}")).unwrap_err();
            assert!(error.contains("block at line 5 is truncated or corrupt"), "{error}");
        }
    }
}

//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.
//!
//! rustls gives no access to the validity period, the common name or the extensions, and it cannot parse version 1
//! certificates, which `openssl x509 -req` makes. This module only locates fields in the DER encoding. It verifies nothing.

use time::{Date, Month};

use super::validity::Validity;

const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// The object identifier of the `commonName` attribute, 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// The object identifier prefix 2.5.29. A standard extension's identifier is this prefix plus one number.
const STANDARD_EXTENSION: &[u8] = &[0x55, 0x1d];
const KEY_USAGE: u8 = 15;
const SUBJECT_ALT_NAME: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const EXTENDED_KEY_USAGE: u8 = 37;
/// The numbers of additional standard extensions that are accepted when marked critical. They are the name constraints,
/// which rustls checks, and the revocation list and policy extensions, which are ignored.
const OTHER_KNOWN_EXTENSIONS: [u8; 6] = [30, 31, 32, 33, 36, 54];

/// The fields of an X.509 certificate. Names and algorithms are kept as raw DER, without their outer `SEQUENCE` header.
#[derive(Debug, Clone, Copy)]
pub(super) struct Certificate<'a> {
    /// Whether this is an X.509 version 1 certificate, which has no version field and no extensions.
    pub(super) is_version_1: bool,
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    pub(super) validity: Validity,
    /// The whole `SubjectPublicKeyInfo`, with its tag and length.
    pub(super) key_info: &'a [u8],
    pub(super) key: PublicKey<'a>,
    /// The bytes that the issuer has signed.
    pub(super) signed: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
    /// The certificate's extensions, as consecutive DER values.
    extensions: &'a [u8],
}

#[derive(Debug, Clone, Copy)]
pub(super) struct BasicConstraints {
    pub(super) is_ca: bool,
    /// The maximum number of intermediate CAs between this CA and a leaf certificate (`pathLenConstraint`).
    pub(super) max_intermediates: Option<usize>,
}

struct Extension<'a> {
    /// The last component of the extension's object identifier, or `None` if it is not a standard extension.
    number: Option<u8>,
    is_critical: bool,
    value: DerReader<'a>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PublicKey<'a> {
    pub(super) algorithm: &'a [u8],
    pub(super) bytes: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate. Returns `None` if it is malformed or has trailing bytes.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut file = DerReader(der);
        let mut outer = DerReader(file.take_tagged(SEQUENCE)?);
        let signed = outer.next().filter(|it| it.tag == SEQUENCE)?;
        let (signature_algorithm, signature) = (outer.take_tagged(SEQUENCE)?, outer.take_bits()?);
        let mut fields = DerReader(signed.contents);
        let version = fields.take_tagged(VERSION);
        let _serial_number = fields.take_tagged(INTEGER)?;
        let signed_algorithm = fields.take_tagged(SEQUENCE)?;
        let issuer = fields.take_tagged(SEQUENCE)?;
        let mut times = DerReader(fields.take_tagged(SEQUENCE)?);
        let (not_before_secs, not_after_secs) =
            (parse_time(times.next()?)?, parse_time(times.next()?)?);
        let subject = fields.take_tagged(SEQUENCE)?;
        let key_info = fields.next().filter(|it| it.tag == SEQUENCE)?;
        if !file.0.is_empty() || !outer.0.is_empty() || signed_algorithm != signature_algorithm {
            return None;
        }
        Some(Self {
            is_version_1: version.is_none() && fields.0.is_empty(),
            issuer,
            subject,
            validity: Validity { not_before_secs, not_after_secs },
            key_info: key_info.whole,
            key: PublicKey::parse(key_info.contents)?,
            signed: signed.whole,
            signature_algorithm,
            signature,
            extensions: match fields.find(|it| it.tag == EXTENSIONS) {
                Some(tagged) => {
                    DerReader(tagged.contents).take_tagged(SEQUENCE).unwrap_or_default()
                }
                None => &[],
            },
        })
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub(super) fn has_alt_names(&self) -> bool {
        self.extension(SUBJECT_ALT_NAME).is_some()
    }

    /// Returns the `basicConstraints` extension, if present. A malformed value is treated as "not a CA", just as
    /// `key_usage` and `purposes` treat malformed values as permitting no use.
    pub(super) fn basic_constraints(&self) -> Option<BasicConstraints> {
        let mut value = self.extension(BASIC_CONSTRAINTS)?;
        let mut fields = DerReader(value.take_tagged(SEQUENCE).unwrap_or_default());
        let append = |so_far: usize, digit: &u8| so_far.saturating_mul(256) | usize::from(*digit);
        Some(BasicConstraints {
            is_ca: fields.take_flag(),
            max_intermediates: fields.take_tagged(INTEGER).map(|it| it.iter().fold(0, append)),
        })
    }

    /// Returns the first eight bits of the `keyUsage` extension, if it is present.
    pub(super) fn key_usage(&self) -> Option<u8> {
        let bits = self.extension(KEY_USAGE)?.take_tagged(BIT_STRING);
        Some(bits.and_then(|bits| bits.get(1)).copied().unwrap_or(0))
    }

    /// Returns the object identifiers in the `extendedKeyUsage` extension, if it is present.
    pub(super) fn purposes(&self) -> Option<impl Iterator<Item = &'a [u8]> + use<'a>> {
        let list = self.extension(EXTENDED_KEY_USAGE)?.take_tagged(SEQUENCE).unwrap_or_default();
        Some(DerReader(list).filter(|it| it.tag == OBJECT_ID).map(|it| it.contents))
    }

    pub(super) fn has_unknown_critical_extension(&self) -> bool {
        let is_known = |number| {
            [KEY_USAGE, SUBJECT_ALT_NAME, BASIC_CONSTRAINTS, EXTENDED_KEY_USAGE].contains(&number)
                || OTHER_KNOWN_EXTENSIONS.contains(&number)
        };
        self.all_extensions().any(|it| it.is_critical && !it.number.is_some_and(is_known))
    }

    fn extension(&self, number: u8) -> Option<DerReader<'a>> {
        self.all_extensions().find(|it| it.number == Some(number)).map(|it| it.value)
    }

    fn all_extensions(&self) -> impl Iterator<Item = Extension<'a>> + use<'a> {
        DerReader(self.extensions).map(|extension| {
            let mut fields = DerReader(extension.contents);
            let id = fields.take_tagged(OBJECT_ID).unwrap_or_default();
            Extension {
                number: match id.strip_prefix(STANDARD_EXTENSION) {
                    Some(&[number]) => Some(number),
                    _ => None,
                },
                is_critical: fields.take_flag(),
                value: DerReader(fields.take_tagged(OCTET_STRING).unwrap_or_default()),
            }
        })
    }

    /// Returns the subject's common name for error messages, with control characters escaped.
    pub(super) fn name_for_messages(&self) -> String {
        self.common_name().unwrap_or("without a common name").escape_debug().to_string()
    }

    /// Returns the subject's common name. If there are several, returns the last, which is the most specific.
    pub(super) fn common_name(&self) -> Option<&'a str> {
        let sets = DerReader(self.subject).filter(|it| it.tag == SET);
        let names = sets.flat_map(|set| DerReader(set.contents)).filter_map(|attribute| {
            let mut attribute = DerReader(attribute.contents);
            (attribute.take_tagged(OBJECT_ID)? == COMMON_NAME).then(|| attribute.next())?
        });
        std::str::from_utf8(names.last()?.contents).ok()
    }
}

impl<'a> PublicKey<'a> {
    /// Reads the contents of a `SubjectPublicKeyInfo`.
    pub(super) fn parse(key_info: &'a [u8]) -> Option<Self> {
        let mut fields = DerReader(key_info);
        Some(Self { algorithm: fields.take_tagged(SEQUENCE)?, bytes: fields.take_bits()? })
    }
}

/// Converts a DER time (`YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`) to Unix seconds. Times before 1970 become 0.
fn parse_time(time: DerElement<'_>) -> Option<u64> {
    let digits = time.contents.strip_suffix(b"Z").filter(|it| it.iter().all(u8::is_ascii_digit))?;
    let (pairs, []) = digits.as_chunks() else { return None };
    let numbers: Vec<u8> =
        pairs.iter().map(|[tens, ones]| (tens - b'0') * 10 + (ones - b'0')).collect();
    let (century, rest) = match (time.tag, numbers.as_slice()) {
        (UTC_TIME, rest @ [year, ..]) => (if *year < 50 { 20 } else { 19 }, rest),
        (GENERALIZED_TIME, [century, rest @ ..]) => (*century, rest),
        _ => return None,
    };
    let &[year, month, day, hour, minute, second] = rest else { return None };
    let year = i32::from(century) * 100 + i32::from(year);
    let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
    let at = date.with_hms(hour, minute, second).ok()?.assume_utc();
    Some(u64::try_from(at.unix_timestamp()).unwrap_or(0))
}

#[derive(Clone, Copy)]
struct DerElement<'a> {
    tag: u8,
    contents: &'a [u8],
    /// The complete encoding of the DER value: tag, length and contents.
    whole: &'a [u8],
}

/// Iterates over consecutive DER values, and stops at one that is malformed.
#[derive(Clone, Copy)]
struct DerReader<'a>(&'a [u8]);

impl<'a> DerReader<'a> {
    /// Returns the contents of the next value if it has this tag. Otherwise the reader stays where it is.
    fn take_tagged(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() == Some(&tag) { self.next().map(|it| it.contents) } else { None }
    }

    /// Reads an optional DER boolean. Returns false if the next value is not a boolean.
    fn take_flag(&mut self) -> bool {
        self.take_tagged(BOOLEAN).is_some_and(|value| value.iter().any(|byte| *byte != 0))
    }

    /// Returns the next value if it is a bit string of whole bytes.
    fn take_bits(&mut self) -> Option<&'a [u8]> {
        self.take_tagged(BIT_STRING)?.strip_prefix(&[0])
    }
}

impl<'a> Iterator for DerReader<'a> {
    type Item = DerElement<'a>;

    fn next(&mut self) -> Option<DerElement<'a>> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (len, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(len)?;
        let whole = self.0.get(..self.0.len() - rest.len())?;
        self.0 = rest;
        Some(DerElement { tag, contents, whole })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let contents = parts.concat();
        [&[tag, 0x81, u8::try_from(contents.len()).unwrap()], contents.as_slice()].concat()
    }

    fn sample() -> Vec<u8> {
        let attribute = der(SEQUENCE, &[&der(OBJECT_ID, &[COMMON_NAME]), &der(0x0c, &[b"db"])]);
        let name = der(SEQUENCE, &[&der(SET, &[&attribute])]);
        let (from, to) =
            (der(UTC_TIME, &[b"010909014640Z"]), der(GENERALIZED_TIME, &[b"21000101000000Z"]));
        let (algorithm, bits) = (der(SEQUENCE, &[b"algorithm"]), der(BIT_STRING, &[b"\0bits"]));
        let (times, key) = (der(SEQUENCE, &[&from, &to]), der(SEQUENCE, &[&algorithm, &bits]));
        let signed =
            der(SEQUENCE, &[&der(INTEGER, &[&[1]]), &algorithm, &name, &times, &name, &key]);
        der(SEQUENCE, &[&signed, &algorithm, &bits])
    }

    #[test]
    fn parser_extracts_name_key_and_validity_from_a_version_1_certificate() {
        let der = sample();
        let certificate = Certificate::parse(&der).unwrap();
        assert!(certificate.is_version_1 && !certificate.has_alt_names());
        assert_eq!((certificate.common_name(), certificate.key.bytes), (Some("db"), &b"bits"[..]));
        let validity = Validity { not_before_secs: 1_000_000_000, not_after_secs: 4_102_444_800 };
        assert_eq!(certificate.validity, validity);
    }

    #[test]
    fn parser_rejects_truncated_certificates_and_does_not_panic_on_corrupt_bytes() {
        let der = sample();
        assert!(Certificate::parse(&[der.as_slice(), &[0]].concat()).is_none());
        for at in 0..der.len() {
            assert!(Certificate::parse(&der[..at]).is_none(), "{at}");
            for byte in [0, b'9', 0x7f, 0x80, 0x83, 0xff] {
                let mut changed = der.clone();
                changed[at] = byte;
                Certificate::parse(&changed).map(|it| it.common_name());
            }
        }
    }
}

//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1) that rustls does not expose.
//!
//! rustls gives no access to the validity period or the common name, and it cannot parse version 1 certificates, which
//! `openssl x509 -req` makes. This module only locates fields in the DER encoding. It verifies nothing.

use time::{Date, Month};

use super::validity::Validity;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

/// The fields of a certificate. Names and algorithms are the contents of their DER sequences.
#[derive(Debug, Clone, Copy)]
pub(super) struct Certificate<'a> {
    /// Whether it has neither a version nor extensions.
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
    pub(super) has_alt_names: bool,
}

/// A public key and its algorithm.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublicKey<'a> {
    pub(super) algorithm: &'a [u8],
    pub(super) bytes: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Returns `None` unless `der` is exactly one certificate.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut file = Reader(der);
        let mut outer = Reader(file.take_tagged(SEQUENCE)?);
        let signed = outer.next().filter(|it| it.tag == SEQUENCE)?;
        let (signature_algorithm, signature) = (outer.take_tagged(SEQUENCE)?, outer.take_bits()?);
        let mut fields = Reader(signed.contents);
        let version = fields.take_tagged(VERSION);
        let _serial_number = fields.take_tagged(INTEGER)?;
        let signed_algorithm = fields.take_tagged(SEQUENCE)?;
        let issuer = fields.take_tagged(SEQUENCE)?;
        let mut times = Reader(fields.take_tagged(SEQUENCE)?);
        let (not_before_secs, not_after_secs) = (seconds(times.next()?)?, seconds(times.next()?)?);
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
            has_alt_names: fields.find(|it| it.tag == EXTENSIONS).is_some_and(has_alt_names),
        })
    }

    /// The last common name of the subject, which is the most specific one.
    pub(super) fn common_name(&self) -> Option<&'a str> {
        let sets = Reader(self.subject).filter(|it| it.tag == SET);
        let names = sets.flat_map(|set| Reader(set.contents)).filter_map(|attribute| {
            let mut attribute = Reader(attribute.contents);
            (attribute.take_tagged(OBJECT_ID)? == COMMON_NAME).then(|| attribute.next())?
        });
        std::str::from_utf8(names.last()?.contents).ok()
    }
}

impl<'a> PublicKey<'a> {
    /// Reads the contents of a `SubjectPublicKeyInfo`.
    pub(super) fn parse(key_info: &'a [u8]) -> Option<Self> {
        let mut fields = Reader(key_info);
        Some(Self { algorithm: fields.take_tagged(SEQUENCE)?, bytes: fields.take_bits()? })
    }
}

fn has_alt_names(extensions: Element<'_>) -> bool {
    let mut list = Reader(Reader(extensions.contents).take_tagged(SEQUENCE).unwrap_or_default());
    list.any(|extension| {
        Reader(extension.contents).take_tagged(OBJECT_ID) == Some(SUBJECT_ALT_NAME)
    })
}

/// The Unix time of `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`. Times before 1970 become 0.
fn seconds(time: Element<'_>) -> Option<u64> {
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

/// One DER value.
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    contents: &'a [u8],
    /// The contents with tag and length in front.
    whole: &'a [u8],
}

/// Iterates over consecutive DER values, and stops at one that is malformed.
#[derive(Clone, Copy)]
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Returns the contents of the next value if it has this tag. Otherwise the reader stays where it is.
    fn take_tagged(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() == Some(&tag) { self.next().map(|it| it.contents) } else { None }
    }

    /// Returns the next value if it is a bit string of whole bytes.
    fn take_bits(&mut self) -> Option<&'a [u8]> {
        self.take_tagged(BIT_STRING)?.strip_prefix(&[0])
    }
}

impl<'a> Iterator for Reader<'a> {
    type Item = Element<'a>;

    fn next(&mut self) -> Option<Element<'a>> {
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
        Some(Element { tag, contents, whole })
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
    fn the_fields_of_a_version_1_certificate_are_found() {
        let der = sample();
        let certificate = Certificate::parse(&der).unwrap();
        assert!(certificate.is_version_1 && !certificate.has_alt_names);
        assert_eq!((certificate.common_name(), certificate.key.bytes), (Some("db"), &b"bits"[..]));
        let validity = Validity { not_before_secs: 1_000_000_000, not_after_secs: 4_102_444_800 };
        assert_eq!(certificate.validity, validity);
    }

    #[test]
    fn a_truncated_certificate_is_refused_and_no_changed_byte_panics() {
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

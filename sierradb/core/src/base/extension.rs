//! Optional fields of an event: `type u16, length u16, value`, little endian, ascending by type.
//!
//! | Type | Value | | Type | Value |
//! |---|---|---|---|---|
//! | 0x01 | tag, UTF-8; at most 64, sorted, unique | | 0x11 | idempotency key, first event only |
//! | 0x02 | correlation id | | 0x12 | transaction id, 16 bytes, first event only |
//! | 0x03 | causation id | | 0x4006 | encryption: algorithm u8, key version u32, nonce |
//! | 0x04 | subject id | | | |
//! | 0x05 | record hash: algorithm u8, bytes | | | |
//!
//! Texts, ids, keys, hashes and nonces have 1 to 255 bytes. Only tags may repeat. A reader keeps a type it does
//! not know and goes on, unless [`REQUIRED`] is set in it: then the event cannot be read, the log still can.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;

use crate::base::limits::{MAX_EXTENSION_VALUE_LEN, MAX_EXTENSIONS_LEN, MAX_TAGS};

/// Marks an extension type as required: a release that does not know the type must not return the event.
const REQUIRED: u16 = 0x4000;

const TAG: u16 = 0x01;
const CORRELATION_ID: u16 = 0x02;
const CAUSATION_ID: u16 = 0x03;
const SUBJECT_ID: u16 = 0x04;
const RECORD_HASH: u16 = 0x05;
const IDEMPOTENCY_KEY: u16 = 0x11;
const TRANSACTION_ID: u16 = 0x12;
const ENCRYPTION: u16 = 0x4006;

/// The size of the type and length fields that precede a value.
const HEADER_LEN: usize = 4;

/// Random bytes stored with a transaction, so that its checksum cannot confirm a guess of erased content.
pub(crate) type Salt = [u8; 4];

/// The header (type 0x13, length 4) of the [`Salt`] extension. The salt is stored in the log but never returned to
/// readers.
pub(crate) const SALT_HEADER: [u8; HEADER_LEN] = [0x13, 0, 4, 0];

pub(crate) const SALT_LEN: usize = HEADER_LEN + size_of::<Salt>();

/// The encoded extension (type 0x14, empty value) that tells readers that an event was erased. Reads return it in place
/// of the event's extensions, and it is never written to disk.
pub(crate) const ERASED_MARKER: &[u8] = &[0x14, 0, 0, 0];

/// The encoded extension that identifies an event whose content was dropped by compaction. It is internal and never
/// returned to clients.
pub(crate) const COMPACTED_MARKER: &[u8] = &[0x15, 0, 0, 0];

/// One optional field of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extension {
    /// A label, 1 to 255 bytes; an event has at most 64 different ones.
    Tag(String),
    /// The id of the workflow that the event belongs to, 1 to 255 bytes.
    CorrelationId(Bytes),
    /// The id of the command or event that caused this event, 1 to 255 bytes.
    CausationId(Bytes),
    /// The id of the person or entity that the event is about, 1 to 255 bytes.
    SubjectId(Bytes),
    /// A hash of the event, supplied by its writer.
    RecordHash {
        /// The hash algorithm, as an application-defined number.
        algorithm: u8,
        /// The hash, 1 to 254 bytes.
        hash: Bytes,
    },
    /// A deduplication key for the transaction, 1 to 255 bytes and unique within the partition. Allowed only on the
    /// transaction's first event.
    IdempotencyKey(Bytes),
    /// An explicit id for the transaction. Allowed only on the transaction's first event.
    TransactionId(Uuid),
    /// How the payload is encrypted.
    Encryption {
        /// The encryption algorithm, as an application-defined number.
        algorithm: u8,
        /// The version of the encryption key.
        key_version: u32,
        /// The nonce, 1 to 250 bytes.
        nonce: Bytes,
    },
    /// An extension from a later release, preserved unchanged. It can be read but not written.
    Unknown {
        /// The type number.
        kind: u16,
        /// The raw value.
        value: Bytes,
    },
}

impl Extension {
    /// Returns the extension's type number on disk.
    pub fn kind(&self) -> u16 {
        match self {
            Self::Tag(_) => TAG,
            Self::CorrelationId(_) => CORRELATION_ID,
            Self::CausationId(_) => CAUSATION_ID,
            Self::SubjectId(_) => SUBJECT_ID,
            Self::RecordHash { .. } => RECORD_HASH,
            Self::IdempotencyKey(_) => IDEMPOTENCY_KEY,
            Self::TransactionId(_) => TRANSACTION_ID,
            Self::Encryption { .. } => ENCRYPTION,
            Self::Unknown { kind, .. } => *kind,
        }
    }

    /// Whether the extension is allowed only on the first event of a transaction.
    pub fn is_first_event_only(&self) -> bool {
        is_first_event_only(self.kind())
    }

    fn value(&self) -> Bytes {
        match self {
            Self::Tag(tag) => Bytes::copy_from_slice(tag.as_bytes()),
            Self::CorrelationId(value)
            | Self::CausationId(value)
            | Self::SubjectId(value)
            | Self::IdempotencyKey(value)
            | Self::Unknown { value, .. } => value.clone(),
            Self::TransactionId(id) => Bytes::copy_from_slice(id.as_bytes()),
            Self::RecordHash { algorithm, hash } => {
                let mut value = BytesMut::with_capacity(1 + hash.len());
                value.put_u8(*algorithm);
                value.put_slice(hash);
                value.freeze()
            }
            Self::Encryption { algorithm, key_version, nonce } => {
                let mut value = BytesMut::with_capacity(5 + nonce.len());
                value.put_u8(*algorithm);
                value.put_u32_le(*key_version);
                value.put_slice(nonce);
                value.freeze()
            }
        }
    }

    fn from_value(kind: u16, mut value: Bytes) -> Result<Self, ExtensionError> {
        let len = value.len();
        let allowed = match kind {
            TRANSACTION_ID => 16..=16,
            RECORD_HASH => 2..=MAX_EXTENSION_VALUE_LEN,
            ENCRYPTION => 6..=MAX_EXTENSION_VALUE_LEN,
            TAG | CORRELATION_ID | CAUSATION_ID | SUBJECT_ID | IDEMPOTENCY_KEY => {
                1..=MAX_EXTENSION_VALUE_LEN
            }
            _ if kind & REQUIRED != 0 => return Err(ExtensionError::MustKnow { kind }),
            _ => return Ok(Self::Unknown { kind, value }),
        };
        if !allowed.contains(&len) {
            let (min, max) = allowed.into_inner();
            return Err(ExtensionError::Length { kind, len, min, max });
        }
        Ok(match kind {
            TAG => {
                let tag = std::str::from_utf8(&value).map_err(|_| ExtensionError::TagText)?;
                Self::Tag(tag.to_owned())
            }
            CORRELATION_ID => Self::CorrelationId(value),
            CAUSATION_ID => Self::CausationId(value),
            SUBJECT_ID => Self::SubjectId(value),
            IDEMPOTENCY_KEY => Self::IdempotencyKey(value),
            TRANSACTION_ID => Self::TransactionId(Uuid::from_u128(value.get_u128())),
            RECORD_HASH => Self::RecordHash { algorithm: value.get_u8(), hash: value },
            _ => Self::Encryption {
                algorithm: value.get_u8(),
                key_version: value.get_u32_le(),
                nonce: value,
            },
        })
    }
}

fn is_first_event_only(kind: u16) -> bool {
    matches!(kind, IDEMPOTENCY_KEY | TRANSACTION_ID)
}

/// Inserts `extension` into the encoded `extensions`, keeping them sorted.
///
/// # Errors
/// Fails with [`ExtensionError`] if the extension exceeds a limit, is already present or has a type that cannot be
/// written, or if `extensions` are corrupt.
pub(crate) fn insert(extensions: &Bytes, extension: &Extension) -> Result<Bytes, ExtensionError> {
    let (kind, value) = (extension.kind(), extension.value());
    if let Extension::Unknown { kind, .. } = extension {
        return Err(ExtensionError::NotWritable { kind: *kind });
    }
    Extension::from_value(kind, value.clone())?;
    let mut list = entries(extensions).collect::<Result<Vec<_>, _>>()?;
    let repeats =
        |entry: &Entry<'_>| entry.kind == kind && (kind != TAG || entry.value == value.as_ref());
    if list.iter().any(repeats) {
        return Err(ExtensionError::Repeated { kind });
    }
    let tags = list.iter().filter(|entry| entry.kind == TAG).count();
    if kind == TAG && tags == MAX_TAGS {
        return Err(ExtensionError::TooManyTags { limit: MAX_TAGS });
    }
    let entry = Entry { kind, value: &value };
    let at = list.partition_point(|other| (other.kind, other.value) < (kind, entry.value));
    list.insert(at, entry);
    encode(&list)
}

/// Maps each value in `extensions` through `replace`, which must preserve its length. Idempotency keys and transaction
/// ids are left unchanged.
///
/// # Errors
/// Fails with [`ExtensionError`] if the extensions are corrupt.
pub(crate) fn map_values(
    extensions: &[u8],
    replace: impl Fn(&[u8]) -> Vec<u8>,
) -> Result<Bytes, ExtensionError> {
    let list = entries(extensions).collect::<Result<Vec<_>, _>>()?;
    let values = list.iter().map(|entry| match entry.kind {
        IDEMPOTENCY_KEY | TRANSACTION_ID => entry.value.to_vec(),
        _ => replace(entry.value),
    });
    let values: Vec<Vec<u8>> = values.collect();
    let list = list.iter().zip(&values).map(|(entry, value)| Entry { kind: entry.kind, value });
    let mut list: Vec<Entry<'_>> = list.collect();
    sierradb_io::cold_sort_by_key(&mut list, |entry| (entry.kind, entry.value)); // tags must stay sorted by value
    encode(&list)
}

fn encode(list: &[Entry<'_>]) -> Result<Bytes, ExtensionError> {
    let len = list.iter().map(|entry| HEADER_LEN + entry.value.len()).sum();
    if len > MAX_EXTENSIONS_LEN {
        return Err(ExtensionError::TooLong { len });
    }
    let mut out = BytesMut::with_capacity(len);
    for entry in list {
        let too_long = ExtensionError::TooLong { len };
        out.put_u16_le(entry.kind);
        out.put_u16_le(u16::try_from(entry.value.len()).map_err(|_| too_long)?);
        out.put_slice(entry.value);
    }
    Ok(out.freeze())
}

/// Decodes and validates all extensions of an event.
///
/// # Errors
/// Fails with [`ExtensionError`] if an extension is invalid, and with [`ExtensionError::MustKnow`] if the event has a
/// required extension from a later release.
pub(crate) fn decode(extensions: &Bytes) -> Result<Vec<Extension>, ExtensionError> {
    let mut tags = 0;
    let mut list = Vec::new();
    for entry in entries(extensions) {
        let entry = entry?;
        tags += usize::from(entry.kind == TAG);
        if tags > MAX_TAGS {
            return Err(ExtensionError::TooManyTags { limit: MAX_TAGS });
        }
        list.push(Extension::from_value(entry.kind, extensions.slice_ref(entry.value))?);
    }
    Ok(list)
}

/// Checks that `extensions` may be stored with event `position` of a transaction. They must have known types, be within
/// their limits and be sorted, and first-event types must not appear on later events.
///
/// # Errors
/// Fails with an [`ExtensionError`] for the first rule that is violated.
pub(crate) fn check_writable(extensions: &Bytes, position: usize) -> Result<(), ExtensionError> {
    if extensions.len() > MAX_EXTENSIONS_LEN {
        return Err(ExtensionError::TooLong { len: extensions.len() });
    }
    for extension in decode(extensions)? {
        let kind = extension.kind();
        if let Extension::Unknown { .. } = extension {
            return Err(ExtensionError::NotWritable { kind });
        }
        if position > 0 && extension.is_first_event_only() {
            return Err(ExtensionError::FirstEventOnly { kind });
        }
    }
    Ok(())
}

/// Checks that an event with these extensions may be returned to a reader.
///
/// # Errors
/// Fails with [`ExtensionError::MustKnow`] if a required type is unknown, or another error if they are corrupt.
pub(crate) fn check_readable(extensions: &[u8]) -> Result<(), ExtensionError> {
    for entry in entries(extensions) {
        let kind = entry?.kind;
        if kind & REQUIRED != 0 && kind != ENCRYPTION {
            return Err(ExtensionError::MustKnow { kind });
        }
    }
    Ok(())
}

/// Iterates over the tags in `extensions`, in sorted order. Tags are encoded before all other extension types, so
/// iteration stops at the first non-tag.
pub(crate) fn tags(extensions: &[u8]) -> impl Iterator<Item = &[u8]> {
    let readable = entries(extensions).map_while(Result::ok);
    readable.take_while(|entry| entry.kind == TAG).map(|entry| entry.value)
}

/// Encodes `tags` as the extensions of an event, sorted and without duplicates. The limits on tag count and tag length
/// are checked later, when the transaction is built.
///
/// # Errors
/// Fails with [`ExtensionError::TooLong`] if the tags exceed the size limit for an event's extensions.
pub fn encode_tags(tags: &[Bytes]) -> Result<Bytes, ExtensionError> {
    let mut list: Vec<_> = tags.iter().map(|value| Entry { kind: TAG, value }).collect();
    list.sort_unstable_by_key(|entry| entry.value);
    list.dedup();
    encode(&list)
}

/// Returns the idempotency key in `extensions`, if there is one.
///
/// # Errors
/// Fails with [`ExtensionError`] if the extensions are corrupt.
pub(crate) fn idempotency_key(extensions: &[u8]) -> Result<Option<&[u8]>, ExtensionError> {
    find(extensions, IDEMPOTENCY_KEY)
}

/// Returns the transaction id in `extensions`, if there is one.
///
/// # Errors
/// Fails with [`ExtensionError`] if the extensions are corrupt.
pub(crate) fn transaction_id(extensions: &[u8]) -> Result<Option<Uuid>, ExtensionError> {
    let Some(value) = find(extensions, TRANSACTION_ID)? else {
        return Ok(None);
    };
    let (kind, len) = (TRANSACTION_ID, value.len());
    let id = Uuid::from_slice(value);
    id.map(Some).map_err(|_| ExtensionError::Length { kind, len, min: 16, max: 16 })
}

/// Returns the encoded transaction id extension, including its header, or an empty slice if there is none.
pub(crate) fn transaction_id_entry(extensions: &[u8]) -> &[u8] {
    let mut rest = extensions;
    let mut encoded = entries(extensions).map_while(|entry| {
        let Entry { kind, value } = entry.ok()?;
        Some((kind, rest.split_off(..HEADER_LEN + value.len())?))
    });
    encoded.find(|(kind, _)| *kind == TRANSACTION_ID).unwrap_or_default().1
}

/// Whether a salt extension can be appended to `extensions` without breaking the ascending order of extension types.
pub(crate) fn may_end_with_salt(extensions: &[u8]) -> bool {
    entries(extensions).all(|entry| entry.is_ok_and(|entry| entry.kind <= TRANSACTION_ID))
}

fn find(extensions: &[u8], kind: u16) -> Result<Option<&[u8]>, ExtensionError> {
    for entry in entries(extensions) {
        let entry = entry?;
        if entry.kind >= kind {
            return Ok((entry.kind == kind).then_some(entry.value));
        }
    }
    Ok(None)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry<'a> {
    kind: u16,
    value: &'a [u8],
}

/// Walks over encoded extensions, checking lengths and order; ends after the first error.
struct Entries<'a> {
    rest: &'a [u8],
    previous: Option<Entry<'a>>,
}

fn entries(extensions: &[u8]) -> Entries<'_> {
    Entries { rest: extensions, previous: None }
}

impl<'a> Entries<'a> {
    fn read(&mut self) -> Result<Entry<'a>, ExtensionError> {
        let short = ExtensionError::Short { available: self.rest.len() };
        let Some((mut header, rest)) = self.rest.split_at_checked(HEADER_LEN) else {
            return Err(short);
        };
        let (kind, len) = (header.get_u16_le(), usize::from(header.get_u16_le()));
        let Some((value, rest)) = rest.split_at_checked(len) else {
            return Err(short);
        };
        let entry = Entry { kind, value };
        if let Some(previous) = self.previous {
            let rises = previous.kind < kind
                || (previous.kind == TAG && kind == TAG && previous.value < value);
            if !rises {
                return Err(ExtensionError::Order { previous: previous.kind, kind });
            }
        }
        (self.rest, self.previous) = (rest, Some(entry));
        Ok(entry)
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<Entry<'a>, ExtensionError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let entry = self.read();
        if entry.is_err() {
            self.rest = &[]; // entries after a corrupt one cannot be located
        }
        Some(entry)
    }
}

/// The reason why an event extension cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum ExtensionError {
    #[error("extension type {kind:#06x} has {len} bytes, but must have {min} to {max}")]
    Length { kind: u16, len: usize, min: usize, max: usize },
    #[error("a tag is not UTF-8")]
    TagText,
    #[error("an event can have at most {limit} tags")]
    TooManyTags { limit: usize },
    #[error("extension type {kind:#06x} is already set")]
    Repeated { kind: u16 },
    #[error("extension type {kind:#06x} is only allowed on the first event of a transaction")]
    FirstEventOnly { kind: u16 },
    #[error("extension type {kind:#06x} is not known to this release and cannot be written")]
    NotWritable { kind: u16 },
    #[error(
        "extension type {kind:#06x} is not known to this release and is required to read the event; upgrade SierraDB"
    )]
    MustKnow { kind: u16 },
    #[error("the extensions of an event have {len} bytes, but the limit is {MAX_EXTENSIONS_LEN}")]
    TooLong { len: usize },
    #[error("extension type {kind:#06x} is out of order after {previous:#06x}")]
    Order { previous: u16, kind: u16 },
    #[error("an extension is truncated: only {available} bytes are left")]
    Short { available: usize },
}

#[cfg(test)]
mod tests;

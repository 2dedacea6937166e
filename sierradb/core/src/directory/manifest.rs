//! The manifest: a small text file with the identity and the fixed settings of a data directory.
//!
//! It holds the format version, the database id, the partition and bucket counts, the segment size, the hash seed and
//! the largest transaction size ever allowed. It is written when the directory is created, in the format of
//! [`text_file`]. Readers ignore unknown keys. They refuse another major version, and accept any minor version if they
//! know every feature listed in `requires`.
//!
//! If the disk is too full to raise `max_transaction_bytes` at startup, the stored limit stays in effect.
//!
//! Invariants:
//! - The file is replaced atomically.
//! - A running server only raises `max_transaction_bytes` and changes `requires`. A new size is durable before a larger
//!   transaction is accepted, because recovery uses it to bound the size of a torn write.
//! - During a restore, `requires` names a feature that no version knows, so no server opens the unfinished directory.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use sierradb_io::{DiskErrorKind, Io};
use uuid::Uuid;

use crate::base::error::OpenError;
use crate::base::features::{Feature, Features};
use crate::base::limits::MAX_MANIFEST_BYTES;
use crate::base::options::DatabaseOptions;
use crate::base::text_file::{self, TextFileError};
use crate::segment::file::SegmentHeader;

pub(crate) const MANIFEST_NAME: &str = "manifest";
const FORMAT_MAJOR: u32 = 1;
const FORMAT_MINOR: u32 = 0;
/// A pseudo-feature that the manifest requires while a restore is in progress. No release supports it, so no server can
/// open the unfinished directory.
const RESTORING: &str = "end-of-restore";

/// Fixed settings of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The id of the database, which all of its copies share.
    pub(crate) database_uuid: Uuid,
    /// The id of this particular directory.
    pub(crate) incarnation: Uuid,
    pub(crate) created_ms: u64,
    pub(crate) partition_count: u16,
    pub(crate) bucket_count: u16,
    pub(crate) segment_size_bytes: u64,
    pub(crate) hash_seed: u64,
    /// The highest transaction size limit ever configured. It never decreases, so it is an upper bound for every stored
    /// transaction even after the setting is lowered.
    pub(crate) max_transaction_bytes: u64,
    pub(crate) writer_version: String,
    /// The features that a release must have to open the directory.
    pub(crate) requires: Features,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error(transparent)]
    Lines(#[from] TextFileError),
    #[error("key {key} is missing")]
    Missing { key: &'static str },
    #[error("value '{value}' of {key} is not valid")]
    Value { key: &'static str, value: String },
    #[error("format {needs} is required")]
    Format { needs: String },
    #[error("invalid sizes: {rule}")]
    Sizes { rule: String },
    #[error("a restore has not finished")]
    Restoring,
}

impl Manifest {
    pub(crate) fn create(io: &Io, options: &DatabaseOptions) -> Self {
        let mut seed = [0u8; 8];
        io.entropy().fill_secret(&mut seed);
        Self {
            database_uuid: random_uuid(io),
            incarnation: random_uuid(io),
            created_ms: io.clock().wall().0,
            partition_count: options.partition_count,
            bucket_count: options.bucket_count,
            segment_size_bytes: options.segment_size_bytes,
            hash_seed: u64::from_le_bytes(seed),
            max_transaction_bytes: options.transaction_limit(options.segment_size_bytes),
            writer_version: env!("CARGO_PKG_VERSION").to_owned(),
            requires: Features::default(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let requires: String = self.requires.names().flat_map(|name| [" ", name]).collect();
        let body = format!(
            "format = {FORMAT_MAJOR}.{FORMAT_MINOR}\nrequires ={requires}\ndatabase_uuid = {}\nincarnation = {}\ncreated_ms = {}\n\
             partition_count = {}\nbucket_count = {}\nsegment_size_bytes = {}\nhash_seed = {}\n\
             max_transaction_bytes = {}\nwriter_version = {}\n",
            self.database_uuid,
            self.incarnation,
            self.created_ms,
            self.partition_count,
            self.bucket_count,
            self.segment_size_bytes,
            self.hash_seed,
            self.max_transaction_bytes,
            self.writer_version,
        );
        text_file::encode(&body)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        let fields = text_file::decode(bytes)?;
        let format = text_field(&fields, "format")?;
        let unknown = |needs: String| Err(ManifestError::Format { needs });
        let (major, minor) = format.split_once('.').unwrap_or((format, ""));
        if major.parse() != Ok(FORMAT_MAJOR) {
            return unknown(format.to_owned());
        }
        let requires = text_field(&fields, "requires")?;
        if requires == RESTORING {
            return Err(ManifestError::Restoring);
        }
        let requires = match Features::named(requires.split_whitespace()) {
            Ok(features) => features,
            Err(name) => return unknown(format!("{major}.{minor} with '{name}'")),
        };
        let manifest = Self {
            database_uuid: number_field(&fields, "database_uuid")?,
            incarnation: number_field(&fields, "incarnation")?,
            created_ms: number_field(&fields, "created_ms")?,
            partition_count: number_field(&fields, "partition_count")?,
            bucket_count: number_field(&fields, "bucket_count")?,
            segment_size_bytes: number_field(&fields, "segment_size_bytes")?,
            hash_seed: number_field(&fields, "hash_seed")?,
            max_transaction_bytes: number_field(&fields, "max_transaction_bytes")?,
            writer_version: text_field(&fields, "writer_version")?.to_owned(),
            requires,
        };
        match manifest.to_options().validate() {
            Ok(()) => Ok(manifest),
            Err(rule) => Err(ManifestError::Sizes { rule: rule.to_string() }),
        }
    }

    pub(crate) fn first_header(&self, bucket_id: u16) -> SegmentHeader {
        SegmentHeader::first(bucket_id + 1, self.segment_size_bytes, self.partition_count.into())
    }

    /// Returns default options with this manifest's partition count, bucket count and size limits.
    pub(crate) fn to_options(&self) -> DatabaseOptions {
        DatabaseOptions {
            partition_count: self.partition_count,
            bucket_count: self.bucket_count,
            segment_size_bytes: self.segment_size_bytes,
            max_transaction_bytes: Some(self.max_transaction_bytes),
            ..DatabaseOptions::default()
        }
    }

    /// Atomically replaces the manifest file. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn store(&self, io: &Io, dir: &Path) -> Result<(), OpenError> {
        Ok(io.replace_file(dir, MANIFEST_NAME, self.encode()).await?)
    }

    /// Records in the manifest of `dir` that its logs may lose pointers, so that the next server writes them again. Durable
    /// on return.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn mark_lost_pointers(io: &Io, dir: &Path) -> Result<(), OpenError> {
        let old = Self::load(io, dir).await?.filter(|it| it.requires.contains(Feature::Pointers));
        let Some(old) = old else { return Ok(()) };
        let requires = old.requires.without(Feature::UniqueIds).union(Feature::LostPointers.into());
        Self { requires, ..old }.store(io, dir).await
    }

    /// Writes a placeholder manifest that prevents `dir` from being opened until it is replaced. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn begin_restore(io: &Io, dir: &Path) -> Result<(), OpenError> {
        let body = format!("format = {FORMAT_MAJOR}.{FORMAT_MINOR}\nrequires = {RESTORING}\n");
        Ok(io.replace_file(dir, MANIFEST_NAME, text_file::encode(&body)).await?)
    }

    /// Reads the manifest, or returns `None` if the directory has none.
    ///
    /// # Errors
    /// Fails with [`OpenError::Manifest`] if it is corrupt, or [`OpenError::Format`] if its format is unsupported.
    pub(crate) async fn load(io: &Io, dir: &Path) -> Result<Option<Self>, OpenError> {
        let bytes = match text_file::read(io, dir, MANIFEST_NAME, MAX_MANIFEST_BYTES).await {
            Err(error) if error.is_unreadable() => {
                return Err(OpenError::Manifest { dir: dir.to_owned(), cause: error.to_string() });
            }
            read => read?,
        };
        let Some(bytes) = bytes else { return Ok(None) };
        match Self::decode(&bytes) {
            Ok(manifest) => Ok(Some(manifest)),
            Err(ManifestError::Format { needs }) => {
                Err(OpenError::Format { dir: dir.to_owned(), needs })
            }
            Err(ManifestError::Restoring) => Err(OpenError::Restoring { dir: dir.to_owned() }),
            Err(cause) => {
                Err(OpenError::Manifest { dir: dir.to_owned(), cause: cause.to_string() })
            }
        }
    }

    /// Checks `options` against the settings that were fixed when the directory was created. A different segment size
    /// only logs a warning, and the stored size is used.
    ///
    /// # Errors
    /// Fails with [`OpenError::Fixed`] if the partition count or the bucket count differs.
    pub(crate) fn check_options(&self, options: &DatabaseOptions) -> Result<(), OpenError> {
        let pairs = [
            ("partition.count", options.partition_count, self.partition_count),
            ("bucket.count", options.bucket_count, self.bucket_count),
        ];
        for (name, configured, stored) in pairs {
            if configured != stored {
                let (configured, stored) = (u64::from(configured), u64::from(stored));
                return Err(OpenError::Fixed { name, configured, stored });
            }
        }
        if options.segment_size_bytes != self.segment_size_bytes {
            tracing::warn!(
                configured = options.segment_size_bytes,
                stored = self.segment_size_bytes,
                "segment.size_bytes is fixed when a data directory is created; ignoring the configured value and using the stored one"
            );
        }
        Ok(())
    }
}

/// Stores a raised transaction limit before a transaction of that size is written, because recovery uses the limit to
/// recognize torn writes.
///
/// Returns the effective limit, which stays unchanged if the disk is too full to update the manifest.
///
/// # Errors
/// Fails on any other disk error.
pub(crate) async fn raise_transaction_limit(
    io: &Io,
    dir: &Path,
    manifest: &mut Manifest,
    options: &DatabaseOptions,
) -> Result<u64, OpenError> {
    let wanted = options.transaction_limit(manifest.segment_size_bytes).max(1);
    if wanted <= manifest.max_transaction_bytes {
        return Ok(wanted);
    }
    let raised = Manifest { max_transaction_bytes: wanted, ..manifest.clone() };
    match raised.store(io, dir).await {
        Ok(()) => *manifest = raised,
        Err(OpenError::Disk(error)) if error.kind == DiskErrorKind::NoSpace => {
            tracing::warn!(%error, "failed to raise append.max_transaction_bytes; the previous limit applies. Free disk space, then restart");
        }
        Err(error) => return Err(error),
    }
    Ok(wanted.min(manifest.max_transaction_bytes))
}

fn random_uuid(io: &Io) -> Uuid {
    let mut bytes = [0u8; 16];
    io.entropy().fill_secret(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

fn text_field<'a>(
    fields: &BTreeMap<&str, &'a str>,
    key: &'static str,
) -> Result<&'a str, ManifestError> {
    fields.get(key).copied().ok_or(ManifestError::Missing { key })
}

fn number_field<T: std::str::FromStr>(
    fields: &BTreeMap<&str, &str>,
    key: &'static str,
) -> Result<T, ManifestError> {
    let value = text_field(fields, key)?;
    value.parse().map_err(|_| ManifestError::Value { key, value: value.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;

    fn sample() -> Manifest {
        Manifest {
            database_uuid: Uuid::from_u128(1),
            incarnation: Uuid::from_u128(2),
            created_ms: 1_729_247_400_000,
            partition_count: 32,
            bucket_count: 4,
            segment_size_bytes: 268_435_456,
            hash_seed: 7,
            max_transaction_bytes: 16_777_216,
            writer_version: "0.4.0".to_owned(),
            requires: Features::default(),
        }
    }

    #[test]
    fn the_manifest_encoding_is_stable() {
        let expected = "format = 1.0\nrequires =\ndatabase_uuid = 00000000-0000-0000-0000-000000000001\n\
            incarnation = 00000000-0000-0000-0000-000000000002\ncreated_ms = 1729247400000\npartition_count = 32\n\
            bucket_count = 4\nsegment_size_bytes = 268435456\nhash_seed = 7\nmax_transaction_bytes = 16777216\n\
            writer_version = 0.4.0\ncrc32c = 9e1f8a8f\n";
        assert_eq!(std::str::from_utf8(&sample().encode()).unwrap(), expected);
    }

    #[test]
    fn a_manifest_round_trips() {
        assert_eq!(Manifest::decode(&sample().encode()), Ok(sample()));
    }

    #[test]
    fn manifest_with_an_unsupported_major_version_is_rejected() {
        let text = "format = 2.0\nrequires =\n";
        let bytes = format!("{text}crc32c = {:08x}\n", crc32c::crc32c(text.as_bytes()));
        let needs = "2.0".to_owned();
        assert_eq!(Manifest::decode(bytes.as_bytes()), Err(ManifestError::Format { needs }));
    }

    #[test]
    fn manifest_requiring_an_unknown_feature_is_rejected_with_the_feature_name() {
        let text = "format = 1.3\nrequires = shredding\n";
        let bytes = format!("{text}crc32c = {:08x}\n", crc32c::crc32c(text.as_bytes()));
        let needs = "1.3 with 'shredding'".to_owned();
        assert_eq!(Manifest::decode(bytes.as_bytes()), Err(ManifestError::Format { needs }));
    }

    #[test]
    fn invalid_counts_and_sizes_are_rejected() {
        let changes: [fn(&mut Manifest); 5] = [
            |it| (it.partition_count, it.bucket_count) = (0, 0),
            |it| it.partition_count = 33,
            |it| it.segment_size_bytes = 0,
            |it| it.segment_size_bytes = u64::MAX,
            |it| it.max_transaction_bytes = it.segment_size_bytes,
        ];
        for change in changes {
            let mut manifest = sample();
            change(&mut manifest);
            let refused = Manifest::decode(&manifest.encode()).unwrap_err();
            assert_matches!(refused, ManifestError::Sizes { .. });
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn manifest_with_any_flipped_bit_is_rejected(bit in 0usize..sample().encode().len() * 8) {
            let mut bytes = sample().encode().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(Manifest::decode(&bytes).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_manifest_fails_without_panicking(bytes: Vec<u8>) {
            prop_assert!(Manifest::decode(&bytes).is_err());
        }
    }
}

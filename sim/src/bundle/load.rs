//! Unpacks an untrusted bundle in memory, with size limits.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Component, Path};

use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: u64 = 1;

/// Maximum size of the compressed archive.
pub const MAX_PACKED_BYTES: usize = 1 << 30;

/// Limits on the unpacked size and on the number of archive members.
const MAX_BYTES: u64 = 2 << 30;
const MAX_MEMBERS: usize = 100_000;

/// Maximum original file length (`ArchiveMember::file_len`) that a bundle may declare.
const MAX_FILE_BYTES: u64 = 1 << 36;

/// An unpacked bundle with verified hashes.
#[derive(Debug)]
pub struct Bundle {
    /// The bundle's metadata.
    pub about: BundleMetadata,
    members: BTreeMap<String, Vec<u8>>,
}

/// The fields of a bundle's metadata file, `bundle.json`, that the simulator uses.
#[derive(Debug, Deserialize)]
pub struct BundleMetadata {
    format: u64,
    /// Version of the server that wrote the bundle.
    pub version: String,
    /// The server's commit hash, if it was known at build time.
    pub commit: Option<String>,
    /// How much of the data directory the bundle includes, as chosen with `--data`.
    pub data: String,
    /// Description of the data that was redacted when the bundle was written.
    pub redaction: String,
    /// The size of the server's cluster.
    #[serde(default)]
    pub node_count: u64,
    /// The archive members other than `bundle.json`.
    pub parts: Vec<ArchiveMember>,
}

/// An archive member, and the file range that it was copied from.
#[derive(Debug, Deserialize)]
pub struct ArchiveMember {
    /// The member's name in the archive.
    pub path: String,
    len: u64,
    xxh3: String,
    /// The file's path inside the data directory.
    pub file: Option<String>,
    /// Offset of the copied range in the file.
    #[serde(default)]
    pub offset: u64,
    /// Length of the whole file.
    #[serde(default)]
    pub file_len: u64,
    /// Whether the file contains only zeros outside the copied range.
    #[serde(default)]
    pub complete: bool,
}

/// An error from reading a bundle.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The archive cannot be unpacked.
    #[error("failed to unpack it: {0}")]
    Unpack(#[from] io::Error),
    /// The archive exceeds the size or member limit.
    #[error("it has more than {MAX_MEMBERS} files or more than {MAX_BYTES} bytes")]
    TooLarge,
    /// A member is not a regular file with a safe relative path.
    #[error("{path:?} is not a safe relative path")]
    Path {
        /// The member's path.
        path: String,
    },
    /// `bundle.json` is missing or invalid.
    #[error("bundle.json: {0}")]
    About(#[from] serde_json::Error),
    /// The format version is not supported.
    #[error("format {found} is not supported; expected format {FORMAT}")]
    Format {
        /// The bundle's format version.
        found: u64,
    },
    /// A member does not match its recorded length or hash.
    #[error("{path} was modified or is corrupt: its length or hash does not match")]
    Altered {
        /// The member's path.
        path: String,
    },
}

impl Bundle {
    /// Unpacks a compressed archive.
    ///
    /// # Errors
    /// Fails with a [`BundleError`] if the archive is not a valid bundle.
    pub fn read(packed: &[u8]) -> Result<Self, BundleError> {
        Self::read_tar(zstd::stream::read::Decoder::new(packed)?)
    }

    /// Unpacks an uncompressed tar archive.
    ///
    /// # Errors
    /// Fails with a [`BundleError`] if the archive is not a valid bundle.
    pub fn read_tar(archive: impl Read) -> Result<Self, BundleError> {
        let mut members = BTreeMap::new();
        // Reading one extra byte distinguishes an oversized archive from one that fits exactly.
        let mut archive = tar::Archive::new(archive.take(MAX_BYTES + 1));
        let mut left = MAX_BYTES;
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            if !entry.header().entry_type().is_file() || !is_safe_path(&path) {
                return Err(BundleError::Path { path });
            }
            left = left.checked_sub(entry.size()).ok_or(BundleError::TooLarge)?;
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            if members.len() == MAX_MEMBERS {
                return Err(BundleError::TooLarge);
            }
            members.insert(path, bytes);
        }
        let about = members.remove("bundle.json").unwrap_or_default();
        let about: BundleMetadata = serde_json::from_slice(&about)?;
        if about.format != FORMAT {
            return Err(BundleError::Format { found: about.format });
        }
        let bundle = Self { about, members };
        bundle.about.parts.iter().try_for_each(|part| bundle.check_member(part))?;
        Ok(bundle)
    }

    fn check_member(&self, part: &ArchiveMember) -> Result<(), BundleError> {
        if part.file.as_ref().is_some_and(|file| !is_safe_path(file)) {
            return Err(BundleError::Path { path: part.path.clone() });
        }
        let bytes = self.member(&part.path).unwrap_or_default();
        let end = part.offset.saturating_add(part.len);
        let fits = part.file.is_none() || end <= part.file_len && part.file_len <= MAX_FILE_BYTES;
        let is_same =
            bytes.len() as u64 == part.len && format!("{:016x}", xxh3_64(bytes)) == part.xxh3;
        if is_same && fits { Ok(()) } else { Err(BundleError::Altered { path: part.path.clone() }) }
    }

    /// Returns the content of a member, or `None` if the archive lacks it.
    pub fn member(&self, path: &str) -> Option<&[u8]> {
        self.members.get(path).map(Vec::as_slice)
    }

    /// Returns the content of a member as text.
    pub fn member_text(&self, path: &str) -> Option<String> {
        self.member(path).map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }
}

/// Returns whether a path is relative and cannot escape its base directory.
fn is_safe_path(path: &str) -> bool {
    !path.is_empty() && Path::new(path).components().all(|it| matches!(it, Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;

    fn archive(members: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, bytes) in members {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            let name = header.as_gnu_mut().unwrap();
            name.name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_cksum();
            archive.append(&header, *bytes).unwrap();
        }
        archive.into_inner().unwrap()
    }

    fn metadata_json(parts: serde_json::Value) -> Vec<u8> {
        let about = json!({ "format": 1, "version": "0.4.0", "data": "tail", "redaction": "none", "parts": parts });
        about.to_string().into_bytes()
    }

    #[test]
    fn bundle_with_a_modified_file_or_an_unsafe_path_is_rejected() {
        let part = |hash: u64| json!([{ "path": "a", "len": 1, "xxh3": format!("{hash:016x}") }]);
        let good = metadata_json(part(xxh3_64(b"x")));
        let bundle = Bundle::read_tar(&*archive(&[("a", b"x"), ("bundle.json", &good)])).unwrap();
        assert_eq!(bundle.member("a"), Some(&b"x"[..]));
        let altered = archive(&[("a", b"y"), ("bundle.json", &good)]);
        assert_matches!(Bundle::read_tar(&*altered), Err(BundleError::Altered { .. }));
        for path in ["../a", "/etc/passwd", "a/../../b"] {
            let result = Bundle::read_tar(&*archive(&[(path, b"x"), ("bundle.json", &good)]));
            assert_matches!(result, Err(BundleError::Path { .. }), "{path}: {result:?}");
        }
        assert_matches!(Bundle::read_tar(&b""[..]), Err(BundleError::About(_)));
    }
}

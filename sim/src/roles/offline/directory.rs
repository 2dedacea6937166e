//! A data directory as plain bytes, which can be copied, corrupted and compared.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use sierradb_io::sim::{Fault, SimHost};

use crate::reader::{BucketFiles, compacted};
pub(super) use crate::roles::to_usize;

pub(super) const PAGE: u64 = 4_096;

pub(super) const UNREADABLE_BYTE: u8 = 0x5a;

/// The number of preallocated zero bytes that are kept after a segment's contents when a directory is copied.
const KEPT_ZEROS: u64 = 2 * PAGE;

/// The files of a data directory, by their paths inside it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Directory {
    pub(super) files: BTreeMap<String, Bytes>,
    /// For each file with an unreadable page, the offset of that page.
    pub(super) unreadable: BTreeMap<String, u64>,
}

impl Directory {
    /// Copies the directory at `path` as the processes of `host` see it, without the lock file and the debug records.
    pub(super) fn read(host: &SimHost, path: &str) -> Self {
        let mut files = BTreeMap::new();
        for (file, _) in host.files() {
            let Some(name) = file.strip_prefix(path).ok().and_then(Path::to_str) else { continue };
            if name == "LOCK" || name.starts_with("debug/") {
                continue;
            }
            let mut bytes = host.current_image(&file).unwrap_or_default();
            if name.ends_with(".seg") {
                bytes.truncate(to_usize(used_len(&bytes).next_multiple_of(PAGE) + KEPT_ZEROS));
                bytes.shrink_to_fit();
            }
            files.insert(name.to_owned(), bytes.into());
        }
        Self { files, unreadable: BTreeMap::new() }
    }

    /// Puts the files on the disk of `host`, durably.
    pub(super) fn write(&self, host: &SimHost, path: &str) {
        let path = Path::new(path);
        host.make_dir(path.join("buckets"));
        self.files.iter().for_each(|(name, bytes)| host.put_file(path.join(name), bytes));
        for (name, offset) in &self.unreadable {
            host.inject(Fault::LatentSector { path: path.join(name), offset: *offset });
        }
    }

    /// Returns the bytes of a file, or no bytes if it is missing.
    pub(super) fn bytes(&self, name: &str) -> &[u8] {
        self.files.get(name).map_or(&[], |bytes| bytes)
    }

    pub(super) fn has_file(&self, name: &str) -> bool {
        self.files.contains_key(name)
    }

    pub(super) fn is_compacted(&self, name: &str) -> bool {
        self.bytes(name).starts_with(compacted::MAGIC)
    }

    pub(super) fn decompressed(&self) -> Self {
        let mut copy = self.clone();
        for file in copy.files.values_mut() {
            if let Some(plain) = compacted::decompress(file) {
                *file = plain.into();
            }
        }
        copy
    }

    pub(super) fn size(&self) -> usize {
        self.files.values().map(Bytes::len).sum()
    }

    /// Changes a file, if it exists.
    pub(super) fn edit(&mut self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(file) = self.files.get_mut(name) {
            let mut bytes = file.to_vec();
            change(&mut bytes);
            *file = bytes.into();
        }
    }

    pub(super) fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.files.retain(|name, _| !is_removed(name));
        self.unreadable.retain(|name, _| !is_removed(name));
    }

    /// Returns the names of the files of a bucket, relative to its directory.
    pub(super) fn names_in(&self, bucket: u16) -> impl Iterator<Item = &str> {
        let prefix = bucket_file(bucket, "");
        self.files.keys().filter_map(move |name| name.strip_prefix(&prefix))
    }

    pub(super) fn segment_numbers(&self, bucket: u16, extension: &str) -> Vec<u64> {
        let number = |name: &str| name.strip_suffix(extension)?.strip_suffix('.')?.parse().ok();
        self.names_in(bucket).filter_map(number).collect()
    }

    /// Returns the names of the files that differ between `self` and `other`, ignoring preallocated space in segments.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let names: BTreeSet<&String> = self.files.keys().chain(other.files.keys()).collect();
        let content = |dir: &'a Self, name: &str| {
            let bytes = dir.files.get(name)?;
            let is_segment = name.ends_with(".seg");
            Some(if is_segment { clamped_slice(bytes, 0, used_len(bytes)) } else { bytes })
        };
        let differs = |name: &&str| content(self, name) != content(other, name);
        names.into_iter().map(String::as_str).filter(differs).collect()
    }

    pub(super) fn bucket_files(&self, bucket: u16) -> impl BucketFiles {
        BucketImage { directory: self, bucket }
    }
}

struct BucketImage<'a> {
    directory: &'a Directory,
    bucket: u16,
}

impl BucketFiles for BucketImage<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let bytes = self.directory.files.get(&bucket_file(self.bucket, file))?;
        buf.fill(0);
        write_at(buf, 0, clamped_slice(bytes, offset, to_u64(buf.len())));
        Some(to_u64(bytes.len()))
    }
}

pub(super) fn bucket_file(bucket: u16, name: &str) -> String {
    format!("buckets/{bucket:05}/{name}")
}

pub(super) fn segment_file(bucket: u16, segment: u64, extension: &str) -> String {
    format!("buckets/{bucket:05}/{segment:010}.{extension}")
}

pub(super) fn clamped_slice(bytes: &[u8], offset: u64, len: u64) -> &[u8] {
    let rest = bytes.get(to_usize(offset)..).unwrap_or_default();
    rest.get(..to_usize(len)).unwrap_or(rest)
}

/// Writes `new` at `offset`, clamped to the length of `bytes`.
pub(super) fn write_at(bytes: &mut [u8], offset: u64, new: &[u8]) {
    let rest = bytes.get_mut(to_usize(offset)..).unwrap_or_default();
    let new = clamped_slice(new, 0, to_u64(rest.len()));
    rest.split_at_mut(new.len()).0.copy_from_slice(new);
}

pub(super) fn read_le(bytes: &[u8], offset: u64, len: u64) -> u64 {
    let bytes = clamped_slice(bytes, offset, len);
    bytes.iter().rev().fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// Returns the offset after the last byte that is not zero.
pub(super) fn used_len(bytes: &[u8]) -> u64 {
    let zero_blocks = bytes.rchunks_exact(512).take_while(|block| **block == [0; 512]).count();
    let rest = clamped_slice(bytes, 0, to_u64(bytes.len() - 512 * zero_blocks));
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| to_u64(last) + 1)
}

pub(super) fn to_u64(len: usize) -> u64 {
    len as u64
}

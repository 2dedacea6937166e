//! Reads the directories of a machine directly, without the product's code and without disk faults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sierradb_io::sim::SimHost;

use crate::history::SeenEvent;
use crate::reader::{BucketFiles, LogReader, compacted, segment_name};

/// A directory, either as processes see it or as it would survive a power loss.
#[derive(Clone)]
pub(super) struct DirView {
    pub(super) host: SimHost,
    pub(super) dir: PathBuf,
    is_durable: bool,
}

/// The contents of all files below a directory, by relative path.
pub(super) type DirContents = BTreeMap<PathBuf, Vec<u8>>;

/// The values of a small text file such as a catalog or a manifest, by key.
pub(super) type TextFields = BTreeMap<String, String>;

impl DirView {
    /// Creates a view of the directory as running processes see it, including unsynced writes.
    pub(super) fn new(host: &SimHost, dir: impl Into<PathBuf>) -> Self {
        Self { host: host.clone(), dir: dir.into(), is_durable: false }
    }

    /// Returns a view of the same directory that shows only the files and bytes that would survive a power loss.
    pub(super) fn durable(&self) -> Self {
        Self { is_durable: true, ..self.clone() }
    }

    pub(super) fn bucket(&self, bucket: u16) -> Self {
        Self { dir: self.dir.join(format!("buckets/{bucket:05}")), ..self.clone() }
    }

    pub(super) fn segment_path(&self, (bucket, segment): (u16, u64)) -> PathBuf {
        self.bucket(bucket).dir.join(segment_name(segment))
    }

    pub(super) fn file(&self, name: impl AsRef<Path>) -> Option<Vec<u8>> {
        match self.is_durable {
            true => self.host.durable_image(self.dir.join(name)),
            false => self.host.current_image(self.dir.join(name)),
        }
    }

    /// Reads segment `number` from this bucket directory, decompressing it if it is compacted.
    pub(super) fn segment(&self, number: u64) -> Option<Vec<u8>> {
        let file = self.file(segment_name(number))?;
        Some(compacted::decompress(&file).unwrap_or(file))
    }

    /// Returns the events and notes (internal log records) in a bucket's log, up to the first invalid frame.
    pub(super) fn events(&self, bucket: u16) -> impl Iterator<Item = SeenEvent> {
        let (files, mut reader) = (self.bucket(bucket), LogReader::new(bucket));
        std::iter::from_fn(move || reader.next_frame(&files).ok()).flat_map(|frame| frame.events)
    }

    pub(super) fn is_compacted(&self, (bucket, segment): (u16, u64)) -> bool {
        compacted::read(&self.bucket(bucket), segment).is_some()
    }

    pub(super) fn has_file(&self, name: impl AsRef<Path>) -> bool {
        self.read(&name.as_ref().to_string_lossy(), 0, &mut []).is_some()
    }

    /// Returns the relative paths of all files in the directory, including unsynced files.
    pub(super) fn file_names(&self) -> Vec<PathBuf> {
        let relative = |(path, _): (PathBuf, u64)| Some(path.strip_prefix(&self.dir).ok()?.into());
        self.host.files().into_iter().filter_map(relative).collect()
    }

    /// Returns the contents of all files except `LOCK`, which is ignored because even a refused command may create it.
    pub(super) fn contents(&self) -> DirContents {
        let names = self.file_names().into_iter().filter(|name| name != Path::new("LOCK"));
        names.filter_map(|name| Some((name.clone(), self.file(name)?))).collect()
    }

    /// Returns a file that has been written since the directory had these contents. A read can also change what a file
    /// shows: it may evict a cached page that differs from the device, after bit rot or a failed sync.
    pub(super) fn first_written(
        &self,
        cache: &DirContents,
        device: &DirContents,
    ) -> Option<PathBuf> {
        let now = self.contents();
        let is_written = |name: &&PathBuf| {
            let (Some(now), Some(cached)) = (now.get(*name), cache.get(*name)) else { return true };
            let stored = device.get(*name).into_iter().flatten().chain(std::iter::repeat(&0));
            let mut bytes = now.iter().zip(cached).zip(stored);
            now != cached
                && (now.len() != cached.len()
                    || bytes.any(|((now, cached), stored)| now != cached && now != stored))
        };
        now.keys().chain(cache.keys()).find(is_written).cloned()
    }

    pub(super) fn write_file(&self, name: impl AsRef<Path>, bytes: &[u8]) {
        self.host.put_file(self.dir.join(name), bytes);
    }

    pub(super) fn copy_to(&self, other: &Self) {
        self.contents().iter().for_each(|(name, bytes)| other.write_file(name, bytes));
    }

    pub(super) fn remove_files(&self) {
        for name in self.file_names() {
            self.host.remove_file(self.dir.join(name));
        }
    }
}

impl BucketFiles for DirView {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        match self.is_durable {
            true => self.host.read_durable(self.dir.join(file), offset, buf),
            false => self.host.read_current(self.dir.join(file), offset, buf),
        }
    }
}

/// Parses lines of the form `key = value`. Returns `None` unless the last line is a valid checksum of the preceding
/// lines.
pub(super) fn decode(bytes: &[u8]) -> Option<TextFields> {
    let (body, checksum) = std::str::from_utf8(bytes).ok()?.rsplit_once("crc32c = ")?;
    (checksum == format!("{:08x}\n", crc32c::crc32c(body.as_bytes()))).then_some(())?;
    let pair = |(key, value): (&str, &str)| (key.trim().to_owned(), value.trim().to_owned());
    body.lines().map(|line| line.split_once('=').map(pair)).collect()
}

/// Formats `fields` as `key = value` lines followed by a checksum line. The inverse of [`decode`].
pub(super) fn encode(fields: &TextFields) -> Vec<u8> {
    let body: String = fields.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
    format!("{body}crc32c = {:08x}\n", crc32c::crc32c(body.as_bytes())).into_bytes()
}

pub(super) fn parse_numbers(fields: &TextFields, key: &str) -> Option<Vec<u64>> {
    fields.get(key)?.split(' ').map(|number| number.parse().ok()).collect()
}

pub(super) fn join_numbers(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

pub(super) fn byte_range(bytes: &[u8], offset: u64, len: u64) -> Option<&[u8]> {
    bytes.get(usize::try_from(offset).ok()?..usize::try_from(offset + len).ok()?)
}

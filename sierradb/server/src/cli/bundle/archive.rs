//! Writes a zstd-compressed tar archive, one member (file) at a time.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, Io, OpenOptions};
use tar::{EntryType, Header};
use xxhash_rust::xxh3::Xxh3;
use zstd::stream::write::Encoder;

use crate::base::limits::BUNDLE_WRITE_BYTES;

/// The tar block size in bytes. Each file in the archive starts at a multiple of this size.
const BLOCK_BYTES: u64 = 512;

#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("failed to read the data directory: {0}")]
    Directory(#[source] DiskError),
    #[error("failed to compress {member}")]
    Compress {
        member: String,
        #[source]
        source: std::io::Error,
    },
}

/// An archive that is being written. Each member is added with `begin_member`, `write` and `end_member`.
pub(super) struct Archive {
    file: Arc<dyn File>,
    offset: u64,
    /// Compresses into a buffer, which is written to the file when it is large enough.
    encoder: Encoder<'static, Vec<u8>>,
    member: Member,
    created_s: u64,
}

struct Member {
    name: String,
    len: u64,
    written: u64,
    hash: Xxh3,
}

impl Archive {
    /// Creates the file, which must not exist.
    pub(super) async fn create(io: &Io, path: &Path) -> Result<Self, ArchiveError> {
        let file = io.disk().open(path, OpenOptions::CREATE_NEW).await?;
        let member = Member { name: String::new(), len: 0, written: 0, hash: Xxh3::new() };
        let encoder = Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL);
        let encoder = encoder.map_err(|source| compress_error("the archive", source))?;
        let created_s = io.clock().wall().0 / 1000;
        Ok(Self { file, offset: 0, encoder, member, created_s })
    }

    /// Begins a member of exactly `len` bytes. `name` is a plain relative path.
    pub(super) async fn begin_member(&mut self, name: &str, len: u64) -> Result<(), ArchiveError> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_path(name).map_err(|source| compress_error(name, source))?;
        header.set_size(len);
        header.set_mode(0o644);
        header.set_mtime(self.created_s);
        header.set_cksum();
        self.member = Member { name: name.to_owned(), len, written: 0, hash: Xxh3::new() };
        self.write_compressed(header.as_bytes()).await
    }

    /// Appends bytes to the current member. Bytes beyond its declared length are dropped.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        let left = usize::try_from(self.member.len - self.member.written).unwrap_or(usize::MAX);
        let bytes = bytes.get(..left).unwrap_or(bytes);
        self.member.written += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.member.hash.update(bytes);
        self.write_compressed(bytes).await
    }

    /// Ends the current member, padding it with zeros to its declared length. Returns its hash.
    pub(super) async fn end_member(&mut self) -> Result<u64, ArchiveError> {
        let zeros = [0; 4096];
        while self.member.written < self.member.len {
            self.write(&zeros).await?;
        }
        let pad = self.member.len.next_multiple_of(BLOCK_BYTES) - self.member.len;
        let pad = zeros.get(..usize::try_from(pad).unwrap_or(0)).unwrap_or_default();
        self.write_compressed(pad).await?;
        Ok(self.member.hash.digest())
    }

    /// Adds a complete file to the archive, and returns the hash of its content.
    pub(super) async fn add(&mut self, name: &str, content: &[u8]) -> Result<u64, ArchiveError> {
        self.begin_member(name, u64::try_from(content.len()).unwrap_or(u64::MAX)).await?;
        self.write(content).await?;
        self.end_member().await
    }

    /// Finishes the archive, syncs it to disk, and returns its length in bytes.
    pub(super) async fn finish(mut self) -> Result<u64, ArchiveError> {
        self.write_compressed(&[0; 1024]).await?; // two empty blocks
        let rest = self.encoder.finish();
        let rest = rest.map_err(|source| compress_error("the end of the archive", source))?;
        let len = self.offset + u64::try_from(rest.len()).unwrap_or(u64::MAX);
        self.file.write_all_at(vec![rest.into()], self.offset).await?;
        self.file.sync_data().await?;
        Ok(len)
    }

    async fn write_compressed(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        let written = self.encoder.write_all(bytes);
        written.map_err(|source| compress_error(&self.member.name, source))?;
        if self.encoder.get_ref().len() >= BUNDLE_WRITE_BYTES {
            let compressed = Bytes::from(std::mem::take(self.encoder.get_mut()));
            let len = u64::try_from(compressed.len()).unwrap_or(u64::MAX);
            self.file.write_all_at(vec![compressed], self.offset).await?;
            self.offset += len;
        }
        Ok(())
    }
}

fn compress_error(member: &str, source: std::io::Error) -> ArchiveError {
    ArchiveError::Compress { member: member.to_owned(), source }
}

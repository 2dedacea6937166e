//! The digest of a segment file: xxh3-128 of its used bytes, computed while its frames are read in order.

use bytes::BytesMut;
use sierradb_io::{DiskError, File};
use xxhash_rust::xxh3::Xxh3;

use super::seal::SealError;
use crate::base::knobs::DIGEST_READ_BYTES;

/// An incremental digest. It reuses the bytes that a frame scan has already read.
#[derive(Default)]
pub(super) struct Digest {
    hasher: Xxh3,
    /// The file offset up to which bytes have been hashed.
    end: u64,
}

impl Digest {
    /// Hashes `bytes`, which were read from `file` at `offset`. First reads and hashes any gap before them.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn update_at(
        &mut self,
        file: &dyn File,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), DiskError> {
        self.read_up_to(file, offset).await?;
        if self.end == offset {
            self.push(bytes);
        }
        Ok(())
    }

    /// Returns the digest of the first `len` bytes of `file`.
    ///
    /// # Errors
    /// Fails on a disk error, or with [`SealError::Length`] if the file is shorter.
    pub(super) async fn finish(mut self, file: &dyn File, len: u64) -> Result<u128, SealError> {
        self.read_up_to(file, len).await?;
        if self.end != len {
            return Err(SealError::Length { expected: len, found: self.end });
        }
        Ok(self.hasher.digest128())
    }

    async fn read_up_to(&mut self, file: &dyn File, offset: u64) -> Result<(), DiskError> {
        while self.end < offset {
            let want = (offset - self.end).min(DIGEST_READ_BYTES.get());
            let buffer = BytesMut::zeroed(usize::try_from(want).unwrap_or(usize::MAX));
            let (mut bytes, read) = file.read_at(buffer, self.end).await;
            bytes.truncate(read?);
            if bytes.is_empty() {
                break;
            }
            self.push(&bytes);
        }
        Ok(())
    }

    fn push(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.end += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use xxhash_rust::xxh3::xxh3_128;

    use super::*;
    use crate::segment::testing::{file, poll_once};

    #[test]
    fn gaps_between_supplied_ranges_are_read_from_the_file() {
        let bytes: Vec<u8> = (0..=250).cycle().take(10_000).collect();
        let disk = file(bytes.clone());
        let mut digest = Digest::default();
        for part in [4096..5000, 5000..5000, 5000..7000, 7100..9000] {
            let offset = u64::try_from(part.start).unwrap();
            poll_once(digest.update_at(disk.as_ref(), offset, &bytes[part])).unwrap();
        }
        let found = poll_once(digest.finish(disk.as_ref(), 9500)).unwrap();
        assert_eq!(found, xxh3_128(&bytes[..9500]));
    }

    #[test]
    fn digest_fails_if_the_file_is_shorter_than_expected() {
        let found = poll_once(Digest::default().finish(file(vec![1; 100]).as_ref(), 101));
        assert_matches!(found, Err(SealError::Length { expected: 101, found: 100 }));
    }
}

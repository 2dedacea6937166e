//! Writes the replacement file when a sealed segment is compacted, redacted after compaction, or expanded again.
//!
//! The replacement is written as `<segment>.seg.tmp`. A caller that does not install it must call [`remove_temp_file`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::{DiskError, File, Io, OpenOptions, site};
use zstd::bulk::Compressor;

use super::CompactedFile;
use super::format::{Block, CompactedHeader, compressor, encode_block, range_len};
use crate::base::knobs::{COMPACTION_STEP_BYTES, MERGE_SYNC_BYTES};
use crate::base::limits::{COMPACTED_BLOCK_BYTES, START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::segment::event_codec::{EventError, EventFlags};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SegmentFile, SegmentHeader};
use crate::segment::patch::{FramePatch, overlapping};
use crate::segment::reader::{FrameReader, ReadHeaderError, ScanError, read_segment_header};
use crate::segment::redact::{filler_len, redact};
use crate::segment::tolerant_read::UNREADABLE;
use crate::segment::view::SegmentView;

/// The reason why a compacted file could not be written. The segment is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CompactError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Header(#[from] ReadHeaderError),
    /// The frames of the segment cannot be read.
    #[error(transparent)]
    Frames(#[from] ScanError),
    #[error(transparent)]
    Events(#[from] EventError),
    #[error("failed to read the block with the frame at offset {offset}: {source}")]
    Block { offset: u64, source: DiskError },
    #[error("failed to compress a block: {0}")]
    Zstd(#[from] std::io::Error),
    #[error("the compacted file does not read back as it was written")]
    Unverified,
}

fn temp_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(SegmentFile::Log.name(number)).with_added_extension("tmp")
}

/// Removes the unfinished replacement of a segment, if there is one.
///
/// # Errors
/// The disk fails.
pub(crate) async fn remove_temp_file(io: &Io, dir: &Path, number: u64) -> Result<(), DiskError> {
    io.remove_if_present(&temp_path(dir, number)).await
}

/// A file that will replace a segment.
pub(crate) struct ReplacementFile<'a> {
    io: &'a Io,
    dir: &'a Path,
    number: u64,
    file: Arc<dyn File>,
    /// Buffered bytes, to be written at file offset `written`.
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    blocks: Vec<Block>,
    /// A reader for the finished file. `None` while the file is unfinished, or if it is not compacted.
    compacted: Option<Arc<CompactedFile>>,
}

impl<'a> ReplacementFile<'a> {
    async fn create(io: &'a Io, dir: &'a Path, number: u64) -> Result<Self, DiskError> {
        remove_temp_file(io, dir, number).await?;
        let file =
            io.disk().open_closable(&temp_path(dir, number), OpenOptions::CREATE_NEW).await?;
        let (buffer, written, blocks) = (Vec::new(), FIRST_FRAME_OFFSET, Vec::new());
        Ok(Self { io, dir, number, file, buffer, written, synced: 0, blocks, compacted: None })
    }

    async fn push(&mut self, original_len: usize, stored: &[u8]) -> Result<(), DiskError> {
        let block = Block::new_after(self.blocks.last(), original_len as u64, stored.len() as u64);
        self.blocks.push(block);
        self.buffer.extend_from_slice(stored);
        if self.buffer.len() as u64 >= COMPACTION_STEP_BYTES.get() {
            self.flush().await
        } else {
            Ok(())
        }
    }

    async fn flush(&mut self) -> Result<(), DiskError> {
        let (bytes, offset) = (std::mem::take(&mut self.buffer), self.written);
        self.written += bytes.len() as u64;
        self.file.write_all_at(vec![bytes.into()], offset).await?;
        // Sync periodically, because one large sync at the end would delay the log syncs that appends wait for.
        if self.written - self.synced >= MERGE_SYNC_BYTES.get() {
            self.synced = self.written;
            self.file.sync_data().await?;
        }
        Ok(())
    }

    /// Completes a compacted file, syncs it and opens it.
    async fn finish(
        &mut self,
        segment: SegmentHeader,
        filler_bytes: u64,
    ) -> Result<Arc<CompactedFile>, CompactError> {
        self.flush().await?;
        let block_count =
            u32::try_from(self.blocks.len()).expect("a segment has fewer than 2^32 frames");
        let head =
            CompactedHeader { block_count, table_offset: self.written, filler_bytes, segment };
        for (place, bytes) in head.encode_copies(&self.blocks) {
            self.file.write_all_at(vec![bytes], place.start).await?;
        }
        self.file.sync_data().await?;
        self.compacted = CompactedFile::open(Arc::clone(&self.file), &self.path()).await?;
        self.compacted.clone().ok_or(CompactError::Unverified)
    }

    fn path(&self) -> PathBuf {
        self.dir.join(SegmentFile::Log.name(self.number))
    }

    pub(super) fn stored_len(&self) -> u64 {
        self.compacted.as_ref().map_or(self.written, |it| it.stored_len())
    }

    /// Durably renames the new file over the file `name`, which must have no readers.
    pub(super) async fn install_as(self, name: &str) -> Result<(), DiskError> {
        self.io.disk().rename(&temp_path(self.dir, self.number), &self.dir.join(name)).await?;
        self.io.disk().sync_dir(self.dir).await
    }

    /// Replaces the segment, on disk and in `view`. This is durable on return.
    ///
    /// # Errors
    /// The disk fails. If the rename fails, `view` keeps the old file.
    pub(crate) async fn install(self, view: &SegmentView) -> Result<(), DiskError> {
        self.io.mark(site!("compaction.written"));
        self.io.disk().rename(&temp_path(self.dir, self.number), &self.path()).await?;
        match self.compacted {
            Some(compacted) => view.switch_to_compacted(compacted),
            None => view.switch_to_plain(self.file),
        }
        self.io.mark(site!("compaction.renamed"));
        self.io.disk().sync_dir(self.dir).await
    }
}

/// Compacts a sealed segment in steps, so that the caller can pace the work or give it up.
pub(crate) struct Compactor<'a> {
    source: FrameReader,
    draft: ReplacementFile<'a>,
    zstd: Compressor<'static>,
    /// The frames of the next block.
    block: Vec<u8>,
    block_bytes: u64,
    filler_bytes: u64,
    /// The reader that verifies the new file. `None` until the file is completely written.
    check: Option<FrameReader>,
    is_verified: bool,
    /// Whether this compaction removed any event tags. Secondary indexes may still contain those tags.
    pub(crate) had_tags: bool,
}

impl<'a> Compactor<'a> {
    /// Starts compacting segment `number`. Its file, `source`, must end directly after the last frame.
    ///
    /// # Errors
    /// Fails if the segment header cannot be read, or on a disk error.
    pub(crate) async fn begin(
        io: &'a Io,
        dir: &'a Path,
        number: u64,
        source: Arc<dyn File>,
    ) -> Result<Self, CompactError> {
        let header = read_segment_header(source.as_ref()).await?;
        Ok(Self {
            source: FrameReader::open(source, ActiveSegment::new(header)).await?,
            draft: ReplacementFile::create(io, dir, number).await?,
            zstd: compressor()?,
            block: Vec::new(),
            block_bytes: io.knob(site!("compaction.block_bytes"), COMPACTED_BLOCK_BYTES, 512),
            filler_bytes: 0,
            check: None,
            is_verified: false,
            had_tags: false,
        })
    }

    /// Copies or verifies about [`COMPACTION_STEP_BYTES`] of the segment. Events are redacted according to the flags
    /// that `flags_of` returns for their partition and sequence. Returns whether the work is done.
    ///
    /// # Errors
    /// The segment or the new file is corrupt, or the disk fails.
    pub(crate) async fn step(
        &mut self,
        flags_of: impl Fn(u16, u64) -> EventFlags,
    ) -> Result<bool, CompactError> {
        let Some(check) = &mut self.check else {
            return self.copy_frames(flags_of).await.map(|()| false);
        };
        let until = check.segment().end().end_offset + COMPACTION_STEP_BYTES.get();
        while !self.is_verified && check.segment().end().end_offset < until {
            match check.next().await {
                Ok(Some(_)) => {}
                Ok(None) if check.segment() == self.source.segment() => self.is_verified = true,
                Err(ScanError::Disk(error)) => return Err(error.into()),
                Ok(None) | Err(ScanError::Bad(_)) => return Err(CompactError::Unverified),
            }
        }
        Ok(self.is_verified)
    }

    /// Returns the compacted file. Call it only after [`Self::step`] has returned `true`.
    pub(crate) fn finish(self) -> ReplacementFile<'a> {
        assert!(self.is_verified, "only a verified file replaces a segment");
        self.draft
    }

    async fn copy_frames(
        &mut self,
        flags_of: impl Fn(u16, u64) -> EventFlags,
    ) -> Result<(), CompactError> {
        let until = self.source.segment().end().end_offset + COMPACTION_STEP_BYTES.get();
        while let Some(mut frame) = self.source.next().await? {
            // A large frame gets a block of its own, so that reads of its neighbours do not decompress it.
            if self.block.len() as u64 + frame.header.frame_len() > self.block_bytes {
                self.end_block(frame.offset).await?;
            }
            if let Some(redacted) =
                redact(&frame, |sequence| flags_of(frame.header.partition, sequence))?
            {
                self.had_tags |= redacted.had_tags;
                frame = redacted.frame;
            }
            self.filler_bytes += filler_len(&frame);
            frame.put_stored(&mut self.block);
            if frame.end_offset() >= until {
                return Ok(());
            }
        }
        let segment = *self.source.segment();
        self.end_block(segment.end().end_offset).await?;
        let compacted = self.draft.finish(*segment.header(), self.filler_bytes).await?;
        self.check =
            Some(FrameReader::open(compacted, ActiveSegment::new(*segment.header())).await?);
        Ok(())
    }

    async fn end_block(&mut self, end_offset: u64) -> Result<(), CompactError> {
        let len = self.block.len();
        if len > 0 {
            let stored = encode_block(&mut self.zstd, &mut self.block, end_offset - len as u64)?;
            self.block.clear();
            self.draft.push(len, &stored).await?;
        }
        Ok(())
    }
}

/// Writes a copy of a compacted segment with `patches` applied. Other blocks are copied as they are, even corrupt ones.
///
/// # Errors
/// A patched block is corrupt, or the disk fails.
pub(crate) async fn rewrite<'a>(
    io: &'a Io,
    dir: &'a Path,
    number: u64,
    old: &CompactedFile,
    patches: &[FramePatch],
) -> Result<ReplacementFile<'a>, CompactError> {
    let (mut draft, mut zstd) = (ReplacementFile::create(io, dir, number).await?, compressor()?);
    let mut checksums = Vec::new();
    for block in &old.all_blocks().await? {
        let unreadable = |source| CompactError::Block { offset: block.original.start, source };
        let mut stored = Vec::from(old.read_stored(block).await.map_err(unreadable)?);
        if let patches @ [_, ..] = overlapping(patches, block.original.clone()) {
            let mut frames = block.decode(&stored).ok_or(CompactError::Unverified)?;
            patches.iter().for_each(|patch| patch.apply(&mut frames, block.original.start));
            stored = encode_block(&mut zstd, &mut frames, block.original.start)?;
        }
        checksums.push(crc32c::crc32c(&stored));
        draft.push(range_len(&block.original), &stored).await?;
    }
    let new = draft.finish(old.head.segment, old.filler_bytes()).await?;
    for (block, checksum) in draft.blocks.iter().zip(checksums) {
        if crc32c::crc32c(&new.read_stored(block).await?) != checksum {
            return Err(CompactError::Unverified);
        }
    }
    Ok(draft)
}

/// Turns a segment into a plain file if it is compacted, so that it can be written to. Blocks that stay unreadable become
/// corrupt frames. This is durable on return.
///
/// # Errors
/// The disk fails.
pub(crate) async fn expand(
    io: &Io,
    dir: &Path,
    number: u64,
    view: &SegmentView,
) -> Result<(), DiskError> {
    let Some(old) = view.compacted() else { return Ok(()) };
    io.mark(site!("compaction.expanded"));
    let expanded = async {
        let mut draft = ReplacementFile::create(io, dir, number).await?;
        draft.file.write_all_at(vec![old.head.segment.encode()], 0).await?;
        for page in old.page_ranges() {
            let lost = || vec![Block { original: page.clone(), stored: 0..0 }];
            for block in with_retries(io, &old, || old.blocks(page)).await?.unwrap_or_else(lost) {
                let stored = with_retries(io, &old, || old.read_stored(&block)).await?;
                let frames = stored.and_then(|it| block.decode(&it));
                let frames = frames.unwrap_or_else(|| vec![UNREADABLE; range_len(&block.original)]);
                draft.push(frames.len(), &frames).await?;
            }
        }
        draft.flush().await?;
        draft.file.sync_data().await?;
        draft.install(view).await
    };
    let outcome = expanded.await;
    outcome.and(remove_temp_file(io, dir, number).await)
}

/// Reads a part of `file` with `read`. Returns `None` if that part stays unreadable.
async fn with_retries<T, F: Future<Output = Result<T, DiskError>>>(
    io: &Io,
    file: &CompactedFile,
    read: impl Fn() -> F,
) -> Result<Option<T>, DiskError> {
    for _ in 0..=START_READ_ATTEMPTS {
        match read().await {
            Err(error) if error.is_unreadable() => io.sleep(START_READ_PAUSE).await,
            outcome => return outcome.map(Some),
        }
    }
    // Fail if the file's first byte is unreadable too. Then the whole disk is failing, and the block may be intact.
    file.read_stored(&Block { original: 0..0, stored: 0..1 }).await.map(|_| None)
}

//! Streams the parts of a data directory to the caller, one at a time.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, DiskErrorKind, DiskOp, File, Io, OpenOptions};

use super::checkpoint::Checkpoint;
use super::erased_events;
use super::filler::Filler;
use super::frames::{CrcChange, CrcChanges, Rewriter};
use super::index::{SegmentChecksums, digest, update_footer};
use super::plan::{self, ExportJob, ExportMode};
use super::users::SharedUsers;
use crate::base::knobs::EXPORT_PIECE_BYTES;
use crate::checkpoint::PAGE_LEN;
use crate::directory::offline::open_segment;
use crate::index::removed::EventSet;

/// How much of a data directory is exported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportDepth {
    /// Only metadata: the manifest, state files, segment headers and index footers.
    Meta,
    /// Metadata plus the files that recovery reads: unsealed segments with their checkpoints, and copies of corrupt
    /// data.
    Tail,
    /// All segments and indexes.
    Full,
}

/// The scope and redaction settings of an export.
#[derive(Clone, Copy)]
pub struct ExportOptions {
    /// How much of the directory is exported.
    pub depth: ExportDepth,
    /// The filler that replaces payloads and metadata, or `None` to export them unchanged. The payloads of user account
    /// records, which contain password hashes, are always replaced.
    pub filler: Option<Filler>,
}

/// An exported byte range of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedPart {
    /// The file's path inside the data directory, with `/`.
    pub file: String,
    /// The file offset at which the range begins.
    pub offset: u64,
    /// The length of the range in bytes.
    pub len: u64,
    /// Length of the whole file.
    pub file_len: u64,
    /// Whether the file contains only zeros outside the range.
    pub is_complete: bool,
}

/// A file that could not be read during an export.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to read {file}")]
pub struct ExportError {
    /// The file's path inside the data directory.
    pub file: String,
    /// The underlying disk error.
    #[source]
    pub source: DiskError,
}

/// An export of a data directory in progress.
pub struct Export {
    io: Io,
    dir: PathBuf,
    filler: Option<Filler>,
    users: SharedUsers,
    erased: Arc<EventSet>,
    /// The path of the file being exported, if it contains frames that are copied without redaction.
    plain_frames: Option<PathBuf>,
    jobs: VecDeque<ExportJob>,
    body: PartSource,
    /// The checkpoint that is held back until its segment has been rewritten.
    checkpoint: Option<Checkpoint>,
    /// The old and new checksum of the last frame in the most recently rewritten segment. The next two fields describe
    /// that segment too: `links` has the old and new checksums of the frames in its checkpoint, and `digest` is its new
    /// digest.
    last: Option<CrcChange>,
    links: CrcChanges,
    digest: u128,
}

enum PartSource {
    Nothing,
    /// The file's bytes up to `end`, followed by `rest`.
    Copy {
        file: Arc<dyn File>,
        offset: u64,
        end: u64,
        rest: Bytes,
    },
    Frames(Box<Rewriter>),
}

impl Export {
    /// Plans the export of `dir`. Also returns the errors of subdirectories that cannot be listed.
    ///
    /// # Errors
    /// Fails if `dir` itself cannot be listed.
    pub async fn open(
        io: &Io,
        dir: &Path,
        options: ExportOptions,
    ) -> Result<(Self, Vec<DiskError>), DiskError> {
        let (mut jobs, unread) = plan::list_jobs(io, dir, options.depth).await?;
        let users = SharedUsers::detect(io, dir, jobs.make_contiguous()).await;
        let export = Self {
            io: io.clone(),
            dir: dir.to_owned(),
            filler: options.filler,
            users,
            erased: Arc::new(erased_events::find(io, dir, jobs.make_contiguous()).await),
            plain_frames: None,
            jobs,
            body: PartSource::Nothing,
            checkpoint: None,
            last: None,
            links: CrcChanges::new(),
            digest: 0,
        };
        Ok((export, unread))
    }

    /// Whether the directory's log stores user accounts. They are redacted in the export, so a server started on the
    /// export cannot load them.
    pub fn has_shared_users(&self) -> bool {
        self.users == SharedUsers::Present
    }

    fn rewrites_frames(&self) -> bool {
        self.filler.is_some() || !self.erased.is_empty() || self.users != SharedUsers::Absent
    }

    /// Advances to the next part, whose bytes [`Self::read`] returns. Returns `None` after the last part.
    ///
    /// # Errors
    /// Fails with [`ExportError`] if a file cannot be read. The caller can continue with the next part.
    pub async fn next(&mut self) -> Result<Option<ExportedPart>, ExportError> {
        if let PartSource::Frames(frames) = std::mem::replace(&mut self.body, PartSource::Nothing) {
            (self.last, self.links, self.digest) = frames.finish();
        }
        while let Some(job) = self.jobs.pop_front() {
            let begun = match (self.rewrites_frames(), job.take) {
                (true, ExportMode::Checkpoint) => self.defer_checkpoint(&job).await.map(|()| None),
                _ => self.begin_part(&job).await.map(Some),
            };
            match begun {
                Ok(None) => {}
                Ok(part) => return Ok(part),
                Err(source) => return Err(ExportError { file: job.file, source }),
            }
        }
        Ok(None)
    }

    /// Returns the next chunk of the current part, or `None` at its end. The end comes early if the file has shrunk.
    ///
    /// # Errors
    /// Fails on a disk error, which ends the part. Also fails with `EAGAIN` if a server starts storing shared users
    /// while the part is being copied unredacted.
    pub async fn read(&mut self) -> Result<Option<Bytes>, DiskError> {
        const EAGAIN: i32 = 11;
        let bytes = self.read_body().await?;
        // Recheck the manifest after each unredacted read. The `users` feature flag is durable before the first user
        // account is logged, so if the flag is still absent, the bytes just read contain no password hashes.
        if let Some(path) = self.plain_frames.clone().filter(|_| bytes.is_some()) {
            self.users = SharedUsers::from_manifest(&self.io, &self.dir).await;
            if self.users != SharedUsers::Absent {
                self.body = PartSource::Nothing;
                let (op, kind) = (DiskOp::Read, DiskErrorKind::Other);
                return Err(DiskError { op, path, offset: None, kind, errno: Some(EAGAIN) });
            }
        }
        Ok(bytes)
    }

    async fn read_body(&mut self) -> Result<Option<Bytes>, DiskError> {
        match &mut self.body {
            PartSource::Nothing => Ok(None),
            PartSource::Frames(frames) => frames.next().await,
            PartSource::Copy { file, offset, end, rest } => {
                let left = usize::try_from(*end - *offset).unwrap_or(usize::MAX);
                if left == 0 {
                    return Ok(Some(std::mem::take(rest)).filter(|rest| !rest.is_empty()));
                }
                let buffer = BytesMut::zeroed(left.min(EXPORT_PIECE_BYTES.get()));
                let (mut bytes, read) = file.read_at(buffer, *offset).await;
                bytes.truncate(read?);
                *offset += to_u64(bytes.len());
                Ok((!bytes.is_empty()).then(|| bytes.freeze()))
            }
        }
    }

    async fn open_file(&self, name: &str) -> Result<Arc<dyn File>, DiskError> {
        let path = self.dir.join(name);
        if name.split('.').any(|part| part == "seg") {
            return Ok(open_segment(&self.io, &path, OpenOptions::READ).await?);
        }
        self.io.disk().open(&path, OpenOptions::READ).await
    }

    /// Reads a checkpoint now, but defers its output until after its segment, whose new checksums it needs.
    async fn defer_checkpoint(&mut self, job: &ExportJob) -> Result<(), DiskError> {
        let checkpoint = Checkpoint::read(self.open_file(&job.file).await?).await?;
        self.links = checkpoint.referenced_frames();
        self.checkpoint = Some(checkpoint);
        let place = self.jobs.len().min(1);
        self.jobs.insert(place, ExportJob { take: ExportMode::Relinked, ..job.clone() });
        Ok(())
    }

    async fn begin_part(&mut self, job: &ExportJob) -> Result<ExportedPart, DiskError> {
        let file = self.open_file(&job.file).await?;
        let file_len = file.len().await?;
        let page = to_u64(PAGE_LEN);
        let (offset, end) = match job.take {
            ExportMode::FirstPage => (0, page.min(file_len)),
            ExportMode::LastPage => (file_len.saturating_sub(page), file_len),
            ExportMode::Whole
            | ExportMode::Index
            | ExportMode::Checkpoint
            | ExportMode::Relinked => (0, file_len),
            ExportMode::Frames | ExportMode::CorruptCopy { .. } => {
                (0, used_len(file.as_ref(), file_len).await?)
            }
        };
        let is_complete = !matches!(job.take, ExportMode::FirstPage | ExportMode::LastPage);
        let (name, len) = (job.file.clone(), end - offset);
        let mut part = ExportedPart { file: name, offset, len, file_len, is_complete };
        let links = std::mem::take(&mut self.links);
        let rewrites = self.rewrites_frames();
        let erased = Arc::clone(&self.erased);
        let has_frames = matches!(job.take, ExportMode::Frames | ExportMode::CorruptCopy { .. });
        self.plain_frames = (has_frames && !rewrites).then(|| self.dir.join(&job.file));
        self.body = match (rewrites, job.take) {
            (true, ExportMode::Frames) => PartSource::frames(
                Rewriter::open(file, 0, end, self.filler, erased, self.last, links).await?,
            ),
            (true, ExportMode::CorruptCopy { offset }) => PartSource::frames(
                Rewriter::open(file, offset, end, self.filler, erased, None, links).await?,
            ),
            (true, ExportMode::Index) if len >= page => {
                let rest = self.updated_footer(&job.file, file.as_ref(), file_len).await?;
                PartSource::Copy { file, offset, end: end - page, rest }
            }
            (true, ExportMode::Relinked) => {
                let rest =
                    self.checkpoint.take().map(|it| it.with_checksums(&links)).unwrap_or_default();
                part.len = to_u64(rest.len());
                PartSource::Copy { file, offset, end: offset, rest }
            }
            _ => PartSource::Copy { file, offset, end, rest: Bytes::new() },
        };
        Ok(part)
    }

    /// Returns the footer page of index file `name`, updated for the segment that was just rewritten.
    async fn updated_footer(
        &self,
        name: &str,
        file: &dyn File,
        len: u64,
    ) -> Result<Bytes, DiskError> {
        let page = to_u64(PAGE_LEN);
        let (mut bytes, read) = file.read_at(BytesMut::zeroed(PAGE_LEN), len - page).await;
        bytes.truncate(read?);
        let (Some(last), Some(number)) = (self.last, name.strip_suffix(".idx")) else {
            return Ok(bytes.freeze());
        };
        let segment = self.open_file(&format!("{number}.seg")).await?;
        let old_digest = digest(segment.as_ref()).await?;
        let segment = SegmentChecksums { last, old_digest, new_digest: self.digest };
        Ok(update_footer(bytes.freeze(), u32::try_from(len / page).unwrap_or(u32::MAX), segment))
    }
}

impl PartSource {
    fn frames(frames: Rewriter) -> Self {
        Self::Frames(Box::new(frames))
    }
}

/// Returns the length of a file without its trailing preallocated zeros, rounded up to a whole page.
async fn used_len(file: &dyn File, len: u64) -> Result<u64, DiskError> {
    let mut end = len;
    while end > 0 {
        let start = (end - 1) / to_u64(EXPORT_PIECE_BYTES.get()) * to_u64(EXPORT_PIECE_BYTES.get());
        let piece = usize::try_from(end - start).unwrap_or(usize::MAX);
        let (bytes, read) = file.read_at(BytesMut::zeroed(piece), start).await;
        let read = read?;
        let used = bytes.get(..read).and_then(|bytes| bytes.iter().rposition(|byte| *byte != 0));
        if let Some(last) = used {
            return Ok((start + to_u64(last) + 1).next_multiple_of(to_u64(PAGE_LEN)).min(len));
        }
        end = start;
    }
    Ok(0)
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

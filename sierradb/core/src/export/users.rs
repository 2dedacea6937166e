//! Detects whether a data directory's log stores user accounts. Their records contain password hashes, which must never
//! be exported.
//!
//! The manifest's `users` feature flag normally gives the answer, because it is durable before the first such record is
//! written. A rebuilt manifest lacks the flag until the next startup, so the files to export are also searched for such
//! records.

use std::path::Path;

use bytes::BytesMut;
use sierradb_io::{DiskError, File, Io, OpenOptions};
use uuid::Uuid;

use super::plan::{ExportJob, ExportMode};
use crate::base::features::Feature;
use crate::base::knobs::EXPORT_PIECE_BYTES;
use crate::base::note::{self, NoteStream};
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::directory::offline::open_segment;
use crate::segment::event_codec::{EVENT_HEADER_LEN, TRANSACTION_HEADER_LEN};

/// The bucket whose log stores the user accounts that all nodes share.
const BUCKET_ID: u16 = 0;

/// Where the stream id of the first event is in the body of a transaction.
const STREAM_ID_AT: usize = TRANSACTION_HEADER_LEN + EVENT_HEADER_LEN;

/// Whether a data directory's log contains user accounts, and so password hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedUsers {
    Absent,
    Present,
    /// The manifest cannot be read. The export must assume that there are password hashes.
    Unknown,
}

impl SharedUsers {
    /// Determines from the manifest's feature flags alone whether `dir` stores user accounts.
    pub(super) async fn from_manifest(io: &Io, dir: &Path) -> Self {
        match Manifest::load(io, dir).await {
            Ok(Some(manifest)) if manifest.requires.contains(Feature::Users) => Self::Present,
            Ok(Some(_)) => Self::Absent,
            Ok(None) | Err(_) => Self::Unknown,
        }
    }

    /// Determines whether `dir` stores user accounts, from its manifest and by searching the log files that `jobs`
    /// export.
    pub(super) async fn detect(io: &Io, dir: &Path, jobs: &[ExportJob]) -> Self {
        let declared = Self::from_manifest(io, dir).await;
        if declared == Self::Present {
            return declared;
        }
        let bucket = bucket_dir(dir, BUCKET_ID);
        for job in jobs
            .iter()
            .filter(|job| matches!(job.take, ExportMode::Frames | ExportMode::CorruptCopy { .. }))
        {
            let path = dir.join(&job.file);
            // Ignoring a read error is safe: the export reads the same chunks, so it stops at the same error and
            // reports it.
            if path.starts_with(&bucket) && has_user_note(io, &path).await.unwrap_or(false) {
                return Self::Present;
            }
        }
        declared
    }
}

pub(super) fn is_user_note(partition_key: Uuid, stream_id: &[u8]) -> bool {
    partition_key == note::key_of(BUCKET_ID) && stream_id == NoteStream::Users.id().as_bytes()
}

/// Returns true if the file at `path` contains the start of a user account record, in an intact or a corrupt frame.
async fn has_user_note(io: &Io, path: &Path) -> Result<bool, DiskError> {
    let file = open_segment(io, path, OpenOptions::READ).await?;
    let (key, stream_id) = (note::key_of(BUCKET_ID), NoteStream::Users.id());
    let len = STREAM_ID_AT + stream_id.as_bytes().len();
    let is_start = |it: &[u8]| it.starts_with(key.as_bytes()) && it.ends_with(stream_id.as_bytes());
    let (mut bytes, mut offset) = (Vec::new(), 0);
    loop {
        let (mut piece, read) =
            file.read_at(BytesMut::zeroed(EXPORT_PIECE_BYTES.get()), offset).await;
        piece.truncate(read?);
        if piece.is_empty() {
            return Ok(false);
        }
        offset += u64::try_from(piece.len()).unwrap_or(u64::MAX);
        bytes.extend_from_slice(&piece);
        // Frame bodies are 8-byte aligned, so only those offsets need checking.
        if bytes.windows(len).step_by(8).any(is_start) {
            return Ok(true);
        }
        bytes.drain(..bytes.len().saturating_sub(len) / 8 * 8);
    }
}

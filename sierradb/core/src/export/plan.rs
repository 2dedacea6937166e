//! Decides which files of a data directory are exported, and in which order.
//!
//! Only files with known names are exported. That excludes the node's private key, and also secondary indexes, which
//! hold names and tags. A checkpoint is read before its segment, so that the frames it refers to are exported even if a
//! server is still writing to the directory.

use std::collections::VecDeque;
use std::path::Path;

use sierradb_io::{DiskError, DiskErrorKind, Entry, EntryKind, Io};

use super::ExportDepth;
use crate::directory::corrupt_copies::COPIES_DIR_NAME;
use crate::directory::data_dir::BUCKETS_NAME;
use crate::directory::log_ends::ENDS_NAME;
use crate::directory::manifest::MANIFEST_NAME;
use crate::directory::state_file::STATE_NAME;
use crate::index::lookup::corruption_file::CORRUPTION_FILE_NAME;
use crate::index::removed::file::REMOVALS_NAME;
use crate::segment::file::SegmentFile;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExportJob {
    /// Path inside the data directory, with `/`.
    pub(super) file: String,
    pub(super) take: ExportMode,
}

/// The part of a file to export, and how to process it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExportMode {
    /// The whole file, which contains no events.
    Whole,
    /// Only the first page.
    FirstPage,
    /// Only the last page.
    LastPage,
    /// A checkpoint file. The next job exports its segment.
    Checkpoint,
    /// A checkpoint that is emitted after its rewritten segment, with updated checksums.
    Relinked,
    /// All frames of a segment.
    Frames,
    /// An index file. The previous job exported its segment.
    Index,
    /// A copy of data that recovery or repair removed from a segment, starting at `offset`.
    CorruptCopy { offset: u64 },
}

/// Lists the export jobs for `dir` at `depth`. Also returns the errors of subdirectories that cannot be listed.
///
/// # Errors
/// Fails if `dir` itself cannot be listed.
pub(super) async fn list_jobs(
    io: &Io,
    dir: &Path,
    depth: ExportDepth,
) -> Result<(VecDeque<ExportJob>, Vec<DiskError>), DiskError> {
    let (mut jobs, mut unread) = (VecDeque::new(), Vec::new());
    let top = io.disk().list(dir).await?;
    // Export the `ends` file before the logs. Logs may grow during the export, and the recorded ends must not lie
    // beyond the exported logs.
    let is_taken = |name: &&str| name.starts_with(MANIFEST_NAME) || *name == ENDS_NAME;
    let names = file_names(&top).filter(is_taken);
    jobs.extend(names.map(|name| ExportJob { file: name.to_owned(), take: ExportMode::Whole }));
    let buckets = list_dir(io, &dir.join(BUCKETS_NAME), &mut unread).await;
    for bucket in buckets.iter().filter(|entry| entry.kind == EntryKind::Dir) {
        let place = dir.join(BUCKETS_NAME).join(&bucket.name);
        let inside = list_dir(io, &place, &mut unread).await;
        let path = format!("{BUCKETS_NAME}/{}", bucket.name);
        add_bucket_jobs(&path, &inside, depth, &mut jobs);
        let has_copies = inside.iter().any(|entry| entry.name == COPIES_DIR_NAME);
        if has_copies && depth != ExportDepth::Meta {
            let copies = list_dir(io, &place.join(COPIES_DIR_NAME), &mut unread).await;
            add_copy_jobs(&format!("{path}/{COPIES_DIR_NAME}"), &copies, &mut jobs);
        }
    }
    Ok((jobs, unread))
}

async fn list_dir(io: &Io, dir: &Path, unread: &mut Vec<DiskError>) -> Vec<Entry> {
    match io.disk().list(dir).await {
        Ok(entries) => entries,
        Err(error) => {
            if error.kind != DiskErrorKind::NotFound {
                unread.push(error);
            }
            Vec::new()
        }
    }
}

fn file_names(entries: &[Entry]) -> impl Iterator<Item = &str> {
    entries.iter().filter(|entry| entry.kind == EntryKind::File).map(|entry| entry.name.as_str())
}

fn add_bucket_jobs(
    path: &str,
    inside: &[Entry],
    depth: ExportDepth,
    jobs: &mut VecDeque<ExportJob>,
) {
    let mut push =
        |name: &str, take| jobs.push_back(ExportJob { file: format!("{path}/{name}"), take });
    for name in file_names(inside)
        .filter(|name| [STATE_NAME, CORRUPTION_FILE_NAME, REMOVALS_NAME].contains(name))
    {
        push(name, ExportMode::Whole);
    }
    let has = |kind: SegmentFile, number| file_names(inside).any(|name| name == kind.name(number));
    // The listing is sorted by name, which gives ascending segment numbers because they are zero-padded.
    for (kind, number) in file_names(inside).filter_map(SegmentFile::parse) {
        if kind != SegmentFile::Log {
            continue;
        }
        let name = kind.name(number);
        let is_sealed = has(SegmentFile::Index, number);
        let has_checkpoint = has(SegmentFile::Checkpoint, number);
        let takes_frames = match depth {
            ExportDepth::Meta => false,
            ExportDepth::Tail => !is_sealed,
            ExportDepth::Full => true,
        };
        if takes_frames && has_checkpoint {
            push(&SegmentFile::Checkpoint.name(number), ExportMode::Checkpoint);
        }
        push(&name, if takes_frames { ExportMode::Frames } else { ExportMode::FirstPage });
        if is_sealed {
            let take = if takes_frames { ExportMode::Index } else { ExportMode::LastPage };
            push(&SegmentFile::Index.name(number), take);
        }
    }
}

fn add_copy_jobs(path: &str, copies: &[Entry], jobs: &mut VecDeque<ExportJob>) {
    for name in file_names(copies) {
        if let Some(offset) = offset_of_copy(name) {
            let file = format!("{path}/{name}");
            jobs.push_back(ExportJob { file, take: ExportMode::CorruptCopy { offset } });
        }
    }
}

/// Parses the segment offset from a file name in `damaged/`: `0000000007-4096.bin` for a range, or `0000000007.seg` for
/// a whole segment. Either may have a numeric suffix.
fn offset_of_copy(name: &str) -> Option<u64> {
    let (stem, ending) = name.split_once('.')?;
    match (stem.split_once('-'), ending.split('.').next()) {
        (Some((_, offset)), Some("bin" | "copy")) => offset.parse().ok(),
        (None, Some("seg")) => Some(0),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs_of(names: &[&str], depth: ExportDepth) -> Vec<String> {
        let entry = |name: &&str| Entry { name: (*name).to_owned(), kind: EntryKind::File, len: 1 };
        let mut jobs = VecDeque::new();
        add_bucket_jobs("b", &names.iter().map(entry).collect::<Vec<_>>(), depth, &mut jobs);
        jobs.iter().map(|job| format!("{} {:?}", job.file, job.take)).collect()
    }

    const NAMES: [&str; 9] = [
        "0000000001-0000000016.sdx",
        "0000000001.idx",
        "0000000001.sdx",
        "0000000001.seg",
        "0000000002.ckp",
        "0000000002.seg",
        "0000000003.seg",
        "node.key",
        "state",
    ];

    #[test]
    fn a_checkpoint_is_exported_before_its_segment_and_an_index_after() {
        assert_eq!(
            jobs_of(&NAMES, ExportDepth::Tail),
            [
                "b/state Whole",
                "b/0000000001.seg FirstPage",
                "b/0000000001.idx LastPage",
                "b/0000000002.ckp Checkpoint",
                "b/0000000002.seg Frames",
                "b/0000000003.seg Frames",
            ]
        );
        let full = jobs_of(&NAMES, ExportDepth::Full);
        assert_eq!(full[1..3], ["b/0000000001.seg Frames", "b/0000000001.idx Index"]);
        assert_eq!(jobs_of(&NAMES, ExportDepth::Meta).len(), 5);
    }

    #[test]
    fn the_offset_of_a_damaged_copy_is_parsed_from_its_name() {
        assert_eq!(offset_of_copy("0000000007-4096.bin"), Some(4096));
        assert_eq!(offset_of_copy("0000000007-4096.bin.2"), Some(4096));
        assert_eq!(offset_of_copy("0000000007.seg.1"), Some(0));
        assert_eq!(offset_of_copy("0000000007.ckp"), None);
        assert_eq!(offset_of_copy("node.key"), None);
    }
}

//! Finds the erased events of a directory. Their content is never exported, even if the server has not overwritten it yet.

use std::collections::BTreeSet;
use std::path::Path;

use sierradb_io::{Io, OpenOptions};

use super::plan::{ExportJob, ExportMode};
use crate::base::features::Feature;
use crate::directory::manifest::Manifest;
use crate::directory::offline::open_segment;
use crate::index::removed::frames::tombstones;
use crate::index::removed::{EventSet, RemovalState};
use crate::repair::visit_readable_frames;
use crate::segment::reader::read_segment_header;

/// Returns the erased events listed in the buckets' `removals` files and in the tombstones of the exported segments. A
/// tombstone comes after the events it erases, so older segments need not be read. Unreadable files are skipped here,
/// and reported when they are exported.
pub(super) async fn find(io: &Io, dir: &Path, jobs: &[ExportJob]) -> EventSet {
    let (mut erased, mut buckets) = (EventSet::default(), BTreeSet::new());
    if matches!(Manifest::load(io, dir).await, Ok(Some(it)) if !it.requires.contains(Feature::Redaction))
    {
        return erased;
    }
    for job in jobs.iter().filter(|job| job.take == ExportMode::Frames) {
        let path = dir.join(&job.file);
        buckets.extend(path.parent().map(Path::to_owned));
        let Ok(file) = open_segment(io, &path, OpenOptions::READ).await else { continue };
        let Ok(header) = read_segment_header(file.as_ref()).await else { continue };
        let visited = visit_readable_frames(file, u64::MAX, |frame| {
            tombstones(frame, header.partition_count).for_each(|targets| erased.add(&targets));
        });
        visited.await.unwrap_or_default();
    }
    for bucket in buckets {
        let Ok(Some(state)) = RemovalState::load(io, &bucket).await else { continue };
        for (partition, removed) in state.partitions {
            removed.erased.iter().for_each(|sequence| erased.insert(partition, sequence));
        }
    }
    erased
}

//! Modifies a backup directory between two commands: corrupts its files, or rewrites its catalog into a rare but valid
//! state.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::catalog::{Catalog, MAIN, MAX_SNAPSHOTS, SPARE, Snapshot, segments};
use super::reference::{FRAME_HEADER_LEN, HEADER_LEN, ReferenceLogs};
use crate::roles::files::{DirView, encode, join_numbers};
use crate::roles::to_usize;

/// A corruption or other modification that the simulator applies to a backup directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupMutation {
    /// One bit of a segment flips.
    Flip,
    /// A range of a segment is overwritten with zeros or random bytes.
    Overwrite,
    /// A segment is truncated.
    Truncate,
    /// A segment gets extra bytes at its end.
    Extend,
    /// A segment disappears.
    Remove,
    /// The directory of a bucket disappears.
    RemoveBucket,
    /// The catalog or its spare copy is corrupted or removed.
    Catalog,
    /// Unrelated files such as `.DS_Store` appear in the mirror.
    Foreign,
    /// The catalog is rewritten in the format of version 0.5.0.
    OldRelease,
    /// The catalog is filled with old snapshots, so that an upcoming backup exceeds `MAX_SNAPSHOTS` and must drop one.
    ManySnapshots,
    /// The newest snapshot moves into the future, as if the server's clock had been set back.
    FutureSnapshot,
}

impl BackupMutation {
    /// Some mutations are listed twice so that they are picked more often.
    pub(super) const ALL: [Self; 14] = [
        Self::Flip,
        Self::Flip,
        Self::Overwrite,
        Self::Overwrite,
        Self::Truncate,
        Self::Truncate,
        Self::Extend,
        Self::Remove,
        Self::RemoveBucket,
        Self::Catalog,
        Self::Foreign,
        Self::OldRelease,
        Self::ManySnapshots,
        Self::FutureSnapshot,
    ];

    /// Applies the change to a mirror that has no unsynced data.
    pub(super) fn apply(
        self,
        mirror: &DirView,
        catalog: &Catalog,
        reference: &ReferenceLogs,
        rng: &mut Prng,
    ) {
        let host = &mirror.host;
        let place = random_location(mirror, catalog, reference, rng);
        match (self, place) {
            (Self::Flip, Some((path, offset))) => {
                host.flip_bit(path, offset, u8::try_from(rng.below(8)).unwrap_or(0));
            }
            (Self::Overwrite, Some((path, offset))) => {
                let left = file_len(mirror, &path).saturating_sub(offset);
                let len = rng.pick(&[2, 64, 512, 4_096, 20_000]).map_or(2, |len| left.min(*len));
                let mut bytes = vec![0; to_usize(len)];
                if rng.chance(1, 2) {
                    rng.fill(&mut bytes);
                }
                host.overwrite(path, offset, &bytes);
            }
            (Self::Truncate, Some((path, offset))) => {
                host.truncate_file(&path, offset.min(file_len(mirror, &path)));
            }
            (Self::Extend, Some((path, _))) => {
                host.truncate_file(&path, file_len(mirror, &path) + rng.between(1, 600));
            }
            (Self::Remove, Some((path, _))) => {
                host.remove_file(path);
            }
            (Self::RemoveBucket, Some((path, _))) => {
                let bucket = DirView::new(host, path.parent().unwrap_or(&path));
                bucket.remove_files();
                host.remove_file(&bucket.dir);
            }
            (Self::Catalog, _) => corrupt_catalog(mirror, rng),
            (Self::Foreign, _) => {
                add_foreign_entries(mirror, rng);
                add_foreign_entries(&mirror.bucket(0), rng);
            }
            (Self::OldRelease | Self::ManySnapshots | Self::FutureSnapshot, _) => {
                self.rewrite_catalog(mirror, catalog.clone(), rng);
            }
            (_, None) => {}
        }
    }

    fn rewrite_catalog(self, mirror: &DirView, mut catalog: Catalog, rng: &mut Prng) {
        let (snapshots, fields) = (&mut catalog.snapshots, &mut catalog.fields);
        let Some(first) = snapshots.first().cloned() else { return };
        if self == Self::OldRelease {
            let newer = ["resume", "lengths", "reread", "closed", "removals", "unapplied"];
            fields.retain(|key, _| !newer.iter().any(|it| key.starts_with(it)));
        } else if self == Self::ManySnapshots {
            let mut older = Snapshot { events: vec![0; first.events.len()], ..first };
            for _ in snapshots.len()..MAX_SNAPSHOTS - usize::from(rng.chance(1, 2)) {
                older.time_ms -= rng.between(1, 100_000);
                snapshots.insert(0, older.clone());
            }
        } else if let Some(newest) = snapshots.last_mut() {
            newest.time_ms += 3_600_000;
        }
        for (number, Snapshot { time_ms, events }) in snapshots.iter().enumerate() {
            fields
                .insert(format!("moment.{number}"), format!("{time_ms} {}", join_numbers(events)));
        }
        mirror.write_file(MAIN, &encode(fields));
        mirror.host.remove_file(mirror.dir.join(SPARE));
    }
}

/// Picks a random segment and offset to corrupt, with a bias towards headers and frame boundaries.
fn random_location(
    mirror: &DirView,
    catalog: &Catalog,
    reference: &ReferenceLogs,
    rng: &mut Prng,
) -> Option<(PathBuf, u64)> {
    // Skip compacted segments, because their offsets differ from the reference copy's offsets.
    let plain = segments(&catalog.ends).filter(|it| !mirror.is_compacted(*it));
    let file = *rng.pick(&plain.collect::<Vec<_>>())?;
    let frames = reference.logs.get(usize::from(file.0))?.frames.iter();
    let frames: Vec<_> = frames.filter(|frame| frame.at.segment == file.1).collect();
    let frame = if rng.chance(1, 5) { frames.last()? } else { rng.pick(&frames)? };
    let offset = match rng.below(10) {
        0 => rng.below(FRAME_HEADER_LEN),
        1 => rng.below(HEADER_LEN),
        2 | 3 => frame.at.start,
        4 => frame.at.start + rng.below(FRAME_HEADER_LEN),
        5 => frame.at.end - 1,
        _ => frame.at.start + rng.below(frame.len()),
    };
    Some((mirror.segment_path(file), offset))
}

fn corrupt_catalog(mirror: &DirView, rng: &mut Prng) {
    let names: &[&str] = match rng.below(8) {
        0 => &[MAIN, SPARE],
        1 | 2 => &[SPARE],
        _ => &[MAIN],
    };
    for path in names.iter().map(|name| mirror.dir.join(name)) {
        let offset = rng.below(file_len(mirror, &path).max(1));
        match rng.below(3) {
            0 => mirror.host.remove_file(path),
            1 => mirror.host.truncate_file(path, offset),
            _ => mirror.host.flip_bit(path, offset, u8::try_from(rng.below(8)).unwrap_or(0)),
        };
    }
}

fn file_len(mirror: &DirView, path: &std::path::Path) -> u64 {
    mirror.host.read_current(path, 0, &mut []).unwrap_or(0)
}

/// Files that file systems and file managers create, and that the tools must ignore and keep.
pub(super) const FOREIGN_FILES: [&str; 7] = [
    ".snapshot/hourly.0",
    ".DS_Store",
    "@eaDir/index",
    "~snapshot/daily",
    "lost+found/#17",
    "#recycle/old",
    "THUMBS.DB",
];

pub(super) fn add_foreign_entries(dir: &DirView, rng: &mut Prng) {
    for name in FOREIGN_FILES.into_iter().filter(|_| rng.chance(1, 2)) {
        dir.write_file(name, b"not a part of the backup");
    }
}

//! Tests the library's backup functions on an embedded database.
//!
//! Unlike a cluster, an embedded database has a single copy of its data, which the simulator can corrupt. Repairing the
//! backup must then combine the intact frames of the database and of the backup, or keep failing if the same frame is
//! corrupt in both.

use sierradb::backup::{
    BackupError, BackupOptions, Location, RestoreOptions, back_up_to, inspect, restore_from,
};
use sierradb::internal::Engine;
use sierradb_io::{Io, Prng};

use super::machine;
use super::operator::Operator;
use super::restore::database_options;
use crate::reader::compacted;
use crate::roles::files::{decode, encode};
use crate::violation::{CheckResult, Violation, require};

impl Operator<'_> {
    pub(super) async fn repair_from_embedded(&mut self, rng: &mut Prng) -> CheckResult {
        let (data, mirror) = (self.new_directory("other"), self.new_directory("other"));
        let survey = self.inspect_backup(&self.mirror);
        let Some(catalog) = survey.intact_catalog().filter(|it| it.ends == it.logs) else {
            return Ok(());
        };
        let (mut frames, logs) = (Vec::new(), &self.reference_logs(&catalog.database).logs);
        for ((bucket, log), end) in (0..).zip(logs).zip(&catalog.logs) {
            // Never corrupt the last frame, because a backup compares that frame to confirm that the database's log has
            // not diverged from the backed-up log.
            let earlier = log.frames_up_to(end.events).rev().skip(1);
            frames.extend(earlier.map(|it| ((bucket, it.at.segment), it.at.end - 1)));
        }
        // Exclude segments that contain erasable events, or erasure and trim records, because the embedded database may
        // redact or compact those segments at any time.
        let all = (0..).zip(logs).flat_map(|(nth, log)| log.frames.iter().map(move |it| (nth, it)));
        for (bucket, frame) in all {
            if frame.events.iter().any(|it| it.is_removable() || it.stream == "removals") {
                frames.retain(|it| it.0 != (bucket, frame.at.segment));
            }
        }
        let Some(&(file, ours)) = rng.pick(&frames) else { return Ok(()) };
        frames.retain(|it| it.0 == file);
        let theirs = rng.pick(&frames).filter(|_| rng.chance(1, 2)).map_or(ours, |it| it.1);
        self.mirror.copy_to(&mirror);
        let failed =
            |error: &dyn std::error::Error| Violation::new("backup", "embedded", error.to_string());
        let repairs = machine::with_io(self.env, async |io: &Io| {
            let restored = restore_from(
                io,
                Location::Directory(&mirror.dir),
                &data.dir,
                RestoreOptions::default(),
                &mut |_| {},
            )
            .await;
            restored.map_err(|it| failed(&it))?;
            // Give the restored directory the original database's id, so that it acts as a file copy of the original.
            let mut manifest = data.file("manifest").and_then(|it| decode(&it)).unwrap_or_default();
            manifest.insert("incarnation".to_owned(), catalog.database.clone());
            data.write_file("manifest", &encode(&manifest));
            // The restore may have compressed the segment, but the offset to corrupt is that of a plain frame.
            let segment = data.file(data.segment_path(file));
            if let Some(plain) = segment.and_then(|it| compacted::decompress(&it)) {
                data.write_file(data.segment_path(file), &plain);
            }
            let opened = Engine::open_with(io.clone(), &data.dir, database_options(catalog)).await;
            let mut database = opened.map_err(|it| failed(&it))?;
            mirror.host.flip_bit(mirror.segment_path(file), ours, 7);
            data.host.flip_bit(data.segment_path(file), theirs, 7);
            let repaired = back_up_to(
                io,
                &mut database,
                Location::Directory(&mirror.dir),
                BackupOptions::default(),
                &mut |_| {},
            )
            .await;
            let checked = inspect(io, Location::Directory(&mirror.dir), &mut |_| {}).await;
            Ok::<_, Violation>((repaired, checked.map(|it| it.corrupt.is_empty())))
        });
        let (results, now) = (repairs.await?, self.inspect_backup(&mirror));
        let is_right = match &results {
            (Ok(done), Ok(true)) => {
                ours != theirs
                    && now.intact_catalog().is_some()
                    && done.added.events == 0
                    && catalog.snapshots.last().is_some_and(|it| it.events == done.snapshot.events)
            }
            (Err(BackupError::Damaged { .. }), Ok(false)) => {
                let path = mirror.segment_path(file);
                let has = |extension| mirror.has_file(path.with_extension(extension));
                ours == theirs && now.all_corrupt.len() == 1 && has("corrupt") && !has("tmp")
            }
            _ => false,
        };
        data.remove_files();
        mirror.remove_files();
        require(is_right, "backup", "embedded", || {
            format!(
                "{file:?} is corrupt at {ours} in the mirror and at {theirs} in the origin: {results:?}"
            )
        })
    }
}

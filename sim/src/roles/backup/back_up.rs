//! Runs `sierradb backup`, and checks its output and the resulting mirror.
//!
//! Even a failed backup must lose no snapshot and corrupt nothing, and the durable catalog must refer only to durable
//! data. A successful backup adds one snapshot, and repairs exactly the corrupt segments that it has to read.

use std::collections::BTreeSet;
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use sierradb::backup::Report;
use sierradb_io::{Io, Prng};
use sierradb_server::tool::run_backup_on;

use super::archive::{Archive, DatabaseAccess};
use super::archive_content::ArchiveContent;
use super::catalog::{Catalog, MAIN, MAX_SNAPSHOTS, SPARE, Snapshot, segments};
use super::console::{Output, OutputCapture, describes_snapshot, split_time};
use super::corrupt::add_foreign_entries;
use super::erasures;
use super::machine::{self, RunConditions, ToolFault, ToolRun};
use super::operator::{BackupHealth, FaultBaseline, Operator, has_bad_disks};
use super::point::Claim;
use super::snapshot;
use crate::roles::files::DirView;
use crate::roles::to_usize;
use crate::violation::{CheckResult, require};

/// How long the operator usually waits for a backup while the servers have faults.
const TIMEOUT_MS: u64 = 4_000;

/// No segment of a simulated backup is due for a re-read because of its age within this time.
const REREAD_AGE_MS: u64 = 300_000;

struct PreBackupState {
    start: FaultBaseline,
    floors: Vec<u64>,
    health: BackupHealth,
    /// The segments that were corrupt, in the page cache or on the device.
    corrupt: BTreeSet<(u16, u64)>,
    marked: BTreeSet<(u16, u64)>,
    /// The exit code and the error with which the tool must refuse the directory.
    refusal: Option<(u8, &'static str)>,
}

impl Operator<'_> {
    /// Runs one backup. Returns whether it has succeeded.
    pub(super) async fn back_up(&mut self, fault: ToolFault, rng: &mut Prng) -> CheckResult<bool> {
        let (env, mirror) = (self.env, self.mirror.clone());
        if mirror.file_names().is_empty() && rng.chance(1, 3) {
            add_foreign_entries(&mirror, rng);
        }
        let before = self.capture_state().await;
        let (args, completions) = (self.backup_args(&mirror, rng), env.host.disk_op_count());
        let conditions = RunConditions {
            fault,
            operations: self.operations.0,
            reread_bytes: rng.pick(&[None, Some(1), Some(1), Some(150_000)]).copied().flatten(),
            timeout_ms: (!before.start.was_stable && rng.chance(49, 50)).then_some(TIMEOUT_MS),
        };
        let tool = async |io: &Io, console: &OutputCapture| run_backup_on(io, &args, console).await;
        let run = machine::run(env, &mirror, conditions, rng, tool).await?;
        let (output, is_same_era) = (&run.output, before.start.era == env.ctx.era());
        self.extend_reference()?;
        self.check_nothing_lost(&before, &run)?;
        check_rate_limit(&run, args.rate)?;
        let is_refused = before.refusal.is_some_and(|(code, text)| output.failed_with(code, text));
        if output.is_success() && is_same_era {
            output.require(before.refusal.is_none(), "not-refused", || {
                format!("{:?}", before.refusal)
            })?;
            self.operations.0 = env.host.disk_op_count() - completions;
            self.check_success(&before, &run, conditions.reread_bytes)?;
            env.ctx.count("backups");
        } else if is_same_era && !is_refused && !run.has_hit_fault() {
            let is_explained = before.start.explains_failure(env, output);
            output
                .require(is_explained, "failed", || format!("success or {:?}", before.refusal))?;
        }
        if is_refused || !is_same_era {
            self.replace_mirror();
        } else if run.triggered == ToolFault::NoDirectorySync {
            env.host.power_loss(); // the next run must cope with whatever this removes
        }
        Ok(output.is_success() && is_same_era)
    }

    /// Updates the archive of the main servers, compares it with the model, and sometimes restores it.
    pub(super) async fn update_archive(&mut self, rng: &mut Prng) -> CheckResult {
        let (env, start, world) = (self.env, FaultBaseline::now(self.env), &self.env.ctx.world);
        let mut archive = self.take_archive(rng);
        let access = DatabaseAccess {
            boot: &|host| env.boot(host),
            server: self.backup_args(&self.mirror, rng).server,
            timeout_ms: (!start.was_stable).then_some(TIMEOUT_MS),
            excuses: &|output| start.era != env.ctx.era() || start.explains_failure(env, output),
        };
        let floors = snapshot::min_event_counts(world);
        let content = archive.back_up(&access, rng.chance(1, 3), rng).await?;
        if let Some(content) = content.filter(|_| start.era == env.ctx.era()) {
            env.ctx.count("archives");
            let counts = Vec::from_iter(content.catalog.logs.iter().map(|it| it.events));
            snapshot::check_min_counts(&counts, &floors)?;
            self.check_archive(&mut archive, &content, &access, rng).await?;
            if rng.chance(1, 3) {
                archive.restore(&access, rng).await?;
            }
        }
        self.archive = Some((start.era, archive));
        Ok(())
    }

    /// Returns the archive of the servers' current database.
    pub(super) fn take_archive(&mut self, rng: &mut Prng) -> Archive {
        let kept = self.archive.take().filter(|(era, _)| *era == self.env.ctx.era());
        kept.map_or_else(|| Archive::new(&self.env.host, rng), |it| it.1)
    }

    /// Compares an archive's events with the model, and restores it to some points. The model of the order then checks
    /// the archive's claims until the run ends.
    pub(super) async fn check_archive(
        &self,
        archive: &mut Archive,
        content: &ArchiveContent,
        access: &DatabaseAccess<'_>,
        rng: &mut Prng,
    ) -> CheckResult {
        let (ctx, era) = (&self.env.ctx, self.env.ctx.era());
        ctx.world.read_disks()?;
        let mut events = content.logs.iter().flatten().filter(|it| !it.is_note);
        events.try_for_each(|it| snapshot::check_event(&ctx.world, &it.event))?;
        archive.inherited.clone_from(&ctx.world.disk_log.borrow().removals.inherited);
        let [restored, refused] = Box::pin(archive.restore_points(access, rng)).await?;
        (0..restored).for_each(|_| ctx.count("restores to a point"));
        (0..refused).for_each(|_| ctx.count("points refused"));
        for Claim { last, counts } in archive.claims.iter().filter(|_| era == ctx.era()) {
            let mut next = vec![0; ctx.world.partitions.into()];
            for (log, count) in content.logs.iter().zip(counts) {
                for it in log.iter().take(to_usize(*count)) {
                    next.get_mut(usize::from(it.event.partition))
                        .into_iter()
                        .for_each(|it| *it += 1);
                }
            }
            ctx.world.order.borrow_mut().add_claim(*last, &next);
        }
        ctx.world.check_order()
    }

    /// Takes the final backup, which must succeed because the faults have ended.
    pub(super) async fn take_final_backup(&mut self) -> CheckResult {
        let mut rng = Prng::new(self.env.spec().seed);
        for _ in 0..8 {
            self.env.wait_until_stable().await;
            if Box::pin(self.back_up(ToolFault::None, &mut rng)).await? {
                return Ok(());
            }
        }
        require(has_bad_disks(self.env), "liveness", "no-backup", || {
            "no backup succeeded after the faults had ended".to_owned()
        })
    }

    async fn capture_state(&self) -> PreBackupState {
        let (env, mirror) = (self.env, &self.mirror);
        let (health, durable) =
            (self.inspect_backup(mirror), self.inspect_backup(&mirror.durable()));
        let has_buckets = async |io: &Io| io.disk().list(&mirror.dir.join("buckets")).await.is_ok();
        let is_old =
            |it: &Catalog| self.eras.get(&it.database).is_some_and(|it| *it < env.ctx.era());
        let refusal = if health.catalogs.are_all_corrupt() {
            Some((2, "is corrupt"))
        } else if health.catalogs.usable.is_none() {
            let is_used =
                mirror.has_file("backup.spare.tmp") || machine::with_io(env, has_buckets).await;
            is_used.then_some((3, "is not empty"))
        } else {
            let catalog = health.catalogs.with_snapshots();
            catalog.is_some_and(is_old).then_some((3, "of another database"))
        };
        let files = health.catalogs.usable.iter().flat_map(|catalog| segments(&catalog.ends));
        let corrupt = health.all_corrupt.iter().chain(&durable.all_corrupt);
        PreBackupState {
            start: FaultBaseline::now(env),
            floors: snapshot::min_event_counts(&env.ctx.world),
            corrupt: corrupt.map(|it| it.file).collect(),
            marked: files.filter(|file| is_marked_corrupt(mirror, *file)).collect(),
            health,
            refusal,
        }
    }

    /// Checks that the backup run, even if it failed, lost no snapshots and added no corruption to the mirror.
    fn check_nothing_lost(&mut self, before: &PreBackupState, run: &ToolRun) -> CheckResult {
        let (old, now) = (&before.health.catalogs, self.inspect_backup(&self.mirror));
        // After a failed read of the catalog, the tool rightly falls back to the spare copy.
        if let Some(old) = old.with_snapshots().filter(|_| run.triggered != ToolFault::ReadError) {
            let kept = now.catalogs.with_snapshots().map_or(&[][..], |it| &it.snapshots);
            let lost = old.snapshots.iter().filter(|it| !kept.contains(it)).count();
            // A power loss may undo the unsynced catalog rename of an earlier backup that was killed.
            let allowed = usize::from(kept.len() == MAX_SNAPSHOTS || run.output.code.is_none());
            require(lost <= allowed, "backup", "lost", || {
                format!("{lost} snapshots have disappeared")
            })?;
        }
        let mut surveys = vec![now];
        if run.triggered != ToolFault::NoDirectorySync {
            surveys.push(self.inspect_backup(&self.mirror.durable()));
        }
        for survey in &surveys {
            let new = survey.all_corrupt.iter().find(|it| !before.corrupt.contains(&it.file));
            let has_bad_catalog =
                survey.catalogs.corrupt.iter().any(|it| !old.corrupt.contains(it));
            run.output.require(new.is_none() && !has_bad_catalog, "unsound", || {
                format!("a sound and durable mirror, not {new:?} and {:?}", survey.catalogs.corrupt)
            })?;
        }
        let catalog = surveys.first().and_then(|now| now.catalogs.usable.as_ref());
        let is_new =
            |it: &&Catalog| old.usable.as_ref().is_none_or(|old| old.database != it.database);
        match catalog.filter(is_new) {
            Some(new) if before.start.era == self.env.ctx.era() => {
                self.record_database_id(&new.database)
            }
            _ => Ok(()),
        }
    }

    fn check_success(
        &mut self,
        before: &PreBackupState,
        run: &ToolRun,
        reread_bytes: Option<u64>,
    ) -> CheckResult {
        let (output, mirror, world) = (&run.output, self.mirror.clone(), &self.env.ctx.world);
        let is_synced = run.triggered != ToolFault::NoDirectorySync;
        let device = if is_synced { mirror.durable() } else { mirror.clone() };
        let copies = [(&mirror, MAIN), (&device, MAIN), (&device, SPARE)];
        let [Some(catalog), Some(durable), Some(spare)] =
            copies.map(|(it, name)| Catalog::read(it, name))
        else {
            return Err(output.violation("not-durable", "two durable catalogs"));
        };
        let is_durable = durable == catalog && spare.snapshots == catalog.snapshots;
        output.require(is_durable, "not-durable", || "the snapshot in both catalogs".to_owned())?;
        self.record_database_id(&catalog.database)?;
        let (reference, settings) =
            (self.reference_logs(&catalog.database), &self.env.spec().settings);
        let counts: Vec<u64> = catalog.logs.iter().map(|end| end.events).collect();
        let has_notes = reference.notes(&counts).next().is_some()
            || catalog.fields.get("removals").is_some_and(|it| !it.is_empty());
        let is_complete = catalog.ends == catalog.logs
            && catalog.snapshots.last().is_some_and(|it| it.events == counts)
            && catalog.number("format") == if has_notes { 2 } else { 1 }
            && catalog.number("partition_count") == u64::from(settings.partitions)
            && catalog.number("segment_size_bytes") == settings.segment_size_bytes
            && segments(&catalog.logs).filter(|it| catalog.segment_len(*it).is_none()).count()
                == catalog.logs.iter().filter(|end| end.start > 0).count();
        require(is_complete, "backup", "catalog/fields", || format!("{:?}", catalog.fields))?;
        snapshot::check_min_counts(&counts, &before.floors)?;
        snapshot::check(world, reference, &counts, &before.start)?;
        reference.events(&counts).try_for_each(|seen| snapshot::check_event(world, seen))?;
        if is_synced {
            erasures::check(&self.env.ctx, "mirror", &mirror, reference, &catalog.logs, false)?;
        }
        let has_warned = output.has_report(|it| *it == Report::DirectoriesNotSynced);
        output.require(has_warned != is_synced, "warning", || format!("synced: {is_synced}"))?;
        // A read error on the operator's machine or on the server makes the backup fetch more than predicted, so skip
        // the exact checks.
        if run.triggered == ToolFault::ReadError
            || (has_bad_disks(self.env) && !self.has_resumed_fully(before, output))
        {
            return Ok(());
        }
        self.check_output(before, output, &catalog)?;
        self.check_repairs(before, output, &catalog, reread_bytes)
    }

    /// Returns whether the backup's `Resumed` report counts exactly the events that an earlier, interrupted backup had
    /// copied. If there are no such events, there must be no such report.
    fn has_resumed_fully(&self, before: &PreBackupState, output: &Output) -> bool {
        let old = before.health.catalogs.usable.as_ref().filter(|it| self.is_current(it));
        let listed = |it: &Catalog| it.logs.iter().map(|end| end.events).sum::<u64>();
        let events = old.map_or(0, |it| it.copied_events() - listed(it));
        match events {
            0 => !output.has_report(|it| matches!(it, Report::Resumed { .. })),
            events => output.has_report(|it| *it == Report::Resumed { events }),
        }
    }

    fn check_output(
        &self,
        before: &PreBackupState,
        output: &Output,
        catalog: &Catalog,
    ) -> CheckResult {
        let old =
            before.health.catalogs.usable.as_ref().filter(|it| it.database == catalog.database);
        output.require(self.has_resumed_fully(before, output), "resumed", || format!("{old:?}"))?;
        let used_spare = output.has_report(|it| matches!(it, Report::SpareCatalogUsed(_)));
        let is_spare = before.health.catalogs.is_spare;
        output
            .require(used_spare == is_spare, "warning", || format!("spare catalog: {is_spare}"))?;
        let counts: Vec<u64> = catalog.logs.iter().map(|end| end.events).collect();
        let reference = self.reference_logs(&catalog.database);
        // A log can end with frames without events, if only the next page showed that the closed time ends it.
        let ends: Vec<u64> = catalog.logs.iter().map(|end| end.next_index).collect();
        let steps = reference.copy_progress(old.map_or(&[], |it| &it.ends), &ends);
        output.check_copying(&steps, true)?;
        let (events, bytes) = steps.last().copied().unwrap_or_default();
        let prefix = format!("{} holds the snapshot ", self.mirror.dir.display());
        let text = output.out.strip_prefix(&prefix).unwrap_or_default();
        let mut added = Snapshot { time_ms: split_time(text).map_or(0, |it| it.0), events: counts };
        let suffix = format!("; {} are new ({})\n", HumanCount(events), HumanBytes(bytes));
        output.require(describes_snapshot(text, &added, &suffix), "output/backup", || {
            format!("{added:?}{suffix}")
        })?;
        let mut expected = old.map(|it| it.snapshots.clone()).unwrap_or_default();
        added.time_ms = added.time_ms.max(expected.last().map_or(0, |it| it.time_ms));
        expected.push(added);
        let is_pruned = is_correctly_pruned(&expected, &catalog.snapshots);
        require(is_pruned, "backup", "catalog/snapshots", || {
            format!("expected {expected:?}, found {:?}", catalog.snapshots)
        })
    }

    /// Checks that the backup re-read the previously copied segments that were due for verification, and that it
    /// repaired and reported any corruption in them.
    fn check_repairs(
        &self,
        before: &PreBackupState,
        output: &Output,
        catalog: &Catalog,
        reread_bytes: Option<u64>,
    ) -> CheckResult {
        let old =
            before.health.catalogs.usable.as_ref().filter(|it| it.database == catalog.database);
        let Some(old) = old else { return Ok(()) };
        let (mirror, reference) = (&self.mirror, self.reference_logs(&catalog.database));
        let (corrupt, left) = (&before.health.all_corrupt, self.inspect_backup(mirror).all_corrupt);
        // With a catalog written by 0.5.0, the backup scans all segments for tombstones, and records their lengths as
        // it does so.
        let is_known = |it: &(u16, u64)| {
            !old.fields.contains_key("removals")
                || old.segment_len(*it).is_some()
                || old.ends.get(usize::from(it.0)).is_some_and(|end| end.segment == it.1)
        };
        // The turn of a segment that this run has begun passes without a read.
        let is_new = |it: &(u16, u64)| !segments(&old.ends).any(|old| old == *it);
        let (mut turn, mut due): (Vec<_>, Vec<_>) =
            segments(&catalog.logs).partition(|it| is_new(it) || is_known(it));
        // Repairing a segment of unknown length records its length, which changes the order of re-reads.
        let is_turn_known = due.is_empty();
        let next = turn.partition_point(|it| *it <= old.last_reread());
        let wrap = turn.last().copied();
        turn.rotate_left(next);
        let (mut bytes, mut last) = (0, old.last_reread());
        for file in turn.into_iter().filter(|_| is_turn_known || reread_bytes.is_none()) {
            if reread_bytes.is_none_or(|share| bytes < share) {
                let end = catalog.logs.get(usize::from(file.0)).filter(|end| end.segment == file.1);
                last = if Some(file) == wrap { (0, 0) } else { file };
                if !is_new(&file) {
                    bytes += end.map_or(reference.segment(file).len() as u64, |end| end.end);
                    due.push(file);
                }
            }
        }
        // The backup reports no verification progress for a segment whose first frame is corrupt.
        let verified = output.verified_bytes().map_or(0, |it| it.1);
        let is_exact = last == catalog.last_reread() && (verified == bytes || !corrupt.is_empty());
        // After a long jump of a clock, more segments may be due because of their age.
        let since_ms = old
            .snapshots
            .iter()
            .map(|it| it.time_ms)
            .chain(old.fields.get("reread_since").and_then(|it| it.parse().ok()))
            .next_back();
        let now = output.out.split_once("snapshot ").and_then(|it| split_time(it.1));
        let is_aged =
            since_ms.zip(now).is_some_and(|(since_ms, now)| now.0 > since_ms + REREAD_AGE_MS);
        let has_reread = is_exact || (is_aged && (verified >= bytes || !corrupt.is_empty()));
        output.require(has_reread || !is_turn_known, "reread", || {
            format!(
                "{bytes} bytes to be re-read up to {last:?}, not {:?} up to {:?}",
                output.verified_bytes(),
                catalog.last_reread()
            )
        })?;
        due.extend(corrupt.iter().filter(|it| it.has_wrong_length).map(|it| it.file));
        due.extend(&before.marked);
        let missed = left.iter().map(|it| &it.file).find(|it| due.contains(it));
        let missed = missed.or(due.iter().find(|file| is_marked_corrupt(mirror, **file)));
        output.require(missed.is_none(), "not-repaired", || format!("a repair of {missed:?}"))?;
        let repaired = corrupt.iter().filter(|it| left.iter().all(|left| left.file != it.file));
        let repaired: BTreeSet<_> = repaired.map(|it| mirror.segment_path(it.file)).collect();
        let reported = output.reports.iter().filter_map(|it| match &it.report {
            Report::Repaired(fault) => Some(fault.path.clone()),
            _ => None,
        });
        let reported: BTreeSet<_> = reported.collect();
        let is_exact =
            reported == repaired || (has_bad_disks(self.env) && reported.is_superset(&repaired));
        output.require(is_exact, "repairs", || format!("warnings for {repaired:?}"))?;
        let durable = self.inspect_backup(&mirror.durable()).all_corrupt;
        let is_durable =
            durable == left || output.has_report(|it| *it == Report::DirectoriesNotSynced);
        output.require(is_durable, "not-durable", || format!("a durable repair of {durable:?}"))?;
        repaired.iter().for_each(|_| self.env.ctx.count("backup repairs"));
        Ok(())
    }
}

fn is_marked_corrupt(mirror: &DirView, file: (u16, u64)) -> bool {
    mirror.has_file(mirror.segment_path(file).with_extension("corrupt"))
}

/// Checks that the backup obeyed its rate limit, and that its saved resume point never lagged by more than a second.
fn check_rate_limit(run: &ToolRun, rate: u64) -> CheckResult {
    let reports = run.output.copy_progress();
    for (nth, pair) in reports.windows(2).enumerate() {
        let [(previous, copied), (next, _)] = pair else { continue };
        let least_us = (copied.bytes * 1_000_000).checked_div(rate << 20).unwrap_or(0);
        require(next.at >= Duration::from_micros(least_us), "backup", "rate", || {
            format!("{} bytes took only {:?} at {rate} MiB/s", copied.bytes, next.at)
        })?;
        let mut earlier = reports.iter().take(nth).rev();
        let old = earlier.find(|(it, _)| it.at + Duration::from_secs(1) <= previous.at);
        let Some(((first, _), (_, old))) = reports.first().zip(old) else { continue };
        let is_saved = next.saved_events >= first.saved_events + old.events;
        let can_resume = is_saved || run.triggered == ToolFault::NoDirectorySync;
        require(can_resume, "backup", "no-resume-point", || {
            format!("{old:?} was not saved after more than a second")
        })?;
    }
    Ok(())
}

/// Returns whether `kept` is the list of snapshots that the catalog should retain out of `all`. Above `MAX_SNAPSHOTS`,
/// it must drop the snapshot whose removal leaves the smallest time gap relative to its age.
fn is_correctly_pruned(all: &[Snapshot], kept: &[Snapshot]) -> bool {
    if all.len() <= MAX_SNAPSHOTS {
        return all == kept;
    }
    let now_ms = all.last().map_or(0, |it| it.time_ms);
    let gap = |(before, after): (&Snapshot, &Snapshot)| {
        (u128::from(after.time_ms - before.time_ms) << 64) / u128::from(now_ms - before.time_ms + 1)
    };
    let gaps: Vec<u128> = all.iter().zip(all.iter().skip(2)).map(gap).collect();
    let least = gaps.iter().min();
    let without = |removed: usize| all.iter().take(removed).chain(all.iter().skip(removed + 1));
    (1..).zip(&gaps).any(|(removed, gap)| Some(gap) == least && without(removed).eq(kept))
}

//! Runs the tools on an *archive*: a backup that is pruned with `--keep`, or lies in object storage, or both.
//!
//! Its files cannot be predicted byte by byte, so [`super::archive_content`] checks its events after every run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join;
use sierradb::backup::Report;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_io::{Io, Prng};
use sierradb_server::tool::{BackupArgs, RestoreArgs, ServerArgs, run_backup_on, run_restore_on};

use super::archive_content::ArchiveContent;
use super::catalog::{MAIN, SPARE, Snapshot, segments};
use super::console::{Output, OutputCapture, split_time};
use super::machine::ToolFault;
use super::object_store::{OUTAGE, ObjectStore};
use super::point::Claim;
use super::reference::HEADER_LEN;
use crate::history::SeenEvent;
use crate::roles::files::DirView;
use crate::roles::{pick, to_usize};
use crate::violation::{CheckResult, require};
use crate::workload::context::{sleep_ms, timeout_after};

pub(super) const SUPERSEDED: &str = "another backup run is writing";

pub(super) const FAULTS: [ToolFault; 4] =
    [ToolFault::PowerLoss, ToolFault::Kill, ToolFault::DiskError, ToolFault::FullDisk];

static KNOBS: [&str; 6] = [
    "backup.save_ms",
    "backup.reread_bytes",
    "backup.follow_idle_ms",
    "backup.follow_verify_ms",
    "backup.follow_erase_ms",
    "backup.catalog_pieces",
];

/// A tool that runs longer than this is considered hung.
pub(super) const LIMIT_MS: u64 = 100_000;

/// How a tool reaches the database.
pub(super) struct DatabaseAccess<'a> {
    /// Starts a process on the given machine.
    pub(super) boot: &'a dyn Fn(&SimHost) -> Io,
    pub(super) server: ServerArgs,
    /// The time after which the operator kills a backup.
    pub(super) timeout_ms: Option<u64>,
    /// Returns whether a fault of the database explains a failure.
    pub(super) excuses: &'a dyn Fn(&Output) -> bool,
}

/// An archive, and the machine on which its tools run.
pub(super) struct Archive {
    /// The backup, or the unpacked copy of the objects.
    pub(super) dir: DirView,
    pub(super) store: Option<ObjectStore>,
    /// The events of the durable snapshots as they were last seen, by partition and sequence.
    pub(super) known: BTreeMap<(u16, u64), SeenEvent>,
    /// Whether a repair may have brought back content that was pruned.
    pub(super) was_repaired: bool,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) claims: Vec<Claim>,
    /// The events that the database has lacked since it was restored or recovered, perhaps without their trim.
    pub(super) inherited: BTreeSet<(u16, u64)>,
    operations: u64,
}

impl Archive {
    pub(super) fn new(like: &SimHost, rng: &mut Prng) -> Self {
        let least_knobs = pick(rng, &[&[][..], &KNOBS[..2], &KNOBS[2..], &KNOBS]);
        let config = SimConfig {
            host: 204,
            least_knobs,
            mutants: like.config().mutants.clone(),
            ..SimConfig::default()
        };
        let dir = DirView::new(&SimHost::new(rng.next_u64(), config), "/archive");
        let store = rng.chance(3, 5).then(ObjectStore::default);
        if let Some(mut stored) = store.as_ref().map(ObjectStore::state) {
            (stored.seed, stored.is_versioned) = (rng.next_u64(), rng.chance(1, 4));
        }
        Self {
            dir,
            store,
            known: BTreeMap::new(),
            was_repaired: false,
            snapshots: Vec::new(),
            claims: Vec::new(),
            inherited: BTreeSet::new(),
            operations: 100,
        }
    }

    pub(super) fn target(&self) -> PathBuf {
        if self.store.is_some() { "s3://bucket/archive".into() } else { self.dir.dir.clone() }
    }

    pub(super) fn args(&self, access: &DatabaseAccess<'_>, keep_ms: Option<u64>) -> BackupArgs {
        let (keep, server) = (keep_ms.map(Duration::from_millis), access.server.clone());
        BackupArgs {
            target: self.target(),
            rate: 0,
            keep,
            check: false,
            follow: false,
            accept_new_disk: false,
            server,
        }
    }

    pub(super) fn console(&self, io: &Io) -> OutputCapture {
        let mut capture = OutputCapture::new(io, &self.dir);
        capture.objects = self.store.as_ref().map(|it| it.connect(io));
        capture
    }

    pub(super) async fn run_tool(
        &self,
        io: &Io,
        limit_ms: u64,
        tool: impl AsyncFnOnce(&OutputCapture) -> std::io::Result<u8>,
    ) -> Output {
        let capture = self.console(io);
        let code =
            timeout_after(limit_ms, Box::pin(self.dir.host.until_crash(tool(&capture)))).await;
        capture.finish(code.flatten().and_then(Result::ok))
    }

    pub(super) async fn run_backup(&self, io: &Io, args: &BackupArgs, limit_ms: u64) -> Output {
        self.run_tool(io, limit_ms, async |console| run_backup_on(io, args, console).await).await
    }

    /// Ends all processes and faults, and discards what is not durable.
    pub(super) fn shut_down(&self) -> CheckResult {
        let host = &self.dir.host;
        host.power_loss();
        host.drop_tasks();
        host.clear_faults();
        self.store.iter().for_each(|it| it.state().requests_left = None);
        let breach =
            self.store.as_ref().and_then(|it| it.state().violation.take()).or(host.panics().pop());
        require(breach.is_none(), "backup", "archive/broken", || breach.unwrap_or_default())
    }

    /// Runs a backup, with a fault or a second run beside it if `is_troubled`. Returns the content after a success.
    pub(super) async fn back_up(
        &mut self,
        access: &DatabaseAccess<'_>,
        is_troubled: bool,
        rng: &mut Prng,
    ) -> CheckResult<Option<ArchiveContent>> {
        let host = self.dir.host.clone();
        let keep_ms = pick(rng, &[None, Some(0), Some(3_000), Some(6_000), Some(6_000)]);
        let (io, args) = ((access.boot)(&host), self.args(access, keep_ms));
        let (began_ms, completions) = (io.clock().wall().0, host.disk_op_count());
        let (mut patience_ms, mut rival_ms) = (access.timeout_ms, None);
        match (&self.store, rng.below(4)) {
            _ if !is_troubled => {}
            (None, _) => pick(rng, &FAULTS).arm(&host, self.operations, rng),
            (Some(store), 0) => store.state().requests_left = Some(rng.below(80)),
            (Some(_), 1) => patience_ms = Some(rng.below(400)),
            (Some(_), _) => rival_ms = Some(rng.below(200)),
        }
        let limit_ms = patience_ms.unwrap_or(LIMIT_MS);
        let rival = async {
            sleep_ms(rival_ms?).await;
            Some(self.run_backup(&io, &args, limit_ms).await)
        };
        let (first, rival) = join(self.run_backup(&io, &args, limit_ms), rival).await;
        self.shut_down()?;
        let (outputs, before) =
            (Vec::from_iter(rival.into_iter().chain([first])), self.snapshots.clone());
        let is_superseded = |it: &Output| it.failed_with(3, SUPERSEDED);
        for output in &outputs {
            let is_expected = output.is_success()
                || (output.code.is_none() && patience_ms.is_some())
                || (is_troubled && (self.store.is_none() || output.failed_with(3, OUTAGE)))
                || (is_superseded(output) && !outputs.iter().all(is_superseded))
                || (access.excuses)(output);
            output.require(is_expected, "archive/failed", || "success".to_owned())?;
        }
        let Some(content) = self.check_content()? else {
            let is_new = before.is_empty() && !outputs.iter().any(Output::is_success);
            return require(is_new, "backup", "archive/lost", || "no snapshot is left".to_owned())
                .map(|()| None);
        };
        self.snapshots.clone_from(&content.catalog.snapshots);
        let is_recent =
            |time_ms: u64, now_ms: u64| keep_ms.is_none_or(|keep| time_ms + keep > now_ms);
        let Some(output) = outputs.iter().find(|it| it.is_success()) else { return Ok(None) };
        let newest_ms = self.snapshots.last().map_or(0, |it| it.time_ms);
        let now_ms =
            output.out.split_once("snapshot ").and_then(|it| split_time(it.1)).map_or(0, |it| it.0);
        // A snapshot must stay if the next one is inside the window. The snapshot of a second run may have come and gone.
        let next_ms =
            if outputs.len() > 1 { before.last().map_or(0, |it| it.time_ms) } else { newest_ms };
        let mut pairs =
            before.iter().zip(before.iter().skip(1).map(|it| it.time_ms).chain([next_ms]));
        let mut later = self.snapshots.iter().skip(1);
        let is_right = pairs
            .all(|(it, next_ms)| self.snapshots.contains(it) || !is_recent(next_ms, newest_ms))
            && (outputs.len() > 1 || later.all(|it| is_recent(it.time_ms, now_ms.min(began_ms))));
        output.require(is_right, "archive/snapshots", || {
            format!("{keep_ms:?} ms of {before:?}, not {:?}", self.snapshots)
        })?;
        let is_versioned = self.store.as_ref().is_some_and(|it| it.state().is_versioned);
        let warns_if_versioned =
            output.has_report(|it| *it == Report::VersionsKept) == is_versioned;
        output.require(warns_if_versioned, "warning", || format!("versions: {is_versioned}"))?;
        output.check_stderr()?;
        if outputs.iter().all(|it| it.is_success() || is_superseded(it)) {
            self.check_finished(&content, keep_ms.is_some())?;
        }
        self.operations = host.disk_op_count() - completions;
        Ok(Some(content))
    }

    /// Restores a random snapshot, sometimes while a backup runs, and compares its events with the archive's.
    pub(super) async fn restore(
        &mut self,
        access: &DatabaseAccess<'_>,
        rng: &mut Prng,
    ) -> CheckResult {
        let Some(before) = self.check_content()? else { return Ok(()) };
        let until = rng.pick(&before.catalog.snapshots).map(|it| it.time_ms);
        let restored =
            DirView::new(&self.dir.host, format!("/restored/{}", self.dir.host.boot_count()));
        let args = RestoreArgs {
            target: self.target(),
            dir: restored.dir.clone(),
            until,
            at: None,
            accept_hole: false,
            buckets: None,
            accept_new_disk: false,
        };
        let (io, delay_ms) =
            ((access.boot)(&self.dir.host), rng.chance(1, 2).then(|| rng.below(100)));
        let beside = self.args(access, pick(rng, &[None, Some(0)]));
        let backup = async {
            delay_ms?;
            Some(self.run_backup(&io, &beside, access.timeout_ms.unwrap_or(LIMIT_MS)).await)
        };
        let restore = async |console: &OutputCapture| {
            sleep_ms(delay_ms.unwrap_or(0)).await;
            run_restore_on(&io, &args, console).await
        };
        let (output, _) = join(self.run_tool(&io, LIMIT_MS, restore), backup).await;
        self.shut_down()?;
        let after =
            self.check_content()?.ok_or_else(|| output.violation("archive/lost", "a snapshot"))?;
        self.snapshots.clone_from(&after.catalog.snapshots);
        let snapshots = before.catalog.snapshots.iter().chain(&self.snapshots);
        let mut candidates = snapshots.filter(|it| Some(it.time_ms) == until);
        let count = |bucket| restored.events(bucket).count() as u64;
        let counts: Vec<_> = (0..).zip(&after.logs).map(|(bucket, _)| count(bucket)).collect();
        if let Some(snapshot) = candidates.find(|it| output.is_success() && it.events == counts) {
            after.check_restored(&before, snapshot, &restored)?;
        } else {
            let errors = ["has removed this snapshot", "no snapshot at or before"];
            let is_pruned = self.snapshots.iter().all(|it| Some(it.time_ms) > until)
                && errors.iter().any(|it| output.failed_with(3, it));
            output.require(is_pruned, "archive/not-restored", || {
                format!("the snapshot at {until:?}, not {counts:?}")
            })?;
        }
        restored.remove_files();
        Ok(())
    }

    /// Corrupts one file or object after a successful backup. A check must name it, and the next backup repair it.
    pub(super) async fn test_corruption(
        &mut self,
        access: &DatabaseAccess<'_>,
        content: &ArchiveContent,
        rng: &mut Prng,
    ) -> CheckResult {
        let name = match self.store.as_ref().map(ObjectStore::state) {
            Some(mut stored) => {
                let pieces = stored.listed_keys(MAIN).into_values().flatten();
                let keys: Vec<_> = pieces
                    .chain([MAIN, SPARE].map(str::to_owned))
                    .chain(stored.list_keys(MAIN))
                    .collect();
                let key = pick(rng, &keys);
                let mut bytes = stored.objects.remove(&key).unwrap_or_default().to_vec();
                let at = to_usize(rng.below(bytes.len() as u64));
                match rng.below(3) {
                    0 => bytes.truncate(at),
                    kind => {
                        let at = if kind == 1 { at } else { 9 };
                        bytes.iter_mut().skip(at).take(1).for_each(|it| *it ^= 4);
                    }
                }
                match key != SPARE && rng.chance(1, 4) {
                    true => _ = stored.lost.insert(key.clone()),
                    false => _ = stored.objects.insert(key.clone(), bytes.into()),
                }
                self.target().join(key)
            }
            None => {
                let segment = pick(rng, &Vec::from_iter(segments(&content.catalog.logs)));
                let path = self.dir.segment_path(segment);
                self.dir.host.flip_bit(&path, HEADER_LEN + 20, 1);
                self.dir.host.flip_bit(path.with_file_name("pruning"), 30, 1);
                path
            }
        };
        let (io, check) =
            ((access.boot)(&self.dir.host), BackupArgs { check: true, ..self.args(access, None) });
        let output = self.run_backup(&io, &check, LIMIT_MS).await;
        let is_named =
            output.code == Some(2) && output.out.contains(&format!("corrupt: {}", name.display()));
        output.require(is_named, "archive/unnoticed", || format!("{name:?}"))?;
        (self.known, self.was_repaired) = (BTreeMap::new(), true);
        Box::pin(self.back_up(access, false, rng)).await?;
        let output = self.run_backup(&(access.boot)(&self.dir.host), &check, LIMIT_MS).await;
        output.require(output.is_success(), "archive/not-repaired", || {
            format!("a repair of {name:?}")
        })?;
        self.shut_down()
    }

    /// Checks that a first backup refuses a prefix with other objects, and a store that ignores preconditions.
    pub(super) async fn check_refusals(&self, access: &DatabaseAccess<'_>) -> CheckResult {
        let Some(store) = &self.store else { return Ok(()) };
        store.state().objects.insert("photo.jpg".to_owned(), "photo".into());
        for (ignores, text) in [(false, "is not empty"), (true, "ignores If-Match")] {
            store.state().ignores_preconditions = ignores;
            let io = (access.boot)(&self.dir.host);
            let output = self.run_backup(&io, &self.args(access, None), LIMIT_MS).await;
            let has_catalog = std::mem::take(&mut store.state().objects).contains_key(MAIN);
            let is_refused = output.failed_with(3, text) && !has_catalog;
            output.require(is_refused, "not-refused", || text.to_owned())?;
        }
        store.state().ignores_preconditions = false;
        self.shut_down()
    }
}

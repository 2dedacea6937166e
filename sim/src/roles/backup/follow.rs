//! Runs `sierradb backup --follow` into an [`Archive`], and restarts it after a crash as a service manager would.
//!
//! The tool must not exit. A snapshot that it reports must be durable, must have everything that was acknowledged
//! before its cut, and must be a prefix of `EALL ORDERED`. Once the faults have ended, it must keep its deadlines.
//!
//! The tool has to catch up within a minute, get a new append within 5 seconds, and lose erased content within a
//! minute.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use sierradb::backup::Report;
use sierradb_io::Prng;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_protocol::Value;
use sierradb_server::tool::{BackupArgs, run_backup_on};

use super::archive::{Archive, DatabaseAccess, FAULTS, SUPERSEDED};
use super::archive_content::ArchiveContent;
use super::catalog::{Catalog, MAIN, MAX_SNAPSHOTS};
use super::console::{Output, OutputCapture};
use super::machine::ToolFault;
use super::operator::{FaultBaseline, Operator, has_bad_disks};
use super::point::{Claim, sort_key};
use super::snapshot;
use crate::oracle::erased::{self, Markers};
use crate::oracle::syncs;
use crate::roles::{ActorEnv, pick};
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

/// The deadlines for an append to reach the backup, for doing so after a fault, and for erased content to leave it.
pub(super) const LAG_MS: u64 = 5_000;
pub(super) const CATCH_UP_MS: u64 = 60_000;
pub(super) const ERASURE_MS: u64 = 60_000;

const POLL_MS: u64 = 250;

/// The running tool.
pub(super) struct Follower<'a> {
    archive: &'a Archive,
    access: &'a DatabaseAccess<'a>,
    /// The output of each of its processes.
    consoles: RefCell<Vec<Rc<OutputCapture>>>,
    has_rival: Cell<bool>,
}

/// Returns whether `holds` becomes true within `limit_ms`.
pub(super) async fn holds_within(limit_ms: u64, holds: impl Fn() -> bool) -> bool {
    for _ in 0..limit_ms / POLL_MS {
        if holds() {
            break;
        }
        sleep_ms(POLL_MS).await;
    }
    holds()
}

impl Follower<'_> {
    /// Runs the tool until it exits for a reason other than a second run or its disk, and returns the exit code.
    async fn run(&self, args: &BackupArgs) -> Option<u8> {
        let host = &self.archive.dir.host;
        loop {
            let (io, faults) = ((self.access.boot)(host), host.fault_counts());
            let console = Rc::new(self.archive.console(&io));
            self.consoles.borrow_mut().push(Rc::clone(&console));
            let code = host.until_crash(Box::pin(run_backup_on(&io, args, &*console))).await;
            let output = console.finish(code.and_then(Result::ok));
            host.kill();
            host.drop_tasks();
            let is_superseded = output.failed_with(3, SUPERSEDED) && self.has_rival.take();
            // Before its first snapshot, the tool takes a disk error for a wrong target.
            let has_bad_target = (host.fault_counts() != faults
                || output.failed_with(3, "no space left"))
                && output.failed_with(3, "(os error")
                && !output.has_report(|it| matches!(it, Report::Snapshot(_)));
            let is_poisoned = host.fault_counts() != faults && output.failed_with(1, "(os error");
            if output.code.is_some() && !is_superseded && !has_bad_target && !is_poisoned {
                return output.code;
            }
            sleep_ms(POLL_MS).await;
        }
    }

    /// Returns the event counts of the snapshots that the tool has reported.
    fn snapshots(&self) -> Vec<Vec<u64>> {
        let consoles = self.consoles.borrow();
        let reports = consoles.iter().flat_map(|it| it.finish(None).reports);
        let counts = |it| if let Report::Snapshot(it) = it { Some(it.events) } else { None };
        reports.filter_map(|it| counts(it.report)).collect()
    }

    /// Returns whether the backup's newest snapshot has at least these event counts.
    pub(super) fn covers(&self, floors: &[u64]) -> bool {
        let Archive { dir, store, .. } = self.archive;
        let file = match store {
            Some(store) => store.state().objects.get(MAIN).map(|it| it.to_vec()),
            None => dir.durable().file(MAIN),
        };
        let newest = file.and_then(|it| Catalog::parse(&it)?.snapshots.pop());
        newest.is_some_and(|it| snapshot::check_min_counts(&it.events, floors).is_ok())
    }

    /// Returns whether no file or object of the backup has any of these words.
    pub(super) fn lacks(&self, words: &Markers) -> bool {
        let Archive { dir, store, .. } = self.archive;
        let Some(store) = store else {
            let files = erased::files_in(&dir.host, &dir.dir);
            return erased::require_erased("archive", &dir.host, files, words).is_ok();
        };
        store.state().objects.values().all(|it| erased::find_marker(it, words).is_none())
    }

    /// Injects up to two faults into the tool, its disk or its store, which end after about `for_ms`.
    pub(super) async fn disturb(&self, for_ms: u64, rng: &mut Prng) {
        let Archive { dir, store, .. } = self.archive;
        for _ in 0..2 {
            let calm_ms = rng.below(for_ms / 2 + 1);
            sleep_ms(calm_ms).await;
            match (store, rng.below(6)) {
                (_, 0 | 1) => {}
                (_, 2) => dir.host.kill(),
                (None, 3) => ToolFault::CrashWhileErasing.arm(&dir.host, 0, rng),
                (None, _) => pick(rng, &FAULTS).arm(&dir.host, 60, rng),
                (Some(_), 3) => {
                    let host = SimHost::new(0, SimConfig { host: 205, ..SimConfig::default() });
                    let (io, args) =
                        ((self.access.boot)(&host), self.archive.args(self.access, None));
                    self.has_rival.set(true);
                    self.archive.run_backup(&io, &args, for_ms).await;
                    host.kill();
                    host.drop_tasks();
                }
                (Some(store), _) => store.state().requests_left = Some(rng.below(20)),
            }
            sleep_ms(for_ms / 2 - calm_ms).await;
        }
        dir.host.clear_faults();
        store.iter().for_each(|it| it.state().requests_left = None);
    }
}

impl Archive {
    /// Runs the tool until `watch` returns, and then cuts the power. `watch` returns the deadline that the tool has
    /// missed, if any.
    pub(super) async fn follow(
        &mut self,
        access: &DatabaseAccess<'_>,
        rng: &mut Prng,
        watch: impl AsyncFnOnce(&Follower<'_>, &mut Prng) -> CheckResult<Option<&'static str>>,
    ) -> CheckResult<Option<ArchiveContent>> {
        let (host, keep_ms) = (self.dir.host.clone(), pick(rng, &[None, Some(0), Some(3_000)]));
        host.clock_jump(pick(rng, &[0, 0, -30_000, 30_000]));
        drop(host.take_history());
        let args = BackupArgs { follow: true, ..self.args(access, keep_ms) };
        let (consoles, has_rival) = Default::default();
        let follower = Follower { archive: self, access, consoles, has_rival };
        let (code, missed) = tokio::select! {
            biased; // the tool starts first
            code = follower.run(&args) => (code, None),
            missed = Box::pin(watch(&follower, rng)) => (None, missed?),
        };
        let (reported, consoles) = (follower.snapshots(), follower.consoles.into_inner());
        self.shut_down()?;
        syncs::check_unfinished(&host)?;
        let output = consoles.last().map(|it| it.finish(code)).unwrap_or_default();
        let is_excused = (access.excuses)(&output);
        output.require(code.is_none() || is_excused, "follow/exit", || "no exit".to_owned())?;
        output.require(missed.is_none() || is_excused, "follow/late", || format!("{missed:?}"))?;
        let mut reports = consoles.iter().flat_map(|it| it.finish(None).reports);
        let early = reports.find(
            |it| matches!(&it.report, Report::Snapshot(new) if it.saved_events < new.event_count()),
        );
        let is_durable = early.is_none() || self.store.is_some();
        output.require(is_durable, "follow/not-durable", || format!("a sync before {early:?}"))?;
        let (before, content) = (std::mem::take(&mut self.snapshots), self.check_content()?);
        self.snapshots = content.iter().flat_map(|it| it.catalog.snapshots.clone()).collect();
        let needed = Vec::from_iter(before.iter().map(|it| &it.events).chain(&reported));
        let has = |it: Option<&Vec<u64>>, floors: &&Vec<u64>| {
            it.is_some_and(|it| snapshot::check_min_counts(it, floors).is_ok())
        };
        let (oldest, now_ms) = (self.snapshots.first(), (access.boot)(&host).clock().wall().0);
        self.shut_down()?;
        let is_kept =
            needed.last().is_none_or(|it| has(self.snapshots.last().map(|it| &it.events), it))
                && (needed.len() >= MAX_SNAPSHOTS
                    || needed.first().zip(oldest).is_none_or(|(first, oldest)| {
                        has(Some(first), &&oldest.events)
                            || keep_ms.is_some_and(|it| oldest.time_ms + it <= now_ms)
                    }));
        output.require(is_kept, "follow/lost", || {
            format!("{keep_ms:?} ms of {needed:?}, not {:?}", self.snapshots)
        })?;
        let Some(content) = content else { return Ok(None) };
        let reference = self.read_logs(&content.catalog)?;
        for counts in reported {
            let last = reference.frames(&counts).filter(|it| !it.is_note).map(sort_key).max();
            self.claims.extend(last.map(|last| Claim { last, counts }));
        }
        self.read_logs(&content.catalog).map(|_| Some(content))
    }
}

impl Operator<'_> {
    /// Follows the main servers for a while, or if `is_last` until the tool has met its deadlines after the faults.
    pub(super) async fn follow(&mut self, is_last: bool, rng: &mut Prng) -> CheckResult {
        let (env, start, world) = (self.env, FaultBaseline::now(self.env), &self.env.ctx.world);
        let (mut archive, mut members) = (self.take_archive(rng), env.members());
        let mut server = self.backup_args(&self.mirror, rng).server;
        let first = crate::roles::to_usize(rng.below(members.len().max(1) as u64));
        members.rotate_left(first);
        let addresses = Vec::from_iter(members.iter().map(|it| env.fleet().machine(*it).address()));
        server.server = Some(addresses.join(","));
        let excuses = |output: &Output| match output.code {
            _ if start.era != env.ctx.era() => true,
            Some(_) => has_bad_disks(env) && output.failed_with(2, "The server cannot supply"),
            None => {
                let is_unreadable = output.err.contains("READERR") && has_bad_disks(env);
                is_unreadable
                    || env.may_lack_majority()
                    || env.is_flag_error_excused(&output.err)
                    || env.members().iter().all(|it| !members.contains(it))
            }
        };
        let boot = &|host: &SimHost| env.boot(host);
        let access = DatabaseAccess { boot, server, timeout_ms: None, excuses: &excuses };
        let mut floors = vec![(0, snapshot::min_event_counts(world))];
        let watch = async |follower: &Follower<'_>, rng: &mut Prng| {
            let for_ms = rng.between(1_000, env.spec().settings.faults_ms.max(2_000) / 2);
            let sample = async {
                for _ in 0..for_ms / POLL_MS {
                    sleep_ms(POLL_MS).await;
                    // The cut of the next snapshot may have been taken already.
                    floors
                        .push((follower.snapshots().len() + 1, snapshot::min_event_counts(world)));
                }
            };
            futures_util::future::join(follower.disturb(for_ms, rng), sample).await;
            let missed = if is_last { missed_deadline(env, follower, rng).await? } else { None };
            let snapshots = follower.snapshots();
            snapshots.iter().for_each(|_| env.ctx.count("follow: snapshots"));
            let pairs = floors.iter().filter_map(|(nth, it)| Some((snapshots.get(*nth)?, it)));
            for (counts, floors) in pairs.filter(|_| start.era == env.ctx.era()) {
                snapshot::check_min_counts(counts, floors)?;
            }
            Ok(missed)
        };
        let content = archive.follow(&access, rng, watch).await?;
        if let Some(content) = content.filter(|_| start.era == env.ctx.era()) {
            self.check_archive(&mut archive, &content, &access, rng).await?;
        }
        self.archive = Some((start.era, archive));
        Ok(())
    }
}

/// Waits until the faults have ended, and returns the first deadline that the tool then misses.
async fn missed_deadline(
    env: &ActorEnv,
    follower: &Follower<'_>,
    rng: &mut Prng,
) -> CheckResult<Option<&'static str>> {
    let world = &env.ctx.world;
    env.wait_until_stable().await;
    let start = FaultBaseline::now(env);
    let missed = |deadline| Ok(start.has_stayed_healthy(env).then_some(deadline));
    for (limit_ms, deadline) in [(CATCH_UP_MS, "catching up"), (LAG_MS, "copying an append")] {
        let Some(mut link) = env.connect_any(rng).await else { return Ok(None) };
        if let None | Some(Value::Error { .. }) = env.append(&mut link, 0, 0).await? {
            return Ok(None);
        }
        let floors = snapshot::min_event_counts(world);
        if !holds_within(limit_ms, || follower.covers(&floors)).await {
            return missed(deadline);
        }
    }
    world.read_disks()?;
    let words = {
        let disk_log = world.disk_log.borrow();
        erased::erased_markers(disk_log.events().values().chain(disk_log.notes().iter()))
    };
    if !holds_within(ERASURE_MS, || words.is_empty() || follower.lacks(&words)).await {
        return missed("erasing");
    }
    env.ctx.count("follow: deadlines met");
    Ok(None)
}

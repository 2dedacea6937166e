//! The backup operator's state, and the rules for which backup failures a server fault excuses.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::Prng;
use sierradb_server::tool::{BackupArgs, RestoreArgs, ServerArgs};

use super::archive::Archive;
use super::catalog::{Catalog, Catalogs};
use super::console::Output;
use super::corrupt::BackupMutation;
use super::reference::{CorruptSegment, ReferenceLogs};
use crate::config::FaultClass;
use crate::roles::files::DirView;
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};
use crate::workload::context::now_ms;

pub(super) struct Operator<'a> {
    pub(super) env: &'a ActorEnv,
    /// The directory that backups go to.
    pub(super) mirror: DirView,
    /// A known-good copy of each database's logs, keyed by database id.
    references: BTreeMap<String, ReferenceLogs>,
    no_reference: ReferenceLogs,
    /// For each database id, the number of restores and recoveries (`RunContext::era`) that had happened when the servers
    /// used that id.
    pub(super) eras: BTreeMap<String, usize>,
    pub(super) restored_ids: BTreeSet<String>,
    /// The number of disk operations in the last complete backup and in the last complete restore.
    pub(super) operations: (u64, u64),
    directories: u64,
    /// The archive of the main servers, and the era that it belongs to.
    pub(super) archive: Option<(usize, Archive)>,
}

pub(super) struct BackupHealth {
    pub(super) catalogs: Catalogs,
    /// The corrupt segments up to the newest snapshot.
    pub(super) corrupt: Vec<CorruptSegment>,
    /// All corrupt segments, including data that an unfinished backup copied after the newest snapshot.
    pub(super) all_corrupt: Vec<CorruptSegment>,
}

/// The state of the servers when a request or a tool started.
#[derive(Debug, Clone, Copy)]
pub(super) struct FaultBaseline {
    pub(super) era: usize,
    /// The logical time (`Ledger::logical_time`) at which the request or tool started.
    pub(super) tick: u64,
    pub(super) was_stable: bool,
    at_ms: u64,
}

impl FaultBaseline {
    pub(super) fn now(env: &ActorEnv) -> Self {
        let tick = env.ctx.world.ledger.borrow().logical_time();
        Self { era: env.ctx.era(), tick, was_stable: env.is_stable(), at_ms: now_ms() }
    }

    pub(super) fn has_stayed_healthy(&self, env: &ActorEnv) -> bool {
        let since = env.fleet().stable_since_ms();
        let cut_until_ms = env.fleet().client_cut_until_ms(env.number);
        self.was_stable
            && env.is_stable()
            && since.is_some_and(|it| it.max(cut_until_ms) < self.at_ms)
    }

    pub(super) fn explains_error(&self, env: &ActorEnv, error: &str) -> bool {
        const OUTAGES: [&str; 7] = [
            "failed to connect to",
            "the connection to",
            "no reply from",
            "CLUSTERDOWN",
            "TRYAGAIN",
            "TIMEOUT",
            "LOADING",
        ];
        let is_unreadable = ["READERR", "has no valid entry", "The server cannot supply"];
        let has_any = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        // To take a snapshot, the server pauses appends and counts the events twice. With a slow network or disks,
        // counting can outlast the maximum pause.
        let is_slow = env.spec().settings.latency_max_ms > 50 || !env.ctx.faults_ended();
        (has_any(&OUTAGES) && !self.has_stayed_healthy(env))
            || (has_any(&is_unreadable) && (has_bad_disks(env) || self.era != env.ctx.era()))
            || (error.contains("did not stand still") && is_slow)
    }

    pub(super) fn explains_failure(&self, env: &ActorEnv, output: &Output) -> bool {
        let error = output.err.split_once("error: ").map_or("", |(_, error)| error);
        let code = if error.contains("The server cannot supply") { 2 } else { 3 };
        output.code == Some(code) && self.explains_error(env, error)
    }
}

/// Whether the servers may fail to read their logs.
pub(super) fn has_bad_disks(env: &ActorEnv) -> bool {
    matches!(env.ctx.world.trouble, FaultClass::Errors | FaultClass::Rot)
}

/// Picks a random cluster member, preferring one that is serving.
pub(super) fn random_member(env: &ActorEnv, rng: &mut Prng) -> usize {
    let (fleet, first) = (env.fleet(), rng.below(60));
    let mut members = (first..first + 5).map(|choice| fleet.member(choice));
    let serving = members.find(|it| fleet.machine(*it).is_serving()).filter(|_| rng.chance(9, 10));
    serving.unwrap_or_else(|| fleet.member(first))
}

impl BackupHealth {
    /// Returns the backup's catalog if the backup has at least one snapshot and no corruption.
    pub(super) fn intact_catalog(&self) -> Option<&Catalog> {
        let is_sound = self.all_corrupt.is_empty() && self.catalogs.corrupt.is_empty();
        self.catalogs.with_snapshots().filter(|_| is_sound && !self.catalogs.is_spare)
    }
}

impl<'a> Operator<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self {
            env,
            mirror: DirView::new(&env.host, "/backups/0"),
            references: BTreeMap::new(),
            no_reference: ReferenceLogs::new(0),
            eras: BTreeMap::new(),
            restored_ids: BTreeSet::new(),
            operations: (80, 200),
            directories: 0,
            archive: None,
        }
    }

    /// Returns a view of a new, unused path under `/<parent>`, without creating the directory.
    pub(super) fn new_directory(&mut self, parent: &str) -> DirView {
        self.directories += 1;
        DirView::new(&self.env.host, format!("/{parent}/{}", self.directories))
    }

    /// Deletes the current mirror, and directs later backups to a new directory.
    pub(super) fn replace_mirror(&mut self) {
        self.mirror.remove_files();
        self.mirror = self.new_directory("backups");
    }

    pub(super) fn reference_logs(&self, database: &str) -> &ReferenceLogs {
        self.references.get(database).unwrap_or(&self.no_reference)
    }

    /// Returns whether `catalog` is known to belong to the servers' current database.
    pub(super) fn is_current(&self, catalog: &Catalog) -> bool {
        self.eras.get(&catalog.database) == Some(&self.env.ctx.era())
    }

    pub(super) fn inspect_backup(&self, mirror: &DirView) -> BackupHealth {
        let catalogs = Catalogs::read(mirror);
        let (mut corrupt, mut all_corrupt) = (Vec::new(), Vec::new());
        if let Some(Catalog { database, logs, ends, .. }) = &catalogs.usable {
            all_corrupt = self.reference_logs(database).corrupt_files(mirror, ends);
            if !all_corrupt.is_empty() {
                corrupt = self.reference_logs(database).corrupt_files(mirror, logs);
            }
        }
        BackupHealth { catalogs, corrupt, all_corrupt }
    }

    pub(super) fn extend_reference(&mut self) -> CheckResult {
        let Some(catalog) = Catalogs::read(&self.mirror).usable else { return Ok(()) };
        let new = || ReferenceLogs::new(self.env.ctx.world.buckets);
        let reference = self.references.entry(catalog.database.clone()).or_insert_with(new);
        reference.extend(&self.mirror, &catalog)
    }

    /// Records `database` as the id of the servers' current database. Checks that the id changes with each restore or
    /// recovery, and at no other time.
    pub(super) fn record_database_id(&mut self, database: &str) -> CheckResult {
        let era = self.env.ctx.era();
        let is_consistent = self.eras.iter().all(|(id, it)| (id == database) == (*it == era));
        require(is_consistent, "backup", "database-id", || {
            format!("era {era} has the id {database}, but earlier ids are {:?}", self.eras)
        })?;
        self.eras.insert(database.to_owned(), era);
        Ok(())
    }

    /// Returns the arguments for restoring the current backup into `dir`, without `--accept-hole`.
    pub(super) fn restore_args(&self, dir: &DirView, until: Option<u64>) -> RestoreArgs {
        let (target, dir) = (self.mirror.dir.clone(), dir.dir.clone());
        RestoreArgs {
            target,
            dir,
            until,
            at: None,
            accept_hole: false,
            buckets: None,
            accept_new_disk: false,
        }
    }

    /// Returns the arguments for a backup into `target` from a random cluster member.
    pub(super) fn backup_args(&self, target: &DirView, rng: &mut Prng) -> BackupArgs {
        let address = self.env.fleet().machine(random_member(self.env, rng)).address();
        let (user, password) = self.env.ctx.login.clone().unzip();
        let server = ServerArgs { server: Some(address), user, password, ..ServerArgs::default() };
        let rate = pick(rng, &[0, 1, 1, 2, 32]);
        BackupArgs {
            target: target.dir.clone(),
            rate,
            keep: None,
            check: false,
            follow: false,
            accept_new_disk: false,
            server,
        }
    }

    /// Cuts the power to discard unsynced data, then applies `change` to the backup directory.
    pub(super) fn mutate_backup(&self, change: BackupMutation, rng: &mut Prng) {
        self.env.host.power_loss();
        if let Some(catalog) = Catalogs::read(&self.mirror).usable {
            change.apply(&self.mirror, &catalog, self.reference_logs(&catalog.database), rng);
        }
    }
}

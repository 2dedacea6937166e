//! The backup operator's state, and the rules for which backup failures a server fault excuses.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::Prng;
use sierradb_server::tool::{BackupArgs, RestoreArgs, ServerArgs};

use super::archive::Archive;
use super::catalog::{Catalog, Catalogs};
use super::console::Output;
use super::corrupt::Change;
use super::reference::{Corrupt, Reference};
use crate::config::Trouble;
use crate::roles::files::View;
use crate::roles::{Seat, pick};
use crate::violation::{Checked, require};
use crate::workload::stage::now_ms;

/// The state of the backup operator role.
pub(super) struct Operator<'a> {
    pub(super) seat: &'a Seat,
    /// The directory that backups go to.
    pub(super) mirror: View,
    /// A known-good copy of each database's logs, keyed by database id.
    references: BTreeMap<String, Reference>,
    no_reference: Reference,
    /// For each database id, the number of restores and recoveries (`Stage::era`) that had happened when the servers
    /// used that id.
    pub(super) eras: BTreeMap<String, usize>,
    /// The ids of the restored databases.
    pub(super) restored_ids: BTreeSet<String>,
    /// The number of disk operations in the last complete backup and in the last complete restore.
    pub(super) operations: (u64, u64),
    directories: u64,
    /// The archive of the main servers, and the era that it belongs to.
    pub(super) archive: Option<(usize, Archive)>,
}

/// The result of comparing a backup directory with a known-good copy of the logs.
pub(super) struct Survey {
    pub(super) catalogs: Catalogs,
    /// The corrupt segments up to the newest snapshot.
    pub(super) corrupt: Vec<Corrupt>,
    /// All corrupt segments, including data that an unfinished backup copied after the newest snapshot.
    pub(super) all_corrupt: Vec<Corrupt>,
}

/// The state of the servers when a request or a tool started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub(super) era: usize,
    /// The logical time (`Ledger::now`) at which the request or tool started.
    pub(super) tick: u64,
    pub(super) was_calm: bool,
    at_ms: u64,
}

impl Start {
    pub(super) fn now(seat: &Seat) -> Self {
        let tick = seat.stage.world.ledger.borrow().now();
        Self { era: seat.stage.era(), tick, was_calm: seat.is_calm(), at_ms: now_ms() }
    }

    /// Returns whether the servers have had no fault since this `Start` was recorded.
    pub(super) fn has_stayed_calm(&self, seat: &Seat) -> bool {
        let since = seat.fleet().calm_since_ms();
        self.was_calm
            && seat.is_calm()
            && since.is_some_and(|it| it.max(seat.fleet().cut_until_ms(seat.number)) < self.at_ms)
    }

    /// Returns whether injected server faults can explain `error`, received by a request or a backup.
    pub(super) fn explains(&self, seat: &Seat, error: &str) -> bool {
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
        let is_slow = seat.spec().settings.latency_max_ms > 50 || !seat.stage.is_quiet();
        (has_any(&OUTAGES) && !self.has_stayed_calm(seat))
            || (has_any(&is_unreadable) && (has_bad_disks(seat) || self.era != seat.stage.era()))
            || (error.contains("did not stand still") && is_slow)
    }

    /// Returns whether injected server faults can explain a backup's failure.
    pub(super) fn explains_failure(&self, seat: &Seat, output: &Output) -> bool {
        let error = output.err.split_once("error: ").map_or("", |(_, error)| error);
        let code = if error.contains("The server cannot supply") { 2 } else { 3 };
        output.code == Some(code) && self.explains(seat, error)
    }
}

/// Whether the servers may fail to read their logs.
pub(super) fn has_bad_disks(seat: &Seat) -> bool {
    matches!(seat.stage.world.trouble, Trouble::Errors | Trouble::Rot)
}

/// Picks a random cluster member, preferring one that is serving.
pub(super) fn draw_member(seat: &Seat, draw: &mut Prng) -> usize {
    let (fleet, first) = (seat.fleet(), draw.below(60));
    let mut members = (first..first + 5).map(|choice| fleet.member(choice));
    let serving = members.find(|it| fleet.machine(*it).is_serving()).filter(|_| draw.chance(9, 10));
    serving.unwrap_or_else(|| fleet.member(first))
}

impl Survey {
    /// Returns the backup's catalog if the backup has at least one snapshot and no corruption.
    pub(super) fn sound(&self) -> Option<&Catalog> {
        let is_sound = self.all_corrupt.is_empty() && self.catalogs.corrupt.is_empty();
        self.catalogs.finished().filter(|_| is_sound && !self.catalogs.is_spare)
    }
}

impl<'a> Operator<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self {
            seat,
            mirror: View::new(&seat.host, "/backups/0"),
            references: BTreeMap::new(),
            no_reference: Reference::new(0),
            eras: BTreeMap::new(),
            restored_ids: BTreeSet::new(),
            operations: (80, 200),
            directories: 0,
            archive: None,
        }
    }

    /// Returns a view of a new, unused path under `/<parent>`, without creating the directory.
    pub(super) fn new_directory(&mut self, parent: &str) -> View {
        self.directories += 1;
        View::new(&self.seat.host, format!("/{parent}/{}", self.directories))
    }

    /// Deletes the current mirror, and directs later backups to a new directory.
    pub(super) fn replace_mirror(&mut self) {
        self.mirror.remove_files();
        self.mirror = self.new_directory("backups");
    }

    pub(super) fn reference(&self, database: &str) -> &Reference {
        self.references.get(database).unwrap_or(&self.no_reference)
    }

    /// Returns whether `catalog` is known to belong to the servers' current database.
    pub(super) fn is_current(&self, catalog: &Catalog) -> bool {
        self.eras.get(&catalog.database) == Some(&self.seat.stage.era())
    }

    pub(super) fn survey(&self, mirror: &View) -> Survey {
        let catalogs = Catalogs::read(mirror);
        let (mut corrupt, mut all_corrupt) = (Vec::new(), Vec::new());
        if let Some(Catalog { database, logs, ends, .. }) = &catalogs.usable {
            all_corrupt = self.reference(database).corrupt_files(mirror, ends);
            if !all_corrupt.is_empty() {
                corrupt = self.reference(database).corrupt_files(mirror, logs);
            }
        }
        Survey { catalogs, corrupt, all_corrupt }
    }

    /// Adds the frames that are new in the mirror to the reference copy of the logs.
    pub(super) fn extend_reference(&mut self) -> Checked {
        let Some(catalog) = Catalogs::read(&self.mirror).usable else { return Ok(()) };
        let new = || Reference::new(self.seat.stage.world.buckets);
        let reference = self.references.entry(catalog.database.clone()).or_insert_with(new);
        reference.extend(&self.mirror, &catalog)
    }

    /// Records `database` as the id of the servers' current database. Checks that the id changes with each restore or
    /// recovery, and at no other time.
    pub(super) fn identify(&mut self, database: &str) -> Checked {
        let era = self.seat.stage.era();
        let is_consistent = self.eras.iter().all(|(id, it)| (id == database) == (*it == era));
        require(is_consistent, "backup", "database-id", || {
            format!("era {era} has the id {database}, but earlier ids are {:?}", self.eras)
        })?;
        self.eras.insert(database.to_owned(), era);
        Ok(())
    }

    /// Returns the arguments for restoring the current backup into `dir`, without `--accept-hole`.
    pub(super) fn restore_args(&self, dir: &View, until: Option<u64>) -> RestoreArgs {
        let (target, dir) = (self.mirror.dir.clone(), dir.dir.clone());
        RestoreArgs { target, dir, until, accept_hole: false, buckets: None }
    }

    /// Returns the arguments for a backup into `target` from a random cluster member.
    pub(super) fn backup_args(&self, target: &View, draw: &mut Prng) -> BackupArgs {
        let address = self.seat.fleet().machine(draw_member(self.seat, draw)).address();
        let (user, password) = self.seat.stage.login.clone().unzip();
        let server = ServerArgs { server: Some(address), user, password, ..ServerArgs::default() };
        let rate = pick(draw, &[0, 1, 1, 2, 32]);
        BackupArgs { target: target.dir.clone(), rate, keep: None, check: false, server }
    }

    /// Cuts the power to discard unsynced data, then applies `change` to the backup directory.
    pub(super) fn change(&self, change: Change, draw: &mut Prng) {
        self.seat.host.power_loss();
        if let Some(catalog) = Catalogs::read(&self.mirror).usable {
            change.apply(&self.mirror, &catalog, self.reference(&catalog.database), draw);
        }
    }
}

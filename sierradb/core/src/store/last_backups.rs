//! The times up to which backups hold this database, and the advisory file `last_backup` that keeps them across restarts.
//!
//! The time of continuous backups and that of all others are separate, so that one kind cannot hide the failure of the
//! other. Each is a last-writer-wins register, which nodes can merge in any order. Its version, unlike its time, always
//! rises. So forgetting a time wins over earlier reports, and the next report replaces a time from a wrong clock.
//!
//! The file is written after `EBACKUP DONE` or `EBACKUP FORGET` on any node. The file of another database is ignored.
//!
//! # Invariants
//! - A time is never later than the moment at which this process learned of it, whatever the wall clock does afterwards.
//!   A time in the future therefore cannot keep the age of a backup at zero.
//! - Appends never wait for this module, and it writes nothing to a log.

use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sierradb_io::{Io, Mono};
use uuid::Uuid;

use super::engine::Engine;
use super::on_own_thread;
use crate::base::limits::MAX_SMALL_FILE_BYTES;
use crate::base::text_file;

const FILE_NAME: &str = "last_backup";
const FORMAT: &str = "1";

/// The keys of the registers in the file, in the order of [`BackupReports`].
const KEYS: [&str; 2] = ["plain", "followed"];

/// The registers of plain and of continuous backups, each as its version and its time in milliseconds since the Unix
/// epoch. Version 0 means that nothing was ever reported.
pub type BackupReports = [(u64, Option<u64>); 2];

/// How far a backup has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastBackup {
    /// The backup holds all events up to this time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// How long ago that time was.
    pub age: Duration,
}

/// The newest backups that were reported and not forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastBackups {
    /// The newest backup of any kind.
    pub any: Option<LastBackup>,
    /// The newest continuous backup.
    pub followed: Option<LastBackup>,
}

/// The registers of a store.
#[derive(Debug, Default)]
pub(super) struct BackupTracker {
    state: Mutex<TrackerState>,
    /// Held while the file is replaced, and taken before `state`. The value is true if the last attempt failed.
    saving: Arc<tokio::sync::Mutex<bool>>,
}

#[derive(Debug, Default)]
struct TrackerState {
    /// The database id, which is known once the file has been loaded.
    database: Option<Uuid>,
    registers: [Register; 2],
    is_unsaved: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Register {
    version: u64,
    /// The time, and when this process learned of it.
    time: Option<(u64, Mono)>,
}

/// Methods with which a server tracks its backups.
impl Engine {
    /// Loads the saved times, unless they belong to another id than `database`. Nothing is saved before this call.
    pub async fn load_last_backups(&self, database: Uuid) {
        let (io, dir) = (&self.store.io, &self.store.recovery.dir);
        // An unreadable file only means that the times are unknown.
        let bytes = text_file::read(io, dir, FILE_NAME, MAX_SMALL_FILE_BYTES).await.ok().flatten();
        let saved = bytes.and_then(|bytes| decode(&bytes, database)).unwrap_or_default();
        self.merge_backup_reports(saved);
        let is_unsaved = self.backup_reports() != saved;
        {
            let mut state = self.store.backups.state();
            (state.database, state.is_unsaved) = (Some(database), is_unsaved);
        }
        self.save_last_backups().await;
    }

    /// Returns the newest backups.
    pub fn last_backups(&self) -> LastBackups {
        let [(_, plain), (_, followed)] = self.backup_reports();
        let now_ms = self.store.io.clock().wall().0;
        let describe = |time_ms| LastBackup {
            time_ms,
            age: Duration::from_millis(now_ms.saturating_sub(time_ms)),
        };
        LastBackups { any: plain.max(followed).map(describe), followed: followed.map(describe) }
    }

    /// Records that a backup holds all events up to `time_ms`.
    pub fn report_backup(&self, time_ms: u64, is_followed: bool) {
        let (io, mut state) = (&self.store.io, self.store.backups.state());
        let [plain, followed] = &mut state.registers;
        let register = if is_followed { followed } else { plain };
        let time_ms = Some(time_ms.min(io.clock().wall().0));
        // Do not write an older time again, because that would count as a new report of it.
        if time_ms >= register.time_ms(io) {
            register.write(io, time_ms);
            state.is_unsaved = true;
        }
    }

    /// Clears the times until the next report.
    pub fn forget_backups(&self) {
        let mut state = self.store.backups.state();
        state.registers.iter_mut().for_each(|register| register.write(&self.store.io, None));
        state.is_unsaved = true;
    }

    /// Returns the registers, for other nodes to merge.
    pub fn backup_reports(&self) -> BackupReports {
        let registers = self.store.backups.state().registers;
        registers.map(|register| (register.version, register.time_ms(&self.store.io)))
    }

    /// Adopts those of `reports` that are newer than the local registers.
    pub fn merge_backup_reports(&self, reports: BackupReports) {
        let (now, state) = (self.store.io.clock().now(), &mut *self.store.backups.state());
        for (register, (version, time_ms)) in state.registers.iter_mut().zip(reports) {
            if (version, time_ms.is_none()) > (register.version, register.time.is_none()) {
                *register = Register { version, time: time_ms.map(|time_ms| (time_ms, now)) };
                state.is_unsaved = true;
            }
        }
    }

    /// Saves the registers if they have changed. They are durable on return, unless a failure has been logged.
    pub async fn save_last_backups(&self) {
        let store = &self.store;
        // The mutex guard moves to the writing thread, which continues even if this future is dropped.
        let mut has_failed = Arc::clone(&store.backups.saving).lock_owned().await;
        let Some(lock) = store.dir_lock() else { return };
        let database = {
            let mut state = store.backups.state();
            let Some(database) = state.database else { return };
            if !std::mem::take(&mut state.is_unsaved) && !*has_failed {
                return;
            }
            database
        };
        let bytes = text_file::encode(&encode(self.backup_reports(), database));
        let (io, dir) = (store.io.clone(), store.recovery.dir.clone());
        let work = async move {
            let saved = io.replace_file(&dir, FILE_NAME, bytes).await;
            if let (Err(error), false) = (&saved, *has_failed) {
                tracing::warn!(%error, "failed to save the time of the last backup; after a restart, it may be too old or unknown");
            }
            *has_failed = saved.is_err();
            drop((lock, has_failed));
            Ok(())
        };
        // This fails only if the thread is cancelled, because the process is ending.
        on_own_thread(&store.io, work).await.unwrap_or_default();
    }
}

impl BackupTracker {
    /// Waits until no save is in progress.
    pub(super) async fn wait_until_saved(&self) {
        drop(self.saving.lock().await);
    }

    fn state(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Register {
    fn time_ms(self, io: &Io) -> Option<u64> {
        let (time_ms, learned) = self.time?;
        let known_ms = u64::try_from(io.clock().now().since(learned).as_millis());
        Some(time_ms.min(io.clock().wall().0.saturating_sub(known_ms.unwrap_or(u64::MAX))))
    }

    fn write(&mut self, io: &Io, time_ms: Option<u64>) {
        // The wall clock orders this write after those that this node has not heard of yet.
        self.version = self.version.saturating_add(1).max(io.clock().wall().0);
        self.time = time_ms.map(|time_ms| (time_ms, io.clock().now()));
    }
}

fn encode(reports: BackupReports, database: Uuid) -> String {
    let mut text = format!("format = {FORMAT}\ndatabase = {database}\n");
    for (key, (version, time_ms)) in KEYS.into_iter().zip(reports) {
        let time = time_ms.map_or("none".to_owned(), |time_ms| time_ms.to_string());
        writeln!(text, "{key} = {version} {time}").expect("writing to a string cannot fail");
    }
    text
}

fn decode(bytes: &[u8], database: Uuid) -> Option<BackupReports> {
    let fields = text_file::decode(bytes).ok()?;
    if *fields.get("format")? != FORMAT || fields.get("database")?.parse() != Ok(database) {
        return None;
    }
    let [plain, followed] = KEYS.map(|key| {
        let (version, time) = fields.get(key)?.split_once(' ')?;
        let time_ms = if time == "none" { None } else { Some(time.parse().ok()?) };
        Some((version.parse().ok()?, time_ms))
    });
    Some([plain?, followed?])
}

#[cfg(test)]
mod tests {
    use sierradb_io::sim::run;

    use super::*;
    use crate::base::options::DatabaseOptions;

    const ID: Uuid = Uuid::from_u128(7);
    const HOUR: Duration = Duration::from_secs(3_600);

    async fn open(io: &Io, dir: &str) -> Engine {
        let options = DatabaseOptions {
            bucket_count: 1,
            segment_size_bytes: 128 << 10,
            min_free_bytes: 0,
            ..DatabaseOptions::default()
        };
        let database = Engine::open_with(io.clone(), dir.as_ref(), options).await.unwrap();
        database.load_last_backups(ID).await;
        database
    }

    fn age_hours(database: &Engine) -> Option<u64> {
        database.last_backups().any.map(|it| (it.age.as_secs() + 60) / 3_600)
    }

    #[test]
    fn the_file_round_trips_and_is_ignored_if_it_is_corrupt_or_of_another_database() {
        let reports = [(3, None), (u64::MAX, Some(9))];
        let bytes = text_file::encode(&encode(reports, ID));
        assert_eq!(decode(&bytes, ID), Some(reports));
        assert_eq!(decode(&bytes, Uuid::from_u128(8)), None);
        assert!((0..bytes.len()).all(|len| decode(&bytes[..len], ID).is_none()));
    }

    #[test]
    fn a_time_from_a_clock_that_is_ahead_ages_across_restarts_and_can_be_replaced() {
        run(0, |host| async move {
            let (io, future) = (host.boot(), [(u64::MAX / 2, Some(u64::MAX / 2)), (0, None)]);
            let database = open(&io, "/a").await;
            database.merge_backup_reports(future);
            database.save_last_backups().await;
            io.sleep(HOUR).await;
            database.merge_backup_reports(future);
            assert_eq!(age_hours(&database), Some(1));
            database.close().await;

            let database = open(&io, "/a").await;
            assert_eq!(age_hours(&database), Some(1));
            database.report_backup(io.clock().wall().0, false);
            database.merge_backup_reports(future);
            assert_eq!(age_hours(&database), Some(0));
            database.forget_backups();
            database.merge_backup_reports(future);
            assert_eq!(age_hours(&database), None);
            database.close().await;
        });
    }
}

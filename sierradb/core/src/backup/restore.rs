//! A data directory from a mirror. Until it is whole, its manifest keeps everybody out.

use std::path::Path;

use sierradb_io::{Io, mutant};

use super::catalog::Catalog;
use super::copy::{Copied, Copier, OnProgress, Pace};
use super::error::BackupError;
use super::fork::Fork;
use super::mirror::{Mirror, damage, require_empty, take};
use super::origin::Moment;
use crate::bucket::state_file::{STATE_NAME, Slots, State};
use crate::data_dir::bucket_dir;
use crate::database::Database;
use crate::error::OpenError;
use crate::limits::RESTORE_SEALS;
use crate::manifest::{MANIFEST_NAME, Manifest};
use crate::options::{DatabaseOptions, Preallocate};
use crate::replica::Membership;
use crate::stats::BucketStats;

/// Makes `dir`, which is empty or missing, the data directory of one server with the newest moment of the mirror in `from`
/// that is not after `until_ms`. Returns that moment. Durable on return.
///
/// # Errors
/// [`BackupError`]; it can be repeated, and no part of a copy is ever opened as a database.
pub async fn restore(
    io: &Io,
    from: &Path,
    dir: &Path,
    until_ms: Option<u64>,
    on_progress: OnProgress<'_>,
) -> Result<Moment, BackupError> {
    let mut mirror = Mirror::open(io, from).await?;
    let first_ms = mirror.catalog.moments().next().map_or(0, |first| first.time_ms);
    let moment =
        mirror.catalog.moments().rfind(|it| until_ms.is_none_or(|until| it.time_ms <= until));
    let moment = moment.ok_or(BackupError::TooEarly { first_ms })?;
    require_free(io, dir).await?;
    let lock = take(io, dir).await?;
    require_free(io, dir).await?; // whoever had the lock may have filled it
    let mut manifest = Manifest::create(io, &moment.sizes());
    if mutant!(io, history_kept) {
        manifest.incarnation = moment.database;
    }
    match mutant!(io, manifest_before_logs) {
        true => manifest.store(io, dir).await?,
        false => Manifest::begin_restore(io, dir).await?,
    }
    let mut logs = Catalog::new(&moment).logs;
    let mut copier = Copier::new(io, Some(dir), Pace::default(), on_progress);
    copier.copy(&mut mirror, &mut logs, &moment).await.map_err(|error| damage(from, error))?;
    for log in &logs {
        store_state(io, dir, (log, &manifest)).await?;
    }
    let next = |partition| copier.next_sequences.get(&partition).copied().unwrap_or(0);
    let next_sequences = (0..moment.partition_count).map(next).collect();
    Fork { parent: moment.database, next_sequences }.store(io, dir).await?;
    manifest.store(io, dir).await?;
    drop(lock);
    build_indexes(io, dir, &moment).await?;
    Ok(moment)
}

/// A start does that, and better now than while clients wait. It leaves the newest full segments to the background.
async fn build_indexes(io: &Io, dir: &Path, moment: &Moment) -> Result<(), OpenError> {
    let options =
        DatabaseOptions { preallocate: Preallocate::Reserve, min_free_bytes: 0, ..moment.sizes() };
    let database = Database::open_with(io.clone(), dir, options).await?;
    let is_at_work = |it: &BucketStats| it.refusing.is_none() && it.segments > it.sealed + 1;
    let sealed = async {
        while database.stats().buckets.iter().any(is_at_work) {
            io.sleep(RESTORE_SEALS.0).await;
        }
    };
    io.timeout(RESTORE_SEALS.1, sealed).await;
    database.close().await;
    Ok(())
}

/// Refuses a directory unless it is empty, or an interrupted restore has left it.
async fn require_free(io: &Io, dir: &Path) -> Result<(), BackupError> {
    match Manifest::load(io, dir).await {
        Err(OpenError::Restoring { .. }) => Ok(()),
        Ok(_) | Err(_) => require_empty(io, dir, MANIFEST_NAME).await,
    }
}

/// All of the log is committed, and its only replica has given no vote. Changes of the old cluster are passed over.
async fn store_state(
    io: &Io,
    dir: &Path,
    (log, manifest): (&Copied, &Manifest),
) -> Result<(), BackupError> {
    let (bucket_id, end) = (log.place().bucket_id, log.segment.end());
    let (dir, last) = (bucket_dir(dir, bucket_id), end.next_index - 1);
    let state = State {
        term: end.last_term,
        durable_commit: last,
        members: Membership { index: last, ..Membership::first(vec![1]) },
        ..State::solo(bucket_id + 1, manifest.incarnation)
    };
    if io.disk().list(&dir).await?.iter().any(|entry| entry.name == STATE_NAME) {
        io.disk().remove(&dir.join(STATE_NAME)).await?;
    }
    Slots::open(io, &dir, state).await?.promise(|_| {}).await?;
    Ok(io.disk().sync_dir(&dir).await?)
}

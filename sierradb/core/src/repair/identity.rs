//! Gives a data directory a new database id.

use std::path::Path;

use sierradb_io::Io;
use uuid::Uuid;

use super::error::{RepairError, lock};
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::directory::state_file::{LoadedState, StateFile};
use crate::segment::tolerant_read::OnUnreadable;

/// Durably gives the database in `dir` a new [id](crate::Database::identity) and returns that id. Use it when the
/// database may reuse sequences that clients have already seen. It may then also lack pointers.
///
/// # Errors
/// Fails with a [`RepairError`]. The call can be retried.
pub async fn renew_identity(io: &Io, dir: &Path) -> Result<Uuid, RepairError> {
    let _lock = lock(io, dir).await?;
    Manifest::mark_lost_pointers(io, dir).await?;
    let old = Manifest::load(io, dir).await?;
    let old = old.ok_or_else(|| RepairError::NoDatabase { dir: dir.to_owned() })?;
    let Manifest { database_uuid, incarnation, .. } = Manifest::create(io, &old.to_options());
    // Update the buckets' state files too, because a rebuilt manifest reads the id from them.
    for bucket_id in 0..old.bucket_count {
        let bucket = bucket_dir(dir, bucket_id);
        if let LoadedState::State(state) =
            StateFile::read(io, &bucket, OnUnreadable::Corrupt).await?
        {
            let mut slots = StateFile::reopen(io, &bucket, state).await?;
            slots.save_both_slots(|state| state.incarnation = incarnation).await?;
        }
    }
    Manifest { database_uuid, incarnation, ..old }.store(io, dir).await?;
    Ok(incarnation)
}

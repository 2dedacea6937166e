//! Clears the request log after an erasure, because the log's payload hashes could confirm a guess of the erased
//! content.
//!
//! The file `debug/erased.json` stores each bucket's count of erased events at the last purge. By comparing counts, a
//! node notices erasures that happened while it was down, without having to purge at every restart. If that file is
//! missing or corrupt, the only effect is an extra purge. Files left over from a request log that is now disabled are
//! deleted too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use sierradb_io::{DiskError, Io};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::ring;
use crate::base::compute::on_own_thread;
use crate::base::debug::op_log::{OPS_LOG_NAME, OpLog};

const FILE_NAME: &str = "erased.json";

/// The number of erased events, by bucket.
type ErasedCounts = BTreeMap<u16, u64>;

/// Purges the request log of a server. Disk I/O runs on a dedicated thread, which holds the lock until it finishes,
/// even if the caller is cancelled.
#[derive(Clone)]
pub(crate) struct OpLogPurger(Arc<Mutex<PurgeState>>);

struct PurgeState {
    io: Io,
    dir: PathBuf,
    log: Option<Arc<OpLog>>,
    is_loaded: bool,
    has_files: bool,
    purged: ErasedCounts,
    /// The buckets whose count in `purged` has matched their actual count of erased events at some time since startup.
    /// For these buckets, only a higher count triggers a purge. For all others, a lower count does too, because an
    /// offline repair may have reduced it.
    current: BTreeSet<u16>,
    is_failing: bool,
}

impl OpLogPurger {
    /// Creates the purger. `dir` is the `debug/` directory, which contains the request log.
    pub(super) fn new(io: &Io, dir: PathBuf, log: Option<Arc<OpLog>>) -> Self {
        let (io, purged) = (io.clone(), ErasedCounts::new());
        let state = PurgeState {
            io,
            dir,
            log,
            is_loaded: false,
            has_files: true,
            purged,
            current: BTreeSet::new(),
            is_failing: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Whether request log files may exist. Once false, it stays false until the server restarts.
    pub(crate) async fn has_log(&self) -> bool {
        self.lock_and_load().await.is_none_or(|state| state.has_files)
    }

    /// Purges the request log if `erased`, the count of erased events per bucket, shows erasures since the last purge.
    /// Returns false if the purge fails.
    pub(crate) async fn purge_if_erased(&self, mut erased: ErasedCounts) -> bool {
        let Some(mut state) = self.lock_and_load().await else { return false };
        erased.retain(|bucket_id, count| state.has_new_erasures(*bucket_id, *count));
        if !state.has_files || erased.is_empty() {
            return true;
        }
        let io = state.io.clone();
        let purge = async move {
            let purged = state.purge(erased).await;
            if let (Err(error), false) = (&purged, state.is_failing) {
                tracing::warn!(target: "sierradb_server::debug::purge", %error, "failed to delete the request log in debug/ after an erasure, so this node stays pending; check the disk");
            }
            state.is_failing = purged.is_err();
            purged.is_ok()
        };
        on_own_thread(&io, "purge", purge).await == Some(true)
    }

    async fn lock_and_load(&self) -> Option<OwnedMutexGuard<PurgeState>> {
        let mut state = Arc::clone(&self.0).lock_owned().await;
        if state.is_loaded {
            return Some(state);
        }
        let io = state.io.clone();
        let load = async move {
            let text = ring::read_file(&state.io, &state.dir.join(FILE_NAME)).await;
            state.purged = serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
            state.has_files =
                state.log.is_some() || ring::may_exist(&state.io, &state.dir, OPS_LOG_NAME).await;
            state.is_loaded = true;
            state
        };
        on_own_thread(&io, "purge", load).await
    }
}

impl PurgeState {
    fn has_new_erasures(&mut self, bucket_id: u16, count: u64) -> bool {
        let purged = self.purged.get(&bucket_id).copied().unwrap_or(0);
        if count == purged {
            self.current.insert(bucket_id);
        }
        count > purged || !self.current.contains(&bucket_id)
    }

    async fn purge(&mut self, erased: ErasedCounts) -> Result<(), DiskError> {
        match &self.log {
            Some(log) => log.clear(&self.io).await?,
            None => ring::remove(&self.io, &self.dir, OPS_LOG_NAME).await?,
        }
        self.has_files = self.log.is_some();
        self.current.extend(erased.keys());
        self.purged.extend(erased);
        let text = serde_json::json!(self.purged).to_string();
        if let Err(error) = self.io.replace_file(&self.dir, FILE_NAME, text.into()).await {
            tracing::debug!(target: "sierradb_server::debug::purge", %error, "failed to record a purge of the request log; the next startup repeats it");
        }
        Ok(())
    }
}

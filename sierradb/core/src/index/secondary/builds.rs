//! Pauses secondary index builds for a segment while its events are being redacted.
//!
//! Otherwise a build could read a tag before its redaction, and store the tag's hash afterwards.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::Shutdown;
use tokio::sync::Notify;

use crate::index::file::run::Span;

/// The work in progress on the secondary indexes of one bucket.
#[derive(Debug, Default)]
pub(crate) struct BuildRegistry {
    /// The running index builds and the active pauses that block builds, keyed by `BuildGuard::key`. Each entry has a
    /// segment range. The cancellation token is `Some` for a build and `None` for a pause.
    claims: Mutex<BTreeMap<u64, (Span, Option<Shutdown>)>>,
    ended: Notify,
}

/// A guard that registers a secondary index build, or a pause of such builds, until it is dropped.
pub(crate) struct BuildGuard<'a> {
    builds: &'a BuildRegistry,
    key: u64,
    wake: Option<&'a Notify>,
}

impl BuildRegistry {
    fn claims(&self) -> MutexGuard<'_, BTreeMap<u64, (Span, Option<Shutdown>)>> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers an index build for `span`. Returns `None` if builds are paused for one of its segments. If such a
    /// pause starts later, it triggers `cancel` to stop the build.
    pub(crate) fn begin(&self, span: Span, cancel: &Shutdown) -> Option<BuildGuard<'_>> {
        let mut claims = self.claims();
        let is_paused =
            claims.values().any(|(paused, cancel)| cancel.is_none() && covers(span, paused.first));
        (!is_paused).then(|| BuildGuard {
            builds: self,
            key: insert_claim(&mut claims, (span, Some(cancel.clone()))),
            wake: None,
        })
    }

    /// Cancels the index builds that cover `segment`, waits for them to stop, and blocks new builds until the returned
    /// guard is dropped. Dropping the guard notifies `wake`.
    pub(super) async fn pause<'a>(&'a self, segment: u64, wake: &'a Notify) -> BuildGuard<'a> {
        let key = insert_claim(&mut self.claims(), (Span::single(segment), None));
        let pause = BuildGuard { builds: self, key, wake: Some(wake) };
        loop {
            let ended = self.ended.notified();
            let running: Vec<_> = self
                .claims()
                .values()
                .filter(|it| covers(it.0, segment))
                .filter_map(|it| it.1.clone())
                .collect();
            if running.is_empty() {
                return pause;
            }
            running.iter().for_each(Shutdown::cancel);
            ended.await;
        }
    }
}

pub(super) fn covers(span: Span, segment: u64) -> bool {
    (span.first..=span.last).contains(&segment)
}

fn insert_claim<T>(claims: &mut BTreeMap<u64, T>, claim: T) -> u64 {
    let key = claims.last_key_value().map_or(0, |(last, _)| last + 1);
    claims.insert(key, claim);
    key
}

impl Drop for BuildGuard<'_> {
    fn drop(&mut self) {
        self.builds.claims().remove(&self.key);
        self.builds.ended.notify_waiters();
        self.wake.into_iter().for_each(Notify::notify_waiters);
    }
}

//! The set of buckets that are open in a store. In a cluster, buckets are opened and closed at runtime as replicas
//! move.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use sierradb_io::Shutdown;

use super::state::Bucket;
use crate::directory::log_space::LogSpace;

/// An open bucket and its files. Every task that writes those files keeps an `Arc<OpenBucket>`, so all writes have
/// ended once the last `Arc` is dropped.
#[derive(Debug)]
pub(crate) struct OpenBucket {
    pub(crate) bucket: Arc<Bucket>,
    pub(crate) dir: PathBuf,
    pub(crate) space: Arc<LogSpace>,
    /// Cancelled when the store stops or closes this bucket, so that long-running work ends early.
    pub(crate) stop: Shutdown,
    /// Whether the bucket's directory has been scanned for existing merged index files.
    pub(crate) has_adopted_runs: AtomicBool,
    /// Cancelled when this `OpenBucket` is dropped, which means that no task uses its files any more.
    pub(crate) released: Shutdown,
}

impl Drop for OpenBucket {
    fn drop(&mut self) {
        self.released.cancel();
    }
}

#[derive(Debug, Default)]
pub(crate) struct OpenBuckets {
    open: RwLock<Vec<Arc<OpenBucket>>>,
}

impl OpenBuckets {
    fn read(&self) -> RwLockReadGuard<'_, Vec<Arc<OpenBucket>>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn len(&self) -> usize {
        self.read().len()
    }

    pub(crate) fn get(&self, id: u16) -> Option<Arc<Bucket>> {
        let open = self.read();
        let at = open.binary_search_by_key(&id, |it| it.bucket.id).ok()?;
        open.get(at).map(|it| Arc::clone(&it.bucket))
    }

    /// Iterates lazily over the open buckets. Only the current bucket is referenced, so slow work on it does not
    /// prevent other buckets from closing.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<OpenBucket>> {
        let mut last = None;
        std::iter::from_fn(move || {
            let open = self.read();
            let next = open.get(open.partition_point(|it| Some(it.bucket.id) <= last))?;
            last = Some(next.bucket.id);
            Some(Arc::clone(next))
        })
    }

    /// Adds a bucket.
    ///
    /// # Panics
    /// Panics if a bucket with the same id is already open.
    pub(crate) fn insert(&self, bucket: Arc<OpenBucket>) {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let found = open.binary_search_by_key(&bucket.bucket.id, |it| it.bucket.id);
        open.insert(found.expect_err("a bucket is open once"), bucket);
    }

    pub(crate) fn remove(&self, id: u16) -> Option<Arc<OpenBucket>> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let at = open.binary_search_by_key(&id, |it| it.bucket.id).ok()?;
        Some(open.remove(at))
    }
}

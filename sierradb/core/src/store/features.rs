//! Enables [features](crate::base::features) in the manifest, and restores them from the notes at startup.

use std::sync::Arc;

use sierradb_protocol::PartitionId;

use super::database::Database;
use super::{Store, on_own_thread};
use crate::base::error::{OpenError, ReadError};
use crate::base::event::{EventRecord, ReadRange};
use crate::base::features::{Feature, Features};
use crate::base::note::{self, NoteStream};
use crate::bucket::running::Bucket;
use crate::directory::manifest::Manifest;

impl Store {
    /// The partition for the notes of a bucket, unless the database has too many partitions for that.
    pub(crate) fn hidden_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        let Manifest { partition_count, bucket_count, .. } = self.settings;
        note::count_with_hidden(partition_count, bucket_count)?;
        note::partition_of(bucket_id, partition_count)
    }

    /// The hidden partition of a bucket, if it has notes.
    pub(super) fn used_hidden_partition(&self, bucket: &Bucket) -> Option<PartitionId> {
        self.hidden_partition(bucket.id).filter(|hidden| self.feed.watermark(*hidden) > 0)
    }

    fn has_notes(&self) -> bool {
        self.buckets().iter().any(|it| self.used_hidden_partition(it).is_some())
    }

    /// Adds the features that the notes need to the manifest. A restored or rebuilt manifest lacks them.
    ///
    /// # Errors
    /// [`OpenError::Format`] if the notes name a feature that this release does not have.
    pub(super) async fn recover_features(self: &Arc<Self>) -> Result<(), OpenError> {
        if !self.has_notes() {
            return Ok(());
        }
        let database = Database::of(Arc::clone(self)).with_notes();
        let notes = database.local_feature_notes().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read which features are enabled; using those in the manifest");
            Vec::new()
        });
        let features = note::enabled_by(&notes).map_err(|name| OpenError::Format {
            dir: self.recovery.dir.clone(),
            needs: format!("1.0 with '{name}'"),
        })?;
        if let Err(error) = database.require_features(features.union(Feature::Notes.into())).await {
            tracing::warn!(%error, "failed to add the enabled features to the manifest; do not downgrade this node. Check the disk, then restart");
        }
        Ok(())
    }
}

#[doc(hidden)]
impl Database {
    /// Returns a handle that can also read the hidden partitions.
    #[must_use]
    pub fn with_notes(&self) -> Self {
        Self { sees_notes: true, ..self.clone() }
    }

    /// The partition for the notes of a bucket, unless the database has too many partitions for that.
    pub fn hidden_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        self.store.hidden_partition(bucket_id)
    }

    /// The features that the manifest requires.
    pub fn features(&self) -> Features {
        self.store.feed.features()
    }

    /// Adds `features` to the manifest, so that older releases refuse the directory. This is durable on return.
    ///
    /// # Errors
    /// [`OpenError`] if the manifest cannot be written.
    pub async fn require_features(&self, features: Features) -> Result<(), OpenError> {
        let store = &self.store;
        if self.features().union(features) == self.features() {
            return Ok(());
        }
        // The turn moves to the writing thread, which goes on even if this future is dropped.
        let turn = Arc::clone(&store.manifest_turn).lock_owned().await;
        let requires = self.features().union(features);
        if requires == self.features() {
            return Ok(());
        }
        let lock = store.dir_lock().ok_or(OpenError::Interrupted)?;
        let manifest = Manifest { requires, ..store.settings.clone() };
        let (io, dir, feed) = (store.io.clone(), store.recovery.dir.clone(), store.feed.clone());
        let work = async move {
            manifest.store(&io, &dir).await?;
            feed.add_features(requires);
            tracing::info!(
                "enabled the features: {requires}; older releases can no longer open this data directory"
            );
            drop((turn, lock));
            Ok(())
        };
        on_own_thread(&store.io, work).await
    }

    /// The features that the notes need, even if a disk error has kept the startup from adding them to the manifest.
    pub(crate) async fn needed_features(&self) -> Result<Features, ReadError> {
        if !self.store.has_notes() {
            return Ok(Features::default());
        }
        let notes = self.with_notes().local_feature_notes().await?;
        // Notes can name only features of this release, or the startup would have failed.
        Ok(note::enabled_by(&notes).unwrap_or_default().union(Feature::Notes.into()))
    }

    /// The stream [`NoteStream::Features`], as far as this node has it.
    async fn local_feature_notes(&self) -> Result<Vec<EventRecord>, ReadError> {
        let bucket = self.store.bucket(PartitionId::new(0));
        let Some(hidden) = bucket.and_then(|it| self.store.used_hidden_partition(&it)) else {
            return Ok(Vec::new());
        };
        let all = ReadRange::from(0, usize::MAX);
        Ok(self.read_stream(hidden, &NoteStream::Features.id(), all).await?.events)
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::sim::run;

    use super::*;
    use crate::base::options::DatabaseOptions;

    #[test]
    fn statistics_do_not_count_notes() {
        run(1, |host| async move {
            let io = host.boot();
            let options = DatabaseOptions {
                partition_count: 1,
                bucket_count: 1,
                segment_size_bytes: 128 << 10,
                min_free_bytes: 0,
                ..DatabaseOptions::default()
            };
            let database =
                Database::open_with(io.clone(), "/data".as_ref(), options).await.unwrap();
            database.require_features(Feature::Notes.into()).await.unwrap();
            database.append_events(note::tick(&io, 0)).await.unwrap();
            let stats = &database.stats().buckets[0];
            assert_eq!((stats.events, stats.streams, stats.live_events), (0, 0, 0));
        });
    }
}

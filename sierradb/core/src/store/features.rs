//! Enables [features](crate::base::features) in the manifest, and restores them at startup from notes (internal log
//! records).
//!
//! A key rule other than the default is such a feature. It is written with a database's first manifest, so a crash cannot
//! leave the new database without its key rule.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::{DiskErrorKind, Io};
use sierradb_protocol::{ExpectedVersion, KeyRule, PartitionId};

use super::database::Database;
use super::engine::Engine;
use super::folders::{create_dirs, lock};
use super::{Store, on_own_thread};
use crate::base::error::{AppendError, OpenError, ReadError};
use crate::base::event::{Direction, EventRecord, ReadRange};
use crate::base::features::{Feature, Features};
use crate::base::limits::MAX_MANIFEST_BYTES;
use crate::base::note::{self, NoteStream};
use crate::base::options::DatabaseOptions;
use crate::bucket::state::Bucket;
use crate::directory::data_dir::{BUCKETS_NAME, STAGING_NAME, is_system_entry};
use crate::directory::log_ends::{self, list_dir};
use crate::directory::manifest::Manifest;

impl Store {
    /// Returns the hidden partition that stores a bucket's notes (internal log records). Returns `None` if the database
    /// has so many partitions that no ids remain for hidden ones.
    pub(crate) fn hidden_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        let Manifest { partition_count, bucket_count, .. } = self.settings;
        note::count_with_hidden(partition_count, bucket_count)?;
        note::partition_of(bucket_id, partition_count)
    }

    /// Returns the bucket's hidden partition if it contains at least one note (internal log record).
    pub(super) fn used_hidden_partition(&self, bucket: &Bucket) -> Option<PartitionId> {
        self.hidden_partition(bucket.id).filter(|hidden| self.feed.watermark(*hidden) > 0)
    }

    fn has_notes(&self) -> bool {
        self.buckets().iter().any(|it| self.used_hidden_partition(it).is_some())
    }

    /// Adds to the manifest the features that the log records as enabled. A restored or rebuilt manifest lacks them.
    ///
    /// # Errors
    /// [`OpenError::Format`] if the log enables a feature that this release does not support.
    pub(super) async fn recover_features(self: &Arc<Self>) -> Result<(), OpenError> {
        let database = Engine::from_store(Arc::clone(self)).with_notes();
        // The empty directory of a single server may be about to join a cluster with older streams.
        if !self.is_standalone()
            && !database.features().contains(Feature::Pointers)
            && self.stats().buckets.iter().all(|it| it.events == 0)
        {
            database.change_features(|it| it.without(Feature::UniqueIds)).await?;
        }
        if !self.has_notes() {
            return Ok(());
        }
        let notes = database.local_feature_notes().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read which features are enabled; using those in the manifest");
            Vec::new()
        });
        let features = note::enabled_by(&notes).map_err(|name| OpenError::Format {
            dir: self.recovery.dir.clone(),
            needs: format!("1.0 with '{name}'"),
        })?;
        if let Err(error) = database.require_features(features.union(Feature::Notes.into())).await {
            // Fail if the key rule could not be added to the manifest, because the database would report the wrong key
            // rule.
            if ![KeyRule::WholeName, database.key_rule()].contains(&features.key_rule()) {
                return Err(error);
            }
            tracing::warn!(%error, "failed to add the enabled features to the manifest; do not downgrade this node. Check the disk, then restart");
        }
        Ok(())
    }
}

/// Whether `dir` holds no database, and no remains of a database, a backup or a restore.
async fn is_unused(io: &Io, dir: &Path) -> Result<bool, OpenError> {
    if Manifest::load(io, dir).await?.is_some()
        || log_ends::has_records(io, dir).await?
        || list_dir(io, dir).await?.iter().any(|entry| entry.name == STAGING_NAME)
    {
        return Ok(false);
    }
    let buckets = list_dir(io, &dir.join(BUCKETS_NAME)).await?;
    Ok(buckets.iter().all(|entry| is_system_entry(&entry.name)))
}

impl Database {
    /// Returns the rule by which a server derives the default partition key of a stream. The rule is fixed when the
    /// database is created.
    pub fn key_rule(&self) -> KeyRule {
        self.store.feed.features().key_rule()
    }
}

impl Engine {
    /// Creates a database with the key rule `rule` in `dir`, without opening it. This changes nothing if `dir` has been used
    /// before. It is durable on return. The default rule needs no record, so it creates nothing.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn create_with_key_rule(
        io: &Io,
        dir: &Path,
        options: DatabaseOptions,
        rule: KeyRule,
    ) -> Result<(), OpenError> {
        let Some(feature) = Feature::of_key_rule(rule) else { return Ok(()) };
        options.validate()?;
        let (world, dir) = (io.clone(), dir.to_owned());
        let work = async move {
            create_dirs(&world, &dir).await?;
            let _lock = lock(&world, &dir).await?;
            if is_unused(&world, &dir).await? {
                // Write only the manifest. The bucket directories are created when the database is first opened.
                let requires = feature.into();
                Manifest { requires, ..Manifest::create(&world, &options) }
                    .store(&world, &dir)
                    .await?;
            }
            Ok(())
        };
        on_own_thread(io, work).await
    }

    /// Returns the key rule and the partition count in the manifest of `dir`, or `None` if there is no manifest.
    ///
    /// # Errors
    /// [`OpenError`] if the manifest cannot be read.
    pub async fn stored_key_rule(io: &Io, dir: &Path) -> Result<Option<(KeyRule, u16)>, OpenError> {
        let (world, dir) = (io.clone(), dir.to_owned());
        let manifest = on_own_thread(io, async move { Manifest::load(&world, &dir).await }).await?;
        Ok(manifest.map(|it| (it.requires.key_rule(), it.partition_count)))
    }

    /// Records the partition key rule of this single-node database in its log. Does nothing if it uses the default
    /// rule or the record exists. Restores and manifest rebuilds recover the rule from this record.
    ///
    /// # Errors
    /// [`AppendError`] if bucket 0 cannot be read or written.
    pub async fn record_key_rule(&self) -> Result<(), AppendError> {
        let Some(feature) = Feature::of_key_rule(self.key_rule()) else { return Ok(()) };
        self.record_feature(feature).await
    }

    /// Appends a log record that marks `feature` as enabled, unless the log already has one. This is for a single-node
    /// database whose manifest requires the feature.
    ///
    /// # Errors
    /// [`AppendError`] if bucket 0 cannot be read or written.
    pub async fn record_feature(&self, feature: Feature) -> Result<(), AppendError> {
        if self.is_recorded(feature).await? {
            return Ok(());
        }
        let _turn = self.store.feature_lock.lock().await;
        if !self.is_recorded(feature).await? {
            let note = note::enabled(&self.store.io, feature, ExpectedVersion::Any);
            self.begin_append(note).await?;
        }
        Ok(())
    }

    async fn is_recorded(&self, feature: Feature) -> Result<bool, AppendError> {
        // A corrupt log record must not disable a feature, so treat the record as missing and append it again.
        let is_noted = match self.needed_features().await {
            Ok(noted) => noted.contains(feature),
            Err(ReadError::Damaged { .. }) => false,
            Err(error) => return Err(AppendError::Read(error)),
        };
        Ok(is_noted || self.is_recorded_after_hole(feature).await)
    }

    /// Returns whether a readable log record after the last corrupt feature record enables `feature`.
    async fn is_recorded_after_hole(&self, feature: Feature) -> bool {
        let Some(hidden) = self.hidden_partition(0) else { return false };
        let range = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, usize::MAX) };
        let notes = self.with_notes().read_stream(hidden, &NoteStream::Features.id(), range).await;
        notes.is_ok_and(|it| note::enabled_by(&it.events).is_ok_and(|it| it.contains(feature)))
    }

    /// Returns a handle that can also read the hidden partitions, which store notes (internal log records).
    #[must_use]
    pub fn with_notes(&self) -> Self {
        Self(Database { sees_notes: true, ..self.0.clone() })
    }

    /// Returns the hidden partition that stores a bucket's notes (internal log records). Returns `None` if the database
    /// has so many partitions that no ids remain for hidden ones.
    pub fn hidden_partition(&self, bucket_id: u16) -> Option<PartitionId> {
        self.store.hidden_partition(bucket_id)
    }

    /// Has sealed segments compressed once their last append is `age` old and [`Feature::Compression`] is enabled.
    pub fn compress_after(&self, age: Duration) {
        let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        self.store.compress_after_ns.store(age_ns, Ordering::Relaxed);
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
        self.change_features(|old| old.union(features)).await
    }

    /// Records in the manifest that a [`Backfill`](crate::internal::Backfill) has finished. This is durable on return.
    ///
    /// # Errors
    /// [`OpenError`] if the manifest cannot be written.
    pub async fn record_all_pointers(&self) -> Result<(), OpenError> {
        self.change_features(|old| {
            old.without(Feature::LostPointers).union(Feature::UniqueIds.into())
        })
        .await
    }

    /// Returns the error of an append for which the manifest could not be written.
    pub(crate) fn manifest_error(&self, error: &OpenError) -> AppendError {
        match error {
            OpenError::Interrupted => AppendError::Closing,
            OpenError::Disk(error) if error.kind == DiskErrorKind::NoSpace => {
                let free_bytes = self.store.reserve.free_bytes();
                AppendError::DiskFull {
                    free_bytes,
                    needed_bytes: free_bytes + MAX_MANIFEST_BYTES as u64,
                }
            }
            error => {
                let cause = format!("failed to write the manifest: {error}");
                AppendError::ReadOnly { bucket_id: 0, cause }
            }
        }
    }

    async fn change_features(
        &self,
        change: impl Fn(Features) -> Features,
    ) -> Result<(), OpenError> {
        let store = &self.store;
        if change(self.features()) == self.features() {
            return Ok(());
        }
        // The mutex guard moves to the writing thread, which continues even if this future is dropped.
        let turn = Arc::clone(&store.manifest_lock).lock_owned().await;
        let (old, requires) = (self.features(), change(self.features()));
        if requires == old {
            return Ok(());
        }
        let lock = store.dir_lock().ok_or(OpenError::Interrupted)?;
        let manifest = Manifest { requires, ..store.settings.clone() };
        let (io, dir, feed) = (store.io.clone(), store.recovery.dir.clone(), store.feed.clone());
        let work = async move {
            manifest.store(&io, &dir).await?;
            feed.set_features(requires);
            if old.union(requires) != old {
                tracing::info!(
                    "enabled the features: {requires}; older releases can no longer open this data directory"
                );
            }
            drop((turn, lock));
            Ok(())
        };
        on_own_thread(&store.io, work).await
    }

    /// Returns the features that the log records as enabled, even if a disk error kept startup from adding them to the
    /// manifest.
    pub(crate) async fn needed_features(&self) -> Result<Features, ReadError> {
        if !self.store.has_notes() {
            return Ok(Features::default());
        }
        let notes = self.with_notes().local_feature_notes().await?;
        // `enabled_by` cannot fail here, because startup rejects a log that enables unknown features.
        Ok(note::enabled_by(&notes).unwrap_or_default().union(Feature::Notes.into()))
    }

    /// Returns this node's records in the internal stream [`NoteStream::Features`], which lists the enabled features.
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
    use crate::directory::manifest::MANIFEST_NAME;
    use crate::repair::{find_manifest, rebuild_manifest};

    fn options() -> DatabaseOptions {
        DatabaseOptions {
            partition_count: 1,
            bucket_count: 1,
            segment_size_bytes: 128 << 10,
            min_free_bytes: 0,
            ..DatabaseOptions::default()
        }
    }

    #[test]
    fn create_with_key_rule_does_not_change_an_existing_database() {
        run(1, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            Engine::open_with(io.clone(), dir, options()).await.unwrap().close().await;
            Engine::create_with_key_rule(&io, dir, options(), KeyRule::Braces).await.unwrap();
            let database = Engine::open_with(io.clone(), dir, options()).await.unwrap();
            assert_eq!(database.key_rule(), KeyRule::WholeName);
        });
    }

    #[test]
    fn partition_key_rule_is_logged_once_and_survives_a_manifest_rebuild() {
        run(1, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/data"));
            Engine::create_with_key_rule(&io, dir, options(), KeyRule::Braces).await.unwrap();
            for _ in 0..2 {
                let database = Engine::open_with(io.clone(), dir, options()).await.unwrap();
                database.record_key_rule().await.unwrap();
                assert_eq!(database.with_notes().local_feature_notes().await.unwrap().len(), 1);
                database.close().await;
            }
            io.disk().remove(&dir.join(MANIFEST_NAME)).await.unwrap();
            rebuild_manifest(&io, dir, &find_manifest(&io, dir).await.unwrap()).await.unwrap();
            let rebuilt = Manifest::load(&io, dir).await.unwrap().unwrap();
            assert!(rebuilt.requires.contains(Feature::Notes), "older releases must refuse it");
            assert!(
                rebuilt.requires.contains(Feature::BraceKeys),
                "a server reads it before it opens"
            );
            let database = Engine::open_with(io.clone(), dir, options()).await.unwrap();
            assert_eq!(database.key_rule(), KeyRule::Braces);
        });
    }

    #[test]
    fn concurrent_requests_record_a_feature_once() {
        run(1, |host| async move {
            let database =
                Engine::open_with(host.boot(), "/data".as_ref(), options()).await.unwrap();
            database.require_features(Feature::Trim.into()).await.unwrap();
            let record = || database.record_feature(Feature::Trim);
            tokio::try_join!(record(), record()).unwrap();
            assert_eq!(database.with_notes().local_feature_notes().await.unwrap().len(), 1);
        });
    }

    #[test]
    fn bucket_statistics_exclude_internal_log_records() {
        run(1, |host| async move {
            let io = host.boot();
            let database =
                Engine::open_with(io.clone(), "/data".as_ref(), options()).await.unwrap();
            database.require_features(Feature::Notes.into()).await.unwrap();
            database.append_events(note::tick(&io, 0)).await.unwrap();
            let stats = &database.stats().buckets[0];
            assert_eq!((stats.events, stats.streams, stats.live_events), (0, 0, 0));
        });
    }
}

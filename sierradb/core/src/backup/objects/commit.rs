//! Reads and writes the catalog of a mirror in object storage, and deletes the pieces that it no longer lists.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::{ObjectError, Precondition};

use super::ObjectMirror;
use super::pieces::{BUCKETS, ListName, Pieces, parse_epoch};
use crate::backup::catalog::{Catalog, INVALID, SPARE_NAME};
use crate::backup::error::BackupError;
use crate::backup::report::{Corruption, OnReport, Report};
use crate::base::limits::{PIECE_RELOADS, SPARE_CATALOG_ATTEMPTS};
use crate::base::text_file;
use crate::directory::data_dir::{CATALOG_NAME, is_system_entry};

/// No release reads this format from a directory, so a copy of the objects is refused instead of misread.
const FORMAT: &str = "3";
const FORMAT_WITH_LIST: &str = "4";

/// The object on which a run tests that the store enforces preconditions.
const TEST_NAME: &str = "write-test";

/// The content of that object once the bucket has had versioning. The old versions stay if versioning is suspended, but
/// new objects show no sign of them.
const VERSIONED: &str = "versioned\n";

/// An entity tag that no object has.
const WRONG_TAG: &str = "00000000000000000000000000000000";

/// How many objects are examined to decide whether a prefix is empty.
const SAMPLED_OBJECTS: usize = 16;

/// One copy of the catalog.
struct StoredCatalog {
    /// The entity tag, or `None` if the object does not exist.
    tag: Option<String>,
    /// The error says why the object is corrupt.
    catalog: Result<Option<Catalog>, String>,
    pieces: Option<Pieces>,
}

impl ObjectMirror {
    async fn fetch_catalog(&self, name: &str) -> Result<StoredCatalog, BackupError> {
        let Some(object) = self.objects.get(name, None).await? else {
            return Ok(StoredCatalog { tag: None, catalog: Ok(None), pieces: None });
        };
        let fields = text_file::decode(&object.bytes).map_err(|it| it.to_string());
        if let Some(format) = fields
            .as_ref()
            .ok()
            .and_then(|it| it.get("format"))
            .filter(|it| ![FORMAT, FORMAT_WITH_LIST].contains(it))
        {
            let format = (*format).to_owned();
            return Err(BackupError::Format { dir: self.url.clone(), format });
        }
        let read = fields.and_then(|it| {
            Catalog::parse(&it).zip(Pieces::parse(&it)).ok_or_else(|| INVALID.to_owned())
        });
        let (catalog, pieces) =
            read.map_or_else(|cause| (Err(cause), None), |it| (Ok(Some(it.0)), Some(it.1)));
        Ok(StoredCatalog { tag: Some(object.tag), catalog, pieces })
    }

    /// Like [`Self::fetch_catalog`], but also downloads the piece list.
    async fn fetch_with_list(&self, name: &str) -> Result<StoredCatalog, BackupError> {
        let mut stored = self.fetch_catalog(name).await?;
        for _ in 0..PIECE_RELOADS {
            let Some(pieces) = &mut stored.pieces else { return Ok(stored) };
            if self.resolve_list(pieces).await? {
                return Ok(stored);
            }
            // A running backup may have replaced the list.
            let again = self.fetch_catalog(name).await?;
            if again.tag == stored.tag {
                break;
            }
            stored = again;
        }
        let cause = "both copies of its list of objects are missing or corrupt".to_owned();
        Ok(StoredCatalog { catalog: Err(cause), pieces: None, ..stored })
    }

    /// Returns whether the stored catalog names this piece list.
    pub(super) async fn is_list_named(&self, name: ListName) -> Result<bool, BackupError> {
        let stored = self.fetch_catalog(CATALOG_NAME).await?.pieces;
        Ok(stored.is_none_or(|it| it.list.is_some_and(|list| list.name == name)))
    }

    /// Like [`Catalog::load`]. The mirror then has the pieces of that catalog.
    pub(in crate::backup) async fn load_catalog(&self) -> Result<Option<Catalog>, BackupError> {
        let main = self.fetch_with_list(CATALOG_NAME).await?;
        let (catalog, pieces) = match main.catalog {
            Ok(Some(catalog)) => (Some(catalog), main.pieces),
            unusable => {
                let spare = self.fetch_with_list(SPARE_NAME).await?;
                (Catalog::from_spare(&self.url, unusable.err(), spare.catalog)?, spare.pieces)
            }
        };
        let mut state = self.state();
        (state.tag, state.pieces) = (main.tag, pieces.unwrap_or_default());
        Ok(catalog)
    }

    pub(in crate::backup) async fn check_spare(&self) -> Result<Option<Corruption>, BackupError> {
        let cause = self.fetch_catalog(SPARE_NAME).await?.catalog.err();
        Ok(cause.map(|cause| Corruption { path: self.url.join(SPARE_NAME), offset: 0, cause }))
    }

    /// Checks that a backup may be written here, and returns the catalog if there is one.
    pub(in crate::backup) async fn prepare_backup(
        &self,
        on_report: OnReport<'_>,
    ) -> Result<Option<Catalog>, BackupError> {
        // The listing comes first, because another first run writes its catalog before any piece.
        let mut found = self.objects.list("", SAMPLED_OBJECTS).await?;
        found.retain(|(key, len)| *len > 0 && key != TEST_NAME && !is_system_entry(key));
        let catalog = self.load_catalog().await?;
        if let (None, Some((name, _))) = (&catalog, found.pop()) {
            return Err(BackupError::NotEmpty { dir: self.url.clone(), name });
        }
        if self.write_test_object().await? {
            on_report(Report::VersionsKept);
        }
        self.require_enforced(Precondition::Absent).await?;
        self.require_enforced(Precondition::Matches(format!("\"{WRONG_TAG}\""))).await?;
        Ok(catalog)
    }

    /// Writes the test object, and returns whether the store may hold old versions of objects.
    async fn write_test_object(&self) -> Result<bool, BackupError> {
        let was_versioned = match self.objects.keeps_versions(TEST_NAME).await? {
            Some(known) => known,
            None => {
                self.objects.get(TEST_NAME, None).await?.is_some_and(|it| it.bytes == VERSIONED)
            }
        };
        let content = if was_versioned { VERSIONED } else { "test\n" };
        let written = self.objects.put(TEST_NAME, content.into(), Precondition::Any).await?;
        Ok(was_versioned
            || written.is_some_and(|it| it.is_versioned)
            || self.objects.keeps_versions(TEST_NAME).await? == Some(true))
    }

    /// Fails if the first piece is missing, which is usually the oldest. Writing the catalog does not show that a backup
    /// was deleted, because some stores accept `If-Match` for a missing object.
    pub(in crate::backup) async fn require_present(&self) -> Result<(), BackupError> {
        let first_key = || {
            let state = self.state();
            state.pieces.segments.iter().find_map(|(segment, all)| Some(all.first()?.key(*segment)))
        };
        let Some(key) = first_key() else { return Ok(()) };
        // Work beside the copy can replace the piece meanwhile. Other errors are left to the verification.
        if matches!(self.objects.get(&key, Some(0..1)).await, Ok(None)) && first_key() == Some(key)
        {
            let url = self.url.display();
            return Err(ObjectError(format!(
                "objects of {url} were deleted, and are copied again"
            ))
            .into());
        }
        Ok(())
    }

    /// Fails if the store accepts a precondition that the test object does not meet.
    async fn require_enforced(&self, precondition: Precondition) -> Result<(), BackupError> {
        match self.objects.put(TEST_NAME, "test\n".into(), precondition).await? {
            Some(_) => Err(BackupError::Unconditional { dir: self.url.clone() }),
            None => Ok(()),
        }
    }

    /// Raises the epoch, and deletes what earlier runs have left behind.
    pub(in crate::backup) async fn begin_epoch(
        &self,
        catalog: &Catalog,
    ) -> Result<(), BackupError> {
        let ends = catalog.log_ends();
        {
            let mut state = self.state();
            (state.is_writing, state.pieces.epoch) = (true, state.pieces.epoch + 1);
            let last =
                |bucket_id: u16| ends.get(usize::from(bucket_id)).map(|it| it.last_segment());
            let segments = &mut state.pieces.segments;
            segments.retain(|(bucket_id, number), _| Some(*number) <= last(*bucket_id));
        }
        self.store_and_sweep(catalog).await
    }

    /// Writes the catalog with the current pieces, unless another run has written it since this one did.
    pub(in crate::backup) async fn store_catalog(
        &self,
        catalog: &Catalog,
    ) -> Result<(), BackupError> {
        let tag = self.state().tag.clone();
        let tag = self.replace_catalog(CATALOG_NAME, tag, catalog).await?;
        let tag = tag.ok_or_else(|| self.superseded_error())?;
        self.state().tag = Some(tag);
        Ok(())
    }

    /// Writes both copies of the catalog, and then deletes the unlisted pieces of this run and of earlier ones. No
    /// [`PieceWriter`](super::PieceWriter) may have unsynced pieces.
    pub(in crate::backup) async fn store_and_sweep(
        &self,
        catalog: &Catalog,
    ) -> Result<(), BackupError> {
        self.store_both_catalogs(catalog).await?;
        self.delete_unlisted().await
    }

    pub(in crate::backup) async fn store_both_catalogs(
        &self,
        catalog: &Catalog,
    ) -> Result<(), BackupError> {
        self.store_catalog(catalog).await?;
        // Each earlier run can still write the spare copy once.
        for _ in 0..SPARE_CATALOG_ATTEMPTS {
            let spare = self.fetch_catalog(SPARE_NAME).await?;
            let epoch = self.state().pieces.epoch;
            if spare.pieces.is_some_and(|it| it.epoch > epoch) && self.is_superseded().await? {
                break;
            }
            if self.replace_catalog(SPARE_NAME, spare.tag, catalog).await?.is_some() {
                return Ok(());
            }
        }
        Err(self.superseded_error())
    }

    async fn delete_unlisted(&self) -> Result<(), BackupError> {
        let listed = self.state().pieces.keys();
        let epoch = self.state().pieces.epoch;
        let swept = std::mem::replace(&mut self.state().swept, listed.clone());
        let mut obsolete = BTreeSet::new();
        for (key, _) in self.objects.list(BUCKETS, usize::MAX).await? {
            let is_known = swept.contains(&key) || self.state().uploaded.contains(&key);
            let is_obsolete = is_known || parse_epoch(&key).is_some_and(|it| it < epoch);
            if is_obsolete && !listed.contains(&key) {
                obsolete.insert(key);
            }
        }
        self.delete_all(obsolete).await;
        Ok(())
    }

    /// Returns the keys that both catalogs have dropped since the last deletions, and those whose deletion has failed.
    /// Both catalogs must have the current pieces.
    pub(in crate::backup) fn take_replaced(&self) -> BTreeSet<String> {
        self.retry_deletions();
        let state = &mut *self.state();
        let mut replaced = std::mem::replace(&mut state.swept, state.pieces.keys());
        replaced.append(&mut state.uploaded);
        replaced.retain(|key| !state.swept.contains(key));
        if let Some(small) = &mut state.small_pieces {
            // Only the small pieces at the end of a log can still be merged.
            let last: BTreeMap<_, _> =
                state.pieces.segments.iter().map(|(id, pieces)| (id.0, pieces)).collect();
            let tails = last.values().flat_map(|it| it.iter().rev().take_while(|it| it.is_small()));
            let ids: BTreeSet<u64> = tails.map(|it| it.id).collect();
            small.retain(|id, _| ids.contains(id));
        }
        replaced
    }

    /// Deletes the uploads of earlier runs that have arrived after this run began. The copy may continue meanwhile.
    pub(in crate::backup) async fn delete_orphans(&self) -> Result<(), BackupError> {
        let epoch = self.state().pieces.epoch;
        for (key, _) in self.objects.list(BUCKETS, usize::MAX).await? {
            if parse_epoch(&key).is_some_and(|it| it < epoch) && !self.state().swept.contains(&key)
            {
                self.delete(key).await;
            }
        }
        Ok(())
    }

    /// Deletes the uploads of a failed run, except those that a catalog lists. No write of the catalog may be in doubt.
    pub(in crate::backup) async fn discard_uploads(&self) -> Result<(), BackupError> {
        self.wait_for_uploads().await;
        let mut unlisted = std::mem::take(&mut self.state().uploaded);
        for name in [CATALOG_NAME, SPARE_NAME] {
            let Some(pieces) = self.fetch_with_list(name).await?.pieces else { return Ok(()) };
            unlisted = &unlisted - &pieces.keys();
        }
        self.delete_all(unlisted).await;
        Ok(())
    }

    /// Writes a copy of the catalog if it still has `tag`, and returns its new tag.
    async fn replace_catalog(
        &self,
        name: &str,
        tag: Option<String>,
        catalog: &Catalog,
    ) -> Result<Option<String>, BackupError> {
        let pieces = self.state().pieces.to_text();
        let format = if self.state().pieces.list.is_some() { FORMAT_WITH_LIST } else { FORMAT };
        let (text, write) = (catalog.to_text_as(format), self.random_u64());
        let bytes = text_file::encode(&format!("{text}write = {write}\n{pieces}"));
        let mut sent = tag.clone();
        let expected = tag.as_deref().map(unquote_etag);
        loop {
            let precondition = sent.clone().map_or(Precondition::Absent, Precondition::Matches);
            if let Some(revision) = self.objects.put(name, bytes.clone(), precondition).await? {
                return Ok(Some(revision.tag));
            }
            let found = self.objects.get(name, None).await?;
            if found.as_ref().map(|it| unquote_etag(&it.tag)) != expected {
                // The write has succeeded after all if only its reply was lost, and its retry was refused.
                return Ok(found.filter(|it| it.bytes == bytes).map(|it| it.tag));
            }
            if sent.as_deref() == expected {
                return Err(BackupError::ConditionRefused { dir: self.url.clone() });
            }
            // Nobody has changed the object. Some stores match only tags without quotes, but others might ignore those.
            self.require_enforced(Precondition::Matches(WRONG_TAG.to_owned())).await?;
            sent = expected.map(str::to_owned);
        }
    }

    /// Returns whether another run has written the catalog since this one read or wrote it.
    async fn is_superseded(&self) -> Result<bool, BackupError> {
        let tag = self.objects.get(CATALOG_NAME, None).await?.map(|it| it.tag);
        Ok(tag.as_deref().map(unquote_etag) != self.state().tag.as_deref().map(unquote_etag))
    }

    /// Like [`Self::is_superseded`], but not misled by a write of this run that is in flight.
    pub(super) async fn has_other_epoch(&self) -> Result<bool, BackupError> {
        let stored = self.fetch_catalog(CATALOG_NAME).await?.pieces;
        Ok(stored.is_none_or(|it| it.epoch != self.state().pieces.epoch))
    }

    pub(super) fn superseded_error(&self) -> BackupError {
        BackupError::Superseded { dir: self.url.clone() }
    }
}

/// Removes the quotes of an entity tag, and the prefix with which a proxy may have marked it as weak.
fn unquote_etag(tag: &str) -> &str {
    tag.trim_start_matches("W/").trim_matches('"')
}

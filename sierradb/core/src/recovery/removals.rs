//! Loads the saved bitmaps of erased and trimmed events at startup. The bitmaps are discarded if they reflect removal
//! records that are no longer in the log.

use sierradb_io::{DiskError, site};

use super::replay::Replay;
use crate::base::{note, text_file};
use crate::index::removed::file::REMOVALS_NAME;
use crate::index::removed::{RemovalState, Removals};
use crate::index::secondary::purge;

impl Replay<'_> {
    /// Returns the bucket's erasure and trim state, loaded from the `removals` file if that matches the replayed log.
    ///
    /// # Errors
    /// Fails if an outdated file cannot be deleted.
    pub(super) async fn load_removals(&self, has_file: bool) -> Result<Removals, DiskError> {
        let (io, manifest) = (self.io, &self.settings.manifest);
        let hidden = note::count_with_hidden(manifest.partition_count, manifest.bucket_count)
            .and_then(|_| note::partition_of(self.bucket_id, manifest.partition_count));
        // Delete the secondary indexes of the corrupt segment and all later segments. The replica fetches those
        // segments again, and the old indexes could retain tags that are erased in the fetched copies.
        let is_replica_with_removals = self.tail.is_some() && manifest.requires.allow_removals();
        if let Some(corruption) = self.corruption.as_ref().filter(|_| is_replica_with_removals) {
            purge::delete_files(io, &self.dir, |span| span.last >= corruption.segment).await?;
        }
        let state = match hidden.filter(|_| has_file) {
            Some(hidden) => self.saved_removals(hidden.get()).await?,
            None => None,
        };
        Ok(Removals::new(io, hidden, state.unwrap_or_default()))
    }

    async fn saved_removals(&self, hidden: u16) -> Result<Option<RemovalState>, DiskError> {
        let bytes = text_file::read(self.io, &self.dir, REMOVALS_NAME, usize::MAX).await;
        let state = bytes.ok().flatten().and_then(|bytes| RemovalState::decode(&bytes));
        // Include the replica's tail (entries not yet known to be committed) when finding the end of the log. This is
        // safe because the saved state reflects only committed removal records, so tail entries with the same sequences
        // are those records.
        let tail = self.tail.iter().flat_map(|tail| tail.runs()).flat_map(|run| &run.frames);
        let tail_notes = tail.filter(|it| it.header.partition == hidden);
        let in_tail = tail_notes.map(|it| it.header.next_sequence()).max();
        let end = in_tail.or_else(|| self.next_sequences().pop()).unwrap_or(0);
        // On a single node with a corrupt log, keep the saved state even if the log records that it was built from are
        // unreadable. The log cannot change until it is repaired, and removed events must stay hidden.
        let is_frozen = self.corruption.is_some() && self.tail.is_none();
        let state = state.filter(|state| state.next_sequence <= end || is_frozen);
        if state.is_none() {
            self.io.mark(site!("recovery.removals_discarded"));
            self.io.remove_if_present(&self.dir.join(REMOVALS_NAME)).await?;
            self.io.disk().sync_dir(&self.dir).await?;
        }
        Ok(state)
    }
}

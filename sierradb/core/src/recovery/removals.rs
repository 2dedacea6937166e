//! Loads the saved bitmaps of removed events at startup, unless the log has lost notes that they reflect.

use sierradb_io::{DiskError, site};

use super::replay::Replay;
use crate::base::{lines, note};
use crate::index::removed::file::REMOVALS_NAME;
use crate::index::removed::{RemovalState, Removals};
use crate::index::secondary::purge;

impl Replay<'_> {
    /// Returns the removals of the replayed log.
    ///
    /// # Errors
    /// Fails if a file that no longer matches the log cannot be deleted.
    pub(super) async fn removals(&self, has_file: bool) -> Result<Removals, DiskError> {
        let (io, manifest) = (self.io, &self.settings.manifest);
        let hidden = note::count_with_hidden(manifest.partition_count, manifest.bucket_count)
            .and_then(|_| note::partition_of(self.bucket_id, manifest.partition_count));
        // A replica fetches the rest of its log again, perhaps without tags that its indexes still list.
        if let Some(damage) = self
            .damage
            .as_ref()
            .filter(|_| self.tail.is_some() && manifest.requires.allow_removals())
        {
            purge::delete_files(io, &self.dir, |span| span.last >= damage.segment).await?;
        }
        let state = match hidden.filter(|_| has_file) {
            Some(hidden) => self.saved_state(hidden.get()).await?,
            None => None,
        };
        Ok(Removals::new(io, hidden, state.unwrap_or_default()))
    }

    async fn saved_state(&self, hidden: u16) -> Result<Option<RemovalState>, DiskError> {
        let bytes = lines::read(self.io, &self.dir, REMOVALS_NAME, usize::MAX).await;
        let state = bytes.ok().flatten().and_then(|bytes| RemovalState::decode(&bytes));
        // The saved notes were committed. If the tail of a replica has their sequences, it has those very notes.
        let tail = self.tail.iter().flat_map(|tail| tail.runs()).flat_map(|run| &run.frames);
        let in_tail = tail
            .filter(|it| it.header.partition == hidden)
            .map(|it| it.header.next_sequence())
            .max();
        let end = in_tail.or_else(|| self.next_sequences().pop()).unwrap_or(0);
        // The corrupt log of a single node stays as it is until a repair, and its removals must stay in effect.
        let is_frozen = self.damage.is_some() && self.tail.is_none();
        let state = state.filter(|state| state.next_sequence <= end || is_frozen);
        if state.is_none() {
            self.io.mark(site!("recovery.removals_discarded"));
            self.io.remove_if_present(&self.dir.join(REMOVALS_NAME)).await?;
            self.io.disk().sync_dir(&self.dir).await?;
        }
        Ok(state)
    }
}

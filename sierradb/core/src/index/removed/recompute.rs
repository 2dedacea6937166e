//! Checks the bitmaps of removed events against the removal records in simulation.

use super::{EventSet, RemovalState};
use crate::base::note::NoteStream;
use crate::base::recompute::LoggedEvent;
use crate::base::removal::Removal;

impl RemovalState {
    /// Replays the records in `log` from the first one, which a state from the file `removals` has not done.
    pub(crate) fn recompute(&self, log: &[LoggedEvent]) {
        let (mut replayed, stream) = (Self::default(), NoteStream::Removals.id());
        let notes = log.iter().filter(|it| it.is_note && it.stream_id == stream.as_bytes());
        for note in notes.take_while(|it| it.version < self.notes) {
            let removal = Removal::decode(&note.name, &note.payload);
            replayed.apply(removal.as_ref(), note.sequence);
        }
        // After a restart, the saved state may include records that the replica does not yet know to be committed.
        if replayed.notes == self.notes {
            assert_eq!(self.normalized(), replayed.normalized(), "recomputed removal state");
        }
        let mut waiting = self.newest.clone();
        self.batches.iter().for_each(|(_, batch)| waiting.merge(batch.clone()));
        let undoable = self
            .partitions
            .iter()
            .flat_map(|(partition, it)| std::iter::repeat(*partition).zip(&it.undoable));
        assert!(undoable.eq(waiting.iter()), "recomputed undoable trims: {self:?}");
    }

    /// Returns the state without the progress of redaction, and without what has no effect.
    fn normalized(&self) -> Self {
        let mut state = Self { unredacted: EventSet::default(), ..self.clone() };
        state.partitions.retain(|_, it| !it.erased.is_empty() || !it.trimmed.is_empty());
        for removed in state.partitions.values_mut().filter(|_| self.has_lost_note) {
            std::sync::Arc::make_mut(removed).is_scattered = true;
        }
        state
    }
}

//! Collects the notes that decide who may access a database, up to the end of its backup.
//!
//! A restore of an earlier moment must not bring back a deleted user or an old password. Only the server can interpret
//! these notes, so it turns them into files, which the restore writes before the directory can be opened.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::{File, Io};
use sierradb_protocol::PartitionId;

use super::error::BackupError;
use super::files::LogFiles;
use super::mirror::Mirror;
use super::origin::Snapshot;
use crate::base::note::NoteStream;
use crate::index::removed::frames::has_notes;
use crate::repair::visit_readable_frames;
use crate::segment::event_codec::decode_events;
use crate::segment::frame::Frame;
use crate::store::engine::Engine;
use crate::{Direction, EventRecord, ReadRange};

/// The notes about access in a backup, newest first. Unreadable ones are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessNotes {
    /// The notes of [`NoteStream::Users`].
    pub users: Vec<EventRecord>,
    /// The notes of [`NoteStream::Features`].
    pub features: Vec<EventRecord>,
    /// Whether `users` has notes that the restored log lacks.
    pub has_later_users: bool,
    /// Whether corruption after the restored moment may hide notes.
    pub is_incomplete: bool,
}

/// A file in the restored directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessFile {
    /// The name of the file.
    pub name: &'static str,
    /// Its content, or `None` if it must not exist. An interrupted restore of another moment may have written it.
    pub text: Option<String>,
}

/// Returns the files that put [`AccessNotes`] into effect.
pub type AccessFiles = fn(&AccessNotes) -> Vec<AccessFile>;

impl AccessNotes {
    /// Reads the notes that `mirror` has after `moment`, and perhaps some earlier ones.
    pub(super) async fn after(
        mirror: &Mirror<'_>,
        snapshot: &Snapshot,
    ) -> Result<Self, BackupError> {
        let mut notes = Self::default();
        let logs = mirror.logs();
        let Some((log, restored)) = logs.first().zip(snapshot.events.first()) else {
            return Ok(notes);
        };
        let (wanted, mut events) = (log.end.events.saturating_sub(*restored), 0);
        let mut next_index = log.end.segment.end().next_index;
        for number in (1..=log.end.last_segment()).rev() {
            if events >= wanted {
                break;
            }
            let Some(file) = log.open(number).await? else { continue };
            let (end, mut frames) = (log.used_len(number, file.len().await?), Vec::new());
            let visit = |frame: &Frame| {
                frames.push((frame.header.index, frame.header.event_count));
                notes.add(log, frame);
            };
            visit_readable_frames(file, end, visit).await?;
            for (index, count) in frames.into_iter().rev() {
                notes.is_incomplete |= events < wanted && index + 1 != next_index;
                (next_index, events) = (index, events + u64::from(count));
            }
        }
        notes.is_incomplete |= events < wanted;
        Ok(notes)
    }

    fn add(&mut self, log: &LogFiles<'_>, frame: &Frame) {
        let decoded = has_notes(frame, log.partition_count()).then(|| decode_events(frame));
        let Some(Ok((partition_key, events))) = decoded else { return };
        for event in events.flatten() {
            let notes = match event.stream_id {
                id if id == NoteStream::Users.id().as_bytes() => &mut self.users,
                id if id == NoteStream::Features.id().as_bytes() => &mut self.features,
                _ => continue,
            };
            notes.push(EventRecord {
                event_id: event.event_id,
                partition_key,
                partition_id: PartitionId::new(frame.header.partition),
                transaction_id: event.event_id,
                partition_sequence: frame.header.first_sequence + u64::from(event.position),
                stream_version: event.stream_version,
                timestamp_ns: event.timestamp_ns,
                stream_id: Bytes::copy_from_slice(event.stream_id),
                event_name: Bytes::copy_from_slice(event.name),
                metadata: Bytes::new(),
                payload: Bytes::copy_from_slice(event.payload),
                extensions: Bytes::new(),
            });
        }
    }

    /// Adds the notes of the restored `database` to the result of [`Self::after`].
    pub(super) async fn with_restored(self, database: &Engine) -> Self {
        let (users, has_later_users) = merge(database, NoteStream::Users, self.users).await;
        let (features, _) = merge(database, NoteStream::Features, self.features).await;
        Self { users, features, has_later_users, ..self }
    }
}

/// The most notes that are read from one stream of the restored database. The newest users begin within them.
const MAX_NOTES: usize = 2_048;

/// Returns the notes of `stream` in `database` and `later`, newest first, and whether `database` lacks some of them.
async fn merge(
    database: &Engine,
    stream: NoteStream,
    mut later: Vec<EventRecord>,
) -> (Vec<EventRecord>, bool) {
    let range = ReadRange {
        direction: Direction::Backward,
        max_bytes: usize::MAX,
        ..ReadRange::from(0, MAX_NOTES)
    };
    let restored = async {
        let partition = database.hidden_partition(0)?;
        database.with_notes().read_stream(partition, &stream.id(), range).await.ok()
    };
    let restored = restored.await.map(|it| it.events).unwrap_or_default();
    later.retain(|it| restored.first().is_none_or(|last| it.stream_version > last.stream_version));
    sierradb_io::cold_sort_by_key(&mut later, |it| std::cmp::Reverse(it.stream_version));
    let has_later = !later.is_empty();
    later.extend(restored);
    (later, has_later)
}

/// Writes or removes `files` in `dir`. The caller must sync the directory.
pub(super) async fn write_files(
    io: &Io,
    dir: &Path,
    files: Vec<AccessFile>,
) -> Result<(), BackupError> {
    for AccessFile { name, text } in files {
        match text {
            Some(text) => io.replace_file(dir, name, text.into()).await?,
            None => io.remove_if_present(&dir.join(name)).await?,
        }
    }
    Ok(())
}

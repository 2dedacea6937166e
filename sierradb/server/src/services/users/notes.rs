//! Reads and writes the cluster-wide (shared) users, which are stored as internal log records (notes) in the `users`
//! stream of bucket 0.
//!
//! A full snapshot of the users consists of any number of `part` records and then one `replaced` record. Each later
//! `changed` record contains the users that one change has set or removed. `replaced` and `changed` records also state
//! where the newest snapshot begins, so a reader can skip everything before it.
//!
//! The text consists of lines `user <name> <rules>`, as in `ACL LIST`, and `remove <name>`. Passwords appear only as
//! hashes.
//!
//! | Record | Payload |
//! |---|---|
//! | `part` | up to 64 KiB of the text of a snapshot |
//! | `replaced` | a line `<epoch> <number of parts>`, then the rest of the text |
//! | `changed` | a line `<epoch> <version of the first note of the newest snapshot>`, then the changed users |
//!
//! A change is written as a snapshot if it does not fit into one record, or after 64 changes, or after as many changes
//! as there are users if that is more. So the cost of a read depends on the number of users, not on their history.
//!
//! Invariants:
//! - `part` records have no effect until their `replaced` record is committed.
//! - A reader reports [`StoredUsers::Corrupt`] rather than skip a record, because that record may have revoked access.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb::internal::Arrival;
use sierradb::internal::note::{self, NoteStream};
use sierradb::{AppendError, Direction, EventRecord, ExpectedVersion, ReadRange};
use sierradb_io::{Io, mutant};
use sierradb_protocol::Refusal;

use super::stamp::Position;
use crate::base::knobs::USERS_CHANGES_PER_REPLACEMENT;
use crate::base::limits::USERS_NOTE_MAX_BYTES;
use crate::data::store::Store;

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;

const STREAM: (u16, NoteStream) = (0, NoteStream::Users);
const PART: &str = "part";
const REPLACED: &str = "replaced";
const CHANGED: &str = "changed";

/// The ACL line of each user, keyed by user name.
pub(super) type AclLines = BTreeMap<String, String>;

/// The new ACL line of each changed user, or `None` if the user was removed.
pub(super) type UsersDiff = BTreeMap<String, Option<String>>;

/// The cluster-wide users as of one position in the internal `users` stream.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) position: Position,
    pub(super) lines: AclLines,
    /// The stream version at which the newest full snapshot of the users begins.
    start: u64,
}

pub(super) enum StoredUsers {
    /// The `users` stream has no complete snapshot of the users. The value is the stream's number of records.
    Nothing(u64),
    Users(Snapshot),
    /// A log record in or after the newest full snapshot of the users is lost or corrupt.
    Corrupt,
}

#[derive(Clone, Copy)]
pub(super) struct UserNotes<'a> {
    pub(super) io: &'a Io,
    pub(super) store: &'a Store,
}

impl UserNotes<'_> {
    pub(super) async fn newest(self) -> Result<Option<EventRecord>, Refusal> {
        self.newest_until(u64::MAX).await
    }

    async fn newest_until(self, end: u64) -> Result<Option<EventRecord>, Refusal> {
        let range = ReadRange { end, direction: Direction::Backward, ..ReadRange::from(0, 1) };
        Ok(self.store.read_notes(STREAM, range).await?.events.pop())
    }

    /// Returns whether `shared` may overwrite a local copy of the users that was taken at `position`. That is safe if
    /// `shared` has a later epoch, or if the log still contains the record at `position`.
    pub(super) async fn may_overwrite(
        self,
        shared: &Snapshot,
        position: Position,
    ) -> Result<bool, Refusal> {
        if shared.position == position || shared.position.epoch > position.epoch {
            return Ok(true);
        }
        match self.newest_until(position.version.saturating_sub(1)).await {
            Err(Refusal::Read { .. }) => Ok(false),
            note => Ok(note?.is_some_and(|note| note.event_id == position.id)),
        }
    }

    pub(super) async fn read(self) -> Result<StoredUsers, Refusal> {
        match self.try_read().await {
            Err(Refusal::Read { cause }) => {
                tracing::debug!(target: "sierradb_server::users::notes", cause, "failed to read the shared users");
                Ok(StoredUsers::Corrupt)
            }
            found => found,
        }
    }

    async fn try_read(self) -> Result<StoredUsers, Refusal> {
        let Some(newest) = self.newest().await? else { return Ok(StoredUsers::Nothing(0)) };
        let (version, id) = (newest.stream_version + 1, newest.event_id);
        let mut last = newest;
        while last.event_name == PART {
            let Some(before) = last.stream_version.checked_sub(1) else {
                return Ok(StoredUsers::Nothing(version));
            };
            let Some(note) = self.newest_until(before).await? else {
                return Ok(StoredUsers::Corrupt);
            };
            last = note;
        }
        let Some((epoch, start, _)) = decode_note(&last) else { return Ok(StoredUsers::Corrupt) };
        let (mut reader, mut next) = (SnapshotBuilder::default(), start);
        while next <= last.stream_version {
            let range = ReadRange { end: last.stream_version, ..ReadRange::from(next, usize::MAX) };
            let notes = self.store.read_notes(STREAM, range).await?.events;
            if notes.is_empty() || !notes.iter().all(|note| reader.add(note, start).is_some()) {
                return Ok(StoredUsers::Corrupt);
            }
            next += notes.len() as u64;
        }
        let position = Position { version, id, epoch };
        Ok(reader.lines.map_or(StoredUsers::Corrupt, |lines| {
            StoredUsers::Users(Snapshot { position, lines, start })
        }))
    }

    /// Appends a full snapshot that replaces all shared users. It is durable on return.
    pub(super) async fn append_snapshot(
        self,
        lines: AclLines,
        epoch: u64,
        mut expected: ExpectedVersion,
    ) -> Result<Snapshot, AppendError> {
        let mut text = Bytes::from(lines.values().flat_map(|it| [it, "\n"]).collect::<String>());
        let mut parts = 0;
        while text.len() > self.max_note_bytes() {
            let part = text.split_to(self.max_note_bytes());
            expected = expected_version(self.append((PART, part), expected, epoch).await?.version);
            parts += 1;
        }
        let payload = encode_note(epoch, parts, &text);
        let position = self.append((REPLACED, payload), expected, epoch).await?;
        Ok(Snapshot { position, lines, start: position.version - 1 - parts })
    }

    /// Durably applies `difference` to the shared users. Fails with `WrongVersion` if they have changed since `base`.
    pub(super) async fn append_diff(
        self,
        base: Snapshot,
        difference: &UsersDiff,
    ) -> Result<Snapshot, AppendError> {
        let Snapshot { position: Position { version, epoch, .. }, mut lines, start } = base;
        if difference.is_empty() {
            return Ok(Snapshot { lines, ..base });
        }
        let mut text = String::new();
        for (name, line) in difference {
            match line {
                Some(line) => text.extend([line, "\n"]),
                None => text.extend(["remove ", name, "\n"]),
            }
        }
        apply_diff(&mut lines, text.as_bytes()).expect("the diff is well-formed");
        let expected = match mutant!(self.io, users_overwritten) {
            true => ExpectedVersion::Any,
            false => expected_version(version),
        };
        // Write a full snapshot periodically, so that the cost of a read stays proportional to the number of users.
        let is_due = version - start > USERS_CHANGES_PER_REPLACEMENT.get().max(lines.len() as u64);
        if is_due || text.len() > self.max_note_bytes() {
            return self.append_snapshot(lines, epoch, expected).await;
        }
        let payload = encode_note(epoch, start, text.as_bytes());
        let position = self.append((CHANGED, payload), expected, epoch).await?;
        Ok(Snapshot { position, lines, start })
    }

    async fn append(
        self,
        content: (&str, Bytes),
        expected: ExpectedVersion,
        epoch: u64,
    ) -> Result<Position, AppendError> {
        let note = note::new(self.io, STREAM, content, expected);
        let appended = self.store.begin_append(note, Arrival::now(self.io)).await?;
        let event = appended.events.first().expect("a transaction has an event");
        Ok(Position { version: event.stream_version + 1, id: event.event_id, epoch })
    }

    /// The limit on a note's ACL text leaves ample room for the transaction's overhead.
    fn max_note_bytes(self) -> usize {
        let half = usize::try_from(self.store.local().max_transaction_bytes() / 2);
        half.map_or(USERS_NOTE_MAX_BYTES, |half| half.min(USERS_NOTE_MAX_BYTES))
    }
}

/// Returns the expected version for appending to a stream that has exactly `count` records.
pub(super) fn expected_version(count: u64) -> ExpectedVersion {
    count.checked_sub(1).map_or(ExpectedVersion::Empty, ExpectedVersion::Exact)
}

/// Returns the newest users that `notes`, which begin with the newest record, contain completely.
pub(super) fn newest_lines(notes: &[EventRecord]) -> Option<AclLines> {
    (0..notes.len()).find_map(|skipped| {
        let notes = notes.get(skipped..)?;
        let (_, start, _) = decode_note(notes.first()?)?;
        let count = usize::try_from(notes.first()?.stream_version.checked_sub(start)?).ok()?;
        let notes = notes
            .get(..=count)
            .filter(|it| it.last().is_some_and(|it| it.stream_version == start))?;
        let mut reader = SnapshotBuilder::default();
        notes.iter().rev().try_for_each(|note| reader.add(note, start))?;
        reader.lines
    })
}

/// Rebuilds the shared users from a full snapshot and the change records that follow it in the log.
#[derive(Default)]
struct SnapshotBuilder {
    parts: Vec<u8>,
    lines: Option<AclLines>,
}

impl SnapshotBuilder {
    /// Applies the next log record. Returns `None` if it is malformed or inconsistent with the snapshot that begins at
    /// version `start`.
    fn add(&mut self, note: &EventRecord, start: u64) -> Option<()> {
        if note.event_name == PART {
            // Once the snapshot is complete, ignore further `part` records. They belong to a later snapshot whose write
            // was interrupted.
            self.parts.extend(note.payload.iter().filter(|_| self.lines.is_none()));
            return Some(());
        }
        let (_, _, text) = decode_note(note).filter(|(_, first, _)| *first == start)?;
        match (&mut self.lines, note.event_name == REPLACED) {
            (Some(lines), false) => apply_diff(lines, text),
            (None, true) => {
                apply_diff(self.lines.insert(AclLines::new()), &[&self.parts, text].concat())
            }
            (Some(_), true) | (None, false) => None,
        }
    }
}

fn encode_note(epoch: u64, number: u64, text: &[u8]) -> Bytes {
    [format!("{epoch} {number}\n").as_bytes(), text].concat().into()
}

/// Parses a `replaced` or `changed` log record into its epoch, the version at which its base snapshot begins, and its
/// ACL text.
fn decode_note(note: &EventRecord) -> Option<(u64, u64, &[u8])> {
    let mut pieces = note.payload.splitn(2, |byte| *byte == b'\n');
    let (epoch, number) = str::from_utf8(pieces.next()?).ok()?.split_once(' ')?;
    let start = match str::from_utf8(&note.event_name).ok()? {
        REPLACED => note.stream_version.checked_sub(number.parse().ok()?)?,
        CHANGED => number.parse().ok()?,
        _ => return None,
    };
    Some((epoch.parse().ok()?, start, pieces.next()?))
}

fn apply_diff(lines: &mut AclLines, text: &[u8]) -> Option<()> {
    for line in str::from_utf8(text).ok()?.lines() {
        let mut words = line.split(' ');
        match (words.next()?, words.next()?) {
            ("user", name) => lines.insert(name.to_owned(), line.to_owned()),
            ("remove", name) => lines.remove(name),
            _ => return None,
        };
    }
    Some(())
}

#[cfg(test)]
mod tests;

//! The state of all groups in one bucket, and the notes that save it.
//!
//! A note of the stream `progress` is a JSON object with *items*, each of which replaces the state of one group or one parked
//! stream. It also names the `base`: the version from which a replay finds the newest item of everything. When a replay has
//! grown long, all items are written again and the base moves up.
//!
//! A large change takes several notes. New parks come first and removed ones last, so that a crash between them can only
//! repeat events.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sierradb_io::MutantFlag;
use uuid::Uuid;

use super::cursor::{Cursor, Park};

/// The event name of the notes.
pub(super) const NOTE_NAME: &str = "progress";

/// The state of one group in one bucket.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupState {
    /// The version of the group's definition.
    pub(super) version: u64,
    /// Whether there may be deliveries that `cursors` does not list.
    pub(super) is_open: bool,
    /// One cursor per partition of the bucket, in ascending order.
    pub(super) cursors: Vec<Cursor>,
    /// The epoch in which this leader has committed `is_open`, and may deliver.
    #[serde(skip)]
    pub(super) claimed: Option<u64>,
    /// Whether an earlier leader left `is_open` set, so that its leases may still be active.
    #[serde(skip)]
    pub(super) is_inherited: bool,
    /// The cursor at which the next search for a batch begins.
    #[serde(skip)]
    pub(super) turn: usize,
}

/// The id of a group, and for a parked stream the number of its cursor and its stream id.
type Key = (Uuid, Option<(usize, String)>);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Item {
    Park(Uuid, usize, String, Park),
    Group(Uuid, GroupState),
    Unpark(Uuid, usize, String),
}

/// The payload of a note.
#[derive(Serialize, Deserialize)]
struct Note<I> {
    epoch: u64,
    base: u64,
    items: Vec<I>,
}

/// The progress of all groups in one bucket.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) groups: BTreeMap<Uuid, GroupState>,
    /// The high 32 bits of delivery numbers. It increases with each new leader.
    pub(super) epoch: u64,
    /// The low 32 bits of the last delivery number.
    pub(super) counter: u32,
    /// The keys of the unsaved items, each with the value of `changes` at its last change.
    unsaved: BTreeMap<Key, u64>,
    changes: u64,
    base: u64,
    /// A lower bound on the number of notes in the `progress` stream.
    len: u64,
    /// The number of items written since `base`, which a replay has to read.
    replay_items: u64,
    /// Whether the base must move because a note after it is lost.
    needs_base: bool,
    /// Deliberate bug: parks are not saved.
    pub(super) forgets_parks: MutantFlag,
}

/// The notes that save all changes up to some point.
pub(super) struct Save {
    pub(super) payloads: Vec<Vec<u8>>,
    changes: u64,
    base: u64,
    /// The number of items in this save, if it advances the replay base.
    new_items: Option<u64>,
}

/// Returns the replay base recorded in a note's payload.
pub(super) fn base_of(payload: &[u8]) -> Option<u64> {
    serde_json::from_slice::<Note<&RawValue>>(payload).ok().map(|note| note.base)
}

/// Rebuilds the state from the notes of a bucket.
pub(super) struct Replay {
    progress: Progress,
    parks: BTreeMap<(Uuid, usize, String), Park>,
    lost: u64,
}

impl Replay {
    pub(super) fn from(base: u64) -> Self {
        let progress = Progress { base, len: base, ..Progress::default() };
        Self { progress, parks: BTreeMap::new(), lost: 0 }
    }

    /// The version of the next note.
    pub(super) fn next_version(&self) -> u64 {
        self.progress.len
    }

    pub(super) fn apply(&mut self, payload: &[u8]) {
        let progress = &mut self.progress;
        progress.len += 1;
        let Ok(note) = serde_json::from_slice::<Note<Item>>(payload) else {
            self.lost += 1;
            return;
        };
        progress.epoch = progress.epoch.max(note.epoch);
        progress.replay_items += note.items.len() as u64;
        for item in note.items {
            match item {
                Item::Park(id, nth, stream, park) => {
                    drop(self.parks.insert((id, nth, stream), park))
                }
                Item::Group(id, group) => drop(progress.groups.insert(id, group)),
                Item::Unpark(id, nth, stream) => drop(self.parks.remove(&(id, nth, stream))),
            }
        }
    }

    /// Returns the state for the next epoch, and whether notes were lost.
    ///
    /// If any were, all positions are discarded: a lost note may have parked a stream whose events a later position has
    /// skipped.
    pub(super) fn finish(self) -> (Progress, bool) {
        let Self { mut progress, parks, lost } = self;
        progress.epoch += 1 + lost;
        if lost > 0 {
            progress.groups.clear();
            progress.needs_base = true;
        }
        for ((id, nth, stream), park) in parks {
            let cursor = progress.groups.get_mut(&id).and_then(|it| it.cursors.get_mut(nth));
            cursor.map(|it| it.parks.insert(stream, park));
        }
        (progress, lost > 0)
    }
}

impl Progress {
    /// Marks a group's positions and its changed parked streams for saving.
    pub(super) fn touch(&mut self, id: Uuid) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        self.changes += 1;
        self.unsaved.insert((id, None), self.changes);
        for (nth, cursor) in group.cursors.iter_mut().enumerate() {
            cursor.skipped = 0;
            let changed = cursor.take_changed().into_iter();
            self.unsaved.extend(changed.map(|stream| ((id, Some((nth, stream))), self.changes)));
        }
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Encodes all unsaved changes as notes. A new note is started once the current one exceeds `note_bytes`.
    pub(super) fn begin_save(
        &mut self,
        note_bytes: usize,
        spare_items: u64,
    ) -> Result<Save, serde_json::Error> {
        let cursors = self.groups.values().flat_map(|group| &group.cursors);
        let live = (self.groups.len() + cursors.map(|it| it.parks.len()).sum::<usize>()) as u64;
        let moves_base = self.needs_base || self.replay_items > 2 * live + spare_items;
        let base = if moves_base { self.len } else { self.base };
        // Removed parks are always listed, because an older note whose append has timed out may follow the new base.
        let mut keys: BTreeSet<Key> = self.unsaved.keys().cloned().collect();
        if moves_base {
            keys.extend(self.all_keys());
        }
        let mut items: Vec<Item> = keys.into_iter().filter_map(|key| self.item(key)).collect();
        items.sort_by_key(|item| match item {
            Item::Park(..) => 0,
            Item::Group(..) => 1,
            Item::Unpark(..) => 2,
        });
        self.replay_items += items.len() as u64;
        let (mut payloads, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
        for item in &items {
            if bytes > note_bytes {
                let items = std::mem::take(&mut chunk);
                payloads.push(serde_json::to_vec(&Note {
                    epoch: self.epoch,
                    base: self.base,
                    items,
                })?);
                bytes = 0;
            }
            let item = serde_json::value::to_raw_value(item)?;
            bytes += item.get().len();
            chunk.push(item);
        }
        payloads.push(serde_json::to_vec(&Note { epoch: self.epoch, base, items: chunk })?);
        Ok(Save {
            payloads,
            changes: self.changes,
            base,
            new_items: moves_base.then_some(items.len() as u64),
        })
    }

    /// Records that all notes of `save` are committed, and that the stream has `len` notes.
    pub(super) fn end_save(&mut self, save: &Save, len: u64) {
        self.unsaved.retain(|_, change| *change > save.changes);
        if let Some(items) = save.new_items {
            (self.replay_items, self.needs_base) = (items, false);
        }
        (self.base, self.len) = (save.base, len);
    }

    fn all_keys(&self) -> impl Iterator<Item = Key> {
        self.groups.iter().flat_map(|(id, group)| {
            let parks = group.cursors.iter().enumerate().flat_map(|(nth, cursor)| {
                cursor.parks.keys().map(move |stream| Some((nth, stream.clone())))
            });
            parks.chain([None]).map(|park| (*id, park))
        })
    }

    /// Returns the item to save for a key, or `None` if its group was deleted.
    fn item(&self, (id, park): Key) -> Option<Item> {
        let GroupState { version, is_open, cursors, .. } = self.groups.get(&id)?;
        let Some((nth, stream)) = park else {
            let cursors = cursors.iter().map(|it| it.saved(!is_open)).collect();
            let saved = GroupState {
                version: *version,
                is_open: *is_open,
                cursors,
                ..GroupState::default()
            };
            return Some(Item::Group(id, saved));
        };
        match cursors.get(nth)?.parks.get(&stream) {
            Some(_) if self.forgets_parks.is_on() => None,
            Some(park) => Some(Item::Park(id, nth, stream, park.clone())),
            None => Some(Item::Unpark(id, nth, stream)),
        }
    }
}

//! Pages through EALL and ESTREAMS, and checks that the pages together are complete.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb_protocol::reply::{FoundPage, ListedStream, StreamPage};
use sierradb_protocol::{Cursor, PartitionId};
use uuid::Uuid;

use super::answer::seen;
use super::judge::World;
use crate::history::StreamKey;
use crate::violation::{Checked, Violation, require};

/// A client's progress in paging through `EALL`.
#[derive(Debug, Default)]
pub struct EventTour {
    /// The cursor of the next page.
    pub cursor: Cursor,
    /// The next expected sequence of each partition.
    next: BTreeMap<u16, u64>,
    /// The observed end of each partition when paging began.
    floors: BTreeMap<u16, u64>,
}

/// A client's progress in paging through `ESTREAMS`.
#[derive(Debug, Default)]
pub struct StreamTour {
    /// The cursor of the next page.
    pub cursor: Cursor,
    told: BTreeSet<StreamKey>,
    /// The streams that were known to exist when paging began.
    due: BTreeSet<StreamKey>,
}

impl EventTour {
    /// Returns the cursor to request. On the first page, records which events must be returned.
    pub fn asks(&mut self, world: &World) -> Cursor {
        if self.cursor == Cursor::default() {
            self.floors = world.ledger.borrow().partitions().collect();
        }
        self.cursor.clone()
    }

    /// Checks the page returned for the cursor `asked`. Only the first reply to each cursor advances the position.
    ///
    /// # Errors
    /// Fails if the page skips or repeats events, or if events are missing after the last page.
    pub fn page(&mut self, world: &World, asked: &Cursor, page: FoundPage) -> Checked {
        let events: Vec<_> = page.events.iter().map(seen).collect();
        events.iter().try_for_each(|event| world.event(event).map(drop))?;
        if *asked != self.cursor {
            return Ok(());
        }
        for event in events {
            let next = self.next.entry(event.partition).or_default();
            *next = world.pass_trimmed(event.partition, *next, event.sequence)?;
            require(event.sequence == *next, "gapless", "page", || {
                format!("partition {}: got {}, expected {next}", event.partition, event.sequence)
            })?;
            *next += 1;
        }
        self.cursor = page.cursor;
        if page.has_more {
            return Ok(());
        }
        let Self { next, floors, .. } = std::mem::take(self);
        for (partition, floor) in floors {
            let end =
                world.pass_trimmed(partition, next.get(&partition).copied().unwrap_or(0), floor)?;
            require(end >= floor || world.is_damaged(partition), "acked", "lost/page", || {
                format!("the last page ends partition {partition} at {end}, short of {floor}")
            })?;
        }
        Ok(())
    }
}

impl StreamTour {
    /// Returns the cursor to request. On the first page, records which streams must be listed.
    pub fn asks(&mut self, world: &World) -> Cursor {
        if self.cursor == Cursor::default() {
            let ledger = world.ledger.borrow();
            let is_there = |(_, floor): &(&StreamKey, u64)| *floor > 0;
            self.due = ledger.streams().filter(is_there).map(|(it, _)| it.clone()).collect();
        }
        self.cursor.clone()
    }

    /// Checks the page returned for the cursor `asked`. Ignores all but the first reply to each cursor.
    ///
    /// # Errors
    /// Fails if a stream is listed twice or does not exist, or if a known stream is still missing after the last page.
    pub fn page(&mut self, world: &World, asked: &Cursor, page: StreamPage) -> Checked {
        if *asked != self.cursor {
            return Ok(());
        }
        for ListedStream { stream_id, partition_key } in page.streams {
            let stream = stream(world, &stream_id, partition_key)?;
            require(self.told.insert(stream.clone()), "index-scan", "listed-twice", || {
                format!("{stream:?} is listed twice")
            })?;
        }
        self.cursor = page.cursor;
        if page.has_more {
            return Ok(());
        }
        let Self { told, due, .. } = std::mem::take(self);
        let missing = due.iter().find(|it| !told.contains(it) && !world.is_damaged(it.0));
        require(missing.is_none(), "index-scan", "not-listed", || {
            format!("{missing:?} is missing from the {} listed streams", told.len())
        })
    }
}

/// Resolves a listed stream, and checks that it exists in the durable log with this partition key.
fn stream(world: &World, id: &Bytes, key: Uuid) -> Checked<StreamKey> {
    let name = String::from_utf8_lossy(id).into_owned();
    let mut ghost = world.ghost.borrow_mut();
    ghost.advance(&world.disks, &world.ledger.borrow())?;
    let partition = PartitionId::of_key(key, world.partitions).get();
    let first = ghost.ids_of(partition, Some(id)).first().and_then(|id| ghost.events().get(id));
    let known =
        first.filter(|it| it.partition_key == key.as_u128()).map(|_| (partition, name.clone()));
    let unknown = || Violation::new("invention", "stream", format!("{name:?} with the key {key}"));
    known.ok_or_else(unknown)
}

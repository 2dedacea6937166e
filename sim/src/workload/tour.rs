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

/// How far a client has read all events.
#[derive(Debug, Default)]
pub struct EventTour {
    /// Where it goes on.
    pub cursor: Cursor,
    /// By partition, the next sequence.
    next: BTreeMap<u16, u64>,
    /// What had to be there when it began.
    floors: BTreeMap<u16, u64>,
}

/// How far a client has listed all streams.
#[derive(Debug, Default)]
pub struct StreamTour {
    /// Where it goes on.
    pub cursor: Cursor,
    told: BTreeSet<StreamKey>,
    /// Those that had to be there when it began.
    due: BTreeSet<StreamKey>,
}

impl EventTour {
    /// A page is asked for.
    pub fn asks(&mut self, world: &World) -> Cursor {
        if self.cursor == Cursor::default() {
            self.floors = world.ledger.borrow().partitions().collect();
        }
        self.cursor.clone()
    }

    /// The page behind `asked` came. Only the first answer to each cursor counts.
    ///
    /// # Errors
    /// If it is not what comes next, or the last one and something is missing.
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
    /// A page is asked for.
    pub fn asks(&mut self, world: &World) -> Cursor {
        if self.cursor == Cursor::default() {
            let ledger = world.ledger.borrow();
            let is_there = |(_, floor): &(&StreamKey, u64)| *floor > 0;
            self.due = ledger.streams().filter(is_there).map(|(it, _)| it.clone()).collect();
        }
        self.cursor.clone()
    }

    /// The page behind `asked` came. Only the first answer to each cursor counts.
    ///
    /// # Errors
    /// If a stream is told twice or was never begun, or if the page is the last one and a stream is missing.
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

/// The stream that is listed so: somebody must have begun it.
fn stream(world: &World, id: &Bytes, key: Uuid) -> Result<StreamKey, Violation> {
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

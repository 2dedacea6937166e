//! Pages through EALL and ESTREAMS, and checks that the pages together are complete.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb_protocol::reply::{EventPage, ListedStream, StreamPage};
use sierradb_protocol::{Cursor, PartitionId};
use uuid::Uuid;

use super::checks::Oracle;
use super::replies::to_seen_event;
use crate::history::StreamKey;
use crate::violation::{CheckResult, Violation, require};

/// A client's progress in paging through `EALL`.
#[derive(Debug, Default)]
pub struct EventPager {
    /// The cursor of the next page.
    pub cursor: Cursor,
    /// The next expected sequence of each partition.
    next: BTreeMap<u16, u64>,
    /// The observed end of each partition when paging began.
    floors: BTreeMap<u16, u64>,
}

/// A client's progress in paging through `ESTREAMS`.
#[derive(Debug, Default)]
pub struct StreamPager {
    /// The cursor of the next page.
    pub cursor: Cursor,
    told: BTreeSet<StreamKey>,
    /// The streams that were known to exist when paging began.
    due: BTreeSet<StreamKey>,
}

impl EventPager {
    /// Returns the cursor to request. On the first page, records which events must be returned.
    pub fn next_cursor(&mut self, world: &Oracle) -> Cursor {
        if self.cursor == Cursor::default() {
            self.floors = world.ledger.borrow().partitions().collect();
        }
        self.cursor.clone()
    }

    /// Checks the page returned for the cursor `asked`. Only the first reply to each cursor advances the position.
    ///
    /// # Errors
    /// Fails if the page skips or repeats events, or if events are missing after the last page.
    pub fn check_page(&mut self, world: &Oracle, asked: &Cursor, page: EventPage) -> CheckResult {
        let events: Vec<_> = page.events.iter().map(to_seen_event).collect();
        events.iter().try_for_each(|event| world.check_event(event).map(drop))?;
        if *asked != self.cursor {
            return Ok(());
        }
        for event in events {
            let next = self.next.entry(event.partition).or_default();
            *next = world.skip_trimmed(event.partition, *next, event.sequence)?;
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
                world.skip_trimmed(partition, next.get(&partition).copied().unwrap_or(0), floor)?;
            require(end >= floor || world.may_be_corrupt(partition), "acked", "lost/page", || {
                format!("the last page ends partition {partition} at {end}, short of {floor}")
            })?;
        }
        Ok(())
    }
}

impl StreamPager {
    /// Returns the cursor to request. On the first page, records which streams must be listed.
    pub fn next_cursor(&mut self, world: &Oracle) -> Cursor {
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
    pub fn check_page(&mut self, world: &Oracle, asked: &Cursor, page: StreamPage) -> CheckResult {
        if *asked != self.cursor {
            return Ok(());
        }
        for ListedStream { stream_id, partition_key } in page.streams {
            let stream = resolve_stream(world, &stream_id, partition_key)?;
            require(self.told.insert(stream.clone()), "index-scan", "listed-twice", || {
                format!("{stream:?} is listed twice")
            })?;
        }
        self.cursor = page.cursor;
        if page.has_more {
            return Ok(());
        }
        let Self { told, due, .. } = std::mem::take(self);
        let missing = due.iter().find(|it| !told.contains(it) && !world.may_be_corrupt(it.0));
        require(missing.is_none(), "index-scan", "not-listed", || {
            format!("{missing:?} is missing from the {} listed streams", told.len())
        })
    }
}

/// Resolves a listed stream, and checks that it exists in the durable log with this partition key.
fn resolve_stream(world: &Oracle, id: &Bytes, key: Uuid) -> CheckResult<StreamKey> {
    let name = String::from_utf8_lossy(id).into_owned();
    let mut disk_log = world.disk_log.borrow_mut();
    disk_log.read_new_frames(&world.disks, &world.ledger.borrow())?;
    let partition = PartitionId::of_key(key, world.partitions).get();
    let first =
        disk_log.event_ids(partition, Some(id)).first().and_then(|id| disk_log.events().get(id));
    let known =
        first.filter(|it| it.partition_key == key.as_u128()).map(|_| (partition, name.clone()));
    let unknown = || Violation::new("invention", "stream", format!("{name:?} with the key {key}"));
    known.ok_or_else(unknown)
}

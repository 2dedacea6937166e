//! Finds the order in which events of different partitions were appended.
//!
//! A client can give an event any timestamp, and no reply has the append time. But an id that the server generates holds
//! that time. For other events the console asks `EALL … ORDERED` where it can, and otherwise relies on the timestamp.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use sierradb_protocol::Cursor;
use sierradb_protocol::id::uuid_to_partition_hash;
use sierradb_protocol::reply::{Event, EventPage};

use super::scan::{ListPosition, Ranks, Row};
use super::source::ListSource;
use crate::error::{PageError, Result};
use crate::limits::{CLOCK_TOLERANCE, READ_BYTES};
use crate::server::{Properties, ServerConnection, is_standalone, reply_text};

/// The append time of an event, estimated from its id or timestamp.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AppendTime {
    /// Unix time in milliseconds. A time too far in the future is replaced by 0, because the event would otherwise sort
    /// as newer than all later appends.
    pub(crate) time_ms: u64,
    /// Whether the time comes from a generated event id, rather than from a timestamp that a client may have chosen.
    pub(crate) is_certain: bool,
}

impl AppendTime {
    pub(super) fn estimate(event: &Event) -> Self {
        let id = event.event_id;
        let is_generated = id.get_version_num() == 7
            && uuid_to_partition_hash(id) == uuid_to_partition_hash(event.partition_key);
        let time_ms = if is_generated { id.as_u64_pair().0 >> 16 } else { event.timestamp_ms };
        let latest = UNIX_EPOCH.elapsed().unwrap_or_default() + CLOCK_TOLERANCE;
        match u128::from(time_ms) > latest.as_millis() {
            true => Self::default(),
            false => Self { time_ms, is_certain: is_generated },
        }
    }
}

/// Determines the append order of `rows` across partitions, using `EALL … ORDERED`. Returns an empty map if that read
/// is unnecessary or unavailable.
pub(super) async fn rank_rows(source: &ListSource, rows: &[&Row]) -> Result<Ranks> {
    let mut starts = BTreeMap::new();
    for ListPosition { track, position } in rows.iter().map(|row| row.place) {
        starts.entry(track).and_modify(|it| *it = position.min(*it)).or_insert(position);
    }
    let is_needed = starts.len() > 1 && rows.iter().any(|row| !row.appended.is_certain);
    if !is_needed || !may_read_ordered(source.server()).await? {
        return Ok(Ranks::new());
    }
    let ends = source.end_cursor().await?.into_iter().enumerate();
    let next = ends.map(|(track, end)| starts.get(&track).copied().unwrap_or(end)).collect();
    match read_ordered(source, Cursor { turn: 0, next }, rows.len()).await {
        Err(PageError::Denied(_) | PageError::Unavailable(_)) => Ok(Ranks::new()),
        ranks => ranks,
    }
}

/// Reads the first `count` matching events after `cursor` in append order, and returns the rank of each.
async fn read_ordered(source: &ListSource, mut cursor: Cursor, count: usize) -> Result<Ranks> {
    let (mut ranks, bytes) = (Ranks::new(), READ_BYTES.to_string());
    loop {
        let (from, wanted) = (cursor.to_string(), count.saturating_sub(ranks.len()).to_string());
        let options = ["NOPAYLOAD", "COUNT", &wanted, "BYTES", &bytes];
        let page = EventPage::read(&source.call(&["EALL", &from, "ORDERED"], &options).await?)?;
        for event in &page.events {
            let track = usize::from(event.partition_id.get());
            ranks.insert(ListPosition { track, position: event.partition_sequence }, ranks.len());
        }
        if !page.has_more || ranks.len() >= count {
            return Ok(ranks);
        }
        cursor = page.cursor;
    }
}

/// Returns true if `EALL … ORDERED` can be sent without side effects. In a cluster that lacks the flag `order`, it
/// would try to enable that, which merely viewing a page must not do.
async fn may_read_ordered(server: &ServerConnection) -> Result<bool> {
    if server.prefixes.is_some() {
        return Ok(false);
    }
    let Some(info) = server.call_if_permitted(&["INFO", "server"]).await? else { return Ok(false) };
    let info = Properties::parse(&reply_text(&info), '\n', ':');
    if info.text("features").split(' ').any(|it| it == "order") {
        return Ok(true);
    }
    // Use `ECLUSTER STATUS`, because `INFO` does not distinguish a standalone server from a cluster of one node.
    let status = server.call_if_permitted(&["ECLUSTER", "STATUS"]).await?;
    Ok(status.is_some_and(|it| is_standalone(&it)))
}

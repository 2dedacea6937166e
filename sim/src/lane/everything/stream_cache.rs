//! The checker `cache-equal`: the stream cache of every server must return exactly the events in its log.
//!
//! Partition scans never use the stream cache, so they supply the expected events. Each stream is scanned three times:
//! with whatever the workload left in the cache, again once the stream is certainly cached, and in reverse.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::command::{Command, EScan};
use sierradb_protocol::{Range, RangeEnd, RangeStart, StreamId};

use super::audit::AuditClient;
use super::fleet::MemberStatus;
use crate::history::SeenEvent;
use crate::reader::indexes;
use crate::violation::{CheckResult, require};
use crate::workload::context::RunContext;
use crate::workload::replies;

/// Maximum number of streams read from each server. The longest streams are chosen.
const STREAMS: usize = 8;

/// The `COUNT` of each scan, which exceeds the number of events in one stream cache entry.
const COUNT: u64 = 70;

/// The events that scans of partitions have returned, by partition and stream, and then by version.
#[derive(Default)]
pub(super) struct LoggedEvents(BTreeMap<(u16, Bytes), BTreeMap<u64, SeenEvent>>);

impl LoggedEvents {
    pub(super) fn add(&mut self, events: Vec<SeenEvent>) {
        for event in events {
            let stream = self.0.entry((event.partition, event.stream.clone())).or_default();
            stream.insert(event.version, event);
        }
    }
}

/// Scans the longest streams on every cluster member, and compares the results with `logged`, which must contain all
/// events. Also compares each member's index files with its log.
pub(super) async fn check(ctx: &RunContext, logged: &LoggedEvents) -> CheckResult {
    let mut streams: Vec<_> = logged.0.iter().collect();
    streams.sort_by_key(|(_, events)| std::cmp::Reverse(events.len()));
    for machine in ctx.fleet.with_status(MemberStatus::Member) {
        indexes::check(&ctx.fleet.machine(machine).host, &mut |kind| ctx.count(kind))?;
        let mut reader = AuditClient::connect_to(ctx, machine).await?;
        for ((_, stream), events) in streams.iter().take(STREAMS) {
            let Ok(stream_id) = StreamId::from_bytes(stream.clone()) else { continue };
            let key = events.values().next().map(|it| uuid::Uuid::from_u128(it.partition_key));
            let scan = |is_reversed| {
                let range = Range { start: RangeStart::At(0), end: RangeEnd::Last };
                let (stream_id, count) = (stream_id.clone(), Some(COUNT));
                Command::EScan(EScan {
                    range,
                    is_reversed,
                    partition_key: key,
                    count,
                    ..EScan::new(stream_id)
                })
            };
            let directions = [false, false, true];
            reader.send(&directions.map(scan)).await?;
            for is_reversed in directions {
                let (found, has_more) = replies::parse_scan(&reader.next_value().await?, false)?;
                let is_equal = match is_reversed {
                    true => found.iter().eq(events.values().rev().take(found.len())),
                    false => found.iter().eq(events.values().take(found.len())),
                };
                let is_complete = !found.is_empty() && has_more == (found.len() < events.len());
                require(is_equal && is_complete, "cache-equal", "differs", || {
                    let versions: Vec<_> = found.iter().map(|it| it.version).collect();
                    format!(
                        "n{} returned {versions:?} of {stream_id:?} with has_more {has_more}, which differs from the {} events of its log",
                        machine + 1,
                        events.len()
                    )
                })?;
            }
        }
    }
    Ok(())
}

//! Checks that a read returns exactly the stored events that it asks for.

use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_protocol::command::{EAll, EPSub, ESub, FilteredSources, ReadSources};
use sierradb_protocol::reply::{FoundEvents, FoundPage, TaggedBatch, TaggedEvent};
use sierradb_protocol::{AnyCommand, Command, Filter, PartitionSelector, Range, Value};
use uuid::Uuid;

use super::Judge;
use crate::history::Seen;
use crate::oracle::filter::{Span, Wanted};
use crate::oracle::trimmed::{Read, Scanned};
use crate::violation::{Checked, require};
use crate::workload::answer::{seen, unreadable};

impl Judge {
    /// Returns the append time that an event has in the replay.
    pub(in crate::bundle) fn append_time_ns(&self, partition: u16, sequence: u64) -> Option<u64> {
        self.ghost.timeline().time_of(self.ghost.events_from(partition, sequence).next()?.id)
    }

    pub(super) fn read(&self, command: &AnyCommand, reply: &Value) -> Option<Checked> {
        let wanted = |filter: &Filter| Wanted { filter: filter.clone(), key: None };
        let resolved = |it: PartitionSelector| it.resolve(self.partitions).ok().map(|it| it.get());
        let starts = |it: &EPSub| {
            let starts = it.starts(self.partitions).ok()?.into_iter();
            Some(starts.map(|(partition, start)| (partition.get(), start)).collect::<Vec<_>>())
        };
        Some(match command {
            AnyCommand::Base(Command::EGet(it)) => self.get(it.event_id, reply),
            AnyCommand::Base(Command::EScan(it)) => {
                let (partition, stream) = (
                    self.partition_of_stream(&it.stream_id, it.partition_key),
                    it.stream_id.to_bytes(),
                );
                self.scan(self.source(partition, Some(&stream)), it.range, it.is_reversed, reply)
            }
            AnyCommand::Base(Command::EPScan(it)) => self.scan(
                self.source(resolved(it.partition)?, None),
                it.range,
                it.is_reversed,
                reply,
            ),
            AnyCommand::Base(Command::ESVer(it)) => {
                let partition = self.partition_of_stream(&it.stream_id, it.partition_key);
                last_position(self.source(partition, Some(&it.stream_id.to_bytes())), reply)
            }
            AnyCommand::Base(Command::EPSeq(it)) => {
                last_position(self.source(resolved(it.partition)?, None), reply)
            }
            AnyCommand::Base(Command::EAll(all)) => self.all(all, &Wanted::default(), reply),
            AnyCommand::EAllOrdered(it) => self.all(&it.all, &Wanted::default(), reply),
            AnyCommand::EGetPositioned(it) => self.get(it.get.event_id, reply),
            // The checks of pages need the sequences at which a forward read began.
            AnyCommand::EAllFiltered(it) if it.start.is_some() || it.is_reversed => return None,
            AnyCommand::EReadFiltered(it) if it.is_reversed => return None,
            AnyCommand::EAllFiltered(it) => self.all(&it.all, &wanted(&it.filter), reply),
            AnyCommand::Base(Command::ERead(it)) => match &it.sources {
                // The reply identifies a stream only by its id.
                ReadSources::Streams(streams) if repeats_an_id(streams) => return None,
                ReadSources::Streams(streams) => self.pull_streams(streams, reply),
                ReadSources::Partitions(it) => self.pull(&starts(it)?, &Wanted::default(), reply),
            },
            AnyCommand::EReadFiltered(read) => match &read.sources {
                FilteredSources::Partitions(it) => {
                    self.pull(&starts(it)?, &wanted(&read.filter), reply)
                }
                FilteredSources::Key { key, from } => {
                    let key = self.key_rule.resolve(key).uuid();
                    let wanted = Wanted { key: Some(key.as_u128()), ..wanted(&read.filter) };
                    self.pull(&[(self.partition_of(key), *from)], &wanted, reply)
                }
            },
            _ => return None,
        })
    }

    fn source<'a>(&'a self, partition: u16, stream: Option<&'a Bytes>) -> Read<'a> {
        Read { ghost: &self.ghost, floors: &self.floors, partition, stream }
    }

    /// Checks that returned events are visible, wanted and equal to the stored ones.
    pub(super) fn events(&self, events: &[TaggedEvent], wanted: &Wanted) -> Checked<Vec<Seen>> {
        let check = |event: &TaggedEvent| {
            let found = seen(event);
            let stored = self.stored(event.event_id).cloned().map(|it| {
                let it = if found.is_erased { it.erased() } else { it };
                Seen {
                    payload: if wanted.filter.omits_payload { Bytes::new() } else { it.payload },
                    timestamp_ns: it.timestamp_ns - it.timestamp_ns % 1_000_000,
                    transaction_id: it.transaction_id.or(found.transaction_id),
                    ..it
                }
            });
            let place = found.position();
            require(stored.as_ref() == Some(&found), "invention", "event", || {
                format!("the event at {place:?} differs from the log")
            })?;
            require(wanted.passes(&found), "filter", "unwanted", || {
                format!("{wanted:?} returned the event at {place:?}")
            })?;
            self.window().check(&found).map(|()| found)
        };
        events.iter().map(check).collect()
    }

    fn get(&self, id: Uuid, reply: &Value) -> Checked {
        if *reply == Value::Null {
            let may_lack = self.stored(id).is_none_or(|it| self.window().may_hide(it.position()));
            return require(may_lack, "acked", "lost", || format!("event {id} was not found"));
        }
        let event = TaggedEvent::read(reply).map_err(unreadable(reply))?;
        require(event.event_id == id, "invention", "event", || {
            format!("it returned {} for {id}", event.event_id)
        })?;
        self.events(&[event], &Wanted::default()).map(drop)
    }

    fn scan(&self, source: Read<'_>, range: Range, is_reversed: bool, reply: &Value) -> Checked {
        let TaggedBatch { has_more, trimmed, events, .. } =
            TaggedBatch::read(reply).map_err(unreadable(reply))?;
        let (mut events, len) = (self.events(&events, &Wanted::default())?, len_of(source));
        if is_reversed {
            events.reverse();
        }
        let range = range.first()..range.last().saturating_add(1);
        source.check_scan(
            &Scanned { range, is_reversed, ends: (len, len), has_more, trimmed },
            &events,
        )
    }

    fn all(&self, all: &EAll, wanted: &Wanted, reply: &Value) -> Checked {
        let page = FoundPage::read(reply).map_err(unreadable(reply))?;
        let span = |partition: u16| {
            let [start, next] = [&all.cursor, &page.cursor]
                .map(|it| it.next.get(usize::from(partition)).copied().unwrap_or(0));
            Span { partition, start, next }
        };
        self.page((0..self.partitions).map(span), wanted, &page.events)
    }

    fn pull(&self, starts: &[(u16, Option<u64>)], wanted: &Wanted, reply: &Value) -> Checked {
        let found = FoundEvents::read(reply).map_err(unreadable(reply))?;
        let span = |&(partition, start): &(u16, Option<u64>)| {
            let start = start.unwrap_or_else(|| self.end_of(partition));
            let next = found.next.iter().find(|(name, _)| *name == partition.to_string());
            Span { partition, start, next: next.map_or(start, |it| it.1) }
        };
        self.page(starts.iter().map(span), wanted, &found.events)
    }

    fn pull_streams(&self, streams: &ESub, reply: &Value) -> Checked {
        let found = FoundEvents::read(reply).map_err(unreadable(reply))?;
        let events = self.events(&found.events, &Wanted::default())?;
        for ((it, start), (_, next)) in streams.starts().zip(&found.next) {
            let (partition, stream) = (
                self.partition_of_stream(&it.stream_id, it.partition_key),
                it.stream_id.to_bytes(),
            );
            let source = self.source(partition, Some(&stream));
            let own = events.iter().filter(|it| it.partition == partition && it.stream == stream);
            source.check_span(start.unwrap_or_else(|| len_of(source))..*next, own)?;
        }
        Ok(())
    }

    /// Checks that `events` are exactly the wanted events within `spans`.
    fn page(
        &self,
        spans: impl Iterator<Item = Span>,
        wanted: &Wanted,
        events: &[TaggedEvent],
    ) -> Checked {
        let (events, window, mut total) = (self.events(events, wanted)?, self.window(), 0);
        for span @ Span { partition, start, next } in spans {
            let end = self.end_of(partition);
            require((start..=end.max(start)).contains(&next), "filter", "position", || {
                format!("{span:?} of {end} events")
            })?;
            let found: Vec<u64> = events
                .iter()
                .filter(|it| it.partition == partition)
                .map(|it| it.sequence)
                .collect();
            let is_required = |it: &Seen| {
                wanted.passes_erasure(&self.ghost, it) && !window.may_hide(it.position())
            };
            let stored =
                self.ghost.events_from(partition, start).take_while(|it| it.sequence < next);
            let expected =
                stored.filter(|it| found.binary_search(&it.sequence).is_ok() || is_required(it));
            let expected: Vec<u64> = expected.map(|it| it.sequence).collect();
            require(found == expected, "filter", "events", || {
                format!(
                    "{span:?} has {:.300} for {wanted:?}",
                    format!("{expected:?}, not {found:?}")
                )
            })?;
            total += found.len();
        }
        require(total == events.len(), "filter", "events", || {
            "it returned events of other partitions".to_owned()
        })
    }
}

fn repeats_an_id(streams: &ESub) -> bool {
    let mut ids = BTreeSet::new();
    !streams.sources.iter().all(|it| ids.insert(&it.stream_id))
}

fn len_of(source: Read<'_>) -> u64 {
    source.ghost.ids_of(source.partition, source.stream).len() as u64
}

fn last_position(source: Read<'_>, reply: &Value) -> Checked {
    let last = len_of(source).checked_sub(1);
    require(reply.number().ok() == last, "gapless", "last-position", || {
        format!("the log ends at {last:?}, but the reply is {reply:?}")
    })
}

//! `EALL … ORDERED`: reads all partitions in the order of their append times.
//!
//! The read first closes the time of the newest event in every bucket, and then [merges](super::merge) the events up to
//! that time. Unlike a plain `EALL` it cannot go on without a partition, so it ends at the first one that it cannot read.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use sierradb::{ReadError, ReadRange};
use sierradb_net::Dialect;
use sierradb_protocol::command::EAll;
use sierradb_protocol::reply::write_event_page_head;
use sierradb_protocol::{Cursor, PartitionId, Refusal};

use super::Caller;
use super::merge::{Merge, Step};
use super::meter::{LongRead, Meter, measured};
use super::page::Page;
use super::pull::{refuse_ahead, sources_at};
use crate::errors;
use crate::limits::{ORDERED_ENCODED_EVENTS, ORDERED_READS_AT_ONCE};
use crate::session::{Reply, Work};
use crate::shared::Shared;

/// Starts the read.
pub(super) fn all(caller: &Caller<'_>, command: EAll) -> Work {
    let read =
        Ordered { shared: Arc::clone(caller.shared), dialect: caller.state.dialect, command };
    Work::Read { future: Box::pin(measured(caller.shared.output.clone(), read)), partition: None }
}

struct Ordered {
    shared: Arc<Shared>,
    dialect: Dialect,
    command: EAll,
}

impl LongRead for Ordered {
    async fn read(&self, meter: &mut Meter) -> Reply {
        match self.page(meter).await {
            Ok(reply) if meter.allows(reply.held_bytes()) => reply,
            Ok(_too_long) => Reply::OK, // never sent
            Err(refusal) => refusal.into(),
        }
    }
}

impl Ordered {
    async fn page(&self, meter: &mut Meter) -> Result<Reply, Refusal> {
        let shared = &self.shared;
        let sources = sources_at(shared, &self.command.cursor).await?;
        let horizon = shared.database.horizon().await?;
        for (id, end) in (0..=u16::MAX).zip(&horizon.ends).filter(|(_, end)| **end < u64::MAX) {
            shared.database.note_watermark(PartitionId::new(id), *end);
        }
        refuse_ahead(shared, &sources).await?;
        let max_bytes = shared.config.network.reply_max_bytes;
        let mut merge = Merge::new(&horizon, sources.iter().map(|it| it.next), max_bytes);
        let mut page = Page::new(self.dialect);
        let filled = self.fill(&mut merge, &mut page, meter).await;
        // After some events, the next request meets the error again.
        if page.items() == 0 {
            filled.map_err(errors::of_read)?;
        }
        let (next, has_more) = merge.finish();
        let cursor = Cursor::sealed(0, next, shared.database.identity());
        let place = (&cursor, has_more);
        Ok(page.finish(|sink, events| write_event_page_head(sink, place, events), |_| {}))
    }

    /// Writes events to `page` until it is full or the merge ends.
    async fn fill(
        &self,
        merge: &mut Merge,
        page: &mut Page,
        meter: &mut Meter,
    ) -> Result<(), ReadError> {
        let max_bytes = self.shared.config.network.reply_max_bytes;
        let mut wanted = usize::try_from(self.command.count()).unwrap_or(usize::MAX);
        let (mut bytes, mut events) = (0, Vec::new());
        loop {
            let (mut reads, mut is_done, before) = (Vec::new(), false, bytes);
            while reads.is_empty() && !is_done && events.len() < ORDERED_ENCODED_EVENTS {
                match if wanted == 0 { Step::End } else { merge.step(wanted) } {
                    // Only the first event of a reply may exceed the limit.
                    Step::Event(event) if bytes > 0 && bytes + event.data_len() > max_bytes => {
                        merge.take_back(&event);
                        is_done = true;
                    }
                    Step::Event(event) => {
                        (wanted, bytes) = (wanted - 1, bytes + event.data_len());
                        events.push(event);
                    }
                    Step::Read(needed) => reads = needed,
                    Step::End => is_done = true,
                }
            }
            if !meter.allows(page.len() + bytes - before) {
                meter.allows(max_bytes); // the read is repeated with this much memory
                return Ok(());
            }
            page.add(&events);
            events.clear();
            if is_done {
                return Ok(());
            }
            page.take_turn().await;
            self.read_for(merge, reads).await?;
        }
    }

    async fn read_for(
        &self,
        merge: &mut Merge,
        reads: Vec<(PartitionId, ReadRange)>,
    ) -> Result<(), ReadError> {
        let store = &self.shared.database;
        let read = |(partition, range)| async move {
            (partition, store.read_timed(partition, range).await)
        };
        let mut results = stream::iter(reads).map(read).buffered(ORDERED_READS_AT_ONCE);
        while let Some((partition, events)) = results.next().await {
            let events = events?;
            // The bucket was replaced or repaired since its end was read.
            if events.is_empty() {
                return Err(ReadError::NoLeader {
                    bucket_id: partition.get() % store.bucket_count(),
                });
            }
            merge.add(partition, events);
        }
        Ok(())
    }
}

//! Converts the `FROM` of `EGROUP CREATE` and `EGROUP SEEK` to a sequence in each partition.

use std::ops::Range;

use sierradb::{Matches, ReadRange, Search};
use sierradb_protocol::command::{FollowFrom, GroupCreate, GroupSeek, GroupStart};
use sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS;
use sierradb_protocol::{Filter, PartitionId, Position, Refusal};

use super::{GroupRouter, GroupService, arguments};
use crate::base::errors;
use crate::base::knobs::GROUP_BATCH_MAX_BYTES;
use crate::data::positions::{BEFORE_ALL, check_position, find_final_boundary};

/// How far `FROM TIME` may be ahead of this node's clock. A later time that no event has is refused, because the group
/// would get the events before it.
const CLOCK_SKEW_MS: u64 = 60_000;

impl GroupService {
    pub(super) async fn resolve_starts(&self, create: &GroupCreate) -> Result<Vec<u64>, Refusal> {
        match create.start {
            Some(GroupStart::Time(ms)) => Box::pin(self.starts_at_time(ms, &create.filter)).await,
            Some(GroupStart::After(position)) => {
                Box::pin(self.starts_after_position(position)).await
            }
            None => {
                let mut starts = Vec::new();
                for (partition, start) in
                    arguments::start_sequences(create, self.database.partition_count())?
                {
                    starts.push(self.resolve_start(partition, start).await?);
                }
                Ok(starts)
            }
        }
    }

    /// Returns the arguments and the starts that `seek` gives the group of `route`.
    pub(super) async fn plan_seek(
        &self,
        route: GroupRouter<'_>,
        seek: &GroupSeek,
    ) -> Result<(GroupCreate, Vec<u64>), Refusal> {
        let mut create = route.group.create.clone();
        if let Some(from) = &seek.from {
            (create.from, create.start) = (from.clone(), seek.start);
        }
        if let Some(option) = seek.forgotten_option(&create.filter) {
            return Err(Refusal::SeekDropsOption { option });
        }
        create.filter = seek.resulting_filter(&create.filter);
        create.lanes = seek.lanes.unwrap_or(create.lanes);
        if !matches!(seek.from, None | Some(FollowFrom::Map { default: None, .. })) {
            let starts = self.resolve_starts(&create).await?;
            return Ok((create, starts));
        }
        let listed = arguments::start_sequences(&create, self.database.partition_count())?;
        let mut starts = Vec::new();
        for ((partition, start), row) in listed.into_iter().zip(route.info().await?.partitions) {
            starts.push(match start {
                Some(_) if seek.from.is_some() => self.resolve_start(partition, start).await?,
                // A stream that is parked later has its waiting events at or after this position.
                _ if row.parked == 0 => row.next,
                _ => return Err(Refusal::SeekPastParked { partition }),
            });
        }
        Ok((create, starts))
    }

    /// Checks a start sequence. `None` stands for the end of the partition.
    async fn resolve_start(
        &self,
        partition: PartitionId,
        start: Option<u64>,
    ) -> Result<u64, Refusal> {
        let end = match start {
            Some(0) => 0,
            _ => self.database.next_sequence(partition).await.map_err(errors::read_refusal)?,
        };
        match start.unwrap_or(end) {
            from if from > end => Err(Refusal::BeyondEnd { partition, from }),
            from => Ok(from),
        }
    }

    async fn starts_at_time(&self, time_ms: u64, filter: &Filter) -> Result<Vec<u64>, Refusal> {
        if TIMESTAMPS_LIKE_SECONDS.contains(&time_ms) {
            return Err(Refusal::StartInSeconds { time_ms });
        }
        let mut filter = filter.clone().without_payload();
        filter.since_ms = filter.since_ms.max(Some(time_ms));
        let (search, mut starts, mut has_match) = (Search::new(filter), Vec::new(), false);
        for partition in (0..self.database.partition_count()).map(PartitionId::new) {
            let end = self.database.verified_end(partition).await.map_err(errors::read_refusal)?;
            let (mut next, mut first) = (0, None);
            while first.is_none() && next < end {
                let page = self.search_page(partition, &search, next..end, 1).await?;
                (next, first) = (page.next, page.events.first().map(|it| it.partition_sequence));
            }
            has_match |= first.is_some();
            starts.push(first.unwrap_or(end));
        }
        if !has_match && time_ms > self.io.clock().wall_ns() / 1_000_000 + CLOCK_SKEW_MS {
            return Err(Refusal::StartInFuture { time_ms });
        }
        Ok(starts)
    }

    async fn starts_after_position(&self, position: Position) -> Result<Vec<u64>, Refusal> {
        if position == BEFORE_ALL {
            return Ok(vec![0; self.database.partition_count().into()]);
        }
        let (horizon, mut starts) = (self.database.horizon().await?, Vec::new());
        for partition in (0..self.database.partition_count()).map(PartitionId::new) {
            let start =
                find_final_boundary(&self.database, &horizon, partition, |it| it <= position);
            starts.push(start.await.map_err(errors::read_refusal)?);
        }
        check_position(&self.database, &horizon, position).await.map(|()| starts)
    }

    /// Searches the beginning of a range of committed events, which must not be empty. It always makes progress, and
    /// lets other tasks run.
    pub(super) async fn search_page(
        &self,
        partition: PartitionId,
        search: &Search,
        sequences: Range<u64>,
        count: usize,
    ) -> Result<Matches, Refusal> {
        let (end, max_bytes) = (sequences.end - 1, GROUP_BATCH_MAX_BYTES.get());
        let range = ReadRange { end, max_bytes, ..ReadRange::from(sequences.start, count) };
        tokio::task::yield_now().await;
        match Box::pin(self.database.search(partition, search, range)).await {
            Ok(page) if page.next <= sequences.start => {
                Err(errors::read_refusal(self.database.log_replaced_error(partition)))
            }
            page => page.map_err(errors::read_refusal),
        }
    }
}

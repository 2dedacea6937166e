//! Client reads in the replication simulation, and the checks on their results.

use std::time::Duration;

use sierradb::{Direction, PartitionId, ReadError, ReadRange};
use sierradb_cluster::Node;

use super::checks::has_bad_disk;
use super::{Client, Observations};
use crate::violation::{CheckResult, require};

const LOCAL_READ_ATTEMPTS: u32 = 60;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns the number of committed events in the node's readable replicas.
pub(super) fn committed_events(node: &Node) -> u64 {
    let database = node.database();
    let last = |number| database.partition_sequence(PartitionId::new(number)).ok().flatten();
    (0..database.partition_count()).filter_map(last).map(|sequence| sequence + 1).sum()
}

impl Client<'_> {
    /// Checks that this node's own replicas have all acknowledged events. Reads locally, because forwarding to other
    /// nodes would hide missing data.
    pub(super) async fn check_local_replicas(&self) -> CheckResult {
        let own = usize::try_from(self.env.link.local().0 - 1).unwrap_or(usize::MAX);
        for number in 0..self.sizes.partitions {
            let bucket = number % self.sizes.buckets;
            let is_held = |observed: &Observations| {
                observed.holders.get(&bucket).is_some_and(|it| it.contains(&own))
            };
            if !is_held(&self.observed.borrow()) {
                continue;
            }
            let (mut looks, mut reached) = (0, 0);
            while let Err((next, why)) = self.read_locally(PartitionId::new(number)).await? {
                // A replica that is catching up hides nothing.
                looks = if next > reached { 1 } else { looks + 1 };
                reached = reached.max(next);
                require(looks < LOCAL_READ_ATTEMPTS, "damage", "hidden", || {
                    format!("node {} is missing events of partition {number}: {why}", own + 1)
                })?;
                self.env.io.sleep(RETRY_DELAY).await;
            }
        }
        self.observed.borrow_mut().count("alone");
        Ok(())
    }

    /// Reads a partition locally. The inner error says how far it got, and why the local replica is still incomplete.
    async fn read_locally(&self, partition: PartitionId) -> CheckResult<Result<(), (u64, String)>> {
        let (before, mut next) = (self.acked_end(partition), 0);
        loop {
            let range = ReadRange::from(next, 1_000_000);
            let batch = match self.node.database().read_partition(partition, range).await {
                Ok(batch) => batch,
                Err(error) => return Ok(Err((next, error.to_string()))),
            };
            for event in &batch.events {
                let id = event.event_id.as_u128();
                let place = (partition.get(), event.partition_sequence);
                self.observed.borrow_mut().record_position(place, id)?;
                next = event.partition_sequence + 1;
            }
            if !batch.has_more {
                let is_whole = next >= before;
                return Ok(is_whole
                    .then_some(())
                    .ok_or((next, format!("it ends at {next} of {before}"))));
            }
        }
    }

    pub(super) async fn read_all(&self) -> CheckResult {
        for number in 0..self.sizes.partitions {
            self.read_from(PartitionId::new(number), 0).await?;
        }
        Ok(())
    }

    /// Returns the highest acknowledged sequence of a partition plus one, or 0 if there is none.
    fn acked_end(&self, partition: PartitionId) -> u64 {
        let observed = self.observed.borrow();
        let of_it = observed.acked.values().filter(|(it, _)| *it == partition.get());
        of_it.map(|(_, sequence)| sequence + 1).max().unwrap_or(0)
    }

    /// Reads a random partition from a random sequence.
    pub(super) async fn read(&mut self) -> CheckResult {
        let number = self.rng.below(self.sizes.partitions.into());
        let partition = PartitionId::new(u16::try_from(number).unwrap_or(0));
        let from = self.rng.below(self.acked_end(partition) + 1);
        if self.sizes.reads_streams {
            self.read_stream_locally(from % self.sizes.streams).await?;
        }
        self.read_from(partition, from).await
    }

    /// Reads the end of a stream from this node's replica, so that its stream cache is in use while leaders change.
    async fn read_stream_locally(&self, number: u64) -> CheckResult {
        let ((stream, key), database) = (self.stream(number), self.node.database());
        let range = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 8) };
        let batch = database.read_stream(database.partition_of_key(key), &stream, range).await;
        for event in batch.iter().flat_map(|batch| &batch.events) {
            let place = (event.partition_id.get(), event.partition_sequence);
            self.observed.borrow_mut().record_position(place, event.event_id.as_u128())?;
        }
        Ok(())
    }

    /// Checks that a read blames a disk only after a disk has been corrupted or has failed.
    fn check_read_error(&self, error: &ReadError) -> CheckResult {
        let mut observed = self.observed.borrow_mut();
        observed.count("unread");
        let is_explained = !matches!(error, ReadError::Damaged { .. } | ReadError::Disk { .. })
            || self.env.machines.iter().any(|it| has_bad_disk(it, &observed));
        require(is_explained, "wire", "unexpected-error", || format!("a read failed: {error}"))
    }

    /// Reads a partition to its end, and checks that it includes all previously acknowledged events.
    async fn read_from(&self, partition: PartitionId, from: u64) -> CheckResult {
        let (before, number) = (self.acked_end(partition), partition.get());
        let mut next = from;
        self.env.trace_client("op.read", || format!("p={number} seq={from}"));
        loop {
            let range = ReadRange::from(next, 1_000_000);
            let batch = match self.node.read_partition(partition, range).await {
                Ok(batch) => batch,
                Err(error) => return self.check_read_error(&error),
            };
            let mut observed = self.observed.borrow_mut();
            for event in &batch.events {
                require(event.partition_sequence == next, "gapless", "read", || {
                    format!("partition {number}: {} instead of {next}", event.partition_sequence)
                })?;
                observed.record_position((partition.get(), next), event.event_id.as_u128())?;
                next += 1;
            }
            // A batch may stop at corrupt data. The next read is then served by another node, or fails.
            if !batch.has_more {
                break;
            }
            require(!batch.events.is_empty(), "liveness", "empty-read", || {
                format!("partition {number} has more than {next} events, but a read returned none")
            })?;
        }
        self.observed.borrow_mut().count("reads");
        self.env.trace_client("op.read_end", || format!("p={number} seq={from} next={next}"));
        require(next >= before, "read-lin", "stale", || {
            format!(
                "the read of partition {number} from sequence {from} found that it has {next} events, but {before} were acknowledged before it began"
            )
        })
    }
}

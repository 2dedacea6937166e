//! A client of an embedded store. It runs operations sequentially and passes every result to the checkers.

use std::rc::Rc;

use sierradb::PartitionId;
use sierradb::internal::Engine;
use sierradb_io::Prng;
use uuid::Uuid;

use super::checks::{Oracle, Scan};
use super::convert::{
    ascending_events, read_range, stream_id, to_ack, to_failure, to_seen_event, to_transaction,
};
use crate::config::FaultClass;
use crate::disk_observer::DiskObserver;
use crate::history::{AppendFailure, SeenEvent, StreamKey};
use crate::oracle::ledger::{OpId, OpOutcome};
use crate::oracle::poison;
use crate::violation::{CheckResult, Violation};

/// A client that lives for one boot of the store.
#[derive(Debug)]
pub struct Client<'a> {
    world: &'a Oracle,
    db: &'a Engine,
    watch: &'a DiskObserver,
    boot: u64,
    rng: Prng,
}

impl<'a> Client<'a> {
    /// Creates a client that takes its random choices from `rng`.
    pub fn new(world: &'a Oracle, db: &'a Engine, watch: &'a DiskObserver, rng: Prng) -> Self {
        Self { world, db, watch, boot: world.host.boot_count(), rng }
    }

    /// Runs `count` random operations.
    ///
    /// # Errors
    /// Returns the first violation.
    pub async fn run(&mut self, count: u32) -> CheckResult {
        for _ in 0..count {
            match self.rng.below(20) {
                0..9 => self.append_new().await?,
                9 => self.append_burst().await?,
                10 => self.retry_append().await?,
                11 => self.append_with_reused_ids().await?,
                12..14 => self.read_random_event().await?,
                14 | 15 => self.read_random_partition().await?,
                16 | 17 => self.read_random_stream().await?,
                18 => self.check_heads().await?,
                _ => self.pause().await,
            }
            self.watch.check()?;
        }
        Ok(())
    }

    async fn pause(&mut self) {
        let ms = self.rng.below(8);
        for _ in 0..ms {
            tokio::task::yield_now().await;
        }
    }

    async fn append_new(&mut self) -> CheckResult {
        let op = self.new_submission();
        self.append(op).await
    }

    /// Runs several appends concurrently, sometimes including a duplicate.
    async fn append_burst(&mut self) -> CheckResult {
        let count = self.rng.between(2, 6);
        let mut ops: Vec<OpId> = (0..count).map(|_| self.new_submission()).collect();
        if self.rng.chance(1, 4) {
            ops.extend(ops.first().copied());
        }
        let this = &*self;
        futures_util::future::try_join_all(ops.into_iter().map(|op| this.append(op))).await?;
        Ok(())
    }

    /// Retries a submission that was stored or has an unknown outcome.
    async fn retry_append(&mut self) -> CheckResult {
        let fates = [OpOutcome::Unknown, OpOutcome::Stored];
        match self.random_op(&fates) {
            Some(op) => self.append(op).await,
            None => Ok(()),
        }
    }

    /// Sends a conflicting append, which reuses an earlier append's event ids with different payloads.
    async fn append_with_reused_ids(&mut self) -> CheckResult {
        let Some(original) = self.random_op(&[OpOutcome::Stored, OpOutcome::Unknown]) else {
            return Ok(());
        };
        let op = {
            let mut ledger = self.world.ledger.borrow_mut();
            let number = ledger.op_count() as u64;
            let original = ledger.op(original).submission.clone();
            let submission =
                self.world.keyspace.conflicting_submission(&mut self.rng, &original, number);
            ledger.submit(submission)
        };
        self.append(op).await
    }

    fn new_submission(&mut self) -> OpId {
        let mut ledger = self.world.ledger.borrow_mut();
        let number = ledger.op_count() as u64;
        let submission = self.world.keyspace.random_submission(&mut self.rng, &ledger, number);
        ledger.submit(submission)
    }

    fn random_op(&mut self, fates: &[OpOutcome]) -> Option<OpId> {
        let ledger = self.world.ledger.borrow();
        let start = self.rng.below(ledger.op_count().max(1) as u64);
        ledger.find_by_outcome(fates, usize::try_from(start).unwrap_or(0))
    }

    /// Makes one attempt to append a submission.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn append(&self, op: OpId) -> CheckResult {
        let submission = Rc::clone(&self.world.ledger.borrow().op(op).submission);
        let bucket = submission.partition % self.world.buckets;
        let attempt = self.world.begin_append(op, self.boot);
        let was_poisoned = self.watch.is_poisoned(bucket);
        let (host, partition, events) =
            (&self.world.host, submission.partition, submission.events.len());
        host.trace_text("op.append", || format!("op={op} p={partition} events={events}"));
        match self.db.append_events(to_transaction(&submission)?).await {
            Ok(result) => {
                let answer = to_ack(&result);
                let first = answer.sequences.start;
                host.trace_event(
                    "op.ack",
                    &[("op", op as u64), ("p", partition.into()), ("seq", first)],
                );
                if !answer.is_duplicate {
                    poison::check_append_allowed(bucket, was_poisoned)?;
                }
                self.world.check_ack(attempt, submission.partition, &answer)
            }
            Err(error) => {
                let failure = to_failure(&error);
                host.trace_text("op.fail", || format!("op={op} | {error}"));
                let text = error.to_string();
                if failure == AppendFailure::Unknown
                    && matches!(self.world.trouble, FaultClass::Crashes | FaultClass::Derived)
                {
                    let detail = format!("submission {op}: {text}");
                    return Err(Violation::new("liveness", "unanswered", detail));
                }
                self.world.check_failure(attempt, &failure, &text)
            }
        }
    }

    async fn read_random_event(&mut self) -> CheckResult {
        let id = {
            let ledger = self.world.ledger.borrow();
            self.rng.pick(ledger.ids()).copied().unwrap_or(5)
        };
        self.read_event(id).await.map(|_| ())
    }

    /// Reads one event by its id.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn read_event(&self, id: u128) -> CheckResult<Option<Option<SeenEvent>>> {
        let pinned = self.world.ledger.borrow().position(id).map(|place| place.partition);
        match self.db.read_event(Uuid::from_u128(id)).await {
            Ok(found) => {
                let found = found.map(|record| to_seen_event(&record));
                self.world.check_lookup(id, pinned.is_some(), found.as_ref())?;
                Ok(Some(found))
            }
            Err(error) => {
                let bucket = pinned.map(|partition| partition % self.world.buckets);
                self.world.check_read_error(bucket, &error.to_string())?;
                Ok(None)
            }
        }
    }

    async fn read_random_partition(&mut self) -> CheckResult {
        let (partition, _) = self.world.keyspace.random_stream(&mut self.rng);
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        let start = if self.rng.chance(1, 2) { 0 } else { self.rng.below(floor + 2) };
        let backward = self.rng.chance(1, 3);
        let count = usize::try_from(self.rng.between(1, 40)).unwrap_or(1);
        self.scan_partition(partition, start, count, backward).await.map(|_| ())
    }

    /// Reads a batch from a partition. Returns the sequence after the batch and whether more events follow, or `None`
    /// after an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn scan_partition(
        &self,
        partition: u16,
        start: u64,
        count: usize,
        is_backward: bool,
    ) -> CheckResult<Option<(u64, bool)>> {
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        let range = read_range(start, count, is_backward);
        let batch = match self.db.read_partition(PartitionId(partition), range).await {
            Ok(batch) => batch,
            Err(error) => {
                self.world
                    .check_read_error(Some(partition % self.world.buckets), &error.to_string())?;
                return Ok(None);
            }
        };
        let events = ascending_events(&batch.events, is_backward);
        let what = format!("partition {partition}");
        let scan = Scan { what, partition, start, floor, is_backward, last: None };
        let end = self.world.check_partition_scan(&scan, &events, batch.has_more)?;
        Ok(Some((end, batch.has_more)))
    }

    async fn read_random_stream(&mut self) -> CheckResult {
        let stream = self.world.keyspace.random_stream(&mut self.rng);
        let floor = self.world.ledger.borrow().version_floor(&stream);
        let start = if self.rng.chance(1, 2) { 0 } else { self.rng.below(floor + 2) };
        let backward = self.rng.chance(1, 3);
        let count = usize::try_from(self.rng.between(1, 40)).unwrap_or(1);
        self.scan_stream(&stream, start, count, backward).await.map(|_| ())
    }

    /// Reads a batch from a stream. Returns the version after the batch and whether more events follow, or `None` after
    /// an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn scan_stream(
        &self,
        stream: &StreamKey,
        start: u64,
        count: usize,
        is_backward: bool,
    ) -> CheckResult<Option<(u64, bool)>> {
        let floor = self.world.ledger.borrow().version_floor(stream);
        let range = read_range(start, count, is_backward);
        let id = stream_id(&stream.1)?;
        let batch = match self.db.read_stream(PartitionId(stream.0), &id, range).await {
            Ok(batch) => batch,
            Err(error) => {
                self.world
                    .check_read_error(Some(stream.0 % self.world.buckets), &error.to_string())?;
                return Ok(None);
            }
        };
        let events = ascending_events(&batch.events, is_backward);
        let what = format!("stream {stream:?}");
        let scan = Scan { what, partition: stream.0, start, floor, is_backward, last: None };
        let end = self.world.check_stream_scan(&scan, &events, batch.has_more)?;
        Ok(Some((end, batch.has_more)))
    }

    /// Checks the latest version of a random stream and the latest sequence of its partition.
    async fn check_heads(&mut self) -> CheckResult {
        let stream = self.world.keyspace.random_stream(&mut self.rng);
        self.stream_end(&stream).await?;
        self.partition_end(stream.0).map(|_| ())
    }

    /// Returns a stream's next version, or `None` after an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn stream_end(&self, stream: &StreamKey) -> CheckResult<Option<u64>> {
        let floor = self.world.ledger.borrow().version_floor(stream);
        let id = stream_id(&stream.1)?;
        match self.db.stream_version(PartitionId(stream.0), &id).await {
            Ok(last) => {
                let next = last.map_or(0, |last| last + 1);
                self.world.check_stream_end(stream, next, floor)?;
                Ok(Some(next))
            }
            Err(error) => {
                self.world
                    .check_read_error(Some(stream.0 % self.world.buckets), &error.to_string())?;
                Ok(None)
            }
        }
    }

    /// Returns a partition's next sequence, or `None` after an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn partition_end(&self, partition: u16) -> CheckResult<Option<u64>> {
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        match self.db.partition_sequence(PartitionId(partition)) {
            Ok(last) => {
                let next = last.map_or(0, |last| last + 1);
                self.world.check_partition_end(partition, next, floor)?;
                Ok(Some(next))
            }
            Err(error) => {
                self.world
                    .check_read_error(Some(partition % self.world.buckets), &error.to_string())?;
                Ok(None)
            }
        }
    }
}

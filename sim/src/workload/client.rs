//! A client of an embedded store. It runs operations sequentially and passes every result to the checkers.

use std::rc::Rc;

use sierradb::{Database, PartitionId};
use sierradb_io::Prng;
use uuid::Uuid;

use super::convert::{answer, ascending, failure, kind, range, seen, stream_id, transaction};
use super::judge::{Scan, World};
use crate::config::Trouble;
use crate::history::{Failure, Seen, StreamKey};
use crate::oracle::ledger::{Fate, OpId};
use crate::oracle::poison;
use crate::violation::{Checked, Violation};
use crate::watch::Watch;

/// A client that lives for one boot of the store.
#[derive(Debug)]
pub struct Client<'a> {
    world: &'a World,
    db: &'a Database,
    watch: &'a Watch,
    boot: u64,
    draw: Prng,
}

impl<'a> Client<'a> {
    /// Creates a client that takes its random choices from `draw`.
    pub fn new(world: &'a World, db: &'a Database, watch: &'a Watch, draw: Prng) -> Self {
        Self { world, db, watch, boot: world.host.boots(), draw }
    }

    /// Runs `count` random operations.
    ///
    /// # Errors
    /// Returns the first violation.
    pub async fn work(&mut self, count: u32) -> Checked {
        for _ in 0..count {
            match self.draw.below(20) {
                0..9 => self.append_new().await?,
                9 => self.burst().await?,
                10 => self.repeat().await?,
                11 => self.conflict().await?,
                12..14 => self.read_some_event().await?,
                14 | 15 => self.read_some_partition().await?,
                16 | 17 => self.read_some_stream().await?,
                18 => self.heads().await?,
                _ => self.pause().await,
            }
            self.watch.check()?;
        }
        Ok(())
    }

    async fn pause(&mut self) {
        let ms = self.draw.below(8);
        for _ in 0..ms {
            tokio::task::yield_now().await;
        }
    }

    async fn append_new(&mut self) -> Checked {
        let op = self.new_submission();
        self.append(op).await
    }

    /// Runs several appends concurrently, sometimes including a duplicate.
    async fn burst(&mut self) -> Checked {
        let count = self.draw.between(2, 6);
        let mut ops: Vec<OpId> = (0..count).map(|_| self.new_submission()).collect();
        if self.draw.chance(1, 4) {
            ops.extend(ops.first().copied());
        }
        let this = &*self;
        futures_util::future::try_join_all(ops.into_iter().map(|op| this.append(op))).await?;
        Ok(())
    }

    /// Retries a submission that was stored or has an unknown outcome.
    async fn repeat(&mut self) -> Checked {
        let fates = [Fate::Unknown, Fate::Stored];
        match self.some_op(&fates) {
            Some(op) => self.append(op).await,
            None => Ok(()),
        }
    }

    /// Sends a conflicting append, which reuses an earlier append's event ids with different payloads.
    async fn conflict(&mut self) -> Checked {
        let Some(original) = self.some_op(&[Fate::Stored, Fate::Unknown]) else { return Ok(()) };
        let op = {
            let mut ledger = self.world.ledger.borrow_mut();
            let number = ledger.op_count() as u64;
            let original = ledger.op(original).submission.clone();
            let submission = self.world.places.conflict(&mut self.draw, &original, number);
            ledger.submit(submission)
        };
        self.append(op).await
    }

    fn new_submission(&mut self) -> OpId {
        let mut ledger = self.world.ledger.borrow_mut();
        let number = ledger.op_count() as u64;
        let submission = self.world.places.submission(&mut self.draw, &ledger, number);
        ledger.submit(submission)
    }

    fn some_op(&mut self, fates: &[Fate]) -> Option<OpId> {
        let ledger = self.world.ledger.borrow();
        let start = self.draw.below(ledger.op_count().max(1) as u64);
        ledger.op_of_fate(fates, usize::try_from(start).unwrap_or(0))
    }

    /// Makes one attempt to append a submission.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn append(&self, op: OpId) -> Checked {
        let submission = Rc::clone(&self.world.ledger.borrow().op(op).submission);
        let bucket = submission.partition % self.world.buckets;
        let attempt = self.world.begin(op, self.boot);
        let was_poisoned = self.watch.is_poisoned(bucket);
        self.world.host.note("op.append", &[("op", op as u64), ("boot", self.boot)]);
        match self.db.append_events(transaction(&submission)?).await {
            Ok(result) => {
                let answer = answer(&result);
                let first = answer.sequences.start;
                self.world.host.note("op.acked", &[("op", op as u64), ("sequence", first)]);
                if !answer.is_duplicate {
                    poison::stored(bucket, was_poisoned)?;
                }
                self.world.appended(attempt, submission.partition, &answer)
            }
            Err(error) => {
                let failure = failure(&error);
                self.world.host.note("op.failed", &[("op", op as u64), ("kind", kind(&failure))]);
                let text = error.to_string();
                if failure == Failure::Unknown
                    && matches!(self.world.trouble, Trouble::Crashes | Trouble::Derived)
                {
                    let detail = format!("submission {op}: {text}");
                    return Err(Violation::new("liveness", "unanswered", detail));
                }
                self.world.refused(attempt, &failure, &text)
            }
        }
    }

    async fn read_some_event(&mut self) -> Checked {
        let id = {
            let ledger = self.world.ledger.borrow();
            self.draw.pick(ledger.ids()).copied().unwrap_or(5)
        };
        self.read_event(id).await.map(|_| ())
    }

    /// Reads one event by its id.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn read_event(&self, id: u128) -> Checked<Option<Option<Seen>>> {
        let pinned = self.world.ledger.borrow().place(id).map(|place| place.partition);
        match self.db.read_event(Uuid::from_u128(id)).await {
            Ok(found) => {
                let found = found.map(|record| seen(&record));
                self.world.looked_up(id, pinned.is_some(), found.as_ref())?;
                Ok(Some(found))
            }
            Err(error) => {
                let bucket = pinned.map(|partition| partition % self.world.buckets);
                self.world.read_failed(bucket, &error.to_string())?;
                Ok(None)
            }
        }
    }

    async fn read_some_partition(&mut self) -> Checked {
        let (partition, _) = self.world.places.stream(&mut self.draw);
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        let start = if self.draw.chance(1, 2) { 0 } else { self.draw.below(floor + 2) };
        let backward = self.draw.chance(1, 3);
        let count = usize::try_from(self.draw.between(1, 40)).unwrap_or(1);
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
    ) -> Checked<Option<(u64, bool)>> {
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        let range = range(start, count, is_backward);
        let batch = match self.db.read_partition(PartitionId(partition), range).await {
            Ok(batch) => batch,
            Err(error) => {
                self.world.read_failed(Some(partition % self.world.buckets), &error.to_string())?;
                return Ok(None);
            }
        };
        let events = ascending(&batch.events, is_backward);
        let what = format!("partition {partition}");
        let scan = Scan { what, partition, start, floor, is_backward, last: None };
        let end = self.world.partition_scanned(&scan, &events, batch.has_more)?;
        Ok(Some((end, batch.has_more)))
    }

    async fn read_some_stream(&mut self) -> Checked {
        let stream = self.world.places.stream(&mut self.draw);
        let floor = self.world.ledger.borrow().version_floor(&stream);
        let start = if self.draw.chance(1, 2) { 0 } else { self.draw.below(floor + 2) };
        let backward = self.draw.chance(1, 3);
        let count = usize::try_from(self.draw.between(1, 40)).unwrap_or(1);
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
    ) -> Checked<Option<(u64, bool)>> {
        let floor = self.world.ledger.borrow().version_floor(stream);
        let range = range(start, count, is_backward);
        let id = stream_id(&stream.1)?;
        let batch = match self.db.read_stream(PartitionId(stream.0), &id, range).await {
            Ok(batch) => batch,
            Err(error) => {
                self.world.read_failed(Some(stream.0 % self.world.buckets), &error.to_string())?;
                return Ok(None);
            }
        };
        let events = ascending(&batch.events, is_backward);
        let what = format!("stream {stream:?}");
        let scan = Scan { what, partition: stream.0, start, floor, is_backward, last: None };
        let end = self.world.stream_scanned(&scan, &events, batch.has_more)?;
        Ok(Some((end, batch.has_more)))
    }

    /// Checks the latest version of a random stream and the latest sequence of its partition.
    async fn heads(&mut self) -> Checked {
        let stream = self.world.places.stream(&mut self.draw);
        self.stream_end(&stream).await?;
        self.partition_end(stream.0).map(|_| ())
    }

    /// Returns a stream's next version, or `None` after an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub async fn stream_end(&self, stream: &StreamKey) -> Checked<Option<u64>> {
        let floor = self.world.ledger.borrow().version_floor(stream);
        let id = stream_id(&stream.1)?;
        match self.db.stream_version(PartitionId(stream.0), &id).await {
            Ok(last) => {
                let next = last.map_or(0, |last| last + 1);
                self.world.stream_ends(stream, next, floor)?;
                Ok(Some(next))
            }
            Err(error) => {
                self.world.read_failed(Some(stream.0 % self.world.buckets), &error.to_string())?;
                Ok(None)
            }
        }
    }

    /// Returns a partition's next sequence, or `None` after an error that an injected fault explains.
    ///
    /// # Errors
    /// Fails if the result violates a guarantee.
    pub fn partition_end(&self, partition: u16) -> Checked<Option<u64>> {
        let floor = self.world.ledger.borrow().sequence_floor(partition);
        match self.db.partition_sequence(PartitionId(partition)) {
            Ok(last) => {
                let next = last.map_or(0, |last| last + 1);
                self.world.partition_ends(partition, next, floor)?;
                Ok(Some(next))
            }
            Err(error) => {
                self.world.read_failed(Some(partition % self.world.buckets), &error.to_string())?;
                Ok(None)
            }
        }
    }
}

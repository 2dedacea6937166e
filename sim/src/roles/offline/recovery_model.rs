//! Checks that `recover` keeps the most advanced log of its input directories, and reports every loss.

use sierradb::backup::Fork;
use sierradb_cluster::RecoveryError;

use super::check::{ensure, ensure_eq, ensure_items_eq, violation};
use super::directory::{Directory, to_u64};
use super::formats::{Frame, Log, ManifestSizes};
use super::node::{ClusterFile, Replica};
use super::recover::{Report, directory_path};
use super::test_bench::{TestBench, dir};
use crate::violation::CheckResult;

#[derive(Debug)]
pub(super) struct CorruptFrame {
    pub(super) bucket: u16,
    pub(super) index: u64,
    /// The corrupt copies of the frame, each as a directory index, segment and offset.
    pub(super) places: Vec<(usize, u64, u64)>,
}

/// The input directories before any corruption, against which a recovery is checked.
pub(super) struct RecoveryModel {
    /// The replicas, indexed by directory and then by bucket.
    pub(super) replicas: Vec<Vec<Option<Replica>>>,
    pub(super) corrupt_frame: Option<CorruptFrame>,
}

pub(super) fn frame_at(replica: &Replica, index: u64) -> Option<&Frame> {
    replica.log.frames.iter().find(|frame| frame.index == index)
}

impl RecoveryModel {
    pub(super) fn replicas_of(&self, bucket: u16) -> impl Iterator<Item = (usize, &Replica)> {
        let replicas = self.replicas.iter().map(move |it| it.get(usize::from(bucket))?.as_ref());
        replicas.enumerate().filter_map(|(nth, replica)| Some((nth, replica?)))
    }

    fn corrupt_frame_in(&self, bucket: u16) -> Option<&CorruptFrame> {
        self.corrupt_frame.as_ref().filter(|it| it.bucket == bucket)
    }

    /// Returns the replicas that have an intact copy of the corrupted frame and record it as committed.
    fn repair_sources(&self, victim: &CorruptFrame) -> impl Iterator<Item = &Replica> {
        let is_donor = |(nth, replica): &(usize, &Replica)| {
            replica.committed >= victim.index && victim.places.iter().all(|it| it.0 != *nth)
        };
        self.replicas_of(victim.bucket).filter(is_donor).map(|(_, replica)| replica)
    }

    pub(super) fn explains_error(&self, error: &RecoveryError) -> bool {
        match error {
            RecoveryError::CorruptSource { .. } => self
                .corrupt_frame
                .as_ref()
                .is_some_and(|it| self.repair_sources(it).next().is_none()),
            RecoveryError::Diverged { bucket, index, .. } => {
                let frames =
                    || self.replicas_of(*bucket).filter_map(|(_, it)| frame_at(it, *index));
                frames().any(|one| frames().any(|other| one.events != other.events))
            }
            _ => false,
        }
    }

    /// Returns the most advanced replica whose log includes all committed entries.
    fn best_replica(&self, bucket: u16) -> Option<&Replica> {
        let holders = || self.replicas_of(bucket).map(|(_, it)| it);
        let surest = holders().max_by_key(|it| it.committed)?;
        let term = |replica: &Replica| frame_at(replica, surest.committed).map(|it| it.term);
        let complete = holders().filter(|it| term(it) == term(surest));
        complete.max_by_key(|it| it.log.frames.last().map(|last| (last.term, last.index)))
    }

    pub(super) fn check_report(&self, report: &Report) -> CheckResult {
        let buckets = self.replicas.first().map_or(0, Vec::len);
        ensure_eq("recover/buckets", report.plan.len(), buckets)?;
        for (bucket, salvage) in (0..).zip(&report.plan) {
            match self.corrupt_frame_in(bucket) {
                None => {
                    let last = self.best_replica(bucket).map_or(1, |it| it.log.last_index());
                    ensure_eq("recover/salvage", (bucket, salvage.last), (bucket, last))?;
                }
                Some(victim) => self.check_corruption(victim, report)?,
            }
        }
        let mut listed = report.integrity.repairable.iter().chain(&report.integrity.unrepairable);
        let invented = listed.find(|it| self.corrupt_frame_in(it.bucket).is_none());
        ensure_eq("recover/false-corruption", invented, None)
    }

    /// Checks the report for the corrupted bucket. It must show no loss if the most advanced log is intact, and a loss
    /// if no directory has an intact copy of the frame.
    fn check_corruption(&self, victim: &CorruptFrame, report: &Report) -> CheckResult {
        let holders = || self.replicas_of(victim.bucket);
        let longest = holders().map(|(_, it)| it.log.last_index()).max();
        let last_term = |it: &Replica| it.log.frames.last().map(|last| last.term);
        let is_repairable = self.repair_sources(victim).any(|donor| {
            Some(donor.log.last_index()) == longest
                && holders().all(|(_, it)| last_term(it) <= last_term(donor))
                && holders()
                    .filter_map(|(_, it)| it.state.as_ref())
                    .all(|it| Some(it.members_index) <= longest)
        });
        let is_lost = holders().filter(|(_, it)| frame_at(it, victim.index).is_some()).count()
            == victim.places.len();
        let is_complete = report.is_complete(victim.bucket);
        ensure!(is_complete || !is_repairable, "recover/not-repaired", "{report:?}");
        ensure!(!is_complete || !is_lost, "recover/loss-not-reported", "{report:?}");
        Ok(())
    }

    /// Returns whether `log` continues after the end of `replica` with another directory's frame. The repair of a
    /// corrupt log also completes a torn frame at its end, if the checksums prove the copy.
    fn continues_with_copy(&self, log: &Log, replica: &Replica) -> bool {
        let next = log.frames.iter().find(|it| it.index == replica.log.last_index() + 1);
        next.filter(|_| self.corrupt_frame_in(log.bucket).is_some()).is_some_and(|next| {
            let mut copies =
                self.replicas_of(log.bucket).filter_map(|it| frame_at(it.1, next.index));
            copies.any(|copy| copy.header_crc == next.header_crc)
        })
    }

    /// Checks that each bucket recovered without loss has the same entries as the source log named in the report.
    pub(super) fn check_logs(&self, result: &Directory, report: &Report) -> CheckResult {
        for (bucket, salvage) in (0..).zip(&report.plan) {
            if self.corrupt_frame_in(bucket).is_some() && !report.is_complete(bucket) {
                continue;
            }
            let entries = |log: &Log, last: u64| -> Vec<_> {
                let frames = log.frames.iter().take_while(|it| it.index <= last);
                frames.map(|it| (it.index, it.term, it.kind, it.events.len())).collect()
            };
            let log = Log::read(result, bucket);
            ensure_eq("recover/last-entry", (bucket, log.last_index()), (bucket, salvage.last))?;
            for (nth, replica) in self.replicas_of(bucket) {
                let is_source = salvage.source == Some(directory_path(nth).into());
                let mut last = if is_source { salvage.last } else { replica.committed };
                if self.continues_with_copy(&log, replica) {
                    last = last.min(replica.log.last_index());
                }
                let expected = entries(&replica.log, last);
                ensure_items_eq("recover/entries", &entries(&log, last), &expected)?;
                let kept =
                    log.frames.iter().take_while(|it| it.index <= last).flat_map(|it| &it.events);
                let changed =
                    kept.zip(replica.log.events()).find(|(one, other)| !one.is_copy_of(other));
                ensure_eq("recover/entries", changed, None)?;
            }
        }
        Ok(())
    }

    pub(super) async fn check_history(
        &self,
        bench: &TestBench,
        first: &Directory,
        report: &Report,
    ) -> CheckResult<Fork> {
        let fork = Fork::load(&bench.io, dir()).await;
        let fork =
            fork.ok_or_else(|| violation("recover/history", "there is no file `history`"))?;
        let sizes = ManifestSizes::read(first);
        let parent = ClusterFile::read(first).map(|it| it.database);
        ensure_eq("recover/history", Some(fork.parent), parent)?;
        ensure_eq("recover/history", fork.next_sequences.len(), sizes.partitions.into())?;
        for (partition, next) in (0..).zip(&fork.next_sequences) {
            let bucket = partition % sizes.buckets;
            let count = |replica: &Replica| {
                let frames = replica.log.frames.iter().filter(|it| it.index <= replica.committed);
                let events = frames.flat_map(|frame| &frame.events);
                to_u64(events.filter(|event| event.partition == partition).count())
            };
            let committed = self.replicas_of(bucket).map(|(_, it)| count(it)).max().unwrap_or(0);
            // Allow a lower sequence in the corrupted bucket, because the corruption may have destroyed the evidence
            // that some entries were committed.
            let is_right = *next == committed
                || (*next < committed && self.corrupt_frame_in(bucket).is_some());
            ensure!(
                is_right,
                "recover/history",
                "partition {partition} has {committed} committed events, but {fork:?} after {report:?}"
            );
        }
        Ok(fork)
    }
}

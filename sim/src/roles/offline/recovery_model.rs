//! Predicts the report and the resulting logs of `recover` from the logs in its input directories.

use sierradb::backup::Fork;
use sierradb_cluster::{BucketRecovery, Corruption, RecoveryError};

use super::check::{ensure, ensure_eq, ensure_items_eq, violation};
use super::directory::{Directory, to_u64};
use super::formats::{Frame, Log, ManifestSizes};
use super::node::{ClusterFile, Replica};
use super::recover::{Report, directory_path};
use super::test_bench::{DIR, TestBench, dir};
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

    /// Returns the most advanced replica whose log includes the entry `committed`, with its directory index. Ties go to
    /// the first directory.
    fn best_replica(&self, bucket: u16, committed: u64) -> Option<(usize, &Replica)> {
        let surest = self.replicas_of(bucket).max_by_key(|(_, it)| it.committed)?.1;
        let term = |replica| frame_at(replica, surest.committed).map(|it| it.term);
        let holders = self.replicas_of(bucket);
        let complete =
            holders.filter(|(_, it)| it.log.last_index() >= committed && term(it) == term(surest));
        complete.max_by_key(|(nth, it)| {
            let last_term = it.log.frames.last().map_or(1, |last| last.term);
            (last_term, it.log.last_index(), std::cmp::Reverse(*nth))
        })
    }

    pub(super) fn check_report(&self, report: &Report) -> CheckResult {
        ensure!(report.is_progress_valid, "recover/progress", "the progress went back or too far");
        let buckets = self.replicas.first().map_or(0, Vec::len);
        ensure_eq("recover/buckets", report.plan.len(), buckets)?;
        for (bucket, salvage) in (0..).zip(&report.plan) {
            match self.corrupt_frame_in(bucket) {
                None => self.check_bucket_plan(bucket, salvage)?,
                Some(victim) => self.check_corruption(victim, report)?,
            }
        }
        let own = self.corrupt_frame.iter().flat_map(|victim| {
            let places = victim.places.iter().filter(|(nth, ..)| *nth == 0);
            places.map(|(_, segment, offset)| Corruption {
                dir: DIR.into(),
                bucket: victim.bucket,
                segment: *segment,
                offset: *offset,
            })
        });
        let own: Vec<Corruption> = own.collect();
        let mut listed = report.integrity.repairable.iter().chain(&report.integrity.unrepairable);
        ensure_eq("recover/false-corruption", listed.find(|it| !own.contains(it)), None)?;
        let is_false = |warning: &&String| {
            let texts = ["no readable state", "recovery of", "was refused"];
            texts.iter().any(|text| warning.contains(text))
                || (self.corrupt_frame.is_none() && warning.contains("unreadable after"))
        };
        ensure_eq("recover/warning/false", report.warnings.iter().find(is_false), None)
    }

    fn check_bucket_plan(&self, bucket: u16, found: &BucketRecovery) -> CheckResult {
        let committed = self.replicas_of(bucket).map(|(_, it)| it.committed).max().unwrap_or(1);
        let best = self.best_replica(bucket, committed);
        let last = best.map_or(1, |(_, it)| it.log.last_index());
        let states = || self.replicas_of(bucket).filter_map(|(_, it)| it.state.as_ref());
        let members = states().max_by_key(|it| it.members_index);
        let mut expected = BucketRecovery {
            bucket,
            source: best.map(|(nth, _)| directory_path(nth).into()),
            last,
            committed,
            reached: members.map(|it| it.members_index).filter(|index| *index > last),
            is_non_voter: (best.and_then(|(_, it)| it.state.as_ref()).zip(members))
                .is_some_and(|(own, members)| !members.voters.contains(&own.replica)),
            ends_in_corruption: false,
        };
        // Accept either result while a membership change is pending, because `recover` may or may not know that it is
        // committed.
        if states().any(|state| !state.earlier_voters.is_empty()) {
            expected.is_non_voter = found.is_non_voter;
            expected.reached = found.reached.filter(|it| Some(*it) <= expected.reached);
        }
        ensure_eq("recover/salvage", found, &expected)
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
                let last = if is_source { salvage.last } else { replica.committed };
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

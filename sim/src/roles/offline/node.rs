//! Checks the offline tools on an unmodified copy of a server's directory.

use sierradb::repair::{RepairError, find_hole_loss, find_tail_loss, is_sole_voter};
use sierradb::{OpenError, Soundness, VerifyDepth, VerifyOptions, VerifyReport};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_err};
use super::directory::{Directory, segment_file};
use super::formats::{Checkpoint, Log, ManifestSizes, StateSlot, recorded_end};
use super::test_bench::{TestBench, dir};
use super::{database, export, verify};
use crate::violation::CheckResult;

#[derive(Clone)]
pub(super) struct NodeCopy {
    pub(super) directory: Directory,
    pub(super) may_be_corrupt: bool,
}

pub(super) struct Replica {
    pub(super) log: Log,
    pub(super) state: Option<StateSlot>,
    /// The highest log index that the directory's files prove to be committed.
    pub(super) committed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClusterFile {
    pub(super) cluster: Uuid,
    pub(super) database: Uuid,
    pub(super) incarnation: Uuid,
    /// Whether the file sets `is_recovering`, `is_outrun` or `is_stand_in`.
    pub(super) is_marked: bool,
}

impl ClusterFile {
    pub(super) fn read(directory: &Directory) -> Option<Self> {
        let file: toml::Table =
            std::str::from_utf8(directory.bytes("cluster")).ok()?.parse().ok()?;
        file.get("members")?.as_table().filter(|members| !members.is_empty())?;
        let charter = file.get("table")?.get("charter")?;
        let id = |value: Option<&toml::Value>| value?.as_str()?.parse().ok();
        let marks = ["is_recovering", "is_outrun", "is_stand_in"];
        Some(Self {
            cluster: id(charter.get("cluster"))?,
            database: id(charter.get("identity"))?,
            incarnation: id(file.get("incarnation"))?,
            is_marked: marks.iter().any(|mark| file.contains_key(*mark)),
        })
    }
}

impl Replica {
    /// Reads the replica of `bucket`. Returns `None` if the directory has no replica of it, or only a partly removed
    /// one.
    pub(super) fn read(directory: &Directory, bucket: u16) -> Option<Self> {
        let names = || directory.names_in(bucket).filter(|name| !name.contains('/'));
        let is_leaving = names().any(|name| name == "removed" || name.starts_with("diverged-"));
        if is_leaving || !names().any(|name| name == "state" || name.ends_with(".seg")) {
            return None;
        }
        let (log, state) = (Log::read(directory, bucket), StateSlot::read(directory, bucket));
        let indexed = (1..=log.last_segment()).filter_map(|segment| {
            let successor = directory.bytes(&segment_file(bucket, segment + 1, "seg"));
            let has_index = directory.has_file(&segment_file(bucket, segment, "idx"));
            if has_index && successor.starts_with(b"SIERR") {
                return Some(log.segment(segment).last()?.index);
            }
            let covered = Checkpoint::read(directory, bucket, segment).covered;
            Some(log.segment(segment).iter().find(|frame| frame.end() == covered)?.index)
        });
        let hints = log.frames.iter().map(|frame| frame.commit_hint);
        let known = hints.chain(indexed).chain(state.as_ref().map(|it| it.durable_index));
        let committed = known.max().unwrap_or(1).clamp(1, log.last_index());
        Some(Self { log, state, committed })
    }

    /// Whether the replica is neither being created nor waiting for a repair.
    pub(super) fn is_in_service(&self) -> bool {
        self.state.as_ref().is_some_and(|state| !state.is_suspended)
    }
}

impl NodeCopy {
    pub(super) fn replicas(&self) -> Vec<Option<Replica>> {
        let buckets = 0..ManifestSizes::read(&self.directory).buckets;
        buckets.map(|bucket| Replica::read(&self.directory, bucket)).collect()
    }

    /// Loads and verifies the directory. Returns whether all of its replicas are intact and in service.
    pub(super) async fn verify(&self, bench: &mut TestBench) -> CheckResult<bool> {
        bench.load(&self.directory);
        let is_quick = !self.may_be_corrupt && bench.rng.chance(1, 3);
        let depth = if is_quick { VerifyDepth::Quick } else { VerifyDepth::Full };
        let report = verify::run(bench, VerifyOptions { bucket_id: None, depth }).await?;
        let (mut is_intact, replicas) = (true, self.replicas());
        self.check_other_buckets(&report, &replicas)?;
        for replica in replicas.into_iter().flatten() {
            let bucket = replica.log.bucket;
            let mut findings = report.findings.iter().filter(|it| it.bucket_id == bucket);
            let corruption = findings.find(|it| it.soundness == Soundness::Damaged);
            if !replica.is_in_service() || (self.may_be_corrupt && corruption.is_some()) {
                is_intact = false;
                continue;
            }
            ensure_eq("verify/false-alarm/server", corruption, None)?;
            verify::check_counts(&report, &replica.log)?;
        }
        bench.count("offline-inspections");
        Ok(is_intact)
    }

    /// Checks that `verify` reports no findings for buckets that are replicated only on other nodes.
    fn check_other_buckets(
        &self,
        report: &VerifyReport,
        replicas: &[Option<Replica>],
    ) -> CheckResult {
        let mut states = replicas.iter().flatten().filter_map(|it| it.state.as_ref());
        let has_peers = states.any(|state| !state.is_sole_replica());
        let is_elsewhere = |bucket| {
            has_peers
                && self.directory.names_in(bucket).next().is_none()
                && recorded_end(&self.directory, bucket).is_none()
        };
        let finding = report.findings.iter().find(|it| is_elsewhere(it.bucket_id));
        ensure_eq("verify/false-alarm/not-held", finding, None)
    }

    /// Runs and checks the read-only tools on the loaded directory, which must be intact.
    pub(super) async fn inspect(&self, bench: &mut TestBench) -> CheckResult {
        let replicas: Vec<Replica> = self.replicas().into_iter().flatten().collect();
        if let Some(Replica { log, state: Some(state), .. }) = bench.rng.pick(&replicas) {
            check_voters(bench, log.bucket, state).await?;
        }
        bench.require_unchanged("verify/changed", &self.directory)?;
        export::check(bench, &self.directory).await?;
        if replicas.iter().filter_map(|it| it.state.as_ref()).any(|state| !state.is_sole_replica())
        {
            bench.load(&self.directory);
            // If this node holds only some buckets, opening may fail with `Incomplete` before it detects the cluster.
            let lacks_buckets =
                replicas.len() < ManifestSizes::read(&self.directory).buckets.into();
            let opened = database::open(bench, ManifestSizes::read(&self.directory)).await;
            ensure_err("refusal/clustered", opened, |error| match error {
                OpenError::Incomplete { .. } => lacks_buckets,
                other => matches!(other, OpenError::Clustered { .. }),
            })?;
        }
        Ok(())
    }
}

/// Checks that `repair` refuses a bucket with several voters, and finds nothing to repair in an intact bucket with one
/// voter.
async fn check_voters(bench: &TestBench, bucket: u16, state: &StateSlot) -> CheckResult {
    let is_sole = is_sole_voter(&bench.io, dir(), bucket).await;
    let is_right = matches!(is_sole, Ok(it) if it == state.is_sole_voter());
    ensure!(is_right, "repair/voters", "{is_sole:?} of {state:?}");
    let is_expected = |error: &RepairError| match error {
        RepairError::Open(OpenError::Clustered { bucket_id, voters, .. }) => {
            !state.is_sole_voter() && (*bucket_id, *voters) == (bucket, state.voters.len())
        }
        other => state.is_sole_voter() && matches!(other, RepairError::LogSound { .. }),
    };
    ensure_err("repair/voters", find_tail_loss(&bench.io, dir(), bucket).await, is_expected)?;
    ensure_err("repair/voters", find_hole_loss(&bench.io, dir(), bucket).await, is_expected)
}

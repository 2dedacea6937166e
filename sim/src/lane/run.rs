//! A run of any lane, as data that can be saved, shrunk and executed.

use serde::{Deserialize, Serialize};
use serde_json::{Value, from_value};

use super::consensus::ConsensusSpec;
use super::consensus::membership::{self, Scenario};
use super::disk::DiskPlan;
use super::everything::{self, Options};
use super::replica::ReplicaSpec;
use crate::campaign::{Lane, Outcome, RunStats};
use crate::config::LimitMode;
use crate::modes::ModeCoverage;
use crate::spec::{RunSpec, SpecError};

/// The specification of a run. In JSON, those of the small lanes are nested under the lane's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "Value")]
pub enum Run {
    /// A run of the lane `disk`.
    Disk(DiskPlan),
    /// A run of the lane `replica`.
    Replica(ConsensusSpec),
    /// A run of the lane `members`.
    Members(Scenario),
    /// A run of the lane `everything`.
    #[serde(untagged)]
    Everything(RunSpec),
}

// The derived code for an untagged variant would not say which field is invalid.
impl TryFrom<Value> for Run {
    type Error = serde_json::Error;

    fn try_from(json: Value) -> Result<Self, Self::Error> {
        let only = json.as_object().filter(|it| it.len() == 1).and_then(|it| it.iter().next());
        match only.map(|(lane, run)| (lane.as_str(), run.clone())) {
            Some(("disk", run)) => from_value(run).map(Self::Disk),
            Some(("replica", run)) => from_value(run).map(Self::Replica),
            Some(("members", run)) => from_value(run).map(Self::Members),
            _ => RunSpec::deserialize(&json).map(Self::Everything),
        }
    }
}

impl Run {
    /// Generates the run of `lane` for `seed`.
    pub fn generate(lane: Lane, seed: u64) -> Self {
        match lane {
            Lane::Disk => Self::Disk(DiskPlan::generate(seed)),
            Lane::Replica => Self::Replica(ConsensusSpec::generate(seed)),
            Lane::Members => Self::Members(Scenario::generate(seed)),
            Lane::Everything => Self::Everything(RunSpec::generate(seed)),
        }
    }

    /// Executes the run.
    pub fn execute(&self, options: &Options) -> Outcome {
        let (seed, limits) = (self.seed(), LimitMode::for_small_lane(self.seed()));
        match self {
            Self::Disk(plan) => limits.run_with(seed, || plan.run(options)),
            Self::Replica(spec) => limits.run_with(seed, || spec.run(options)),
            Self::Members(it) => limits.run_with(seed, || membership::run(it.clone(), options)),
            Self::Everything(spec) => {
                let everything::Outcome { violation, report, trace_hash, events } =
                    everything::run(spec, options);
                let end_us = violation.as_ref().map_or(report.simulated_ms * 1_000, |it| it.1);
                let stats = report.into_stats();
                let stats =
                    RunStats { modes: ModeCoverage::from_run(spec, &stats.counts), ..stats };
                let result = violation.map_or(Ok(stats), |it| Err(it.0));
                Outcome { result, trace_hash, end_us, requests: spec.size().1, events }
            }
        }
    }

    /// Rejects runs that would take too long or use too many resources.
    ///
    /// # Errors
    /// Fails on the first parameter that is out of range.
    pub fn check(&self) -> Result<(), SpecError> {
        match self {
            Self::Disk(plan) => SpecError::check_ranges(&[
                ("the number of boots", plan.boots.len().max(1) as u64, 1_000),
                ("clients", plan.clients.into(), 100),
                ("operations", plan.operations.into(), 100),
            ]),
            Self::Replica(it) => it.sizes.check(&it.spec),
            Self::Members(it) => it.sizes.check(&it.spec),
            Self::Everything(spec) => spec.check(),
        }
    }

    /// Returns the seed of the run's random choices.
    pub fn seed(&self) -> u64 {
        match self {
            Self::Disk(plan) => plan.seed,
            Self::Replica(it) => it.spec.seed,
            Self::Members(it) => it.spec.seed,
            Self::Everything(spec) => spec.seed,
        }
    }

    /// Returns the number of scheduled faults. In the lane `disk`, each boot counts as one.
    pub fn act_count(&self) -> usize {
        match self {
            Self::Disk(plan) => plan.boots.len(),
            Self::Replica(it) => it.spec.nemesis.len(),
            Self::Members(it) => it.spec.nemesis.len(),
            Self::Everything(spec) => spec.nemesis.len(),
        }
    }

    /// Returns the specification if the lane is `everything`.
    pub fn servers(&self) -> Option<&RunSpec> {
        if let Self::Everything(spec) = self { Some(spec) } else { None }
    }

    /// Returns the machines and their faults if the lane is `replica` or `members`.
    pub fn replicas(&self) -> Option<&ReplicaSpec> {
        match self {
            Self::Replica(it) => Some(&it.spec),
            Self::Members(it) => Some(&it.spec),
            Self::Disk(_) | Self::Everything(_) => None,
        }
    }

    /// Describes the run's limits, sizes and class of faults.
    pub fn describe_settings(&self) -> String {
        let limits = LimitMode::for_small_lane(self.seed());
        match self {
            Self::Disk(plan) => format!("{limits:?} limits, {:?}", plan.spec(&Options::default())),
            Self::Replica(ConsensusSpec { spec, sizes })
            | Self::Members(Scenario { spec, sizes, .. }) => {
                format!("{limits:?} limits, {} nodes, {:?}, {sizes:?}", spec.nodes, spec.network)
            }
            Self::Everything(spec) => {
                format!("{:?} limits, {:?}", spec.machine.limits, spec.settings)
            }
        }
    }
}

impl SpecError {
    /// Checks that each named value is between 1 and its limit.
    pub(super) fn check_ranges(values: &[(&'static str, u64, u64)]) -> Result<(), Self> {
        let invalid = values.iter().find(|(_, found, limit)| !(1..=*limit).contains(found));
        invalid.map_or(Ok(()), |&(what, found, limit)| Err(Self { what, found, limit }))
    }
}

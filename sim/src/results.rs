//! Reads and updates `sim/results.json`, which records how many seeds have passed and which deliberate bugs were
//! caught.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::campaign::{Campaign, Lane, Summary};
use crate::files;
use crate::mutants::{self, Verdict};

/// Path of the results file, relative to the repository root.
pub const PATH: &str = "sim/results.json";

const MAX_BYTES: usize = 4 << 20;

/// The contents of the results file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Results {
    /// For each kind of simulation, the last recorded range of seeds that ran without failures.
    #[serde(default)]
    pub campaigns: Vec<CampaignResult>,
    /// The latest result for each deliberate bug.
    #[serde(default)]
    pub mutants: Vec<MutantResult>,
}

/// The recorded result of a range of seeds that ran without failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CampaignResult {
    /// The kind of simulation that ran.
    pub lane: Lane,
    /// The simulator version that ran the seeds.
    pub version: String,
    /// Number of seeds.
    pub seeds: u64,
    /// Counters summed over all seeds.
    pub counts: BTreeMap<String, u64>,
}

/// The recorded result for a deliberate bug.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MutantResult {
    /// The bug's name.
    pub name: String,
    /// A description of the faulty behaviour.
    pub breaks: String,
    /// The kind of simulation in which the bug was tested.
    pub lane: Lane,
    /// Number of seeds needed to catch the bug, or `None` if it was not caught.
    pub seeds: Option<u64>,
    /// The signature of the violation that caught the bug.
    pub signature: String,
}

impl Results {
    /// Loads the results. Returns empty results if the file does not exist.
    ///
    /// # Errors
    /// Fails on an I/O error or invalid content.
    pub fn load(root: &Path) -> io::Result<Self> {
        match files::read(&root.join(PATH), MAX_BYTES) {
            Ok(text) => serde_json::from_slice(&text).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Writes the results file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save(&self, root: &Path) -> io::Result<()> {
        let text = serde_json::to_string_pretty(self).map_err(io::Error::other)? + "\n";
        files::write(&root.join(PATH), &text)
    }

    /// Records a range of seeds that ran without failures. If it continues the range already recorded for the same
    /// `Lane` and version, the two results are merged, so that a long range can run in parts.
    pub fn record_campaign(&mut self, campaign: &Campaign, summary: &Summary) {
        let lane = campaign.lane;
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let ended_here = |it: &&CampaignResult| {
            (it.lane, it.seeds) == (lane, campaign.first_seed) && it.version == version
        };
        let before = self.campaigns.iter().find(ended_here).cloned();
        let mut result =
            before.unwrap_or(CampaignResult { lane, version, seeds: 0, counts: BTreeMap::new() });
        result.seeds += summary.seeds;
        for (name, count) in &summary.counts {
            *result.counts.entry((*name).to_owned()).or_default() += count;
        }
        self.campaigns.retain(|it| it.lane != lane);
        self.campaigns.push(result);
        self.campaigns.sort_by_key(|it| it.lane);
    }

    /// Records new verdicts for deliberate bugs, and drops the results of bugs that no longer exist.
    pub fn record_verdicts(&mut self, verdicts: &[Verdict]) {
        self.mutants.retain(|known| mutants::all().any(|listed| listed.name == known.name));
        for verdict in verdicts {
            let (seeds, signature) = verdict.killed.clone().unzip();
            let result = MutantResult {
                name: verdict.mutant.name.to_owned(),
                breaks: verdict.mutant.breaks.to_owned(),
                lane: verdict.mutant.lane,
                seeds,
                signature: signature.unwrap_or_default(),
            };
            match self.mutants.iter_mut().find(|known| known.name == result.name) {
                Some(known) => *known = result,
                None => self.mutants.push(result),
            }
        }
        let place = |it: &MutantResult| mutants::all().position(|listed| listed.name == it.name);
        self.mutants.sort_by_key(place);
    }

    /// Returns the number of deliberate bugs that `checker` caught.
    pub fn count_caught_by(&self, checker: &str) -> usize {
        let is_by = |it: &&MutantResult| it.signature.split('/').next() == Some(checker);
        self.mutants.iter().filter(is_by).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn campaigns_are_merged_only_if_their_seed_ranges_are_consecutive() {
        let mut results = Results::default();
        let mut run = |seeds: std::ops::Range<u64>| {
            let campaign = Campaign::new(Lane::Disk, seeds.start, seeds.end);
            let seeds = seeds.end - seeds.start;
            let summary =
                Summary { seeds, counts: BTreeMap::from([("acks", 10)]), ..Summary::default() };
            results.record_campaign(&campaign, &summary);
            let [result] = results.campaigns.as_slice() else { panic!("one lane, one result") };
            (result.seeds, result.counts["acks"])
        };
        assert_eq!(run(0..100), (100, 10));
        assert_eq!(run(100..150), (150, 20));
        assert_eq!(run(0..50), (50, 10));
        assert_eq!(run(200..300), (100, 10));
    }
}

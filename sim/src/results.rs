//! Reads and updates `sim/results.json`, which records which deliberate bugs were caught.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::campaign::Lane;
use crate::files;
use crate::mutants::{self, Verdict};

/// Path of the results file, relative to the repository root.
pub const PATH: &str = "sim/results.json";

const MAX_BYTES: usize = 4 << 20;

/// The contents of the results file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Results {
    /// The latest result for each deliberate bug.
    #[serde(default)]
    pub mutants: Vec<MutantResult>,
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

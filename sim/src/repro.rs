//! Repro files, which hold everything needed to reproduce a failure on another machine or a later version.
//!
//! In the small lanes, the seed in the file still draws the content of each request, and in `disk` also the settings
//! and faults.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::campaign::Outcome;
use crate::lane::Run;
use crate::lane::everything::Options;
use crate::spec::SpecError;
use crate::violation::Violation;

/// The supported version of the file format. Other versions are rejected.
const FORMAT: u32 = 1;

/// Maximum size of a repro file.
pub const MAX_BYTES: usize = 16 << 20;

/// A failure and the run that reproduces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Repro {
    /// Version of the file format.
    pub format: u32,
    /// Version of the simulator that wrote the file.
    pub version: String,
    /// A free-form description of the failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The expected result of a replay.
    pub expect: ExpectedResult,
    /// Names of the deliberate bugs to enable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mutants: Vec<String>,
    /// The recorded violation.
    pub violation: SavedViolation,
    /// Shrinking statistics, if the run was shrunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk: Option<ShrinkReport>,
    /// Hexadecimal hash of the trace. It is stable for the same version and compiler.
    pub trace_hash: String,
    /// The specification of the run.
    pub run: Run,
}

/// The expected result of a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExpectedResult {
    /// The replay must reproduce the violation.
    Violation,
    /// The replay must pass, because the bug has been fixed.
    Clean,
}

/// A violation in its serialised form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedViolation {
    /// The failed checker and its error code, such as `acked/lost`. A replay reproduces the failure if it fails with
    /// the same signature.
    pub signature: String,
    /// The run-specific description.
    pub detail: String,
    /// The detection time in microseconds.
    pub t_us: u64,
}

/// Statistics from shrinking a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShrinkReport {
    /// Number of scheduled faults before shrinking.
    pub from_acts: usize,
    /// Number of client requests before shrinking.
    pub from_requests: usize,
    /// Number of runs that the shrinker executed.
    pub runs: u64,
}

/// An error from reading a repro file.
#[derive(Debug, thiserror::Error)]
pub enum ReproError {
    /// The file exceeds the size limit.
    #[error("the repro file has {len} bytes; the limit is {MAX_BYTES}")]
    TooLong {
        /// The file's length in bytes.
        len: usize,
    },
    /// The file is not JSON of the expected structure.
    #[error("not a valid repro file: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The format version is not supported.
    #[error("format {found} is not supported; expected format {FORMAT}")]
    Format {
        /// The file's format version.
        found: u32,
    },
    /// The run's parameters are out of range.
    #[error("invalid run: {0}")]
    Run(#[from] SpecError),
}

impl Repro {
    /// Creates a repro for `run`. Returns `None` if `outcome` has no violation.
    pub fn new(run: Run, outcome: &Outcome, mutants: Vec<String>) -> Option<Self> {
        let Violation { signature, detail } = outcome.result.clone().err()?;
        Some(Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            note: String::new(),
            expect: ExpectedResult::Violation,
            mutants,
            violation: SavedViolation { signature, detail, t_us: outcome.end_us },
            shrunk: None,
            trace_hash: format!("{:032x}", outcome.trace_hash),
            run,
        })
    }

    /// Parses an untrusted repro file.
    ///
    /// # Errors
    /// Fails with a [`ReproError`] if the file is too long, malformed or invalid.
    pub fn parse(text: &[u8]) -> Result<Self, ReproError> {
        if text.len() > MAX_BYTES {
            return Err(ReproError::TooLong { len: text.len() });
        }
        let repro: Self = serde_json::from_slice(text)?;
        if repro.format != FORMAT {
            return Err(ReproError::Format { found: repro.format });
        }
        repro.run.check()?;
        Ok(repro)
    }

    /// Serialises the repro as JSON.
    pub fn to_json(&self) -> String {
        // Serialisation can only fail on non-string map keys, and a repro has none.
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Returns a file name of eight hex digits, derived from the failure's signature.
    pub fn file_name(&self) -> String {
        format!("{:08x}", xxh3_64(self.violation.signature.as_bytes()) >> 32)
    }

    /// Returns the run options, with the repro's deliberate bugs enabled.
    pub fn options(&self, keeps_events: bool) -> Options {
        Options { mutants: self.mutants.iter().cloned().collect(), keeps_events }
    }

    /// Replays the run.
    pub fn replay(&self, keeps_events: bool) -> Outcome {
        self.run.execute(&self.options(keeps_events))
    }

    /// Replays this repro as a regression test, and describes any unexpected result. The simulation must pass with its
    /// deliberate bugs disabled, and reproduce the recorded violation with them enabled.
    pub fn check_regression(&self) -> Option<String> {
        if self.expect == ExpectedResult::Clean || !self.mutants.is_empty() {
            let outcome = self.run.execute(&Options::default());
            if let Err(violation) = outcome.result {
                return Some(format!("expected the run to pass, but found {violation}"));
            }
        }
        if self.expect == ExpectedResult::Violation
            && (self.mutants.is_empty() || cfg!(feature = "mutants"))
        {
            let outcome = self.replay(false);
            if !self.is_as_expected(&outcome) {
                let (expected, found) = (&self.violation.signature, outcome.result.err());
                return Some(format!("expected {expected}, but found {found:?}"));
            }
        }
        None
    }

    /// Returns whether a replay's outcome matches `expect`.
    pub fn is_as_expected(&self, outcome: &Outcome) -> bool {
        let signature = outcome.result.as_ref().err().map(|violation| violation.signature.as_str());
        match self.expect {
            ExpectedResult::Violation => signature == Some(self.violation.signature.as_str()),
            ExpectedResult::Clean => signature.is_none(),
        }
    }
}

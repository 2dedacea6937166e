//! Repro files, which hold everything needed to reproduce a failure on another machine or a later version.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::lane::everything::{self, Options, Outcome};
use crate::spec::{RunSpec, SpecError};
use crate::violation::Violation;

/// Format of these files; another one is refused.
const FORMAT: u32 = 1;

/// Largest file that is read.
pub const MAX_BYTES: usize = 16 << 20;

/// A failure and the run that shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Repro {
    /// Format of this file.
    pub format: u32,
    /// The version that wrote it.
    pub version: String,
    /// What is to be seen in it, in the words of whoever kept it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// What a replay is to show.
    pub expect: Expect,
    /// Deliberate bugs that are to be switched on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mutants: Vec<String>,
    /// The broken promise.
    pub violation: Broken,
    /// How it was made smaller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk: Option<ShrinkReport>,
    /// Hash of its trace, as hexadecimal number: equal for the same version and compiler.
    pub trace_hash: String,
    /// The run.
    pub run: RunSpec,
}

/// What a replay is to show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Expect {
    /// The violation.
    Violation,
    /// Nothing: the bug is fixed and must stay so.
    Clean,
}

/// A broken promise, as files have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broken {
    /// Checker and code; the verdict of a replay is that this is equal.
    pub signature: String,
    /// What exactly.
    pub detail: String,
    /// When it was noticed, in microseconds.
    pub t_us: u64,
}

/// How much smaller a run became.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShrinkReport {
    /// Acts of the nemesis before.
    pub from_acts: usize,
    /// Requests of clients before.
    pub from_requests: usize,
    /// Runs that it took.
    pub runs: u64,
}

/// Why a file is no repro.
#[derive(Debug, thiserror::Error)]
pub enum ReproError {
    /// Too long to be one.
    #[error("the repro file has {len} bytes; the limit is {MAX_BYTES}")]
    TooLong {
        /// Its length.
        len: usize,
    },
    /// Not what the format says.
    #[error("not a valid repro file: {0}")]
    Malformed(#[from] serde_json::Error),
    /// Of another time.
    #[error("format {found} is not supported; expected format {FORMAT}")]
    Format {
        /// Its format.
        found: u32,
    },
    /// A run that no version makes.
    #[error("invalid run: {0}")]
    Run(#[from] SpecError),
}

impl Repro {
    /// The failure of `run`.
    pub fn new(run: RunSpec, outcome: &Outcome, mutants: Vec<String>) -> Option<Self> {
        let (violation, t_us) = outcome.violation.clone()?;
        let Violation { signature, detail } = violation;
        Some(Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            note: String::new(),
            expect: Expect::Violation,
            mutants,
            violation: Broken { signature, detail, t_us },
            shrunk: None,
            trace_hash: format!("{:032x}", outcome.trace_hash),
            run,
        })
    }

    /// Reads one from text of any origin.
    ///
    /// # Errors
    /// [`ReproError`].
    pub fn read(text: &[u8]) -> Result<Self, ReproError> {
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

    /// The file's text.
    pub fn text(&self) -> String {
        // A repro has no map with other keys than strings, the one thing that JSON cannot hold.
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// Eight digits that files of the same failure share.
    pub fn name(&self) -> String {
        format!("{:08x}", xxh3_64(self.violation.signature.as_bytes()) >> 32)
    }

    /// What to switch on.
    pub fn options(&self, keeps_events: bool) -> Options {
        Options { mutants: self.mutants.iter().cloned().collect(), keeps_events }
    }

    /// Runs it again.
    pub fn replay(&self, keeps_events: bool) -> Outcome {
        everything::run(&self.run, &self.options(keeps_events))
    }

    /// What is wrong with a repro that is kept for good: without deliberate bugs its run must be clean, and with them it
    /// must still show what it did.
    pub fn wrong(&self) -> Option<String> {
        if self.expect == Expect::Clean || !self.mutants.is_empty() {
            let outcome = everything::run(&self.run, &Options::default());
            if let Some((violation, _)) = outcome.violation {
                return Some(format!("expected the run to pass, but found {violation}"));
            }
        }
        if self.expect == Expect::Violation
            && (self.mutants.is_empty() || cfg!(feature = "mutants"))
        {
            let outcome = self.replay(false);
            if !self.is_as_expected(&outcome) {
                let (expected, found) = (&self.violation.signature, outcome.violation);
                return Some(format!("expected {expected}, but found {found:?}"));
            }
        }
        None
    }

    /// Whether a replay showed what it is to show.
    pub fn is_as_expected(&self, outcome: &Outcome) -> bool {
        let signature =
            outcome.violation.as_ref().map(|(violation, _)| violation.signature.as_str());
        match self.expect {
            Expect::Violation => signature == Some(self.violation.signature.as_str()),
            Expect::Clean => signature.is_none(),
        }
    }
}

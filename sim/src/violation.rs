//! The error type that checkers use to report a violated guarantee.

use std::fmt;

/// A violated guarantee. Two runs have the same failure if their signatures are equal. The detail is specific to one
/// run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// `checker/code/class`, without numbers, times or names of nodes.
    pub signature: String,
    /// A description of the observed and the expected behaviour.
    pub detail: String,
}

/// The result of a check, or of a step that makes checks and returns a `T`.
pub type CheckResult<T = ()> = Result<T, Violation>;

impl Violation {
    /// Creates a violation with the signature `checker/code`.
    pub fn new(checker: &str, code: &str, detail: impl Into<String>) -> Self {
        Self { signature: format!("{checker}/{code}"), detail: detail.into() }
    }

    /// The checker's name.
    pub fn checker(&self) -> &str {
        self.signature.split('/').next().unwrap_or_default()
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}", self.signature, self.detail)
    }
}

/// Checks a condition. Calls `detail` only on failure.
///
/// # Errors
/// Fails if `holds` is false.
pub fn require(
    holds: bool,
    checker: &str,
    code: &str,
    detail: impl FnOnce() -> String,
) -> CheckResult {
    if holds { Ok(()) } else { Err(Violation::new(checker, code, detail())) }
}

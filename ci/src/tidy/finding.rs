//! A violation of a tidy rule.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    /// The path from the repository root, or the package name for dependency rules.
    pub(crate) place: String,
    /// The 1-based line number, or 0 if the finding concerns the whole file.
    pub(crate) line: usize,
    /// The name of the rule, for the fixture test and for grep.
    pub(crate) rule: &'static str,
    /// A description of the problem and how to fix it.
    pub(crate) text: String,
}

impl Finding {
    pub(crate) fn new(
        rule: &'static str,
        place: &str,
        line: usize,
        text: impl Into<String>,
    ) -> Self {
        Self { place: place.to_owned(), line, rule, text: text.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.place)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        write!(f, ": [{}] {}", self.rule, self.text)
    }
}

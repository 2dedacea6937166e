//! Formats the lists of survivors.

use super::mutant::Mutant;
use super::search::{MUTANT_SEEDS, Verdict};

const NOTICED: &str = "noticed";
const NEVER: &str = "never differs";
const SELDOM: &str = "seldom differs";
const UNCHECKED: &str = "differs, but nothing checks it";

pub(super) struct MutantResult<'a> {
    pub(super) number: usize,
    pub(super) mutant: &'a Mutant,
    pub(super) verdict: Verdict,
}

impl MutantResult<'_> {
    pub(super) fn class(&self) -> &'static str {
        match self.verdict {
            Verdict::Noticed { .. } => NOTICED,
            Verdict::Survived { differing: 0, .. } => NEVER,
            Verdict::Survived { differing: ..MUTANT_SEEDS, .. } => SELDOM,
            Verdict::Survived { .. } => UNCHECKED,
        }
    }
}

impl std::fmt::Display for MutantResult<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Mutant { path, line, change, original, .. } = self.mutant;
        write!(f, "{path}:{line} #{} {change}: `{original:.100}`", self.number)?;
        match &self.verdict {
            Verdict::Noticed { seed, signature, tried } => {
                write!(f, " ({signature} in run {tried}: {seed})")
            }
            Verdict::Survived { differing: 0, .. } => Ok(()),
            Verdict::Survived { differing, tried, changed } => {
                write!(f, " (differs in {differing} seeds; changed {changed} of {tried} traces)")
            }
        }
    }
}

/// Returns the report as Markdown.
pub(super) fn markdown(judged: &[MutantResult<'_>]) -> String {
    let mut judged: Vec<_> = judged.iter().collect();
    judged.sort_by_key(|it| (&it.mutant.path, it.mutant.line, it.number));
    let mut text = String::new();
    for class in [NEVER, SELDOM, UNCHECKED] {
        text.push_str(&format!("## Survivors: {class}\n\n"));
        text.extend(judged.iter().filter(|it| it.class() == class).map(|it| format!("- {it}\n")));
        text.push('\n');
    }
    text
}

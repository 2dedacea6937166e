//! Formats the score of each folder, and the lists of survivors.

use super::mutant::Mutant;
use super::search::{MUTANT_SEEDS, Verdict};
use std::collections::BTreeMap;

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

/// Returns the report as Markdown. Its last line has the total score.
pub(super) fn markdown(judged: &[MutantResult<'_>]) -> String {
    let mut judged: Vec<_> = judged.iter().collect();
    judged.sort_by_key(|it| (&it.mutant.path, it.mutant.line, it.number));
    let mut text = String::new();
    for class in [NEVER, SELDOM, UNCHECKED] {
        text.push_str(&format!("## Survivors: {class}\n\n"));
        text.extend(judged.iter().filter(|it| it.class() == class).map(|it| format!("- {it}\n")));
        text.push('\n');
    }
    let mut folders = BTreeMap::<String, Vec<_>>::new();
    for it in &judged {
        // A path is `sierradb/<crate>/src/<folder>/…`. It counts for its crate and for its folder.
        let parts: Vec<&str> = it.mutant.path.trim_end_matches(".rs").split('/').collect();
        if let [_, package, _, folder, ..] = parts[..] {
            for name in [package.to_owned(), format!("{package}/{folder}")] {
                folders.entry(name).or_default().push(*it);
            }
        }
    }
    text.push_str("## Score\n\n| Folder | Noticed | Never differs | Seldom differs | Unchecked |\n|---|--:|--:|--:|--:|\n");
    for (name, own) in &folders {
        let [never, seldom, unchecked] = [NEVER, SELDOM, UNCHECKED].map(|class| count(own, class));
        text.push_str(&format!("| {name} | {} | {never} | {seldom} | {unchecked} |\n", score(own)));
    }
    text + &format!("\nGenerated mutants noticed: {}.\n", score(&judged))
}

fn count(judged: &[&MutantResult<'_>], class: &str) -> usize {
    judged.iter().filter(|it| it.class() == class).count()
}

fn score(judged: &[&MutantResult<'_>]) -> String {
    let (noticed, all) = (count(judged, NOTICED), judged.len());
    format!("{noticed} of {all} ({} %)", noticed * 100 / all.max(1))
}

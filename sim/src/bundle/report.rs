//! The result of a replay, which accounts for every recorded request.

use std::collections::{BTreeMap, BTreeSet};

use crate::violation::Violation;

/// Maximum number of differences to print. The others are only counted.
const MAX_DIFFERENCES: usize = 5;

/// Numbers of requests by command.
pub type CountsByCommand = BTreeMap<String, usize>;

/// What a replay did, found and left out.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of requests in the record.
    pub recorded: usize,
    /// The requests that were not sent, by reason.
    pub skipped: BTreeMap<&'static str, CountsByCommand>,
    /// The number of replies that agree with the record in their outcome, which is all that was recorded.
    pub same_outcomes: usize,
    /// The number of replies that also have the recorded positions or sizes.
    pub same_details: usize,
    /// A description of each reply that differs from the record.
    pub differences: Vec<String>,
    /// The replayed requests whose replies no checker has judged.
    pub unchecked: CountsByCommand,
    /// The number of events that came from the bundle's data instead of a request.
    pub restored: usize,
    /// The ways in which the replay's conditions differ from the original ones.
    pub caveats: BTreeSet<String>,
    /// The first violation of each signature.
    pub violations: Vec<Violation>,
}

impl Report {
    /// Returns the number of requests that were sent and answered.
    pub fn replayed_count(&self) -> usize {
        self.same_outcomes + self.same_details + self.differences.len()
    }

    pub(super) fn add_violation(&mut self, violation: Violation) {
        if self.violations.iter().all(|it| it.signature != violation.signature) {
            self.violations.push(violation);
        }
    }

    /// Returns the lines to print.
    pub fn lines(&self) -> Vec<String> {
        let Self { recorded, restored, same_outcomes, same_details, .. } = self;
        let replayed = self.replayed_count();
        let mut lines = vec![format!(
            "replay   {replayed} of {recorded} requests, one at a time; {restored} other events came from the data"
        )];
        for (reason, counts) in &self.skipped {
            lines.push(format!("         not replayed ({reason}): {}", format_counts(counts)));
        }
        let left = recorded
            - replayed
            - self.skipped.values().flat_map(CountsByCommand::values).sum::<usize>();
        if left > 0 {
            lines.push(format!("         not replayed (the replay ended early): {left} requests"));
        }
        lines.extend(self.caveats.iter().map(|it| format!("         {it}")));
        lines.push(format!(
            "compared {} replies differ from the record; {same_details} have the recorded positions or sizes, and {same_outcomes} were compared only by outcome",
            self.differences.len()
        ));
        let shown = self.differences.iter().take(MAX_DIFFERENCES);
        lines.extend(shown.map(|it| format!("         {it}")));
        let checked = replayed - self.unchecked.values().sum::<usize>();
        lines.push(format!("checked  {checked} of {replayed} replies"));
        if !self.unchecked.is_empty() {
            lines.push(format!("         not checked: {}", format_counts(&self.unchecked)));
        }
        lines.extend(self.violations.iter().map(|it| format!("FAIL     {it}")));
        lines
    }
}

fn format_counts(counts: &CountsByCommand) -> String {
    counts.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ")
}

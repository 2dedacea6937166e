//! The report as Markdown.

use super::results::NightlyResults;

pub(crate) fn markdown(night: &NightlyResults) -> String {
    let verdict =
        if night.is_clean() { "nothing needs attention" } else { "**something needs attention**" };
    let mut text = format!("# Nightly search: {verdict}\n\n{}", failures(night));
    text.push_str(&format!("Commit {}, {} minutes.\n\n", night.commit, night.minutes));
    text.push_str("| Campaign | Seeds | Failing | Faults and crashes | Simulated hours |\n|---|--:|--:|--:|--:|\n");
    for lane in &night.lanes {
        let count = |name: &str| lane.counts.get(name).copied().unwrap_or(0);
        let (seeds, failing, acts) =
            (lane.seeds, lane.failing.len(), count("acts") + count("boots"));
        let hours = match count("simulated-ms") / 3_600_000 {
            0 => String::new(),
            hours => hours.to_string(),
        };
        text.push_str(&format!(
            "| lane {} | {seeds} | {failing} | {acts} | {hours} |\n",
            lane.name
        ));
    }
    let caught = night.bugs.iter().filter(|bug| bug.seeds.is_some()).count();
    text.push_str(&format!("\nDeliberate bugs: {caught} of {} caught.\n", night.bugs.len()));
    text.push_str(&format!("\nReal servers: {}.\n", night.faults.as_deref().unwrap_or("failed")));
    text.push_str(&format!("\nKubernetes: {}.\n", night.kubernetes.as_deref().unwrap_or("failed")));
    text.push_str("\n| Fuzz target | Inputs | Edges reached | Finding |\n|---|--:|--:|---|\n");
    for target in &night.targets {
        let edges = target.coverage.last().map_or(0, |(_, edges)| *edges);
        let finding = target.finding.as_deref().unwrap_or("none");
        text.push_str(&format!("| {} | {} | {edges} | {finding} |\n", target.name, target.inputs));
    }
    text.push_str("\n| Step | Seconds, with builds |\n|---|--:|\n");
    text.extend(night.steps.iter().map(|step| format!("| {} | {} |\n", step.name, step.seconds)));
    let fixed = night.earlier.iter().filter(|(_, still_fails)| !still_fails);
    text.extend(fixed.map(|(it, _)| format!("\nNow passing, found on {}: {it}\n", it.commit)));
    text
}

/// Returns the list of failures with which both forms of the report begin.
pub(super) fn failures(night: &NightlyResults) -> String {
    night.failures().iter().map(|failure| format!("- {failure}\n\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_reports_begin_with_the_failures() {
        let failed_steps = vec!["node 1 ended".to_owned()];
        let night = NightlyResults { failed_steps, ..NightlyResults::default() };
        for report in [markdown(&night), crate::nightly::page::html(&night)] {
            assert!(report.find("node 1 ended").unwrap() < report.find("Commit").unwrap());
        }
    }
}

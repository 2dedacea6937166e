//! The report as Markdown.

use super::results::{FailingSeed, NightlyResults};

pub(crate) fn markdown(night: &NightlyResults) -> String {
    let verdict =
        if night.is_clean() { "nothing needs attention" } else { "**something needs attention**" };
    let mut text = format!(
        "# Nightly search: {verdict}\n\nCommit {}, {} minutes.\n\n",
        night.commit, night.minutes
    );
    text.push_str(&failures(night));
    text.push_str("| Campaign | Seeds (each run twice) | Failing | Faults and crashes | Simulated hours |\n|---|--:|--:|--:|--:|\n");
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
    text.push_str(&match &night.score {
        Some(score) => format!("{score}The survivors are listed in `mutate.log`.\n"),
        None => "\nThe measurement of generated mutants failed; see `mutate.log`.\n".to_owned(),
    });
    text.push_str("\n| Fuzz target | Inputs | Edges reached | Finding |\n|---|--:|--:|---|\n");
    for target in &night.targets {
        let edges = target.coverage.last().map_or(0, |(_, edges)| *edges);
        let finding = target.finding.as_deref().unwrap_or("none");
        text.push_str(&format!("| {} | {} | {edges} | {finding} |\n", target.name, target.inputs));
    }
    text
}

fn failures(night: &NightlyResults) -> String {
    let mut text = String::new();
    let mut tell = |title: &str, failing: &FailingSeed| {
        text.push_str(&format!(
            "- {title}, lane {} seed {}: {}\n  `{}`\n",
            failing.lane, failing.seed, failing.what, failing.command
        ));
    };
    night.lanes.iter().flat_map(|lane| &lane.failing).for_each(|failing| tell("new", failing));
    for (failing, still_fails) in &night.earlier {
        let state = if *still_fails { "still failing" } else { "now passing" };
        tell(&format!("{state}, found on {}", failing.commit), failing);
    }
    for lane in &night.lanes {
        let missed =
            lane.missed.iter().map(|it| format!("- mark missed in lane {}: {it}\n", lane.name));
        text.extend(missed);
    }
    let survivors = night.bugs.iter().filter(|bug| bug.seeds.is_none());
    text.extend(survivors.map(|bug| format!("- deliberate bug {} was not caught\n", bug.name)));
    if night.has_failing_tests {
        text.push_str("- the tests failed with their long searches; see `tests.log`\n");
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}

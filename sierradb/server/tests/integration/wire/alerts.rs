//! Checks the command names in the Prometheus alert rules and the dashboard against the command table.

use std::collections::BTreeSet;

use sierradb_protocol::command::Flag;
use sierradb_protocol::command::table::COMMANDS;

const ALERTS: &str = include_str!("../../../../../ci/package/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../../ci/package/dashboard.json");

/// Returns the command names of each PromQL selector of the form `command=~"a|b"` in `text`.
fn selections(text: &str) -> Vec<BTreeSet<String>> {
    let names = |rest: &str| {
        let pattern = rest.trim_start_matches(['\\', '"']).split(['\\', '"']).next().unwrap();
        pattern.split('|').map(str::to_owned).collect()
    };
    text.split("command=~").skip(1).map(names).collect()
}

/// Returns the lowercase names of the event commands that have `flag`.
fn commands_with(flag: Flag) -> BTreeSet<String> {
    let specs = COMMANDS.iter().filter(|it| it.name.starts_with('E') && it.flags.contains(&flag));
    specs.map(|it| it.name.to_ascii_lowercase()).collect()
}

#[test]
fn alert_and_dashboard_queries_cover_all_append_and_read_commands() {
    // `EXEC` counts as an append command. `EREAD` and `EALL` are excluded from read latency, because they can block.
    let (mut appends, reads) = (commands_with(Flag::Write), commands_with(Flag::ReadOnly));
    appends.insert("exec".to_owned());
    let mut prompt_reads = reads.clone();
    assert!(prompt_reads.remove("eread") && prompt_reads.remove("eall"));

    assert_eq!(selections(ALERTS), [appends.clone()]);
    let dashboard: serde_json::Value = serde_json::from_str(DASHBOARD).unwrap();
    let mut checked = 0;
    for panel in dashboard["panels"].as_array().unwrap() {
        for selected in selections(&panel["targets"].to_string()) {
            let expected = match panel["title"].as_str().unwrap() {
                "Appends" | "Append latency" => &appends,
                "Reads" => &reads,
                "Read latency" => &prompt_reads,
                title => panic!("the panel {title} selects commands, so this test must know it"),
            };
            assert_eq!(&selected, expected, "{}", panel["title"]);
            checked += 1;
        }
    }
    assert_eq!(checked, 6);
}

#[test]
fn retention_alert_names_the_consumer_group_that_blocks_trimming() {
    let alert = ALERTS.split("- alert: ").find(|it| it.starts_with("SierraDBRetentionHeld\n"));
    let (rule, summary) = alert.expect("the alert exists").split_once("summary:").unwrap();
    for metric in ["sierradb_retention_held", "sierradb_retention_lag_seconds"] {
        assert!(rule.contains(metric), "{rule}");
    }
    assert!(summary.contains("$labels.group") && summary.contains("$labels.prefix"), "{summary}");
}

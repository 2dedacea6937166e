//! Script-driven tests of the statistics and command descriptions that a server reports.
//!
//! `sim/src/roles/monitor/script.rs` describes the format of the scripts.

use std::path::Path;

use serde_json::{Value as Json, json};
use sierradb_protocol::command::table::COMMANDS;
use sierradb_protocol::command::{Argument, ArgumentKind, Spec};

const SETTINGS: [(&str, &str); 9] = [
    ("cache.filter_bytes", "33554432"),
    ("cache.stream_bytes", "100663296"),
    ("network.max_request_bytes", "50000000"),
    ("bucket.count", "2"),
    ("partition.count", "4"),
    ("network.max_clients", "5"),
    ("memory.limit_bytes", "1073741824"),
    ("scrub.interval_hours", "0"),
    ("traces.address", "127.0.0.1:4318"),
];

/// Reads a file of `sim/tests/scripts`.
pub(crate) fn script(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/scripts/{name}.txt"));
    let bytes = sim::files::read(&path, 1 << 20).expect("the script exists");
    String::from_utf8(bytes).expect("a script is text")
}

fn check(script: &str) {
    let failures = sim::roles::run_script(&SETTINGS, script).err().map(|it| it.to_string());
    assert!(failures.is_none(), "{}", failures.unwrap_or_default());
}

#[test]
fn client_subcommands_list_connections_suppress_replies_and_kill_connections() {
    check(&script("clients"));
}

#[test]
fn info_and_metrics_count_every_request() {
    check(&script("counters"));
}

#[test]
fn slow_requests_appear_in_the_slow_log_latency_reports_and_traces() {
    check(&script("latency"));
}

#[test]
fn subscription_lag_metrics_count_unsent_and_unacknowledged_events() {
    check(&script("lag"));
}

#[test]
fn a_single_server_reports_its_settings_and_resources() {
    check(&script("server"));
}

#[test]
fn health_checks_report_a_disk_fault_for_as_long_as_it_lasts() {
    let settings = [
        ("bucket.count", "1"),
        ("replication.buffer_size", "1"),
        ("replication.buffer_timeout_ms", "4000"),
    ];
    assert_eq!(sim::roles::run_script(&settings, &script("health")), Ok(()));
}

#[test]
fn command_and_help_replies_match_the_command_table() {
    let (mut rows, mut names) =
        (vec![format!("1 COMMAND COUNT => {}", COMMANDS.len())], Vec::new());
    for spec @ Spec { name, subcommands, .. } in COMMANDS {
        let mut described = Json::from_iter([docs("", spec)]);
        described.sort_all_objects();
        rows.push(format!("1 COMMAND DOCS nosuch {name} => {described}"));
        rows.push(format!("1 COMMAND INFO {name} nosuch => [{},null]", info("", spec)));
        names.push(full_name("", spec));
        names.extend(subcommands.iter().map(|it| full_name(name, it)));
        if spec.subcommand(b"HELP").is_some() {
            let mut lines =
                vec![format!("{name} <subcommand> [<arg> [value] ...]. Subcommands are:")];
            for it in *subcommands {
                lines.extend([it.name.to_owned(), format!("    {}", it.summary)]);
            }
            rows.push(format!("1 {name} HELP => {}", json!(lines)));
        }
    }
    let all: Json = COMMANDS.iter().map(|it| info("", it)).collect();
    rows.extend(["COMMAND", "COMMAND INFO"].map(|request| format!("1 {request} => {all}")));
    rows.push(format!("1 COMMAND LIST => {}", json!(names)));
    for prefix in ["ep", "client|", "s"] {
        let listed: Json = names.iter().filter(|it| it.starts_with(prefix)).cloned().collect();
        rows.push(format!("1 COMMAND LIST FILTERBY PATTERN {prefix}* => {listed}"));
    }
    check(&rows.join("\n").replace("\"…\"", "…"));
}

/// Returns a command's name as `COMMAND` reports it, such as `ping` or `client|list`.
fn full_name(parent: &str, spec: &Spec) -> String {
    format!("{parent}{}{}", if parent.is_empty() { "" } else { "|" }, spec.name).to_lowercase()
}

/// Returns the expected `COMMAND INFO` entry for `spec`. It matches any ACL categories, because the simulator's `users`
/// role already checks the categories.
fn info(parent: &str, spec: &Spec) -> Json {
    let flags: Json = spec.flags.iter().filter_map(|flag| flag.as_str()).collect();
    let subcommands: Json = spec.subcommands.iter().map(|it| info(spec.name, it)).collect();
    json!([full_name(parent, spec), spec.arity, flags, 0, 0, 0, ["…"], [], [], subcommands])
}

fn docs(parent: &str, spec: &Spec) -> (String, Json) {
    let arguments: Json = spec.arguments.iter().map(argument).collect();
    let mut about = json!({ "summary": spec.summary, "since": spec.since, "group": spec.group, "arguments": arguments });
    if !spec.subcommands.is_empty() {
        let subcommands: Json = spec.subcommands.iter().map(|it| docs(spec.name, it)).collect();
        about.as_object_mut().expect("an object").insert("subcommands".to_owned(), subcommands);
    }
    (full_name(parent, spec), about)
}

fn argument(it: &Argument) -> Json {
    let (kind, parts) = match it.kind {
        ArgumentKind::String => ("string", None),
        ArgumentKind::Integer => ("integer", None),
        ArgumentKind::UnixTime => ("unix-time", None),
        ArgumentKind::Pattern => ("pattern", None),
        ArgumentKind::PureToken => ("pure-token", None),
        ArgumentKind::OneOf(parts) => ("oneof", Some(parts)),
        ArgumentKind::Block(parts) => ("block", Some(parts)),
    };
    let flags = [it.optional.then_some("optional"), it.multiple.then_some("multiple")];
    let flags: Vec<&str> = flags.into_iter().flatten().collect();
    let fields = [
        ("name", Some(json!(it.name))),
        ("type", Some(json!(kind))),
        ("token", it.token.map(Json::from)),
        ("flags", (!flags.is_empty()).then(|| json!(flags))),
        ("arguments", parts.map(|parts| parts.iter().map(argument).collect())),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[test]
fn an_error_stops_the_appends_of_an_ordered_connection() {
    check(&script("ordered"));
}

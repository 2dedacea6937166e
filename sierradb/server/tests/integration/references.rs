//! The references among the documents are made from the tables that the server itself goes by. This test fails when they
//! are not what it would write; `SIERRADB_WRITE_REFERENCES=1 cargo test --package sierradb-server --test integration references`
//! writes them.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "it reads and writes documents, and fails by panicking"
)]

use std::fmt::Write;
use std::path::PathBuf;

use clap::CommandFactory;
use sierradb_protocol::command::table::COMMANDS;
use sierradb_protocol::command::{Spec, syntax};
use sierradb_server::config::keys::{COMPATIBILITY_KEYS, KEYS, Key, Kind};
use sierradb_server::flags::Flags;

/// Families in the order in which people need them.
const GROUPS: [(&str, &str); 8] = [
    ("event", "Events"),
    ("transactions", "Transactions"),
    ("subscription", "Subscriptions"),
    ("pubsub", "Channels"),
    ("cluster", "Cluster"),
    ("connection", "Connections"),
    ("server", "Server"),
    ("", ""),
];

fn is_current(name: &str, text: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    if std::env::var_os("SIERRADB_WRITE_REFERENCES").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == text,
        "{name} is stale; this writes it again:\n\
         SIERRADB_WRITE_REFERENCES=1 cargo test --package sierradb-server --test integration references"
    );
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut text = String::from(
        "# Commands\n\nMade from the table that `COMMAND DOCS` answers from, so `redis-cli` shows the same as hints and by \
         `HELP`. Replies, limits and error texts: [wire](wire.md).\n",
    );
    for (group, title) in GROUPS.iter().filter(|(group, _)| !group.is_empty()) {
        writeln!(text, "\n## {title}").unwrap();
        for spec in COMMANDS.iter().filter(|spec| spec.group == *group) {
            put_command(&mut text, spec);
        }
    }
    for spec in COMMANDS {
        assert!(text.contains(&format!("\n### {}\n", spec.name)), "no group has {}", spec.name);
    }
    is_current("commands.md", &text);
}

fn put_command(text: &mut String, spec: &Spec) {
    let Spec { name, summary, since, .. } = spec;
    writeln!(text, "\n### {name}\n{summary} Since {since}.\n").unwrap();
    if spec.subcommands.is_empty() {
        writeln!(text, "```text\n{name}{}\n```", syntax(spec.arguments)).unwrap();
    } else {
        writeln!(text, "| | |\n|---|---|").unwrap();
        for sub in spec.subcommands {
            let line = format!("{name} {}{}", sub.name, syntax(sub.arguments)).replace('|', "\\|");
            writeln!(text, "| `{line}` | {} |", sub.summary).unwrap();
        }
    }
    if !spec.examples.is_empty() {
        writeln!(text, "\nAs typed:\n\n```text\n{}\n```", spec.examples.join("\n")).unwrap();
    }
}

#[test]
fn the_reference_of_the_configuration_is_current() {
    let mut text = String::from(
        "# Configuration\n\nAll settings are optional. You can set them on the command line, in the environment, or in \
         `sierra.toml` (or a `.json` file). The command line has the highest precedence, followed by the environment, the node's \
         `[[nodes]]` entry and the rest of the file.\n\n\
         For example, `network.client_address` is `client_address` in the section `[network]` of the file, \
         `SIERRA_NETWORK__CLIENT_ADDRESS` in the environment and `--client-address` on the command line. An unknown key is an \
         error, and the message suggests the closest known key. An empty string is an error too.\n\n\
         `CONFIG GET *` shows the effective values, except secrets.\n\n| Key | Default | Description |\n|---|---|---|\n",
    );
    for Key { name, kind, default, help } in KEYS {
        let default = default.filter(|default| !default.is_empty());
        let default = default.map(|default| format!("`{default}`")).unwrap_or_default();
        let range = match kind {
            Kind::Number { min, max } if *max >= i64::MAX.unsigned_abs() => match min {
                0 => String::new(),
                min => format!(" Minimum: {min}."),
            },
            Kind::Number { min, max } => format!(" Range: {min} to {max}."),
            Kind::Word(words) => format!(" Values: `{}`.", words.join("`, `")),
            Kind::Switch => " Values: `true`, `false`.".to_owned(),
            Kind::Text | Kind::Secret | Kind::List => String::new(),
        };
        writeln!(text, "| `{name}` | {default} | {}.{range} |", help.replace('|', "\\|")).unwrap();
    }
    let former: Vec<_> = COMPATIBILITY_KEYS.iter().map(|key| format!("`{key}`")).collect();
    writeln!(
        text,
        "\nThese keys of older versions are accepted with a warning and have no effect: {}.",
        former.join(", ")
    )
    .unwrap();
    is_current("configuration.md", &text);
}

#[test]
#[cfg(feature = "http")]
fn the_reference_of_metrics_is_current() {
    use sierradb_server::http::{METRICS, Metric};
    use sierradb_server::limits::LAG_SUBSCRIPTIONS;

    let mut text = format!(
        "# Metrics\n\nThe server exports these metrics at `/metrics` if [`http.address` is set](../operate/operations.md#prometheus). Counters \
         start at 0 after a restart, and `CONFIG RESETSTAT` resets those of requests and traffic. Lag is reported for up to {LAG_SUBSCRIPTIONS} \
         subscriptions.\n\n| Name | Type | Labels | Description |\n|---|---|---|---|\n",
    );
    for Metric { name, kind, labels, help, .. } in METRICS {
        writeln!(text, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    is_current("metrics.md", &text);
}

#[test]
fn the_reference_of_the_command_line_is_current() {
    let mut text = String::from("# Command line\n\nWhat `--help` says.\n");
    let mut command = Flags::command().term_width(100);
    command.build();
    let names: Vec<_> = command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
    let help = command.render_long_help();
    writeln!(text, "\n## sierradb\n\n```text\n{}\n```", tidy(&help.to_string())).unwrap();
    for name in names.iter().filter(|name| *name != "help") {
        let sub = command.find_subcommand_mut(name).unwrap();
        let help = sub.render_long_help();
        writeln!(text, "\n## sierradb {name}\n\n```text\n{}\n```", tidy(&help.to_string()))
            .unwrap();
    }
    is_current("command-line.md", &text);
}

fn tidy(help: &str) -> String {
    help.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

//! Generates four reference pages from the server's own tables of commands, settings, metrics and flags. A test fails if
//! its page is out of date. To rewrite the pages, run
//! `SIERRADB_WRITE_REFERENCES=1 cargo test --workspace --test integration references`.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "it reads and writes documents, and fails by panicking"
)]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;

use clap::CommandFactory;
use sierradb_protocol::command::table::COMMANDS;
use sierradb_protocol::command::{Spec, syntax};
use sierradb_server::config::keys::{COMPATIBILITY_KEYS, KEYS, Key, Kind};
use sierradb_server::flags::Flags;

/// The reply of each command and subcommand. The file describes its own format.
const REPLIES: &str = include_str!("references_replies.txt");

/// Command groups and their headings, in the order of the page.
const GROUPS: [(&str, &str); 7] = [
    ("event", "Events"),
    ("transactions", "Transactions"),
    ("subscription", "Subscriptions"),
    ("pubsub", "Channels"),
    ("cluster", "Cluster"),
    ("connection", "Connections"),
    ("server", "Server"),
];

fn is_current(name: &str, text: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    if std::env::var_os("SIERRADB_WRITE_REFERENCES").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == text,
        "{name} is out of date; regenerate it with:\n\
         SIERRADB_WRITE_REFERENCES=1 cargo test --workspace --test integration references"
    );
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut text = String::from(
        "# Commands\n\nThis page lists the syntax and the reply of every command. It is generated from the server's command \
         table, which also provides `COMMAND DOCS` and the hints in `redis-cli`. See [the protocol](wire.md) for exact \
         behaviour and limits, and [errors](errors.md) for error replies.\n\n\
         In the syntax, `[ ]` marks optional arguments, `( )` groups arguments, `|` separates alternatives, and `…` means \
         that the preceding item can be repeated. Replies are shown as `redis-cli -3` prints them, with `…` for omitted \
         parts.\n",
    );
    let mut replies = replies();
    for (group, title) in GROUPS {
        writeln!(text, "\n## {title}").unwrap();
        for spec in COMMANDS.iter().filter(|spec| spec.group == group) {
            put_command(&mut text, spec, &mut replies);
        }
    }
    for spec in COMMANDS {
        assert!(text.contains(&format!("\n### {}\n", spec.name)), "no group has {}", spec.name);
    }
    assert!(replies.is_empty(), "replies of unknown commands: {:?}", replies.keys());
    is_current("commands.md", &text);
}

/// The description and the example of each reply, by the full name of its command.
type Replies = BTreeMap<&'static str, (&'static str, &'static str)>;

fn replies() -> Replies {
    let entries = REPLIES.split("\n== ").skip(1).map(|entry| {
        let (name, rest) = entry.trim_end().split_once('\n').unwrap();
        (name, rest.split_once('\n').unwrap_or((rest, "")))
    });
    entries.collect()
}

fn take_reply(replies: &mut Replies, name: &str) -> (&'static str, &'static str) {
    assert!(replies.contains_key(name), "add the reply of {name} to references_replies.txt");
    replies.remove(name).unwrap()
}

fn put_command(text: &mut String, spec: &Spec, replies: &mut Replies) {
    let Spec { name, summary, since, .. } = spec;
    writeln!(text, "\n### {name}\n\n{summary} Since {since}.\n").unwrap();
    if spec.subcommands.is_empty() {
        writeln!(text, "```text\n{name}{}\n```", syntax(spec.arguments)).unwrap();
    } else {
        writeln!(text, "| Subcommand | Description | Reply |\n|---|---|---|").unwrap();
        for sub in spec.subcommands {
            let full_name = format!("{name} {}", sub.name);
            let reply = match sub.name {
                "HELP" => "An array of lines",
                _ => take_reply(replies, &full_name).0,
            };
            let line = format!("{full_name}{}", syntax(sub.arguments)).replace('|', "\\|");
            let added =
                if sub.since == *since { String::new() } else { format!(" Since {}.", sub.since) };
            writeln!(text, "| `{line}` | {}{added} | {reply} |", sub.summary).unwrap();
        }
    }
    let (reply, example) = take_reply(replies, name);
    let requests: Vec<_> = example.lines().filter_map(|line| line.strip_prefix("> ")).collect();
    let is_shown = requests.iter().any(|request| request.split(' ').next() == Some(*name));
    let has_reply = example.lines().last().is_some_and(|line| !line.starts_with("> "));
    assert!(is_shown && has_reply, "add an example of {name} to references_replies.txt");
    writeln!(text, "\n**Reply:** {reply}\n\n```text\n{example}\n```").unwrap();
    let more: Vec<_> = spec.examples.iter().copied().filter(|it| !requests.contains(it)).collect();
    if !more.is_empty() {
        writeln!(text, "\nMore examples:\n\n```text\n{}\n```", more.join("\n")).unwrap();
    }
}

#[test]
fn the_reference_of_the_configuration_is_current() {
    let mut text = String::from(
        "# Configuration\n\nThe server runs without any configuration. You can set a value in four places, listed here from \
         the highest precedence to the lowest:\n\n\
         | Source | Example for `network.client_address` |\n|---|---|\n\
         | A [command-line flag](wire.md#91-command-line), for the most common settings | `--client-address` |\n\
         | An environment variable | `SIERRA_NETWORK__CLIENT_ADDRESS` |\n\
         | This node's `[[nodes]]` entry in the configuration file | `network.client_address` |\n\
         | The configuration file, `sierra.toml` or a `.json` file | `client_address` in the section `[network]` |\n\n\
         An unknown setting is an error, and the message suggests the closest known one. An empty string is also an error. \
         `CONFIG GET *` returns the effective values, except secrets. [The protocol](wire.md#92-configuration) describes how \
         the server finds the file, and further rules for some settings.\n\n\
         ## Settings\n\nIf the default column is empty, the setting is unset by default or its description gives the \
         default.\n\n| Setting | Default | Allowed values | Description |\n|---|---|---|---|\n",
    );
    for Key { name, kind, default, help } in KEYS {
        let default = default.filter(|default| !default.is_empty());
        let default = default.map(|default| format!("`{default}`")).unwrap_or_default();
        let range = match kind {
            Kind::Number { min, max } if *max >= i64::MAX.unsigned_abs() => match min {
                0 => String::new(),
                min => format!("at least {min}"),
            },
            Kind::Number { min, max } => format!("{min} to {max}"),
            Kind::Word(words) => format!("`{}`", words.join("`, `")),
            Kind::Switch => "`true`, `false`".to_owned(),
            Kind::Text | Kind::Secret | Kind::List => String::new(),
        };
        writeln!(text, "| `{name}` | {default} | {range} | {}. |", help.replace('|', "\\|"))
            .unwrap();
    }
    let former: Vec<_> = COMPATIBILITY_KEYS.iter().map(|key| format!("`{key}`")).collect();
    writeln!(
        text,
        "\n## Obsolete settings\n\nThe server accepts these settings so that older configuration files still load. It \
         ignores them and logs a warning: {}.",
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
        "# Metrics\n\nThe server exposes these Prometheus metrics at `/metrics` when [`http.address` is \
         set](../operate/operations.md#prometheus). Counters start at 0 when the server starts, and `CONFIG RESETSTAT` \
         resets those for commands, errors, traffic and subscriptions. Consumer lag is reported for up to \
         {LAG_SUBSCRIPTIONS} subscriptions, labelled by subscription id.\n\n\
         | Metric | Type | Labels | Description |\n|---|---|---|---|\n",
    );
    for Metric { name, kind, labels, help, .. } in METRICS {
        writeln!(text, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    is_current("metrics.md", &text);
}

#[test]
fn the_reference_of_the_command_line_is_current() {
    let mut text = String::from(
        "# Command line\n\nThis page shows the output of `--help` for `sierradb` and each of its subcommands.\n",
    );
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

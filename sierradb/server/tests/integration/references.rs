//! Generates four reference pages from the server's own tables of commands, settings, metrics and flags. A test fails if
//! its page is out of date, or if a page in [`FAMILIES`] lacks the current syntax of a command. To rewrite the generated
//! pages, run `SIERRADB_WRITE_REFERENCES=1 cargo test --workspace --test integration references`.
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
use sierradb_server::config::keys::{KEYS, Key, OBSOLETE_KEYS, ValueKind};
use sierradb_server::flags::Flags;

/// The hand-written pages that describe the commands, in the order of the index.
const FAMILIES: [&str; 8] =
    ["appends", "reads", "subscriptions", "groups", "removal", "connections", "acl", "server"];

fn path_of(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name)
}

fn is_current(name: &str, text: &str) {
    let path = path_of(name);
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
fn command_reference_pages_are_up_to_date() {
    let mut text = String::from(
        "# Commands\n\nEach command is described on the page of its family. [The protocol](wire.md) has the rules for all \
         requests, and [errors](errors.md) has the error codes.\n\n| Page | Commands |\n|---|---|\n",
    );
    let mut undocumented: Vec<_> = COMMANDS.iter().flat_map(syntax_lines).collect();
    for family in FAMILIES {
        let page = std::fs::read_to_string(path_of(&format!("{family}.md"))).unwrap();
        let mut links = Vec::new();
        for (heading, line) in documented_syntax(&page) {
            let name = line.split(' ').next().unwrap();
            let current: Vec<_> = undocumented.iter().filter(|it| it.starts_with(name)).collect();
            assert!(
                current.contains(&&line),
                "{family}.md has the stale or repeated syntax `{line}`; expected one of {current:#?}"
            );
            undocumented.retain(|it| *it != line);
            let anchor = heading.to_lowercase().replace(' ', "-");
            links.push((name.to_owned(), format!("[`{name}`]({family}.md#{anchor})")));
        }
        links.dedup_by(|a, b| a.0 == b.0);
        let links: Vec<_> = links.into_iter().map(|(_, link)| link).collect();
        let title = page.lines().next().unwrap().trim_start_matches("# ");
        writeln!(text, "| [{title}]({family}.md) | {} |", links.join(", ")).unwrap();
    }
    assert!(undocumented.is_empty(), "describe these on one of {FAMILIES:?}: {undocumented:#?}");
    text.push_str(
        "\nIn the syntax, `[ ]` marks optional arguments, `( )` groups arguments, `|` separates alternatives, and `…` means \
         that the preceding item can be repeated. Examples show replies as `redis-cli -3` prints them. Every command with \
         subcommands also has `HELP`.\n\n\
         Options follow the positional arguments, in any order. Pass each option and each value as a separate argument. An \
         option with a value takes the next argument, even if that looks like a keyword. A request with invalid arguments \
         returns `ERR` or `INVALIDARG`, and has no effect.\n",
    );
    is_current("commands.md", &text);
}

/// Returns the syntax of a command, or of each of its subcommands except `HELP`.
fn syntax_lines(spec: &Spec) -> Vec<String> {
    if spec.subcommands.is_empty() {
        return vec![format!("{}{}", spec.name, syntax(spec.arguments))];
    }
    let subcommands = spec.subcommands.iter().filter(|sub| sub.name != "HELP");
    subcommands.map(|sub| format!("{} {}{}", spec.name, sub.name, syntax(sub.arguments))).collect()
}

/// Returns each syntax line of a page, with the heading of its section. A page gives syntax in a code block directly below
/// a heading, or in a table whose first column is "Syntax".
fn documented_syntax(page: &str) -> Vec<(&str, String)> {
    let mut found = Vec::new();
    for section in page.split("\n## ").skip(1) {
        let (heading, body) = section.split_once("\n\n").unwrap();
        let block = body.strip_prefix("```text\n").unwrap_or_default();
        let lines = block.lines().take_while(|line| *line != "```");
        let tables = body.split("\n\n").filter(|part| part.starts_with("| Syntax |"));
        let cells = tables.flat_map(str::lines).filter_map(|row| row.split('`').nth(1));
        found.extend(lines.chain(cells).map(|line| (heading, line.replace("\\|", "|"))));
    }
    found
}

#[test]
fn configuration_reference_page_is_up_to_date() {
    let mut text = String::from(
        "# Configuration\n\nThe server runs without any configuration. You can set a value in four places, listed here from \
         the highest precedence to the lowest:\n\n\
         | Source | Example for `network.client_address` |\n|---|---|\n\
         | A [command-line flag](command-line.md#sierradb), for the most common settings | `--client-address` |\n\
         | An environment variable | `SIERRA_NETWORK__CLIENT_ADDRESS` |\n\
         | This node's `[[nodes]]` entry in the configuration file | `network.client_address` |\n\
         | The configuration file, `sierra.toml` or a `.json` file | `client_address` in the section `[network]` |\n\n\
         An unknown setting is an error, and the message suggests the closest known one. An empty string is also an error. \
         `CONFIG GET *` returns the effective values, except secrets. [Server process](process.md#sources-of-settings) \
         describes how the server finds the file, and further rules for some settings.\n\n\
         ## Settings\n\nIf the default column is empty, the setting is unset by default or its description gives the \
         default.\n\n| Setting | Default | Allowed values | Description |\n|---|---|---|---|\n",
    );
    for Key { name, kind, default, help } in KEYS {
        let default = default.filter(|default| !default.is_empty());
        let default = default.map(|default| format!("`{default}`")).unwrap_or_default();
        let range = match kind {
            ValueKind::Number { min, max } if *max >= i64::MAX.unsigned_abs() => match min {
                0 => String::new(),
                min => format!("at least {min}"),
            },
            ValueKind::Number { min, max } => format!("{min} to {max}"),
            ValueKind::Word(words) => format!("`{}`", words.join("`, `")),
            ValueKind::Switch => "`true`, `false`".to_owned(),
            ValueKind::Text | ValueKind::Secret | ValueKind::List => String::new(),
        };
        writeln!(text, "| `{name}` | {default} | {range} | {}. |", help.replace('|', "\\|"))
            .unwrap();
    }
    let former: Vec<_> = OBSOLETE_KEYS.iter().map(|key| format!("`{key}`")).collect();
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
fn metrics_reference_page_is_up_to_date() {
    use sierradb_server::http::{METRICS, Metric};
    use sierradb_server::limits::LAG_SUBSCRIPTIONS;

    let mut text = format!(
        "# Metrics\n\nThe server exposes these Prometheus metrics at `/metrics` when [`http.address` is \
         set](../operate/monitor.md#prometheus). Counters start at 0 when the server starts, and `CONFIG RESETSTAT` \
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
fn command_line_reference_page_is_up_to_date() {
    let mut command = Flags::command().term_width(100);
    command.build();
    let ping = help(command.find_subcommand_mut("ping").unwrap());
    let connection = ping.split_at(ping.find("  -s, --server").unwrap()).1;
    let mut text = format!(
        "# Command line\n\nThis page shows the output of `--help` for `sierradb` and its subcommands. `sierradb serve` has \
         the options of `sierradb`. The actions of `cluster` and `group` have their own, which for example \
         `sierradb group update --help` shows.\n\n## sierradb\n\n```text\n{}\n```\n\n## Connection options\n\n\
         The tools that connect to a server share these options.\n\n```text\n{connection}\n```\n",
        help(&mut command)
    );
    for sub in command.get_subcommands_mut() {
        if !["help", "serve"].contains(&sub.get_name()) {
            let help = help(sub).replace(connection, "  [connection options]");
            writeln!(text, "\n## sierradb {}\n\n```text\n{help}\n```", sub.get_name()).unwrap();
        }
    }
    is_current("command-line.md", &text);
}

/// Returns the long help of a command, without trailing spaces and without the entry for `--help` itself.
fn help(command: &mut clap::Command) -> String {
    let help = command.render_long_help().to_string();
    let help = help.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    help.split("\n\n").filter(|part| !part.contains("-h, --help")).collect::<Vec<_>>().join("\n\n")
}

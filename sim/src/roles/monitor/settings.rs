//! A model of the settings, with the defaults and ranges of the reference page, and a way to spread settings over the file,
//! its `[[nodes]]` entries, the environment and the flags so that their precedence matters.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_io::Prng;
use sierradb_server::config::{ConfigFile, Machine, Sources};

use super::compare::{extend, pick};

const PAGE: &str = include_str!("../../../../sierradb/docs/reference/configuration.md");

/// The settings that `CONFIG GET` must not show.
const SECRETS: [&str; 5] = [
    "auth.password",
    "auth.users",
    "cluster.join_password",
    "cluster.previous_secret",
    "cluster.secret",
];

/// Settings by name, each as `CONFIG GET` shows it.
pub(super) type Values = BTreeMap<&'static str, String>;

/// The values that a setting allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Allowed {
    Numbers(u64, u64),
    Switch,
    Words(Vec<&'static str>),
    List,
    Text,
}

/// A row of the reference page.
#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) name: &'static str,
    default: &'static str,
    pub(super) allowed: Allowed,
}

/// All settings.
pub(super) fn rows() -> Vec<Row> {
    let table = PAGE.split_once("## Settings").map_or("", |(_, table)| table);
    let row = |line: &'static str| {
        let mut cells =
            line.strip_prefix("| `")?.split('|').map(|cell| cell.trim().trim_matches('`'));
        let (name, default, range) = (cells.next()?, cells.next()?, cells.next()?);
        let allowed = match (range.split_once(" to "), range.strip_prefix("at least ")) {
            (Some((low, high)), _) => Allowed::Numbers(low.parse().ok()?, high.parse().ok()?),
            (_, Some(low)) => Allowed::Numbers(low.parse().ok()?, i64::MAX.unsigned_abs()),
            _ if range.starts_with("true") => Allowed::Switch,
            _ if !range.is_empty() => Allowed::Words(range.split("`, `").collect()),
            _ if name.ends_with("_bytes") || name.ends_with("_ms") => {
                Allowed::Numbers(0, i64::MAX.unsigned_abs())
            }
            _ if name == "cluster.seeds" => Allowed::List,
            _ => Allowed::Text,
        };
        Some(Row { name, default, allowed })
    };
    table.lines().filter_map(row).collect()
}

/// A numeric setting, or 0 if it is unset.
pub(super) fn number(values: &Values, name: &str) -> u64 {
    values.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// The settings in effect: the chosen ones, and the defaults of the others.
pub(super) fn effective(chosen: &Values, machine: &Machine) -> Values {
    let rows =
        rows().into_iter().filter(|row| !row.default.is_empty() || row.allowed == Allowed::List);
    let mut values: Values = rows.map(|row| (row.name, row.default.to_owned())).collect();
    values.extend(
        machine.memory_bytes.map(|bytes| ("memory.limit_bytes", bytes.max(64 << 20).to_string())),
    );
    values.extend(machine.default_dir.as_ref().map(|dir| ("dir", dir.display().to_string())));
    values.extend(chosen.clone());
    let get = |name| number(&values, name);
    let (count, joins) = (get("node.count").max(1), chosen.contains_key("cluster.join"));
    let grows =
        joins || (count == 1 && chosen.get("cluster.allow_join").is_some_and(|it| it == "true"));
    let limit = get("memory.limit_bytes");
    let memory = Some(limit).filter(|it| *it > 0).unwrap_or(u64::MAX).min(2 << 30);
    let shrunk = |name, least: u64| (name, (get(name).saturating_mul(memory) >> 31).max(least));
    let computed = [
        shrunk("cache.capacity_bytes", 0),
        shrunk("cache.filter_bytes", 0),
        shrunk("cache.head_bytes", 0),
        ("cache.stream_bytes", if limit == 0 { 256 << 20 } else { (limit / 8).min(4 << 30) }),
        shrunk("network.output_max_bytes", 32 << 20),
        ("append.max_transaction_bytes", (get("segment.size_bytes") / 4).min(16 << 20)),
        ("node.count", 1),
        ("replication.factor", if grows { 3 } else { count.min(3) }),
        ("threads.serve", if machine.cores > 2 { machine.cores } else { 1 }),
        ("threads.write", get("bucket.count")),
    ];
    values.extend(computed.map(|(name, value)| (name, value.to_string())));
    values.extend((!joins).then(|| ("node.index", "0".to_owned())));
    values.insert(
        "network.mdns",
        (count > 1 && !joins && !chosen.contains_key("cluster.seeds")).to_string(),
    );
    values.extend(chosen.clone());
    values
}

/// The settings that `CONFIG GET` shows.
pub(super) fn shown(effective: &Values) -> Values {
    effective.clone().into_iter().filter(|(name, _)| !SECRETS.contains(name)).collect()
}

impl Row {
    /// An allowed value that differs from `value`.
    fn other_than(&self, value: &str) -> String {
        let choices = match &self.allowed {
            Allowed::Numbers(low, high) => vec![low.to_string(), high.to_string()],
            Allowed::Switch => vec!["true".to_owned(), "false".to_owned()],
            Allowed::Words(words) => words.iter().map(|word| (*word).to_owned()).collect(),
            Allowed::List | Allowed::Text => vec!["overridden".to_owned()],
        };
        choices.into_iter().find(|it| it != value).unwrap_or_default()
    }

    /// A value as a file has it.
    fn in_file(&self, draw: &mut Prng, value: &str) -> Json {
        match self.allowed {
            Allowed::Numbers(..) | Allowed::Switch => {
                serde_json::from_str(value).unwrap_or_default()
            }
            Allowed::List if draw.chance(1, 2) => {
                value.split(',').map(|item| format!("{item} ")).collect()
            }
            Allowed::List | Allowed::Words(_) | Allowed::Text => json!(self.as_text(draw, value)),
        }
    }

    /// One of the ways to write a value in the environment or in a flag.
    fn as_text(&self, draw: &mut Prng, value: &str) -> String {
        let is_trimmed = self.name.ends_with("address")
            || ["log", "cluster.join", "cluster.join_user"].contains(&self.name);
        match self.allowed {
            _ if draw.chance(1, 2) => value.to_owned(),
            Allowed::Switch if value == "true" => pick(draw, &["1", "yes", " ON"]).to_owned(),
            Allowed::Switch => pick(draw, &["0", "No", "off "]).to_owned(),
            Allowed::Numbers(..) => format!(" 0_{value}"),
            Allowed::Words(_) => format!("{} ", value.to_uppercase()),
            Allowed::List => format!("{},", value.replace(',', " , ")),
            Allowed::Text if is_trimmed => format!(" {value}\t"),
            Allowed::Text => value.to_owned(),
        }
    }
}

/// Puts each chosen setting into a drawn source, and other values into some of the sources that it overrides.
pub(super) fn scatter(draw: &mut Prng, chosen: &Values) -> Sources {
    let (count, index) = (number(chosen, "node.count").max(1), number(chosen, "node.index"));
    let has_entry = index < count
        && count <= 5
        && (count == 1 || chosen.contains_key("node.index"))
        && draw.chance(1, 2);
    let (mut sources, mut file, mut entry) = (Sources::default(), BTreeMap::new(), BTreeMap::new());
    for row in rows() {
        let Some(value) = chosen.get(row.name) else { continue };
        if has_entry
            && row.name == "node.count"
            && number(chosen, row.name) > 0
            && draw.chance(1, 2)
        {
            continue; // the number of entries is its default
        }
        let (strongest, variable) = (draw.below(6), format!("SIERRA_{}", row.name.to_uppercase()));
        let is_in_entry = |source| source == 1 && has_entry && !row.name.starts_with("node.");
        for source in 0..=strongest {
            let is_same_place =
                (source == 0 && !is_in_entry(1)) || (source > 1 && !row.name.contains('.'));
            if source < strongest && (is_same_place || draw.chance(2, 3)) {
                continue;
            }
            let value = if source == strongest { value.clone() } else { row.other_than(value) };
            match source {
                _ if is_in_entry(source) => drop(entry.insert(row.name, row.in_file(draw, &value))),
                0 | 1 => drop(file.insert(row.name, row.in_file(draw, &value))),
                2..=4 => {
                    let name = variable.replace(
                        '.',
                        if source == 2 {
                            "."
                        } else if source == 3 {
                            "_"
                        } else {
                            "__"
                        },
                    );
                    let at = if draw.chance(1, 2) { 0 } else { sources.environment.len() };
                    sources.environment.insert(at, (name, row.as_text(draw, &value)));
                }
                _ => sources.flags.push(("--flag", row.name, row.as_text(draw, &value))),
            }
        }
    }
    let other_entry = BTreeMap::from([("threads.read", json!(99))]);
    let entries = (0..count)
        .take_while(|_| has_entry)
        .map(|at| if at == index { &entry } else { &other_entry });
    sources.file =
        Some(if draw.chance(1, 2) { toml_file(&file, entries) } else { json_file(&file, entries) });
    sources
}

type Table = BTreeMap<&'static str, Json>;

fn toml_file<'a>(top: &Table, entries: impl Iterator<Item = &'a Table>) -> ConfigFile {
    let lines = |table: &Table| {
        table.iter().map(|(name, value)| format!("{name} = {value}\n")).collect::<String>()
    };
    let entries: String = entries.map(|entry| format!("[[nodes]]\n{}", lines(entry))).collect();
    ConfigFile {
        name: "monitor.toml".to_owned(),
        text: format!("# settings\n{}{entries}", lines(top)),
    }
}

fn json_file<'a>(top: &Table, entries: impl Iterator<Item = &'a Table>) -> ConfigFile {
    let nested = |table: &Table| {
        let mut root = BTreeMap::new();
        for (name, value) in table {
            match name.split_once('.') {
                Some((section, key)) => {
                    extend(root.entry(section).or_insert(json!({})), json!({ key: value }))
                }
                None => drop(root.insert(*name, value.clone())),
            }
        }
        json!(root)
    };
    let mut root = nested(top);
    extend(&mut root, json!({ "nodes": entries.map(nested).collect::<Json>() }));
    ConfigFile { name: "monitor.JSON".to_owned(), text: format!("\u{feff}{root}") }
}

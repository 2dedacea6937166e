//! Table tests of the configuration. Defaults and ranges come from the reference page, and the rules between settings from
//! `sim/tests/scripts/settings.txt`.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_server::config::{self, Config, ConfigFile, MachineInfo, Sources};

use crate::reports::script;

const PAGE: &str = include_str!("../../../sierradb/docs/reference/configuration.md");

/// The settings that `CONFIG GET` must not show.
const SECRETS: &str =
    "auth.password auth.users cluster.join_password cluster.previous_secret cluster.secret";

/// The configuration sources, from lowest to highest precedence. `.`, `_` and `__` stand for environment variables
/// spelled with that separator.
const SOURCES: [&str; 6] = ["file", "entry", ".", "_", "__", "flag"];

type Values<'a> = BTreeMap<&'a str, &'a str>;

/// A row of the settings table in `configuration.md`.
struct Setting {
    name: &'static str,
    default: &'static str,
    allowed: &'static str,
}

fn documented() -> impl Iterator<Item = Setting> {
    PAGE.split_once("## Settings").expect("the page has a table").1.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| `")?.split('|').map(|it| it.trim().trim_matches('`'));
        Some(Setting { name: cells.next()?, default: cells.next()?, allowed: cells.next()? })
    })
}

impl Setting {
    fn range(&self) -> Option<[i128; 2]> {
        if let Some((low, high)) = self.allowed.split_once(" to ") {
            return Some([low.parse().ok()?, high.parse().ok()?]);
        }
        let has_unit = self.name.ends_with("_bytes") || self.name.ends_with("_ms");
        let low = self.allowed.strip_prefix("at least ").or(has_unit.then_some("0"))?;
        Some([low.parse().ok()?, i64::MAX.into()])
    }

    /// Returns an allowed value that differs from `value`.
    fn other_than(&self, value: &str) -> String {
        let limits = self.range().into_iter().flatten().map(|it| it.to_string());
        let mut choices = limits.chain(self.allowed.split_terminator("`, `").map(str::to_owned));
        choices.find(|it| it != value).unwrap_or("overridden".to_owned())
    }

    /// Returns an equivalent spelling of `value` for the environment and for flags.
    fn respell(&self, value: &str) -> String {
        let is_trimmed =
            ["address", "log", "join", "join_user"].iter().any(|it| self.name.ends_with(it));
        match value {
            "true" => " ON".to_owned(),
            "false" => "No".to_owned(),
            _ if self.range().is_some() => format!(" 0_{value}"),
            _ if !self.allowed.is_empty() => format!("{} ", value.to_uppercase()),
            _ if self.name == "cluster.seeds" => format!("{},", value.replace(',', " , ")),
            _ if is_trimmed => format!(" {value}\t"),
            _ => value.to_owned(),
        }
    }
}

/// Sets the `chosen` values in the source with index `strongest`, and conflicting values in all sources of lower
/// precedence.
fn spread(chosen: &Values<'_>, strongest: usize) -> Sources {
    let (mut sources, mut file, mut entry) = (Sources::default(), BTreeMap::new(), BTreeMap::new());
    let has_entry = !chosen.keys().any(|name| name.starts_with("node.") || *name == "cluster.join");
    for setting in documented() {
        let Some(value) = chosen.get(setting.name) else { continue };
        for (rank, source) in SOURCES.into_iter().enumerate().take(strongest + 1) {
            let value =
                if rank == strongest { (*value).to_owned() } else { setting.other_than(value) };
            let typed = serde_json::from_str::<Json>(&value).unwrap_or(json!(value));
            let line = format!("{} = {typed}\n", setting.name);
            match source {
                "entry" if has_entry => drop(entry.insert(setting.name, line)),
                "file" | "entry" => drop(file.insert(setting.name, line)),
                "flag" => sources.flags.push(("--flag", setting.name, setting.respell(&value))),
                separator => {
                    let name =
                        format!("SIERRA_{}", setting.name.to_uppercase()).replace('.', separator);
                    sources.environment.retain(|it| it.0 != name);
                    sources.environment.push((name, setting.respell(&value)));
                }
            }
        }
    }
    let header = if entry.is_empty() { "# no entries\n" } else { "[[nodes]]\n" };
    let text = file.into_values().chain([header.to_owned()]).chain(entry.into_values()).collect();
    Sources { file: Some(ConfigFile { name: "a.toml".to_owned(), text }), ..sources }
}

/// Returns the same configuration with a JSON file, and with the environment in reverse order.
fn rearranged(mut sources: Sources) -> Sources {
    let file = sources.file.as_mut().expect("there is a file");
    let table: toml::Table = file.text.parse().expect("the file is TOML");
    *file = ConfigFile { name: "a.JSON".to_owned(), text: format!("\u{feff}{}", json!(table)) };
    sources.environment.reverse();
    sources
}

fn load(sources: &Sources, chosen: &Values<'_>) -> Result<Config, String> {
    let number = |name| chosen.get(name).and_then(|it| it.parse().ok());
    let machine = MachineInfo {
        default_dir: Some("/default".into()),
        home: Some("/home/ann".into()),
        cores: number("cores").unwrap_or(0),
        memory_bytes: number("memory"),
        ..MachineInfo::default()
    };
    config::load(sources).and_then(|it| config::check(it, &machine)).map_err(|error| error.0)
}

fn check(row: &str, sources: &Sources, chosen: &Values<'_>, expected: &str) {
    let result = load(sources, chosen);
    let holds = |claim: &str| match (&result, claim.split_once(' ').unwrap_or_default()) {
        (Err(error), ("error", text)) => error.contains(text),
        (Ok(config), ("warning", text)) => config.warnings.iter().any(|it| it.contains(text)),
        (Ok(config), ("shows", pair)) => {
            config.shown.iter().any(|(name, value)| format!("{name}={value}") == pair)
        }
        (Ok(config), ("field", text)) => {
            format!("{config:?}").replace(" }", ",").contains(&format!(" {text},"))
        }
        (result, _) => claim == "ok" && result.is_ok(),
    };
    assert_eq!(expected.split(" & ").find(|it| !holds(it)), None, "{row}\n{sources:?}\n{result:?}");
    let Ok(Config { warnings, shown, .. }) = result else { return };
    // `spread` puts another directory into the file if a variable or a flag has the chosen one.
    let overrides_dir = chosen.contains_key("dir") && !sources.environment.is_empty();
    assert_eq!(warnings.iter().any(|it| it.starts_with("ignoring dir")), overrides_dir, "{row}");
    let count = expected.matches("warning ").count() + usize::from(overrides_dir);
    assert_eq!(warnings.len(), count, "{row}: {warnings:?}");
    for (name, value) in documented().filter_map(|it| chosen.get_key_value(it.name)) {
        let is_secret = SECRETS.split(' ').any(|it| it == *name);
        assert_eq!(shown.get(name).map(String::as_str), (!is_secret).then_some(*value), "{row}");
    }
}

#[test]
fn settings_from_files_environment_and_flags_are_merged_and_validated_as_documented() {
    let table = script("settings").replace("\n    ", " ");
    for row in table.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let (input, expected) = row.split_once(" => ").expect("a row has two columns");
        if let Some((name, text)) = input.split_once(" has ") {
            let (name, text) =
                (name.to_owned(), serde_json::from_str(text).expect("a JSON string"));
            let sources = match name.starts_with("SIERRA_") {
                true => Sources { environment: vec![(name, text)], ..Sources::default() },
                false => Sources { file: Some(ConfigFile { name, text }), ..Sources::default() },
            };
            check(row, &sources, &Values::new(), expected);
            continue;
        }
        let chosen = input.split(' ').map(|it| it.split_once('=').expect("name=value")).collect();
        for sources in (0..SOURCES.len()).map(|strongest| spread(&chosen, strongest)) {
            check(row, &sources, &chosen, expected);
            check(row, &rearranged(sources), &chosen, expected);
        }
    }
}

#[test]
fn setting_defaults_and_allowed_ranges_match_the_configuration_docs() {
    let defaults = load(&Sources::default(), &Values::new()).unwrap().shown;
    assert!(defaults.keys().all(|name| documented().any(|it| it.name == *name)));
    for setting @ Setting { name, default, .. } in documented() {
        assert!(default.is_empty() || defaults[name] == default, "{name}");
        let Some([low, high]) = setting.range() else { continue };
        for value in [low - 1, low, high.min(1 << 40), high + 1] {
            let flags = vec![("--flag", name, value.to_string())];
            let result = load(&Sources { flags, ..Sources::default() }, &Values::new());
            let is_invalid =
                result.is_err_and(|it| it.contains(&format!("invalid value for {name}")));
            assert_eq!(is_invalid, !(low..=high).contains(&value), "{name} = {value}");
        }
    }
}

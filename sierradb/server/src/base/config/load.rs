//! Merges the sources of settings by precedence, and records the origin of each value.
//!
//! From highest to lowest precedence: command line, environment, `[[nodes]]` entry of `node.index`, file, defaults.
//! Environment variables have three spellings, such as `SIERRA_NETWORK__CLIENT_ADDRESS`,
//! `SIERRA_NETWORK_CLIENT_ADDRESS` and `SIERRA_NETWORK.CLIENT_ADDRESS`; the first of them wins.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use crate::base::config::guards::{intended_guard, names_data_dir};
use crate::base::config::hints::{self, with_hint};
use crate::base::config::keys::{self, Key};
use crate::base::config::spelling;
use crate::base::config::value::{self, Origin, Setting, Value};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The reason why a configuration was rejected. The server prints the message after the prefix `config error: `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// The format of a configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFormat {
    /// TOML, for names ending in `.toml`.
    Toml,
    /// JSON, for names ending in `.json`.
    Json,
}

impl FileFormat {
    /// Determines the format from a file name's extension.
    ///
    /// # Errors
    /// Returns [`ConfigError`] unless the extension is `.toml` or `.json`.
    pub fn from_name(name: &str) -> Result<Self, ConfigError> {
        match name.rsplit_once('.').map(|(_, ending)| ending.to_ascii_lowercase()) {
            Some(ending) if ending == "toml" => Ok(Self::Toml),
            Some(ending) if ending == "json" => Ok(Self::Json),
            _ => Err(ConfigError(format!("config file {name} must end in .toml or .json"))),
        }
    }
}

/// The name and unparsed content of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigFile {
    /// The file name, as shown in messages.
    pub name: String,
    /// The file's content.
    pub text: String,
}

/// The raw sources of a configuration.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The file, if there is one.
    pub file: Option<ConfigFile>,
    /// The environment: names and values. Only names that begin with `SIERRA_` are settings.
    pub environment: Vec<(String, String)>,
    /// The command-line flags that were given, each as (flag name, setting key, unparsed value).
    pub flags: Vec<(&'static str, &'static str, String)>,
}

/// The merged settings, before they are validated against each other.
#[derive(Debug, Clone, Default)]
pub struct LoadedSettings {
    /// The value and origin of each setting, by key name. A key that is unset and has no default is absent.
    pub settings: BTreeMap<&'static str, Setting>,
    /// Number of `[[nodes]]` entries.
    pub node_entries: u64,
    /// Name of the configuration file.
    pub config_file: Option<String>,
    /// Whether the configuration file contains only whitespace.
    pub is_config_file_empty: bool,
    /// A variable whose name suggests that it holds the data directory.
    pub dir_variable: Option<String>,
    /// Lines to log at level WARN.
    pub warnings: Vec<String>,
}

/// Merges the settings from `sources` and the defaults, by precedence.
///
/// # Errors
/// Returns [`ConfigError`] if a key is unknown, a value has the wrong type or is out of range, or the file cannot be
/// parsed.
pub fn load(sources: &Sources) -> Result<LoadedSettings, ConfigError> {
    let mut loaded = LoadedSettings::default();
    for key in keys::KEYS {
        if let Some(text) = key.default {
            let value = value::parse_text(key, text)
                .map_err(|why| invalid_value_error(key, &why, "default"))?;
            loaded.settings.insert(key.name, Setting { value, origin: Origin::Default });
        }
    }
    let mut nodes = Vec::new();
    if let Some(file) = &sources.file {
        FileFormat::from_name(&file.name)?;
        loaded.config_file = Some(file.name.clone());
        loaded.is_config_file_empty =
            file.text.chars().all(|c| c.is_whitespace() || c == BYTE_ORDER_MARK);
        if loaded.is_config_file_empty {
            let (name, advice) = (&file.name, empty_file_hint(&file.name));
            loaded
                .warnings
                .push(format!("config file {name} is empty; if that is intended, {advice}"));
        } else {
            nodes = load_file(file, &mut loaded)?;
        }
    }
    loaded.node_entries = u64::try_from(nodes.len()).unwrap_or(u64::MAX);
    let environment = load_environment(&sources.environment, &mut loaded.warnings)?;
    let mut names = sources.environment.iter().map(|(name, _)| name);
    loaded.dir_variable = names.find(|name| names_data_dir(name)).cloned();
    let flags = load_flags(&sources.flags)?;
    let layers = [&flags, &environment, &loaded.settings];
    let own_index = layers.into_iter().find_map(|it| Some(it.get("node.index")?.value.clone()));
    // If the file has only one `[[nodes]]` entry, that entry applies to this node even if `node.index` is not set.
    let own_index = own_index.or((nodes.len() == 1).then_some(Value::Number(0)));
    if let Some(Value::Number(index)) = own_index
        && let Some(entry) = usize::try_from(index).ok().and_then(|at| nodes.get(at))
    {
        load_node(entry, index, &mut loaded)?;
    }
    for layer in [environment, flags] {
        // A service or an image can pass `--dir` where the operator does not see it.
        if let Some((old, new)) = loaded.settings.get("dir").zip(layer.get("dir"))
            && old.value != new.value
        {
            loaded.warnings.push(format!(
                "ignoring dir = {} from {}, because {} sets the data directory to {}",
                old.value, old.origin, new.origin, new.value
            ));
        }
        loaded.settings.extend(layer);
    }
    normalize(&mut loaded);
    Ok(loaded)
}

pub(super) fn empty_file_hint(name: &str) -> &'static str {
    match FileFormat::from_name(name) {
        Ok(FileFormat::Json) => "write {} into the file",
        Ok(FileFormat::Toml) | Err(_) => "write a comment line (#) into the file",
    }
}

/// Gives addresses one spelling, and removes surrounding whitespace from settings in which it has no meaning. Other text
/// settings only get a warning, because a file or a flag has delimited their value.
fn normalize(loaded: &mut LoadedSettings) {
    for (name, Setting { value, origin }) in &mut loaded.settings {
        if let ("cluster.seeds", Value::List(seeds)) = (*name, &mut *value) {
            seeds.iter_mut().for_each(|seed| *seed = spelling::multiaddr(seed));
        }
        let Value::Text(text) = value else { continue };
        if spelling::is_structured(name) {
            *text = match *name {
                "network.client_address" => spelling::client_address(text.trim()),
                "network.cluster_address" => spelling::multiaddr(text.trim()),
                _ => text.trim().to_owned(),
            };
        } else if text.trim() != text && *name != "auth.users" {
            loaded.warnings.push(format!(
                "{name} in {origin} begins or ends with whitespace, which counts as part of the value"
            ));
        } else if let Some(hint) =
            hints::invisible_char_hint(text).filter(|_| *name != "auth.users")
        {
            loaded.warnings.push(format!(
                "{name} in {origin} may not be what it looks like; {hint}, unless it is intended"
            ));
        }
    }
}

/// Applies the file to `loaded`; returns the flattened `[[nodes]]` entries.
fn load_file(
    file: &ConfigFile,
    loaded: &mut LoadedSettings,
) -> Result<Vec<FlatTable>, ConfigError> {
    let mut root = parse_file(file)?;
    let nodes = match root.remove("nodes") {
        None => Vec::new(),
        Some(Json::Array(entries)) => entries,
        Some(_) => return Err(ConfigError(format!("nodes in {} must be [[nodes]]", file.name))),
    };
    for (name, value) in flatten(&root) {
        apply_setting(&name, &value, &Origin::File(file.name.clone()), loaded)?;
    }
    let tables = nodes.iter().map(|entry| match entry {
        Json::Object(table) => Ok(flatten(table)),
        _ => Err(ConfigError(format!("nodes in {} must be [[nodes]] tables", file.name))),
    });
    tables.collect()
}

fn load_node(
    entry: &FlatTable,
    index: u64,
    loaded: &mut LoadedSettings,
) -> Result<(), ConfigError> {
    for (name, value) in entry {
        if name.starts_with("node.") {
            return Err(ConfigError(format!("{name} cannot be set inside [[nodes]]")));
        }
        apply_setting(name, value, &Origin::Node(index), loaded)?;
    }
    Ok(())
}

fn apply_setting(
    name: &str,
    value: &Json,
    origin: &Origin,
    loaded: &mut LoadedSettings,
) -> Result<(), ConfigError> {
    if keys::is_obsolete(name) {
        loaded.warnings.push(obsolete_key_warning(name));
        return Ok(());
    }
    let key = keys::find(name).ok_or_else(|| unknown_key_error(name, &origin.to_string()))?;
    let value = value::parse_json(key, value)
        .map_err(|why| invalid_value_error(key, &why, &origin.to_string()))?;
    loaded.settings.insert(key.name, Setting { value, origin: origin.clone() });
    Ok(())
}

fn obsolete_key_warning(name: &str) -> String {
    format!("config key '{name}' has no effect: {}", hints::obsolete_key_hint(name))
}

fn unknown_key_error(name: &str, place: &str) -> ConfigError {
    let message = format!("unknown key '{name}' in {place}");
    ConfigError(with_hint(message, hints::unknown_key_hint(name)))
}

fn invalid_value_error(key: &Key, why: &str, place: &str) -> ConfigError {
    ConfigError(format!("invalid value for {} in {place}: {why}", key.name))
}

type FlatTable = Vec<(String, Json)>;

fn parse_file(file: &ConfigFile) -> Result<serde_json::Map<String, Json>, ConfigError> {
    let (format, text) =
        (FileFormat::from_name(&file.name)?, file.text.trim_start_matches(BYTE_ORDER_MARK));
    let invalid =
        |message, line| ConfigError(with_hint(message, hints::syntax_hint(format, text, line)));
    let root: Json = match format {
        FileFormat::Toml => toml::from_str(&file.text).map_err(|err| {
            let at = err.span().map_or(0, |span| span.start);
            let line = file.text.get(..at).map_or(1, |before| before.matches('\n').count() + 1);
            invalid(format!("{} line {line}: {}", file.name, err.message().trim_end()), line)
        })?,
        FileFormat::Json => serde_json::from_str(text)
            .map_err(|err| invalid(format!("{}: {err}", file.name), err.line()))?,
    };
    match root {
        Json::Object(table) => Ok(table),
        _ => Err(ConfigError(format!("{}: expected a table of keys", file.name))),
    }
}

/// Flattens a table to dotted keys. Sections have only one level, so a deeper table is kept as a value and later fails
/// the type check.
fn flatten(table: &serde_json::Map<String, Json>) -> FlatTable {
    let mut flat = Vec::new();
    for (name, value) in table {
        match value {
            Json::Object(inner) => {
                let leaves = inner.iter().map(|(leaf, v)| (format!("{name}.{leaf}"), v.clone()));
                flat.extend(leaves);
            }
            _ => flat.push((name.clone(), value.clone())),
        }
    }
    flat
}

fn load_environment(
    environment: &[(String, String)],
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<&'static str, Setting>, ConfigError> {
    let mut found: BTreeMap<&'static str, (u8, Setting)> = BTreeMap::new();
    for (variable, text) in environment {
        let Some(rest) = variable.strip_prefix("SIERRA_") else {
            refuse_misspelt_guard(variable)?;
            continue;
        };
        let rest = rest.to_ascii_lowercase();
        let (rank, name) = key_for_variable(&rest);
        if keys::is_obsolete(&name) {
            warnings.push(obsolete_key_warning(&name));
            continue;
        }
        let Some(key) = keys::find(&name) else {
            let section = rest.split(['_', '.']).next().unwrap_or_default();
            // An unknown `SIERRA_MEMORY_*` variable causes a warning instead of an error. Older releases have no
            // `memory` section and ignore such variables, so an existing deployment may set, for example,
            // `SIERRA_MEMORY_LIMIT`.
            if keys::is_section(section) && section != "memory" && !is_service_link(&rest) {
                return Err(unknown_key_error(&name, &format!("the environment ({variable})")));
            }
            refuse_misspelt_guard(variable)?;
            let warning = format!("ignoring environment variable {variable}: it is not a setting");
            // Kubernetes sets `SIERRA_PORT` for a service named `sierra`.
            let is_injected = rest == "port" || is_service_link(&rest);
            warnings
                .push(with_hint(warning, hints::unknown_key_hint(&rest).filter(|_| !is_injected)));
            continue;
        };
        let value = spelling::variable_value(key, text)
            .and_then(|text| value::parse_text(key, text))
            .map_err(|why| invalid_value_error(key, &why, variable))?;
        let setting = Setting { value, origin: Origin::Environment(variable.clone()) };
        match found.get(key.name) {
            Some((stronger, _)) if *stronger <= rank => {}
            _ => drop(found.insert(key.name, (rank, setting))),
        }
    }
    Ok(found.into_iter().map(|(name, (_, setting))| (name, setting)).collect())
}

/// Fails if `variable`, which is not a setting, was meant to be a guard.
fn refuse_misspelt_guard(variable: &str) -> Result<(), ConfigError> {
    let name = variable.to_ascii_lowercase();
    let is_injected = name.split_once('_').is_some_and(|(_, rest)| is_service_link(rest));
    let Some(key) = intended_guard(variable).filter(|_| !is_injected) else { return Ok(()) };
    Err(ConfigError(format!(
        "the environment variable {variable} is not a setting, so it would have no effect; rename it to SIERRA_{}, or unset it",
        key.replace('.', "_").to_ascii_uppercase()
    )))
}

/// Returns whether a variable (lower case, without its prefix) is a Kubernetes service link. For example, a service
/// named `sierra-cluster` injects `SIERRA_CLUSTER_SERVICE_HOST`, `SIERRA_CLUSTER_PORT` and
/// `SIERRA_CLUSTER_PORT_9090_TCP_ADDR`.
fn is_service_link(rest: &str) -> bool {
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let is_protocol = |word: &str| matches!(word, "tcp" | "udp" | "sctp");
    let words: Vec<&str> = rest.split('_').collect();
    let has = |at: usize, is: &dyn Fn(&str) -> bool| words.get(at).is_some_and(|word| is(word));
    words.iter().enumerate().skip(1).any(|(at, word)| match *word {
        "service" => has(at + 1, &|next| matches!(next, "host" | "port")),
        "port" => at + 1 == words.len() || (has(at + 1, &is_number) && has(at + 2, &is_protocol)),
        _ => false,
    })
}

/// Converts a lower-case environment variable name, without its `SIERRA_` prefix, to a key name. Also returns the rank
/// of its spelling: if several variables set the same key, the lowest rank wins.
fn key_for_variable(rest: &str) -> (u8, String) {
    if let Some((section, leaf)) = rest.split_once("__") {
        return (0, format!("{section}.{leaf}"));
    }
    if rest.contains('.') {
        return (2, rest.to_owned());
    }
    let all = keys::KEYS.iter().map(|key| key.name).chain(keys::OBSOLETE_KEYS.iter().copied());
    let same = |name: &&str| name.replace('.', "_") == rest;
    match all.into_iter().find(same) {
        Some(name) => (1, name.to_owned()),
        None => (1, rest.replacen('_', ".", 1)),
    }
}

fn load_flags(
    flags: &[(&'static str, &'static str, String)],
) -> Result<BTreeMap<&'static str, Setting>, ConfigError> {
    let mut found = BTreeMap::new();
    for (flag, name, text) in flags {
        let key = keys::find(name).ok_or_else(|| unknown_key_error(name, flag))?;
        let value =
            value::parse_text(key, text).map_err(|why| invalid_value_error(key, &why, flag))?;
        found.insert(key.name, Setting { value, origin: Origin::Flag(flag) });
    }
    Ok(found)
}

#[cfg(test)]
mod tests;

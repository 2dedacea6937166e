//! Fuzzes the loading of a configuration from files, environment variables and flags.
//!
//! A line `$ NAME=value` sets an environment variable, and `> arg arg` adds command-line arguments. All other lines
//! form the configuration file, which is JSON if it begins with a brace and TOML otherwise.

use std::path::PathBuf;

use clap::Parser;
use sierradb_server::config::{Config, ConfigError, ConfigFile, MachineInfo, Sources, check, load};
use sierradb_server::flags::Flags;

/// Loads a server configuration from the input.
///
/// # Panics
///
/// Panics if an invalid configuration is accepted, or if loading its displayed values gives a different configuration.
pub fn config_load(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let Some(sources) = sources(&text) else { return };
    let Ok(config) = configure(&sources) else { return };
    let valid = config.database.validate().map_err(|error| error.to_string());
    assert_eq!(valid, Ok(()), "{config:?}");
    let again = Sources { environment: environment(&config), ..Sources::default() };
    let again = configure(&again).map(|config| effective_settings(&config));
    assert_eq!(again, Ok(effective_settings(&config)), "as shown, the values mean the same");
}

/// Splits the input into configuration sources. Returns `None` if the command line is invalid or has a subcommand.
fn sources(text: &str) -> Option<Sources> {
    let (mut file, mut words, mut environment) = (String::new(), vec!["sierradb"], Vec::new());
    for line in text.lines() {
        if let Some(variable) = line.strip_prefix("$ ") {
            let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
            environment.push((name.to_owned(), value.to_owned()));
        } else if let Some(more) = line.strip_prefix("> ") {
            words.extend(more.split_whitespace());
        } else {
            file.extend([line, "\n"]);
        }
    }
    let flags = Flags::try_parse_from(words).ok().filter(|flags| flags.command.is_none())?;
    let ending = if file.starts_with('{') { "json" } else { "toml" };
    let file = ConfigFile { name: format!("sierra.{ending}"), text: file };
    Some(Sources { file: Some(file), environment, flags: flags.serve.settings() })
}

fn configure(sources: &Sources) -> Result<Config, ConfigError> {
    let machine = MachineInfo {
        home: None,
        default_dir: Some(PathBuf::from("/home/db")),
        default_client_address: None,
        process_id: 1,
        cores: 4,
        memory_bytes: Some(1 << 30),
    };
    check(load(sources)?, &machine)
}

/// Returns every effective setting as an environment variable.
fn environment(config: &Config) -> Vec<(String, String)> {
    let name = |key: &str| format!("SIERRA_{}", key.replace('.', "__").to_ascii_uppercase());
    let shown = config.shown.iter().map(|(key, value)| (name(key), value.clone()));
    let secret = config.password.iter().map(|password| (name("auth.password"), password.clone()));
    shown.chain(secret).collect()
}

/// Formats the effective settings without their sources, for comparison.
fn effective_settings(config: &Config) -> String {
    let Config {
        dir,
        log,
        network,
        database,
        strict_versioning,
        require_event_id,
        password,
        shown,
        ..
    } = config;
    format!(
        "{dir:?} {log:?} {network:?} {database:?} {strict_versioning} {require_event_id} {password:?} {shown:?}"
    )
}

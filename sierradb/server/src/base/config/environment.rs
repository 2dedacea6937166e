//! Reads the process environment, the home directory and the configuration file.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module reads the environment for all others"
)]

use std::convert::Infallible;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::config::guards::{intended_guard, names_config_file, names_data_dir};
use crate::base::config::{ConfigError, ConfigFile, FileFormat, MachineInfo, Sources, memory};
use crate::base::logging::TimestampMode;

/// Collects the environment, configuration file and flags of this process.
///
/// # Errors
/// Returns [`ConfigError`] if the configuration file cannot be read or only a variable names it, or if a `SIERRA_`
/// variable is not UTF-8.
pub fn collect_sources(
    file: Option<&str>,
    flags: Vec<(&'static str, &'static str, String)>,
) -> Result<Sources, ConfigError> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let mut set = set.map(|(name, _)| name.to_string_lossy().into_owned());
    if let Some(name) = set.find(|it| file.is_none() && names_config_file(it)) {
        return Err(ConfigError(format!(
            "the environment variable {name} is not a setting, so it would have no effect; pass the configuration file with --config, or unset it"
        )));
    }
    let mut environment = prefixed_variables("SIERRA_")?;
    // Loading refuses these by their names, so their values are not needed.
    let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    let misspelt = names.filter(|it| {
        !it.starts_with("SIERRA_") && (intended_guard(it).is_some() || names_data_dir(it))
    });
    environment.extend(misspelt.map(|name| (name, String::new())));
    Ok(Sources { file: read_file(file)?, environment, flags })
}

/// Returns the variables with this prefix. A non-UTF-8 value is an error, because ignoring it could drop the password and
/// leave the server open.
pub(crate) fn prefixed_variables(prefix: &str) -> Result<Vec<(String, String)>, ConfigError> {
    let named = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| name.starts_with(prefix))?;
        Some((name, value))
    });
    let texts = named.map(|(name, value)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(_) => Err(ConfigError(format!("the value of {name} is not valid UTF-8"))),
    });
    texts.collect()
}

/// Returns whether log lines need timestamps. Timestamps are omitted if stdout is the systemd journal, which adds its
/// own. The journal is detected by comparing `JOURNAL_STREAM` with stdout's device and inode.
pub fn timestamp_mode() -> TimestampMode {
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().map(File::from);
    match stdout.and_then(|stdout| stdout.metadata()) {
        Ok(about) if stream == format!("{}:{}", about.dev(), about.ino()) => TimestampMode::LeftOut,
        _ => TimestampMode::Written,
    }
}

fn read_file(given: Option<&str>) -> Result<Option<ConfigFile>, ConfigError> {
    let unreadable = |name: &str, error: std::io::Error| {
        let cause = match error.kind() {
            std::io::ErrorKind::InvalidData => {
                "the file is not valid UTF-8; save it as UTF-8".to_owned()
            }
            _ => error.to_string(),
        };
        ConfigError(format!("failed to read config file {name}: {cause}"))
    };
    if let Some(name) = given {
        FileFormat::from_name(name)?;
        let text = std::fs::read_to_string(name).map_err(|error| unreadable(name, error))?;
        return Ok(Some(ConfigFile { name: name.to_owned(), text }));
    }
    let home =
        xdg_base_dir("XDG_CONFIG_HOME", ".config").map(|dir| dir.join("sierradb/sierra.toml"));
    for path in [Some(PathBuf::from("./sierra.toml")), home].into_iter().flatten() {
        let name = path.display().to_string();
        match std::fs::read_to_string(&path) {
            Ok(text) => return Ok(Some(ConfigFile { name, text })),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            // Skip an inaccessible directory: `HOME` may belong to another user, as under sudo. A file that exists but
            // is unreadable is an error, because it may hold the password.
            Err(_) if is_inaccessible(&path) => {}
            Err(error) => return Err(unreadable(&name, error)),
        }
    }
    Ok(None)
}

/// Returns whether a parent directory of `path` denies access.
fn is_inaccessible(path: &Path) -> bool {
    std::fs::metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Parses a path argument and expands a leading `~`, which shells leave unexpanded in `--dir=~/data`.
///
/// # Errors
/// Never fails; clap's value parsers must return a `Result`.
pub(crate) fn parse_path(text: &str) -> Result<String, Infallible> {
    Ok(expand_tilde(text, home_dir().as_deref()))
}

pub(crate) fn expand_tilde(text: &str, home: Option<&Path>) -> String {
    match (text.strip_prefix('~'), home) {
        (Some(""), Some(home)) => home.display().to_string(),
        (Some(rest), Some(home)) if rest.starts_with('/') => format!("{}{rest}", home.display()),
        _ => text.to_owned(),
    }
}

/// Detects the properties of this machine and process that default settings depend on, such as cores and memory.
pub fn detect_machine() -> MachineInfo {
    MachineInfo {
        home: home_dir(),
        default_dir: default_dir(),
        // The Docker image sets this, because a published port does not reach the container's loopback address.
        default_client_address: std::env::var("SIERRADB_DEFAULT_CLIENT_ADDRESS").ok(),
        process_id: std::process::id(),
        cores: std::thread::available_parallelism()
            .map_or(0, |cores| u64::try_from(cores.get()).unwrap_or(u64::MAX)),
        memory_bytes: memory::detect_limit(&|path| {
            std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        }),
    }
}

/// Returns the default of `dir`. The Docker image names its volume in `SIERRADB_DEFAULT_DIR`, which must not hide a
/// database in the home directory.
fn default_dir() -> Option<PathBuf> {
    let of_user = xdg_base_dir("XDG_DATA_HOME", ".local/share").map(|dir| dir.join("sierradb/db"));
    let is_chosen =
        || path_from_env("XDG_DATA_HOME").is_some() || of_user.as_deref().is_some_and(Path::exists);
    path_from_env("SIERRADB_DEFAULT_DIR").filter(|_| !is_chosen()).or(of_user)
}

/// Returns the folder for what the programs of this user remember between runs.
pub(crate) fn state_dir() -> Option<PathBuf> {
    Some(xdg_base_dir("XDG_STATE_HOME", ".local/state")?.join("sierradb"))
}

fn xdg_base_dir(variable: &str, below_home: &str) -> Option<PathBuf> {
    path_from_env(variable).or_else(|| Some(home_dir()?.join(below_home)))
}

fn home_dir() -> Option<PathBuf> {
    path_from_env("HOME")
}

fn path_from_env(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_tilde_expands_to_the_home_directory() {
        let home = Some(Path::new("/home/ann"));
        assert_eq!(expand_tilde("~/data", home), "/home/ann/data");
        assert_eq!(expand_tilde("~", home), "/home/ann");
        for other in ["./~/data", "~bob/data", "/srv/~", "data~", ""] {
            assert_eq!(expand_tilde(other, home), other);
        }
        assert_eq!(expand_tilde("~/data", None), "~/data");
    }
}

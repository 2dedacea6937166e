//! Validates the `log` setting.
//!
//! `tracing` treats any unknown word in a filter as a module name, and then logs only that module. Without validation,
//! a typo or a stray space would silently disable all logging.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::base::config::ConfigError;

const LEVELS: &str = "off, error, warn, info, debug, trace";

/// The crate names that SierraDB's log targets start with.
const CRATES: [&str; 6] = [
    "sierradb",
    "sierradb_cluster",
    "sierradb_io",
    "sierradb_net",
    "sierradb_protocol",
    "sierradb_server",
];

/// Validates a log filter, and returns it with the whitespace around its directives removed.
pub(crate) fn normalize(filter: &str) -> Result<String, ConfigError> {
    let invalid =
        |why: String| ConfigError(format!("invalid log filter '{}': {why}", filter.trim()));
    let parts = filter.split(',').map(str::trim).filter(|part| !part.is_empty());
    let parts: Vec<String> =
        parts.map(normalize_directive).collect::<Result<_, _>>().map_err(invalid)?;
    if parts.is_empty() {
        return Err(invalid(format!("it is empty; give a level ({LEVELS})")));
    }
    let normalized = parts.join(",");
    EnvFilter::try_new(&normalized).map_err(|error| invalid(error.to_string()))?;
    Ok(normalized)
}

/// Returns whether a normalized filter hides all SierraDB messages, because it has neither a global level nor a
/// SierraDB module. An example is `level=info`.
pub(crate) fn hides_everything(filter: &str) -> bool {
    let target = |part| str::split(part, ['=', '[']).next().unwrap_or_default();
    !filter.split(',').any(|part| is_level(part) || is_own_module(target(part)))
}

fn normalize_directive(part: &str) -> Result<String, String> {
    // `span[field]` has a syntax of its own, which `EnvFilter` checks.
    if part.contains(['[', ']']) || is_level(part) || is_own_module(part) {
        return Ok(part.to_owned());
    }
    match part.split_once('=').map(|(target, level)| (target.trim(), level.trim())) {
        Some((target, level)) if is_level(level) => Ok(format!("{target}={level}")),
        Some((_, level)) => Err(format!("'{level}' is not a level ({LEVELS})")),
        None => Err(format!("'{part}' is neither a level ({LEVELS}) nor a SierraDB module")),
    }
}

fn is_level(word: &str) -> bool {
    !word.is_empty() && word.parse::<LevelFilter>().is_ok()
}

/// Returns whether the log filter `target` selects a SierraDB module. Targets match module paths by prefix.
fn is_own_module(target: &str) -> bool {
    let is_path = target.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == ':');
    let first = target.split("::").next().unwrap_or_default();
    is_path && first.starts_with("sierradb") && CRATES.iter().any(|name| name.starts_with(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_filters_are_unchanged_except_for_whitespace() {
        for (given, expected) in [
            ("info ", "info"),
            ("\tDEBUG\r\n", "DEBUG"),
            ("sierradb = debug , warn,", "sierradb=debug,warn"),
            ("0", "0"),
            ("sierradb::bucket", "sierradb::bucket"),
            ("off,sierradb_net[dial]=trace", "off,sierradb_net[dial]=trace"),
        ] {
            assert_eq!(normalize(given).unwrap(), expected);
            assert!(!hides_everything(expected), "{expected}");
        }
        for foreign in ["level=info", "sierradb-server=debug", "[info]"] {
            assert!(hides_everything(&normalize(foreign).unwrap()), "{foreign}");
        }
    }

    #[test]
    fn unknown_log_levels_are_rejected() {
        for word in ["inof", "info.", "info debug", "info;warn", "'info'", "sierradb.", "sierradbb"]
        {
            let error = normalize(&format!("warn, {word}")).unwrap_err().0;
            assert!(error.contains(&format!("'{word}' is neither a level")), "{error}");
        }
        for wrong in ["", " , ", "sierradb=", "sierradb=loud", "=info"] {
            assert!(normalize(wrong).is_err(), "{wrong}");
        }
    }
}

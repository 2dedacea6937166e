//! Recognises environment variables that were meant to protect the server, but are not settings.
//!
//! Other unknown variables are ignored, because applications and orchestrators share the environment. Ignoring one of
//! these would leave the server open, or create a database that was not meant.

use strsim::damerau_levenshtein as distance;

use super::keys::KEYS;

/// Words that mark a secret, each with the setting that is meant unless the rest of the name tells more.
const SECRET_WORDS: [(&str, &str); 4] = [
    ("password", "auth.password"),
    ("passwd", "auth.password"),
    ("requirepass", "auth.password"),
    ("secret", "cluster.secret"),
];

/// Returns the setting that the variable `name`, which is not a setting, was meant to be, if that setting controls access
/// or the creation of the database.
pub(super) fn intended_guard(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let words = words_after_prefix(&name)?;
    let rest = words.concat();
    let guards = KEYS.iter().map(|key| key.name).filter(|key| is_guard(key));
    let closest = guards.map(|key| (distance(&key.replace(['.', '_'], ""), &rest), key)).min();
    let by_word = || {
        let is_like = |secret: &str| {
            rest.contains(secret) || words.iter().any(|word| distance(word, secret) <= 1)
        };
        let is_short = words.iter().any(|word| ["pass", "pwd", "pw"].contains(word));
        let found = SECRET_WORDS.iter().find(|(secret, _)| is_like(secret)).map(|it| it.1);
        found.or(is_short.then_some("auth.password"))
    };
    // As in `SIERRA_USERS_FILE` and `SIERRA_CLIENT_CA_FILE`.
    let lacks_section = || {
        let is_leaf =
            |key: &&str| key.split_once('.').is_some_and(|it| it.1.replace('_', "") == rest);
        KEYS.iter().map(|key| key.name).filter(|key| is_guard(key)).find(is_leaf)
    };
    let misspelt = closest.filter(|(edits, _)| *edits <= 2 && !rest.ends_with("user"));
    let by_topic = || by_topic(&words).filter(|_| !rest.ends_with("user"));
    misspelt.map(|it| it.1).or_else(lacks_section).or_else(by_word).or_else(by_topic)
}

/// Recognises the names that other products have for these settings, as in `SIERRADB_AUTH_TOKEN` and `SIERRA_ACL_FILE`.
fn by_topic(words: &[&str]) -> Option<&'static str> {
    let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
    Some(match words {
        ["auth" | "authentication" | "token", ..] => "auth.password",
        ["acl"] => "auth.users",
        ["acl" | "aclfile", ..] => "auth.users_file",
        ["tls" | "ssl", ..] if has(&["ca", "cacert"]) => "tls.client_ca_file",
        ["tls" | "ssl", ..] if has(&["key"]) => "tls.key_file",
        ["tls" | "ssl" | "cert" | "certificate", ..] => "tls.certificate_file",
        ["cluster", "name"] => "cluster.name",
        _ => return None,
    })
}

/// Returns whether the variable `name` looks like one for the configuration file. A script may pass its value to
/// `--config`, so it is a mistake only without that flag.
pub(super) fn names_config_file(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let rest = words_after_prefix(&name).unwrap_or_default().concat();
    let kinds = ["configuration", "config", "conf", "cfg", "settings"];
    let place = kinds.iter().find_map(|it| rest.strip_prefix(it));
    place.is_some_and(|it| ["", "file", "path", "dir", "toml"].contains(&it))
}

fn is_guard(key: &str) -> bool {
    ["auth.", "tls."].iter().any(|section| key.starts_with(section))
        || SECRET_WORDS.iter().any(|(word, _)| key.contains(word))
        || ["partition.key_rule", "storage.allow_create"].contains(&key)
}

/// Returns whether the variable `name` looks like one for the data directory. A script may pass its value to `--dir`, so it
/// is a mistake only if `dir` is not set.
pub(super) fn names_data_dir(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let rest = words_after_prefix(&name).unwrap_or_default().concat();
    let place = ["database", "data"].iter().find_map(|it| rest.strip_prefix(it));
    place == Some("") || ["dir", "directory", "folder", "path"].contains(&place.unwrap_or(&rest))
}

/// Splits a lower-case name into the words after the product's name. Returns `None` if it begins with another word.
fn words_after_prefix(name: &str) -> Option<Vec<&str>> {
    let mut words = name.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let first = words.next()?;
    let is_ours = ["sierra", "sierradb"].iter().any(|prefix| distance(first, prefix) <= 1);
    is_ours.then(|| words.skip_while(|word| *word == "db").collect())
}

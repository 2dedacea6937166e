//! Reads the passwords and secrets that are given as files, as orchestrators provide them.
#![expect(
    clippy::disallowed_types,
    reason = "the settings are read before the server's I/O exists"
)]

use std::fs::File;
use std::io::Read;

use super::environment::parse_path;
use super::{ConfigError, LoadedSettings, Setting, Value};

/// The settings that can be given as a file, whose setting has the suffix `_file`.
const SECRETS: [&str; 4] =
    ["auth.password", "cluster.join_password", "cluster.previous_secret", "cluster.secret"];

const MAX_BYTES: u64 = 64 << 10;

/// Sets each secret whose file is named in `loaded`.
///
/// # Errors
/// Fails if a file is unusable, or if a secret is given both directly and as a file.
pub fn read_secret_files(mut loaded: LoadedSettings) -> Result<LoadedSettings, ConfigError> {
    for name in SECRETS {
        let key = format!("{name}_file");
        let Some(Setting { value, origin }) = loaded.settings.get(key.as_str()).cloned() else {
            continue;
        };
        if let Some(direct) = loaded.settings.get(name) {
            return Err(ConfigError(format!(
                "{name} is set in {} and {key} in {origin}; remove one of them",
                direct.origin
            )));
        }
        let Ok(path) = parse_path(&value.to_string());
        let secret = read_secret(&key, &path)?;
        if secret.trim() != secret {
            loaded.warnings.push(format!(
                "{key} {path} begins or ends with whitespace, which counts as part of the value"
            ));
        }
        loaded.settings.insert(name, Setting { value: Value::Text(secret), origin });
    }
    Ok(loaded)
}

/// Returns the current secret in a file that was read before. A pipe cannot be read twice.
#[expect(
    clippy::disallowed_methods,
    reason = "secrets are read from the real disk, like all settings"
)]
pub(crate) fn reread_secret(path: &str) -> Option<String> {
    std::path::Path::new(path).is_file().then(|| read_secret("the secret", path).ok())?
}

/// Reads the secret in the file `path`, which the setting or flag `what` names.
pub(crate) fn read_secret(what: &str, path: &str) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    let secret = read.map_err(|error| error.to_string()).and_then(|_| Ok(parse_secret(&bytes)?));
    secret.map_err(|cause| ConfigError(format!("failed to read {what} {path}: {cause}")))
}

fn parse_secret(bytes: &[u8]) -> Result<String, &'static str> {
    if bytes.len() as u64 > MAX_BYTES {
        return Err("the file is larger than 64 KiB; it must hold only the secret");
    }
    let text = std::str::from_utf8(bytes).ok().filter(|it| !it.contains('\0'));
    let text = text.ok_or("the file is not UTF-8 text; save it as UTF-8")?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        secret if secret.trim().is_empty() => Err("the file is empty; write the secret into it"),
        secret if secret.contains(['\r', '\n']) => {
            Err("the file has several lines; it must hold only the secret")
        }
        secret => Ok(secret.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_as_editors_save_it_and_is_never_empty() {
        for saved in ["p w", "p w\n", "p w\r\n\r\n", "\u{feff}p w\r\n"] {
            assert_eq!(parse_secret(saved.as_bytes()).as_deref(), Ok("p w"), "{saved:?}");
        }
        let invalid: [&[u8]; 6] =
            [b"", b" \n", b"a\nb\n", b"\xff\xfep\0", b"p\0w\0", &[b'a'; 70_000]];
        assert!(invalid.iter().all(|bytes| parse_secret(bytes).is_err()));
    }
}

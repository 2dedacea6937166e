//! Finds the version of a client library.

use std::path::Path;
use std::process::Command;

/// Returns a version from the source that `asked` names: a Node.js package, a `Cargo.lock` entry, or the output of a
/// command.
pub(super) fn version(asked: &[&str], kit: &Path, fill: &dyn Fn(&&str) -> String) -> String {
    let file = |name: String| std::fs::read_to_string(kit.join(name)).unwrap_or_default();
    let text = match asked {
        ["{node}", package] => {
            let manifest = file(format!("node_modules/{package}/package.json"));
            let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap_or_default();
            manifest.get("version").and_then(|it| it.as_str()).unwrap_or_default().to_owned()
        }
        ["{lock}", package] => {
            let lock = file("Cargo.lock".to_owned());
            let behind = lock.split_once(&format!("name = \"{package}\"\nversion = \""));
            behind.and_then(|(_, rest)| rest.split('"').next()).unwrap_or_default().to_owned()
        }
        command => {
            let words: Vec<String> = command.iter().map(fill).collect();
            let output = words
                .split_first()
                .map(|(program, rest)| Command::new(program).args(rest).output());
            let said = output.and_then(Result::ok).map(|output| output.stdout).unwrap_or_default();
            String::from_utf8_lossy(&said).into_owned()
        }
    };
    let is_version = |word: &&str| word.starts_with(|c: char| c.is_ascii_digit());
    text.split_whitespace().find(is_version).unwrap_or_default().to_owned()
}

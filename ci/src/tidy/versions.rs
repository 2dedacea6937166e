//! Checks that the packages which Cargo does not manage have the version of the workspace.

use super::finding::Finding;
use super::tree::Tree;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Each file that states the version, and the start of the line that does.
pub(super) const PLACES: [(&str, &str); 5] = [
    ("ci/chart/Chart.yaml", "version:"),
    ("ci/chart/Chart.yaml", "appVersion:"),
    ("sierradb/packages/python/pyproject.toml", "version ="),
    ("sierradb/packages/typescript/package.json", "  \"version\":"),
    ("sierradb/python/pyproject.toml", "version ="),
];

pub(super) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, key) in PLACES {
        let Some(text) = tree.text(path) else { continue };
        let stated = text.lines().zip(1..).find_map(|(line, number)| {
            Some((line.strip_prefix(key)?.trim_matches([' ', '"', ',']), number))
        });
        let (version, line) = stated.unwrap_or_default();
        if version != VERSION {
            let text = format!("set `{}` to {VERSION}, the version of the workspace", key.trim());
            findings.push(Finding::new("version", path, line, text));
        }
    }
}

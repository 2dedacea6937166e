//! Checks that each workspace package has only the dependencies that the architecture allows.

use super::finding::Finding;
use crate::error::Failure;
use crate::shell;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The allowed dependency graph. A package may depend on any workspace package that is reachable from it in this graph.
const ARROWS: [(&str, &[&str]); 11] = [
    ("sierradb-fuzz", &["sim"]),
    ("sim", &["sierradb-server"]),
    ("sierradb-server", &["sierradb-cluster", "sierradb-console"]),
    ("sierradb-console", &["sierradb-net"]),
    ("sierradb-cluster", &["sierradb"]),
    ("sierradb", &["sierradb-io", "sierradb-protocol"]),
    ("sierradb-net", &["sierradb-io", "sierradb-protocol"]),
    ("sierradb-client", &["sierradb-protocol"]),
    ("sierradb-protocol", &[]),
    ("sierradb-io", &[]),
    ("ci", &[]),
];
/// External crates, each with the only package that may depend on it.
const HOMES: [(&str, &str); 3] =
    [("raft", "sierradb-cluster"), ("libp2p", "sierradb-net"), ("turmoil", "sim")];
/// The only package of a plain `cargo build`. With others, feature unification would add test code to the server.
const DEFAULT_MEMBER: &str = "sierradb-server";
/// Crates that bypass `Io` for time or randomness. The packages in `DETERMINISTIC` must not pull them in.
pub(crate) const HIDDEN_AMBIENT: [&str; 3] = ["futures-timer", "web-time", "fastrand"];
const DETERMINISTIC: [&str; 3] = ["sierradb", "sierradb-cluster", "sierradb-server"];

/// The workspace's dependency information, as reported by cargo.
#[derive(Default)]
pub(crate) struct Workspace {
    /// Maps each package to its dependencies, as pairs of a name and a kind (`normal`, `dev` or `build`).
    pub(crate) packages: BTreeMap<String, Vec<(String, String)>>,
    pub(crate) default_members: BTreeSet<String>,
    /// The transitive dependencies of each deterministic package, without dev-dependencies and libp2p.
    pub(crate) trees: BTreeMap<String, BTreeSet<String>>,
}

impl Workspace {
    /// Loads the workspace's dependency information with `cargo metadata` and `cargo tree`.
    pub(crate) fn load(root: &Path) -> Result<Self, Failure> {
        let text =
            shell::output(root, "cargo", &["metadata", "--no-deps", "--format-version", "1"])?;
        let bad = |what: String| Failure::Output { command: "cargo metadata".to_owned(), what };
        let json: Value = serde_json::from_str(&text).map_err(|error| bad(error.to_string()))?;
        let mut workspace = Self::default();
        let defaults = list(&json, "workspace_default_members");
        for package in list(&json, "packages") {
            let dependencies = list(package, "dependencies").iter().map(|dependency| {
                let kind = word(dependency, "kind").unwrap_or("normal");
                (word(dependency, "name").unwrap_or_default().to_owned(), kind.to_owned())
            });
            let name =
                word(package, "name").ok_or_else(|| bad("a package without name".to_owned()))?;
            workspace.packages.insert(name.to_owned(), dependencies.collect());
            if package.get("id").is_some_and(|id| defaults.contains(id)) {
                workspace.default_members.insert(name.to_owned());
            }
        }
        for package in DETERMINISTIC {
            let flags = ["tree", "--prefix", "none", "--edges", "normal", "--format", "{p}"];
            let flags = [&flags[..], &["--no-default-features", "--package", package]].concat();
            let text = shell::output(root, "cargo", &flags)?;
            let names = text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned);
            workspace.trees.insert(package.to_owned(), names.collect());
        }
        Ok(workspace)
    }
}

fn list<'a>(json: &'a Value, key: &str) -> &'a [Value] {
    json.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn word<'a>(json: &'a Value, key: &str) -> Option<&'a str> {
    json.get(key).and_then(Value::as_str)
}

pub(crate) fn check(workspace: &Workspace, findings: &mut Vec<Finding>) {
    for (package, dependencies) in &workspace.packages {
        if !ARROWS.iter().any(|(name, _)| name == package) {
            let text = "is missing from `ARROWS` in ci/src/tidy/deps.rs";
            findings.push(Finding::new("dependency", package, 0, text));
        }
        for (name, kind) in dependencies {
            check_arrow(workspace, package, name, kind, findings);
            check_outside(package, name, findings);
        }
        if workspace.default_members.contains(package) != (package == DEFAULT_MEMBER) {
            let text = format!("`default-members` must be only {DEFAULT_MEMBER}");
            findings.push(Finding::new("default-members", package, 0, text));
        }
    }
    for (package, tree) in &workspace.trees {
        for name in HIDDEN_AMBIENT.iter().filter(|name| tree.contains(**name)) {
            let text = format!("pulls in {name}, which bypasses `Io` for time or randomness");
            findings.push(Finding::new("hidden-ambient", package, 0, text));
        }
    }
}

fn check_arrow(
    workspace: &Workspace,
    package: &str,
    name: &str,
    kind: &str,
    findings: &mut Vec<Finding>,
) {
    let ours = workspace.packages.contains_key(name);
    // The server's tests are also the tests of the client.
    let is_tested_with = (package, name, kind) == (DEFAULT_MEMBER, "sierradb-client", "dev");
    if ours && name != package && !is_tested_with && !reachable(package).contains(name) {
        let text = format!("must not depend on {name} ({kind})");
        findings.push(Finding::new("dependency", package, 0, text));
    }
}

fn check_outside(package: &str, name: &str, findings: &mut Vec<Finding>) {
    if let Some((_, home)) = HOMES.iter().find(|(guest, home)| *guest == name && *home != package) {
        let text = format!("must not depend on {name}: only {home} may");
        findings.push(Finding::new("dependency", package, 0, text));
    }
    if name.starts_with(concat!("memm", "ap")) {
        let text = format!("must not depend on {name}: memory maps turn disk errors into signals");
        findings.push(Finding::new("memory-map", package, 0, text));
    }
}

/// Returns all workspace packages that `package` is allowed to depend on.
fn reachable(package: &str) -> BTreeSet<&'static str> {
    let targets =
        |from: &str| ARROWS.iter().find(|(name, _)| *name == from).map_or(&[][..], |arrow| arrow.1);
    let mut open: Vec<&'static str> = targets(package).to_vec();
    let mut found = BTreeSet::new();
    while let Some(next) = open.pop() {
        if found.insert(next) {
            open.extend(targets(next));
        }
    }
    found
}

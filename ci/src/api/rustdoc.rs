//! Gets rustdoc's JSON description of a crate.
//!
//! The JSON output needs `RUSTC_BOOTSTRAP`. Build scripts watch that variable, so `cargo doc` would rebuild the
//! dependencies with it. This module therefore runs rustdoc directly, on the metadata that clippy has left in `target/`.

use crate::error::Failure;
use crate::lint::CLIPPY;
use crate::shell;
use serde_json::Value;
use std::path::Path;

/// The optional features that programs can turn on, by package. [`CLIPPY`] must turn them on too.
const FEATURES: [(&str, &str); 3] =
    [("sierradb", "fuzzing"), ("sierradb-client", "json"), ("sierradb-client", "tls")];

/// Returns the rustdoc JSON for the library of each workspace package in `packages`.
pub(super) fn describe_packages(root: &Path, packages: &[&str]) -> Result<Vec<Value>, Failure> {
    let mut clippy = CLIPPY.to_vec();
    clippy.splice(1..1, ["--quiet", "--message-format=json-render-diagnostics"]);
    let messages = shell::output(root, "cargo", &clippy)?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let libraries: Vec<Library> = messages.filter_map(|it| Library::from_message(&it)).collect();
    packages.iter().map(|package| describe_package(root, package, &libraries)).collect()
}

/// A library that clippy has checked, or a procedural macro that it has built.
struct Library {
    name: String,
    package_id: String,
    source: String,
    edition: String,
    file: String,
}

impl Library {
    fn from_message(message: &Value) -> Option<Self> {
        let text = |pointer| Some(message.pointer(pointer)?.as_str()?.to_owned());
        let (kind, file) = (text("/target/kind/0")?, text("/filenames/0")?);
        // A library that build scripts use is also built as an rlib. Skip that copy and keep only the `.rmeta` file.
        let is_checked = kind.ends_with("lib") && file.ends_with(".rmeta");
        let is_test = message.pointer("/profile/test")?.as_bool()?;
        ((is_checked || kind == "proc-macro") && !is_test).then_some(Self {
            name: text("/target/name")?,
            package_id: text("/package_id")?,
            source: text("/target/src_path")?,
            edition: text("/target/edition")?,
            file,
        })
    }

    /// Returns whether this library is the package that `cargo tree` prints as `line` (`name v1.2.3`).
    fn matches_package(&self, line: &str) -> bool {
        let mut words = line.split(' ');
        let (name, version) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        self.package_id.ends_with(&format!("#{name}@{}", version.trim_start_matches('v')))
    }
}

fn describe_package(root: &Path, package: &str, libraries: &[Library]) -> Result<Value, Failure> {
    let features = FEATURES.iter().filter(|it| it.0 == package).map(|it| it.1);
    let mut tree =
        vec!["tree", "--package", package, "--edges=normal", "--depth=1", "--prefix=none"];
    tree.extend(features.clone().flat_map(|feature| ["--features", feature]));
    let unexpected = |what| Failure::Output { command: format!("cargo {}", tree.join(" ")), what };
    let find = |line: &str| {
        let found = libraries.iter().find(|library| library.matches_package(line));
        found.ok_or_else(|| unexpected(format!("clippy has not checked {line}")))
    };
    let found: Vec<&Library> =
        shell::output(root, "cargo", &tree)?.lines().map(find).collect::<Result<_, _>>()?;
    let (own, dependencies) = found.split_first().ok_or_else(|| unexpected("nothing".into()))?;
    let mut arguments = vec![format!("--edition={}", own.edition)];
    // Each library has its own directory, and rustdoc also has to find the indirect dependencies.
    let directories = libraries.iter().filter_map(|it| Path::new(&it.file).parent());
    arguments.extend(directories.map(|it| format!("-Ldependency={}", it.display())));
    arguments.extend(dependencies.iter().map(|it| format!("--extern={}={}", it.name, it.file)));
    arguments.extend(features.map(|feature| format!("--cfg=feature=\"{feature}\"")));
    describe(root, &own.name, &own.source, &arguments)
}

/// Returns the rustdoc JSON of the crate `name`, whose root file is `source`. Includes `#[doc(hidden)]` items.
pub(super) fn describe(
    dir: &Path,
    name: &str,
    source: &str,
    arguments: &[String],
) -> Result<Value, Failure> {
    let mut words = vec![source, "--crate-name", name, "--crate-type=lib", "--cap-lints=allow"];
    words.extend(["-Zunstable-options", "--output-format=json", "--document-hidden-items", "-o-"]);
    words.extend(arguments.iter().map(String::as_str));
    // The crates read the two `CARGO_PKG_*` variables with `env!`. The values do not affect the API listing.
    let environment =
        [("RUSTC_BOOTSTRAP", "1"), ("CARGO_PKG_NAME", name), ("CARGO_PKG_VERSION", "0")];
    let json = shell::output_with_env(dir, &environment, "rustdoc", &words)?;
    let command = format!("rustdoc {source}");
    serde_json::from_str(&json)
        .map_err(|error| Failure::Output { command, what: error.to_string() })
}

//! Tests the tidy rules on in-memory repositories with and without violations.

use super::deps::Workspace;
use super::layout::ARCHITECTURE;
use super::run::all;
use super::tree::Tree;
use std::collections::BTreeSet;

const LISTED: &str = "Top level, exactly: `Cargo.toml README.md sierradb/ io/ sim/`.";
const MANIFEST: &str = "[package]\n\n[lints]\nworkspace = true\n";

fn tree(files: &[(&str, &str)]) -> Tree {
    Tree::from_files(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())))
}

fn workspace(arrows: &[(&str, &str, &str)]) -> Workspace {
    let mut workspace = Workspace::default();
    for name in ["sierradb-io", "sierradb-protocol", "sierradb", "sim"] {
        workspace.packages.insert(name.to_owned(), Vec::new());
    }
    for (from, to, kind) in arrows {
        let list = workspace.packages.entry((*from).to_owned()).or_default();
        list.push(((*to).to_owned(), (*kind).to_owned()));
    }
    workspace
}

/// Returns `(rule, path, text)` for files that each violate exactly one rule.
fn broken_files() -> Vec<(&'static str, &'static str, String)> {
    vec![
        ("logic-in-list", "io/src/lib.rs", "//! Doc.\npub mod a;\npub fn logic() {}\n".into()),
        ("unreadable", "io/src/half.rs", "fn a( {}\n".into()),
        ("lints-off", "io/Cargo.toml", "[package]\n".into()),
        ("top-level", "junk/file.txt", String::new()),
        (
            "select-biased",
            "io/src/choose.rs",
            "fn a() { tokio::select! { _ = b() => {} } }\n".into(),
        ),
        ("no-limit", "io/src/queue.rs", format!("fn a() {{ let q = {}bounded(); }}\n", "un")),
        ("memory-map", "io/src/map.rs", format!("fn a() {{ let m = {}ap(); }}\n", "mm")),
        ("raft-room", "sierradb/core/src/raft.rs", "use raft::Config;\n".into()),
        ("bare-bound", "io/src/bound.rs", "fn a() { mpsc::channel::<Vec<u8>>(16); }\n".into()),
        ("unfinished", "io/src/later.rs", format!("// {}DO: later\n", "TO")),
        (
            "guarantee",
            "sierradb/docs/internals/guarantees.md",
            "## What is guaranteed\n| x | `io/src/a.rs` `gone` |\n".into(),
        ),
        (
            "error-text",
            "sierradb/protocol/src/error_code.rs",
            "const CODE: &str = \"UNLISTED\";\n".into(),
        ),
        ("broken-link", "sierradb/docs/reference/wire.md", "See [there](../nowhere.md).\n".into()),
        ("version", "sierradb/python/pyproject.toml", "version = \"0.0.1\"\n".into()),
    ]
}

#[test]
fn each_violation_is_reported_once_with_its_location() {
    for (rule, path, text) in broken_files() {
        let tree = tree(&[("Cargo.toml", ""), (ARCHITECTURE, LISTED), (path, &text)]);
        let found = all(&tree, &workspace(&[]));
        assert_eq!(found.len(), 1, "{rule}: {found:?}");
        assert_eq!(
            (found[0].rule, found[0].place.split('/').next()),
            (rule, path.split('/').next())
        );
    }
}

#[test]
fn all_violations_of_one_repository_are_reported_together() {
    let mut files = vec![("Cargo.toml".to_owned(), String::new())];
    let map =
        "See `io/src/gone.rs`.\nLayers of `sierradb/core/src/`:\n```text\nlow a\nhigh b\n```\n";
    files.push(("sierradb/core/src/a.rs".to_owned(), "use crate::{c, b::x};\n".to_owned()));
    files.push((ARCHITECTURE.to_owned(), format!("{LISTED}\n{map}")));
    files.extend(broken_files().into_iter().map(|(_, path, text)| (path.to_owned(), text)));
    let mut broken = workspace(&[("sierradb-io", "sierradb-protocol", "normal")]);
    broken.default_members.insert("sim".to_owned());
    broken.trees.insert("sierradb".to_owned(), BTreeSet::from(["fastrand".to_owned()]));
    let found: BTreeSet<&str> =
        all(&Tree::from_files(files), &broken).iter().map(|finding| finding.rule).collect();
    let mut wanted: BTreeSet<&str> = broken_files().iter().map(|(rule, _, _)| *rule).collect();
    wanted.extend(["place", "layer", "dependency", "default-members", "hidden-ambient"]);
    assert_eq!(found, wanted);
}

#[test]
fn tidy_reports_nothing_for_a_repository_without_violations() {
    let map =
        "See `io/src/good.rs`.\nLayers of `sierradb/core/src/`:\n```text\nlow a\nhigh b\n```\n";
    let good = "//! Doc with an un\u{62}ounded word and select! { }.\nuse crate::message::{raft::A, b};\n\
        fn a() { tokio::select! { biased; _ = b() => {} } mpsc::channel(QUEUE_MAX); super::raft::c(); }\n\
        #[cfg(test)]\nmod tests { fn t() { mpsc::channel(1); } }\n";
    let lib = "//! Doc.\n#![forbid(unsafe_code)]\nmod good;\npub use good::{a, b};\n#[cfg(not(x))]\ncompile_error!(\"x\");\n\
        #[cfg(doctest)]\n#[doc = \"x\"]\nstruct Readme;\n";
    let link = "[Map](../internals/architecture.md#2-map), [web](https://x.y), `[no](link)`\n";
    let files = [
        ("Cargo.toml", ""),
        ("io/Cargo.toml", MANIFEST),
        ("io/src/lib.rs", lib),
        ("io/src/good.rs", good),
        ("sierradb/core/src/a.rs", "use super::a;\n"),
        ("sierradb/core/src/b.rs", "use super::a::x;\nuse crate::{a, b};\n"),
        ("sierradb/docs/reference/wire.md", link),
        (
            "sierradb/docs/internals/guarantees.md",
            "## What is guaranteed\n| x | `io/src/good.rs` `a` |\n",
        ),
        (ARCHITECTURE, &format!("{LISTED}\n{map}")),
    ];
    let arrows = [("sierradb", "sierradb-io", "normal"), ("sierradb", "sierradb-protocol", "dev")];
    assert_eq!(all(&tree(&files), &workspace(&arrows)), []);
}

#[test]
fn a_layer_neither_imports_a_later_one_nor_extends_the_types_of_another() {
    let layers = "Layers of `io/src/`, where each type is implemented in one folder:\n```text\nlow a\nhigh b\n```\n";
    for (path, text, rule) in [
        ("io/src/a/c.rs", "use crate::High;", Some("layer")),
        ("io/src/a/c.rs", "use crate::*;", Some("layer")),
        ("io/src/a/mod.rs", "pub use super::b::High;", Some("layer")),
        ("io/src/b/c.rs", "impl<T: Fn() -> u8> crate::Low<T> {}", Some("impl-folder")),
        ("io/src/b/c.rs", "use crate::Low; impl Extension for Low {}", Some("impl-folder")),
        ("io/src/b/c.rs", "type Alias = crate::Low; impl Alias {}", Some("impl-folder")),
        ("io/src/a/c.rs", "use crate::Low; impl Low {}", None),
        ("io/src/b/c.rs", "impl From<Low> for u8 {} fn f() -> impl Sized {}", None),
    ] {
        let tree = tree(&[
            (ARCHITECTURE, &format!("{LISTED}\n{layers}")),
            ("io/src/lib.rs", "pub use a::low::Low; pub use b::{High, Other};"),
            ("io/src/a/low.rs", "pub struct Low;"),
            (path, text),
        ]);
        let found: Vec<_> = all(&tree, &workspace(&[])).iter().map(|it| it.rule).collect();
        assert_eq!(found, rule.as_slice(), "{text}");
    }
}

#[test]
fn the_simulator_may_depend_on_the_product_but_not_the_reverse() {
    let down = workspace(&[("sim", "sierradb-io", "normal"), ("sim", "turmoil", "normal")]);
    assert_eq!(all(&tree(&[(ARCHITECTURE, LISTED)]), &down), []);
    for arrow in
        [("sierradb", "sim", "dev"), ("sierradb", "turmoil", "normal"), ("sierradb", "raft", "dev")]
    {
        let found = all(&tree(&[(ARCHITECTURE, LISTED)]), &workspace(&[arrow]));
        assert_eq!(found.len(), 1, "{arrow:?}: {found:?}");
    }
}

#[test]
fn both_versions_of_the_chart_must_be_that_of_the_workspace() {
    let ours = env!("CARGO_PKG_VERSION");
    for (text, lines) in [
        (format!("apiVersion: v2\nversion: {ours}\nappVersion: \"{ours}\"\n"), vec![]),
        (format!("version: {ours}-rc1\nappVersion: \"{ours}\"\n"), vec![1]),
        (format!("version: {ours}\nappVersion: \"0.0.1\"\n"), vec![2]),
        (format!("version: {ours}\n"), vec![0]),
    ] {
        let mut found = Vec::new();
        super::versions::check(&tree(&[("ci/chart/Chart.yaml", &text)]), &mut found);
        assert_eq!(found.iter().map(|it| it.line).collect::<Vec<_>>(), lines, "{text}");
    }
}

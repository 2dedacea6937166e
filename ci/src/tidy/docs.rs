//! Checks that the files and tests named in the docs exist.

use super::finding::Finding;
use super::layout::ARCHITECTURE;
use super::tree::Tree;

const GUARANTEES: &str = "sierradb/docs/internals/guarantees.md";

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, text) in tree.ending_with(".md") {
        check_links(tree, path, text, findings);
    }
    check_places(tree, findings);
    check_guarantees(tree, findings);
}

/// Checks the relative links of a Markdown file, ignoring code spans and blocks.
fn check_links(tree: &Tree, path: &str, text: &str, findings: &mut Vec<Finding>) {
    let mut in_fence = false;
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_fence = !in_fence;
        }
        if in_fence {
            continue;
        }
        let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join("``");
        for target in prose.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let file = target.split('#').next().unwrap_or_default();
            let elsewhere = file.is_empty() || file.contains("://") || file.starts_with("mailto:");
            if !elsewhere && !resolve(path, file).is_some_and(|found| tree.has(&found)) {
                let text = format!("the link target {target} does not exist");
                findings.push(Finding::new("broken-link", path, number + 1, text));
            }
        }
    }
}

/// Resolves the link `target` in the file `from` to a path from the repository root. Returns `None` if it leaves the
/// repository.
fn resolve(from: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Checks that the paths on the architecture page exist, because new contributors start there.
fn check_places(tree: &Tree, findings: &mut Vec<Finding>) {
    let Some(text) = tree.text(ARCHITECTURE) else { return };
    let top = tree.top_level();
    for (number, line) in text.lines().enumerate() {
        for place in line.split('`').skip(1).step_by(2) {
            let is_path = place.split_once('/').is_some_and(|(first, _)| top.contains(first));
            let is_one = is_path && !place.contains([' ', '*']);
            if is_one && !tree.has(place) {
                let text = format!("{place} does not exist");
                findings.push(Finding::new("place", ARCHITECTURE, number + 1, text));
            }
        }
    }
}

/// Checks that the tests cited in the guarantees table exist. Its last column lists source files, each followed by test
/// names.
fn check_guarantees(tree: &Tree, findings: &mut Vec<Finding>) {
    let Some(text) = tree.text(GUARANTEES) else { return };
    let (mut inside, mut file) = (false, "");
    for (number, line) in text.lines().enumerate() {
        if line.starts_with("## ") {
            inside = line == "## What is guaranteed";
        }
        let tests =
            line.rsplit('|').nth(1).filter(|_| inside && line.starts_with('|')).unwrap_or_default();
        for name in tests.split('`').skip(1).step_by(2) {
            if name.contains('/') {
                file = name;
            } else if !tree.text(file).is_some_and(|text| text.contains(&format!("fn {name}("))) {
                let text = format!("{file} has no test {name}; every guarantee must name a test");
                findings.push(Finding::new("guarantee", GUARANTEES, number + 1, text));
            }
        }
    }
}

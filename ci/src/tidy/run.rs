//! Runs all tidy checks on the repository.

use super::deps::{self, Workspace};
use super::finding::Finding;
use super::tree::Tree;
use super::{docs, error_texts, layers, layout, text, versions};
use crate::error::Failure;
use std::path::Path;

pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    println!("--- tidy");
    report(&all(&Tree::load(root)?, &Workspace::load(root)?))
}

/// Runs only the rule that all packages have the version of the workspace.
pub(crate) fn check_versions(root: &Path) -> Result<(), Failure> {
    let mut files = Vec::new();
    for (path, _) in versions::PLACES {
        let text = std::fs::read_to_string(root.join(path)).map_err(Failure::file(path))?;
        files.push((path.to_owned(), text));
    }
    let mut findings = Vec::new();
    versions::check(&Tree::from_files(files), &mut findings);
    report(&findings)
}

fn report(findings: &[Finding]) -> Result<(), Failure> {
    for finding in findings {
        println!("{finding}");
    }
    match findings.len() {
        0 => Ok(()),
        count => Err(Failure::Tidy { count }),
    }
}

/// Runs all rules and returns their findings, sorted by location.
pub(crate) fn all(tree: &Tree, workspace: &Workspace) -> Vec<Finding> {
    let mut findings = Vec::new();
    layout::check(tree, &mut findings);
    layers::check(tree, &mut findings);
    text::check(tree, &mut findings);
    docs::check(tree, &mut findings);
    error_texts::check(tree, &mut findings);
    versions::check(tree, &mut findings);
    deps::check(workspace, &mut findings);
    findings.sort();
    findings
}

//! Compares the current public API with the committed listing of the last release's API.

use super::listing::{self, REQUIRED};
use super::rustdoc;
use crate::error::Failure;
use std::collections::BTreeSet;
use std::path::Path;

/// The path of the released API's listing, relative to the workspace root.
const RELEASED: &str = "ci/released-api.txt";

const HEADER: &str = "# The public API of the last release. `cargo ci api --release` writes this file; do not edit it.";

/// The crates that applications depend on. Their whole public API is stable.
const STABLE_CRATES: [&str; 2] = ["sierradb", "sierradb-client"];

/// The crates whose items are stable only if they are reachable from a crate in `STABLE_CRATES`.
const SUPPORTING_CRATES: [&str; 2] = ["sierradb-protocol", "sierradb-io"];

/// Options of `cargo ci api`.
#[derive(Default, clap::Args)]
pub(crate) struct Options {
    /// After a successful check, record today's API as the released one
    #[arg(long)]
    release: bool,
}

/// Fails if the current public API would break a program that compiles against the last release.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    println!("--- checking the public API against {RELEASED}");
    let crates = rustdoc::describe_packages(root, &[STABLE_CRATES, SUPPORTING_CRATES].concat())?;
    let today = listing::list(&crates, STABLE_CRATES.len());
    let path = root.join(RELEASED);
    let text = std::fs::read_to_string(&path).map_err(Failure::file(&path))?;
    let released: BTreeSet<String> =
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    let breaks = breaking_changes(&released, &today);
    if !breaks.is_empty() {
        breaks.iter().for_each(|it| println!("{it}"));
        return Err(Failure::Api { count: breaks.len() });
    }
    if options.release {
        let lines = [HEADER].into_iter().chain(today.iter().map(String::as_str));
        let text: String = lines.flat_map(|line| [line, "\n"]).collect();
        std::fs::write(&path, text).map_err(Failure::file(&path))?;
    } else if released.is_empty() {
        return Err(Failure::Output { command: RELEASED.to_owned(), what: "it is empty".into() });
    }
    println!("--- ok: all {} released entries are intact; {} today", released.len(), today.len());
    Ok(())
}

/// Returns a description of each breaking change between two API listings.
///
/// Every line of `released` must also be in `today`. Lines that mark a trait item as required are the exception: a
/// released trait may stop requiring an item, but must not require a new item.
pub(super) fn breaking_changes(
    released: &BTreeSet<String>,
    today: &BTreeSet<String>,
) -> Vec<String> {
    let is_requirement = |line: &&String| line.ends_with(REQUIRED);
    let changed = released.difference(today).filter(|line| !is_requirement(line)).map(|line| {
        let is_successor = |new: &&String| subject(new) == subject(line);
        match today.difference(released).find(is_successor) {
            Some(new) => format!("changed: {line}\n     to: {new}"),
            None => format!("removed: {line}"),
        }
    });
    let is_of_released_trait = |line: &&String| {
        let owner = line.rsplit_once("::").map_or("", |(owner, _)| owner);
        released.iter().any(|old| subject(old) == (owner, "trait"))
    };
    let required = today.difference(released).filter(is_requirement).filter(is_of_released_trait);
    changed.chain(required.map(|line| format!("new in a released trait: {line}"))).collect()
}

/// Returns the item path of a listing line and the keyword after it, such as `fn` or `trait`.
fn subject(line: &str) -> (&str, &str) {
    let (path, fact) = line.split_once(' ').unwrap_or((line, ""));
    (path, fact.split(|it: char| !it.is_alphabetic()).next().unwrap_or_default())
}

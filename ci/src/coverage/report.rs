//! Formats coverage as a table of folders and as a list of unreached lines.

use super::lcov::{Files, Lines, missed_ranges};
use crate::error::Failure;
use std::collections::BTreeMap;
use std::path::Path;

/// The number of executable lines and of covered lines in a set of files.
#[derive(Debug, Clone, Copy, Default)]
struct Count {
    reached: usize,
    lines: usize,
}

impl Count {
    fn add(&mut self, lines: &Lines) {
        self.reached += lines.values().filter(|is_reached| **is_reached).count();
        self.lines += lines.len();
    }

    /// Formats one row of the coverage table. The percentage is rounded down, so that it never overstates coverage.
    fn row(self, name: &str) -> String {
        let Self { reached, lines } = self;
        let (missed, permille) = (lines - reached, reached * 1_000 / lines.max(1));
        format!("{name:<24} {lines:>7} {missed:>7} {:>4}.{} %\n", permille / 10, permille % 10)
    }
}

fn total(files: &Files) -> Count {
    let mut total = Count::default();
    files.values().for_each(|lines| total.add(lines));
    total
}

/// Formats the coverage table, with a row for each crate, each top-level folder of a crate, and the total.
pub(super) fn table(files: &Files) -> String {
    let mut rows: BTreeMap<(&str, Option<&str>), Count> = BTreeMap::new();
    for (path, lines) in files {
        let path = path.trim_start_matches("sierradb/");
        let (name, file) = path.split_once("/src/").unwrap_or((path, ""));
        let folder = file.split_once('/').map_or("*.rs", |(folder, _)| folder);
        rows.entry((name, None)).or_default().add(lines);
        rows.entry((name, Some(folder))).or_default().add(lines);
    }
    let mut text = format!("{:<24} {:>7} {:>7} {:>8}\n", "", "lines", "missed", "reached");
    text.extend(rows.into_iter().map(|((name, folder), count)| match folder {
        Some(folder) => count.row(&format!("  {folder}")),
        None => count.row(name),
    }));
    text + &total(files).row("total")
}

/// Formats every range of uncovered lines, together with its source text.
pub(super) fn missed(root: &Path, files: &Files) -> Result<String, Failure> {
    let mut text = String::new();
    for (path, lines) in files {
        let source = std::fs::read_to_string(root.join(path)).map_err(Failure::file(path))?;
        for (first, last) in missed_ranges(lines) {
            text.push_str(&format!("{path}:{first}-{last}\n"));
            let range = (first..=last).zip(source.lines().skip(first.saturating_sub(1)));
            text.extend(range.map(|(number, line)| format!("{number:>5} | {line}\n")));
            text.push('\n');
        }
    }
    Ok(text)
}

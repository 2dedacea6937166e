//! Formats the results as a table.

use super::fault_rounds::ROUNDS;
use super::list::{NOT_TRIED, STEPS};
use crate::error::Failure;
use std::collections::BTreeMap;
use std::path::Path;

/// The documentation page that contains the result tables, between the markers `BEGIN` and `END`.
pub(super) const PAGE: &str = "sierradb/docs/reference/libraries.md";
const BEGIN: &str = "<!-- clients -->";
const END: &str = "<!-- end of clients -->";

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) version: String,
    /// The result of each step: `None` if it passed, or the reason why it failed.
    pub(super) steps: BTreeMap<String, Option<String>>,
    /// The reason why the client was skipped, if it was.
    pub(super) missing: Option<String>,
}

impl Row {
    pub(super) fn missing(name: &'static str, why: &str) -> Self {
        let why = why.to_owned();
        Self { name, version: String::new(), steps: BTreeMap::new(), missing: Some(why) }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.steps.values().any(Option::is_some)
    }

    /// Formats the results as one line for the terminal.
    pub(super) fn line(&self) -> String {
        if let Some(why) = &self.missing {
            return format!("{}: not tried, {why}", self.name);
        }
        let steps = self.steps.iter().map(|(step, fault)| match fault {
            None => step.clone(),
            Some(why) => format!("{step} FAILED ({why})"),
        });
        format!("{} {}: {}", self.name, self.version, steps.collect::<Vec<_>>().join(", "))
    }

    fn cells(&self, columns: &[(&str, &str)]) -> String {
        if let Some(why) = &self.missing {
            let empty_cells = " |".repeat(columns.len() - 1);
            return format!("| {} | | not tried: {why} |{empty_cells}\n", self.name);
        }
        let cell = |(step, _): &(&str, &str)| match self.steps.get(*step) {
            None => " |",
            Some(None) => " ✓ |",
            Some(Some(_)) => " **no** |",
        };
        let cells: String = columns.iter().map(cell).collect();
        format!("| {} | {} |{cells}\n", self.name, self.version)
    }
}

/// Formats the clients' results as a Markdown table.
pub(super) fn clients(rows: &[Row]) -> String {
    let mut text = table("client", STEPS, rows);
    text.push_str("\nNot tried: ");
    let others = NOT_TRIED.iter().map(|(name, why)| format!("{name} ({why})"));
    text.push_str(&others.collect::<Vec<_>>().join("; "));
    text.push_str(".\n");
    text
}

/// Formats the example programs' results as a Markdown table.
pub(super) fn programs(rows: &[Row]) -> String {
    table("program", ROUNDS, rows)
}

fn table(what: &str, columns: &[(&str, &str)], rows: &[Row]) -> String {
    let headings: Vec<_> = columns.iter().map(|(_, heading)| *heading).collect();
    let mut text = format!(
        "| {what} | version | {} |\n|---|---|{}\n",
        headings.join(" | "),
        ":-:|".repeat(columns.len())
    );
    rows.iter().for_each(|row| text.push_str(&row.cells(columns)));
    text
}

/// Replaces the result tables in the documentation page `PAGE`.
pub(super) fn record(root: &Path, tables: &[String]) -> Result<(), Failure> {
    let path = root.join(PAGE);
    let text = std::fs::read_to_string(&path).map_err(Failure::file(&path))?;
    let parts =
        text.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let Some((before, behind)) = parts else {
        let what = format!("table markers not found: {BEGIN} … {END}");
        return Err(Failure::Output { command: PAGE.to_owned(), what });
    };
    std::fs::write(&path, format!("{before}{BEGIN}\n{}{END}{behind}", tables.join("\n")))
        .map_err(Failure::file(&path))
}

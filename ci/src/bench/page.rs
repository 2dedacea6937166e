//! Writes benchmark results as Markdown tables, and counts the results that miss their performance target.

/// A performance target: a lower or upper bound for a measured value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Threshold {
    AtLeast(f64),
    AtMost(f64),
}

/// A report that is being written.
#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
    /// The number of columns in the current table, excluding the label column.
    pub(super) columns: usize,
    pub(super) missed: usize,
}

impl Page {
    /// Checks `value` against the target `mark`, counts a miss, and returns a suffix such as ` (≥ 1.5, missed)`.
    pub(super) fn check_target(&mut self, value: f64, mark: Option<Threshold>) -> String {
        let (sign, limit, holds) = match mark {
            None => return String::new(),
            Some(Threshold::AtLeast(limit)) => ('≥', limit, value >= limit),
            Some(Threshold::AtMost(limit)) => ('≤', limit, value <= limit),
        };
        self.missed += usize::from(!holds);
        format!(" ({sign} {limit}{})", if holds { "" } else { ", missed" })
    }

    /// Begins a table.
    pub(super) fn head(&mut self, name: &str, cells: impl IntoIterator<Item = String>) {
        let cells = Vec::from_iter(cells);
        self.columns = cells.len();
        self.text.push('\n');
        self.line(name, cells);
        self.text.push_str(&format!("|---|{}\n", "--:|".repeat(self.columns)));
    }

    pub(super) fn line(&mut self, name: &str, cells: impl IntoIterator<Item = String>) {
        let mut cells = Vec::from_iter(cells);
        cells.resize(self.columns, String::new());
        self.text.push_str(&format!("| {name} | {} |\n", cells.join(" | ")));
    }
}

//! Writes Markdown tables and counts the figures in them that miss their limit.

/// A limit for a figure.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mark {
    AtLeast(f64),
    AtMost(f64),
}

/// A report that is being written.
#[derive(Default)]
pub(super) struct Page {
    pub(super) text: String,
    /// The columns of the current table, without the first one.
    pub(super) columns: usize,
    pub(super) missed: usize,
}

impl Page {
    /// Returns the text that follows a figure: its limit, and whether it was missed.
    pub(super) fn judge(&mut self, value: f64, mark: Option<Mark>) -> String {
        let (sign, limit, holds) = match mark {
            None => return String::new(),
            Some(Mark::AtLeast(limit)) => ('≥', limit, value >= limit),
            Some(Mark::AtMost(limit)) => ('≤', limit, value <= limit),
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

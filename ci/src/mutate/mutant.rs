//! A mutant, and the edits that put its switch into a source file.

use std::ops::{Range, RangeInclusive};

/// The module that has the switches, as the product's crates name it.
const SWITCHES: &str = "sierradb_io::sim::generated";

/// One small change to the product.
#[derive(Debug, Clone)]
pub(super) struct Mutant {
    /// The file, relative to the workspace root.
    pub(super) path: String,
    /// The line of the changed operator or call.
    pub(super) line: usize,
    /// The lines of the enclosing function.
    pub(super) function: RangeInclusive<usize>,
    /// The change, such as `< to <=`.
    pub(super) change: String,
    /// The original expression, on one line.
    pub(super) original: String,
    /// The bytes of the original expression.
    pub(super) bytes: Range<usize>,
    /// The lines of the original expression.
    pub(super) lines: RangeInclusive<usize>,
    /// The position in a walk of the file that visits outer expressions first.
    pub(super) order: usize,
    pub(super) switch: Switch,
}

/// The text that turns an expression into a choice between the original and the mutant. In each text, `$` stands for
/// the module of the switches, and `#` for the mutant's number.
#[derive(Debug, Clone)]
pub(super) struct Switch {
    pub(super) before: String,
    /// The bytes of the operator, and the text that replaces them.
    pub(super) operator: Option<(Range<usize>, String)>,
    pub(super) after: String,
}

/// Returns `source` with the switches of these numbered mutants, which may be nested.
pub(super) fn rewrite(source: &str, mutants: &[(usize, &Mutant)]) -> String {
    // Edits at the same byte are ordered like brackets: inner expressions end first, and outer ones begin first.
    let mut edits = Vec::new();
    for (number, Mutant { bytes, order, switch, .. }) in mutants {
        let fill = |text: &str| text.replace('$', SWITCHES).replace('#', &number.to_string());
        edits.push(((bytes.end, 0, usize::MAX - order), bytes.end, fill(&switch.after)));
        edits.push(((bytes.start, 1, *order), bytes.start, fill(&switch.before)));
        if let Some((bytes, text)) = &switch.operator {
            edits.push(((bytes.start, 2, 0), bytes.end, fill(text)));
        }
    }
    edits.sort();
    let (mut rewritten, mut copied) = (String::new(), 0);
    for ((start, ..), end, text) in edits {
        rewritten.extend([&source[copied..start], &text]);
        copied = end;
    }
    rewritten + &source[copied..]
}

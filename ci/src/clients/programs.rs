//! Lists the example programs of the clients page and the guide, and extracts their source from Markdown.

use super::list::{Kit, PY_VERSION};
use crate::error::Failure;

/// An example program, identified by the file name in the first line of its code block.
pub(super) struct Program {
    pub(super) file: &'static str,
    pub(super) kit: Kit,
    /// The command that prints the version of the program's client library.
    pub(super) version: &'static [&'static str],
    pub(super) role: Role,
}

/// The behaviour that the test expects from a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Appends the payments that it reads from stdin.
    Pays,
    /// Follows all events and prints each new balance.
    Follows,
    /// Combines `Pays` and `Follows`.
    PaysAndFollows,
    /// Follows all events and prints the count for each event name.
    Counts,
    /// Appends a payment for each order.
    Answers,
    /// Checks its own results, and exits successfully if they are correct.
    Decides,
}

impl Role {
    pub(super) fn has_payments(self) -> bool {
        matches!(self, Self::Pays | Self::PaysAndFollows)
    }

    pub(super) fn has_balances(self) -> bool {
        matches!(self, Self::Follows | Self::PaysAndFollows)
    }
}

const fn program(file: &'static str, kit: Kit, version: &'static [&'static str]) -> Program {
    Program { file, kit, version, role: Role::PaysAndFollows }
}

const fn pays(program: Program) -> Program {
    Program { role: Role::Pays, ..program }
}

const fn follows(program: Program) -> Program {
    Program { role: Role::Follows, ..program }
}

const OURS: &[&str] = &["{lock}", "sierradb-client"];
const NODE_REDIS: &[&str] = &["{node}", "redis"];

/// The programs of the clients page. Every code block must have an entry here, and vice versa.
pub(super) const PROGRAMS: &[Program] = &[
    pays(program("pay.py", Kit::Python, PY_VERSION)),
    follows(program("balances.py", Kit::Python, PY_VERSION)),
    program("accounts.py", Kit::Python, PY_VERSION),
    pays(program("pay.mjs", Kit::Node, NODE_REDIS)),
    follows(program("balances.mjs", Kit::Node, NODE_REDIS)),
    program("accounts.mjs", Kit::Node, &["{node}", "ioredis"]),
    pays(program("pay.rs", Kit::Examples, OURS)),
    follows(program("balances.rs", Kit::Examples, OURS)),
];

/// The examples of the guide.
pub(super) const EXAMPLES: &[Program] = &[
    Program { role: Role::Counts, ..program("projection.rs", Kit::Examples, OURS) },
    Program { role: Role::Answers, ..program("process_manager.rs", Kit::Examples, OURS) },
    Program { role: Role::Decides, ..program("bank_account.rs", Kit::Examples, OURS) },
];

/// The file name and source of a program in a Markdown code block.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shown<'page> {
    pub(super) file: &'page str,
    pub(super) source: &'page str,
}

/// Returns all Python, JavaScript and Rust code blocks. Each begins with the comment `<file>: <description>`.
pub(super) fn blocks(page: &str) -> Vec<Shown<'_>> {
    let blocks = page.split("\n```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let programs = blocks.filter(|(language, _)| {
        ["python", "js", "rust"].iter().any(|known| language.starts_with(known))
    });
    programs
        .map(|(_, source)| {
            let comment = source.lines().next().unwrap_or_default().trim_start_matches(['#', '/']);
            let file = comment.split_once(": ").map_or("", |(file, _)| file.trim());
            Shown { file, source }
        })
        .collect()
}

/// The blocks of the clients page, each of which must be one of [`PROGRAMS`].
pub(super) fn shown(page: &str) -> Result<Vec<Shown<'_>>, Failure> {
    let shown = blocks(page);
    for block in &shown {
        if !PROGRAMS.iter().any(|program| program.file == block.file) {
            let line = block.source.lines().next().unwrap_or_default();
            return Err(unclear(format!("no test runs the example that begins with `{line}`")));
        }
    }
    Ok(shown)
}

/// Returns the source of the program `file`.
pub(super) fn source<'page>(shown: &[Shown<'page>], file: &str) -> Result<&'page str, Failure> {
    let found = shown.iter().find(|shown| shown.file == file).map(|shown| shown.source);
    found.ok_or_else(|| unclear(format!("{file} does not exist")))
}

fn unclear(what: String) -> Failure {
    Failure::Output { command: super::report::PAGE.to_owned(), what }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_by_their_first_line() {
        let page = "a\n```sh\nls\n```\n```python\n# pay.py: pays\npass\n```\nb\n";
        let found = shown(page).expect("a known program");
        assert_eq!(found, [Shown { file: "pay.py", source: "# pay.py: pays\npass" }]);
        assert!(source(&found, "pay.py").is_ok() && source(&found, "pay.mjs").is_err());
    }

    #[test]
    fn an_untested_example_is_an_error() {
        assert!(shown("\n```js\n// other.mjs: does more\n```\n").is_err());
        assert!(shown("\n```rust,no_run\nfn main() {}\n```\n").is_err());
    }
}

//! The programs that the page of clients shows, as they stand there, and the examples of the guide.

use super::list::{Kit, PY_VERSION};
use crate::error::Failure;

/// One of them, by the name in the first line of its block.
pub(super) struct Program {
    pub(super) file: &'static str,
    pub(super) kit: Kit,
    /// Of the list.
    pub(super) version: &'static [&'static str],
    pub(super) role: Role,
}

/// What a program does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It appends the payments that it reads from its input.
    Pays,
    /// It follows all events and prints each new balance.
    Follows,
    /// Both.
    PaysAndFollows,
    /// It follows all events and prints how many of each name there are.
    Counts,
    /// It appends a payment for each order.
    Answers,
    /// It ends by itself, well if what it did adds up.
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

/// All of them: a block of the page without a row here is an error, and so is the reverse.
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

/// What a page shows of a program: its file, and the text below.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shown<'page> {
    pub(super) file: &'page str,
    pub(super) source: &'page str,
}

/// All blocks in a language that a program can be written in. Each begins with a comment: `<file>: <what it does>`.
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

/// The text of a program.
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
    fn a_program_that_nobody_runs_is_an_error() {
        assert!(shown("\n```js\n// other.mjs: does more\n```\n").is_err());
        assert!(shown("\n```rust,no_run\nfn main() {}\n```\n").is_err());
    }
}

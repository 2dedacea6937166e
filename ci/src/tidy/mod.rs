//! Checks the rules of `sierradb/docs/internals/style.md` that rustc and clippy cannot check. Each check reads the
//! repository's files or cargo's metadata and reports violations. No check modifies a file.

mod deps;
mod docs;
mod error_texts;
mod finding;
mod layers;
mod layout;
mod run;
mod text;
mod tokens;
mod tree;
mod versions;

#[cfg(test)]
mod tests;

pub(crate) use run::{check_versions, run};

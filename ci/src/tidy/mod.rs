//! The rules of `sierradb/docs/internals/style.md` that rustc and clippy cannot check.
//! A rule is a function from the tree (or from cargo's view of it) to findings; nothing here changes a file.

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

#[cfg(test)]
mod tests;

pub(crate) use run::run;

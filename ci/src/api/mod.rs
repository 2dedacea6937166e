//! The check that Rust programs which use the released crates still compile.
//!
//! `ci/released-api.txt` lists the public API of the last release, one fact per line. The check builds the same listing
//! from today's code and compares the two. [`rustdoc`] describes each crate, [`listing`] turns the descriptions into
//! lines, [`signature`] prints types, and [`check`] compares.
//!
//! The listing does not cover behaviour, the values of constants, or whether the future of an `async fn` is `Send`.

mod check;
mod listing;
mod rustdoc;
mod signature;
#[cfg(test)]
mod tests;

pub(crate) use check::{Options, run};

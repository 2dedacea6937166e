//! Runs: the streams and event ids of many neighbouring segments, merged into one index file.
//!
//! A look-up asks one run instead of 16, 256 or 4,096 segments. A run says nothing that the index files of its segments
//! do not say, and those stay: **any run may be dropped at any time.** It counts only for the very index files that it
//! was made of, so whatever rewrites a segment need not know of runs.

mod footer;
mod merge;
mod reader;
mod span;
#[cfg(test)]
mod tests;

pub(crate) use footer::origin;
pub(crate) use merge::{MergeError, Output, merge};
pub(crate) use reader::Run;
pub(crate) use span::Span;

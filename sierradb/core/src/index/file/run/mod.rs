//! Runs: index files that merge the streams and event ids of consecutive segments.
//!
//! A lookup searches one run instead of the index files of 16, 256 or 4,096 segments. Postings, partitions and log
//! positions are not merged, and stay in the segments' own index files.
//!
//! # How it works
//! - `span` defines which segments a run covers, and the name of its file.
//! - `merge` builds a run from index files or smaller runs, one hash range at a time to bound its memory.
//! - `footer` stores the positions of the sections, and a hash of the footers of the segments' index files.
//! - `reader` answers lookups. Each entry names its segment, and the entries of one stream are adjacent.
//!
//! A run has one filter for each range of hashes, because building a single filter for 256 segments would take
//! gigabytes of memory.
//!
//! # Invariants
//! - **Any run can be deleted at any time,** because the index files of its segments are kept.
//! - A run is valid only for the exact index files that it was built from, so code that rewrites a segment can ignore runs.
//! - The bytes of a run depend only on its segments, and not on the smaller runs that it was merged from.
//!
//! `maintain` schedules merges and deletes obsolete runs. `index::lookup` falls back to the segments if a run is corrupt.

mod footer;
mod merge;
mod reader;
mod span;
#[cfg(test)]
mod tests;

#[cfg(feature = "fuzzing")]
pub(crate) use footer::inputs_hash;
pub(crate) use merge::{MergeError, MergeOutput, merge};
pub(crate) use reader::Run;
pub(crate) use span::Span;

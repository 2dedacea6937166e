//! The index files (`.idx`) of sealed segments, and the runs that merge them.
//!
//! An index file is a sequence of checksummed 4 KiB pages. Event ids and streams are sorted by hash. The first hash of each
//! page (its fence) stays in memory, so a lookup normally reads one page. Filters rule out most absent keys without a read.
//!
//! # How it works
//! - The format: `page` is the unit of I/O, and `entries`, `postings`, `filter`, `id_times` and `footer` are the contents.
//! - Writing: `build` collects a segment's events with the help of `build_streams`, `layout` arranges them in pages, and
//!   `index_file` stores the result.
//! - Reading: `sealed` opens a file from its last pages (`tail`) and answers lookups. It searches a section with
//!   `sorted_pages`, and loads pages through the block cache with `page_reader`.
//! - `check` validates a whole file, and `run` merges the files of many segments.
//!
//! With ten events per stream, a file takes about 18.6 bytes per event. If frames were corrupt at sealing, only 32 bits
//! of their ids' hashes are known, so the file has no filter for event ids.
//!
//! # Invariants
//! - The same segment and hash seed always produce the same bytes, so a file can be verified by rebuilding it.
//! - A file appears under its final name only when it is complete and synced, and is never modified in place.
//! - Each page is verified when it is loaded. Its checksum also covers its position, which detects misplaced pages.
//! - Results are candidates, because only hashes are compared.
//!
//! `index::lookup` confirms candidates and handles errors. `bucket` and `maintain` decide when to build a file.

pub(crate) mod build;
pub(crate) mod build_streams;
pub(crate) mod check;
pub(crate) mod entries;
pub(crate) mod filter;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod footer;
pub(crate) mod id_times;
pub(crate) mod index_file;
pub(crate) mod layout;
pub(crate) mod page;
pub(crate) mod page_reader;
pub(crate) mod postings;
pub(crate) mod run;
pub(crate) mod sealed;
pub(crate) mod sorted_pages;
pub(crate) mod tail;

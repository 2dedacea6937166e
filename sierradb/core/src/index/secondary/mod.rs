//! The secondary index, which tells a search which sequences of a partition may hold an event with a name, a category,
//! a timestamp, a tag or a partition key.
//!
//! # How it works
//! - `terms` extracts the hashes of these values from a transaction.
//! - `rows` has 14 bits per event for its name and category, and the newest timestamp of each chunk of rows.
//! - `id_ranges` summarizes the stream ids of a segment, to find the categories that can have a prefix.
//! - `postings` lists the sequences of each tag and of each chosen partition key.
//! - `memory` holds the rows and postings of one segment, and `scan` builds them from the log.
//! - `live` is the index of an unsealed segment, which commits extend. `unsealed` saves it for the next startup.
//! - `file` reads the `.sdx` file of a sealed segment, `directory` is its table of contents, and `write` creates it.
//!   Postings are also merged into files that cover many segments. `file_set` opens both kinds on demand.
//!
//! A prefix narrows a search only to categories. Telling the events of one category apart would take several bytes per
//! event, and the budget of the index is two. A key that is given as a UUID does not narrow a search if it is a
//! stream's default key, because that stream is unknown and has no postings. Names and categories that share a code add
//! candidates, but never hide a match.
//!
//! # Invariants
//! - The index only rules events out. A reader checks each candidate against the event itself.
//! - Where the index is missing, stale or corrupt, every event is a candidate.
//! - The same segment and hash seed always produce the same file, whether it is built from memory or by a scan.
//!
//! A lookup returns a range of candidates: there are none between the position asked for and its start, and it says
//! nothing about sequences after its end. The range may be empty, but it always ends after that position.

pub(crate) mod builds;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod file_set;
pub(crate) mod id_ranges;
pub(crate) mod live;
pub(crate) mod memory;
pub(crate) mod postings;
pub(crate) mod purge;
pub(crate) mod rows;
pub(crate) mod scan;
pub(crate) mod terms;
pub(crate) mod unsealed;
pub(crate) mod write;

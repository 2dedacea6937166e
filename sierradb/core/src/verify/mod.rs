//! The offline integrity check of a data directory, behind `sierradb verify`.
//!
//! [`verify`](run::verify) locks the directory and reads each bucket as recovery does, but continues past corruption:
//!
//! 1. It checks the state file, the segment headers, and every frame with its checksums and its link to the previous frame.
//! 2. It checks the events: gapless sequences and versions, one partition key per stream, and unique ids.
//! 3. It rebuilds each index file in memory and compares the result with the stored file.
//!
//! The report lists the findings, and says for each bucket how recovery would treat the end of its log. A quick check reads
//! only what startup reads. [`dump_segment`](dump::dump_segment) lists the frames of one segment file.
//!
//! Verification also checks that no log is shorter than its recorded end, that log indexes have no gaps, that append
//! times never decrease, and that runs and secondary indexes equal rebuilt copies. A log is `clean`, `torn`, `holed`
//! (with corruption that recovery does not read) or `damaged`.
//!
//! # Invariants
//!
//! - No data is modified. Repairs belong to recovery and to [`repair`](crate::repair).
//! - Corruption is a finding in the report. An error means that the check could not run.
//! - Torn writes and corruption are told apart by the same [`classify_end`](crate::recovery::verdict) that recovery uses.
//! - Memory for ids and streams is bounded: beyond
//!   [`VERIFY_ENTRIES_PER_PASS`](crate::base::limits::VERIFY_ENTRIES_PER_PASS), they are checked in further passes.

mod bucket;
mod continuity;
pub(crate) mod dump;
mod indexes;
mod removals;
pub(crate) mod report;
pub(crate) mod run;
mod runs;
mod secondary;
mod state_slots;

#[cfg(test)]
mod tests;

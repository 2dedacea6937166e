//! Exports a data directory for `sierradb debug-bundle`, optionally with the contents of events redacted.
//!
//! `plan` lists the files, or parts of files, that belong to an [`ExportDepth`]. [`Export`] then streams them to the
//! caller one part at a time. With a [`Filler`], `frames` rewrites every frame: payloads, metadata and extensions
//! (except idempotency keys and transaction ids) become filler of the same length. This changes the checksum chain, so
//! `checkpoint` and `index` update the checksums that those files refer to.
//!
//! Frames are rewritten even without a filler in two cases. If `users` finds that the log may contain user account
//! records, their payloads are replaced, because they contain password hashes. If `erased_events` finds erased events,
//! their content is replaced. In both cases, bytes outside intact frames are overwritten too.
//!
//! Segments are exported as readers see them: compacted segments are expanded, and an interrupted redaction is
//! completed, so its journal is left out.
//!
//! # Invariants
//!
//! - Nothing is written and no lock is taken. If a server is running, the export sees the state that a crash would
//!   leave.
//! - Only files with known names are exported, which excludes the node's private key and user account files.
//! - The payloads of user account records are replaced regardless of the options.
//! - Removal records, retention rules and pointers keep their payloads, which are numbers and stream prefixes.
//! - Redaction preserves ids, stream and event names, timestamps, lengths and offsets.
//! - Redaction preserves corruption: a corrupt field is still corrupt in the export, so the fault can be reproduced.

mod checkpoint;
mod erased_events;
mod filler;
mod frames;
mod index;
mod plan;
mod run;
mod users;

pub use filler::Filler;
pub(crate) use index::with_footer;
pub use run::{Export, ExportDepth, ExportError, ExportOptions, ExportedPart};

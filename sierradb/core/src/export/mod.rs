//! Exports a data directory for `sierradb debug-bundle`, optionally with the contents of events redacted.
//!
//! `plan` lists the files, or parts of files, that belong to an [`ExportDepth`]. [`Export`] then streams them to the caller
//! one part at a time. With a [`Filler`], `frames` rewrites every frame: payloads, metadata and extensions (except
//! idempotency keys and transaction ids) become filler of the same length. This changes the checksum chain, so `checkpoint`
//! and `index` update the checksums that those files refer to.
//!
//! The notes of shared users contain password hashes. If `users` finds that a directory may have such notes, its frames are
//! rewritten without a filler too. Only the payloads of those notes change then, and bytes that belong to no intact frame.
//!
//! The same happens if `erased` finds erased events, whose content is then replaced. Segments are exported as readers see
//! them: compacted ones are expanded, and an interrupted overwrite is completed, so its journal is left out.
//!
//! # Invariants
//!
//! - Nothing is written and no lock is taken. Beside a running server, the export sees what a crash at about that time
//!   would leave.
//! - Only files with known names are exported, so the node's private key and the files of users never are.
//! - The payload of a note of shared users is replaced, whatever the options say.
//! - Removal notes and retention rules keep their payloads, which are numbers and stream prefixes.
//! - Redaction preserves ids, stream and event names, timestamps, lengths and offsets.
//! - Redaction preserves corruption: a corrupt field is still corrupt in the export, so the fault can be reproduced.

mod checkpoint;
mod erased;
mod filler;
mod frames;
mod index;
mod plan;
mod run;
mod users;

pub use filler::Filler;
pub(crate) use index::with_footer;
pub use run::{Export, ExportDepth, ExportError, ExportOptions, ExportedPart};

//! Compacted segments: sealed segments whose frames are compressed, so that filler takes almost no space.
//!
//! A compacted file keeps the name of its segment. `reader` presents it with the original offsets and frames, so indexes,
//! replication and backups need not know about it. `format` defines the bytes, and `writer` produces the files.
//! `offline` decides which files a backup, a restore or a repair compacts.
//!
//! # Invariants
//! - A compacted file never changes. A redaction writes a new one, and a repair first expands it to a plain segment.
//! - A new file is synced before it replaces the old one, so a crash leaves one of the two.

pub(crate) mod format;
mod offline;
mod reader;
mod writer;

pub(crate) use offline::{Waste, compact_file};
pub(crate) use reader::CompactedFile;
pub(crate) use writer::{CompactError, Compactor, expand, remove_draft, rewrite};

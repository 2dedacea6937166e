//! Compacted segments: sealed segments whose frames are compressed, because they are old or because events were removed
//! from them. The filler bytes that replace removed content take almost no space.
//!
//! A compacted file keeps the name of its segment. `reader` exposes the original offsets and frames, so indexes,
//! replication and backups need not know about compaction. `format` defines the file layout, and `writer` produces the
//! files. `offline` decides which files a backup, a restore or a repair compacts.
//!
//! Compaction has these costs:
//! - An uncached read decompresses a block, and bit rot makes a whole block unreadable.
//! - An erasure rewrites the file. The file is expanded before a replica repairs it, and at startup if the log no
//!   longer continues after it. All of these need free space.
//! - New replicas and backups receive filler at its full length, and compact it themselves. Their copy takes time in
//!   proportion to the whole history.
//!
//! # Invariants
//! - A compacted file never changes. A redaction writes a new file, and a repair first decompresses it to a plain
//!   segment.
//! - A new file is synced before it replaces the old one, so after a crash either the old or the new file is complete.

pub(crate) mod format;
mod in_memory;
mod offline;
mod reader;
mod table;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use in_memory::{pack, unpack};
pub(crate) use offline::{RemovedContent, compact_file, compact_within};
pub(crate) use reader::CompactedFile;
pub(crate) use writer::{CompactError, Compactor, expand, remove_temp_file, rewrite};

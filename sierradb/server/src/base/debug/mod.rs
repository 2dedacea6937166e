//! Records recent activity for `sierradb debug-bundle`.
//!
//! `observe::watch` samples the server once a second and records changes of state. If `debug.op_log_bytes` is set, [`op_log`] also
//! records every request. Each writes JSON lines to a [`ring`] of two files in `<dir>/debug/`. The log calls these rings the
//! debug journal.
//!
//! Invariants:
//! - Recording never waits for the disk. Lines that do not fit into the buffer are dropped and counted.
//! - A disk error stops the ring and nothing else.
//! - Payloads and metadata are recorded only by length and hash, and passwords not at all. An erasure clears the request log.

pub(crate) mod line;
pub(crate) mod op_log;
pub(crate) mod purge;
mod record;
pub(crate) mod ring;

pub(crate) use record::{Debug, EVENTS};

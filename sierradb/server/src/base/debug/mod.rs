//! Records recent activity for `sierradb debug-bundle`.
//!
//! `observe::state_sampler` samples the server once a second and records changes of state. If `debug.op_log_bytes` is set,
//! [`op_log`] also records every request. Each of them writes JSON lines to a [`ring`]: a size-bounded log that
//! alternates between two files in `<dir>/debug/`.
//!
//! Invariants:
//! - Recording never waits for the disk. Lines that do not fit into the buffer are dropped and counted.
//! - A disk error stops the recording, but does not affect the rest of the server.
//! - Payloads, metadata and tags are recorded only by length and hash, and passwords are never recorded (see
//!   [`arguments`]). An erasure clears the request log.

pub(crate) mod arguments;
mod grammar;
pub(crate) mod json_line;
mod logs;
pub(crate) mod op_log;
pub(crate) mod purge;
pub(crate) mod ring;

pub(crate) use logs::{DebugLogs, EVENTS_LOG_NAME};

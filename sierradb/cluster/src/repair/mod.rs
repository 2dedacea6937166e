//! Repairs replicas from other copies, and detects those that cannot be trusted.
//!
//! | Module | Job |
//! |---|---|
//! | [`entry_repair`] | rewrites corrupt committed entries while the replica serves |
//! | [`log_recovery`] | refills a log whose end is corrupt, before its replica takes part again |
//! | [`blockage`] | reports corruption that stops a bucket from being copied |
//! | [`rollback`] | lets a replica catch up whose disk has gone back in time |
//! | [`divergence`], [`compare`] | find a replica with another history, and set it aside |
//! | [`new_quorum`], [`inputs`], [`integrity`] | `sierradb recover`: make one server of the directories that are left |
//! | [`history`] | passes the file `history` on to nodes that join such a server |

mod blockage;
mod compare;
pub(crate) mod divergence;
pub(crate) mod entry_repair;
mod history;
mod inputs;
pub(crate) mod integrity;
pub(crate) mod log_recovery;
pub(crate) mod new_quorum;
mod rollback;
pub(crate) mod tasks;

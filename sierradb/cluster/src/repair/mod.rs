//! What a damaged disk has lost comes back from the other replicas.
//!
//! [`entry_repair`] mends committed entries while all goes on; with [`log_recovery`] a replica whose log is damaged gets
//! back all that it may have promised, before it takes part again.

pub(crate) mod entry_repair;
pub(crate) mod log_recovery;
pub(crate) mod new_quorum;

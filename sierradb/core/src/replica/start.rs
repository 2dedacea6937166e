//! The state of a replica's log as recovery found it.

use super::entry::ReplicaEntry;

/// Whether a replica may take part at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It holds all that it ever promised to hold.
    Sound,
    /// Entries that it may have promised to hold are damaged or missing: it must neither vote nor acknowledge until it
    /// has them again.
    Damaged {
        /// Where and why.
        cause: String,
    },
    /// What it has voted is not readable any more: it must never vote again under its id.
    Forgotten,
}

/// The state of a replica's log at a start: what consensus begins with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStart {
    /// Id of this replica.
    pub replica: u64,
    /// All voters, ascending.
    pub voters: Vec<u64>,
    /// The term it was in.
    pub term: u64,
    /// Whom it voted for in that term; 0 for nobody.
    pub vote: u64,
    /// The last entry known to be committed: it and all before are visible.
    pub committed: u64,
    /// Those behind it, which are durable here.
    pub open: Vec<ReplicaEntry>,
    /// Index and term of the last entry before the log's end, or before its damage.
    pub last: (u64, u64),
    /// Where terms begin: index and term, ascending, from (1, 1). Empty if a damaged entry hides one of them: then
    /// [`ReplicaLog::terms`](super::ReplicaLog::terms) tells, once that is mended.
    pub terms: Vec<(u64, u64)>,
    /// Whether it may take part.
    pub standing: Standing,
}

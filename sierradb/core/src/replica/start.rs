//! The state of a replica's log as recovery found it.

use super::entry::ReplicaEntry;

/// Whether a recovered replica may immediately take part in consensus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// The replica still has every entry and vote that it acknowledged.
    Sound,
    /// Entries that the replica may have acknowledged are corrupt or missing. It must neither vote nor acknowledge
    /// until they are restored.
    Damaged {
        /// The location and the cause of the corruption.
        cause: String,
    },
    /// The replica has lost its record of votes, so it must never vote again under its id.
    Forgotten,
}

/// The recovered state of a replica's log, from which consensus starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStart {
    /// Id of this replica.
    pub replica: u64,
    /// The replica ids of all voters, in ascending order.
    pub voters: Vec<u64>,
    /// The replica's current term.
    pub term: u64,
    /// The replica that this replica voted for in `term`, or 0 for none.
    pub vote: u64,
    /// The index of the last entry known to be committed. All entries up to it are visible.
    pub committed: u64,
    /// The entries after `committed` that are durable on this node.
    pub open: Vec<ReplicaEntry>,
    /// The index and term of the log's last entry, or of the last one before corruption.
    pub last: (u64, u64),
    /// The (first log index, term) of each Raft term, ascending from (1, 1). Empty if a corrupt entry hides a term
    /// change. In that case, call [`ReplicaLog::terms`](super::ReplicaLog::terms) after repairing the entry.
    pub terms: Vec<(u64, u64)>,
    /// Whether the replica may take part in consensus.
    pub standing: Standing,
}

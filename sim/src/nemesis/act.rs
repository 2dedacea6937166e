//! Defines `Act`, one fault or operator action in a simulation's schedule. An act specifies its target and duration,
//! uses no randomness, and has no effect if it no longer applies. So a schedule stays valid when any acts are removed.

use serde::{Deserialize, Serialize};

use super::corruption::Corruption;

/// A fault or operator action, and its start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduledAct {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// The fault to inject or the operator action to perform.
    pub act: Act,
}

/// Node numbers from this value up are relative to the leader: `LEADER_BASE` is the leader, `PARTS + 1` the next node, and so
/// on. [`Act::Cast`] maps them to actual nodes.
pub const LEADER_BASE: u8 = 100;

/// A fault or operator action in a run. Nodes and clients are numbered from 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Act {
    /// Binds node number `LEADER_BASE` to the current leader, and `PARTS + 1` onwards to the following nodes in ring order,
    /// so that later faults can target them. Only in the replication and membership simulations.
    Cast,
    /// An operator transfers leadership to a node.
    HandOver {
        /// The new leader.
        node: u8,
        /// The bucket, modulo the bucket count. The replication and membership simulations always use bucket 0.
        #[serde(default)]
        bucket: u16,
    },
    /// The process is killed, and restarts after `down_ms`. Unsynced writes survive.
    Kill {
        /// The node to kill.
        node: u8,
        /// Downtime before the restart.
        down_ms: u64,
    },
    /// The node loses power. Unsynced data may be lost, and its connections hang.
    Power {
        /// The node that loses power.
        node: u8,
        /// Downtime before the restart.
        down_ms: u64,
    },
    /// The node crashes at a future operation, unless another crash comes first.
    Crash {
        /// The node to crash.
        node: u8,
        /// The operation that triggers the crash.
        point: CrashTrigger,
        /// Whether the crash is a power loss instead of a kill.
        power: bool,
        /// Downtime before the restart.
        down_ms: u64,
    },
    /// The server is asked to stop, and starts again after `down_ms`.
    Stop {
        /// The node to stop.
        node: u8,
        /// Downtime before the restart.
        down_ms: u64,
    },
    /// The process is suspended, while its sockets and disk keep working.
    Pause {
        /// The node to pause.
        node: u8,
        /// Duration of the pause.
        for_ms: u64,
    },
    /// All messages between a client and a node are dropped, including those in flight.
    Cut {
        /// The node end of the link.
        node: u8,
        /// The client end of the link.
        client: u8,
        /// The direction to cut; both if `None`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        only: Option<Direction>,
        /// Duration of the cut.
        for_ms: u64,
    },
    /// Messages between a client and a node are delayed.
    Hold {
        /// The node end of the link.
        node: u8,
        /// The client end of the link.
        client: u8,
        /// How long messages are held back.
        for_ms: u64,
    },
    /// Two nodes are partitioned from each other.
    Part {
        /// The first node.
        node: u8,
        /// The second node. The fault has no effect if this equals `node`.
        peer: u8,
        /// Whether messages between the two nodes are lost or delayed, and in which direction.
        how: PartitionKind,
        /// Duration of the partition.
        for_ms: u64,
    },
    /// The wall clock jumps.
    ClockJump {
        /// The node whose clock jumps.
        node: u8,
        /// Size of the jump; negative for backwards.
        by_ms: i64,
    },
    /// The wall clock stands still, then catches up.
    ClockFreeze {
        /// The node whose clock freezes.
        node: u8,
        /// Duration of the freeze.
        for_ms: u64,
    },
    /// The wall clock and the monotonic clock run at a different rate from now on.
    ClockDrift {
        /// The node whose clocks drift.
        node: u8,
        /// Drift in parts per million, within ±500.
        ppm: i32,
    },
    /// All disk operations stall.
    Stall {
        /// The node whose disk stalls.
        node: u8,
        /// Duration of the stall.
        for_ms: u64,
    },
    /// The disk operations of one bucket stall.
    StallBucket {
        /// The node whose files stall.
        node: u8,
        /// The bucket, modulo the bucket count.
        bucket: u16,
        /// Duration of the stall.
        for_ms: u64,
    },
    /// One task is suspended, while the rest of the process keeps running.
    StallTask {
        /// The node whose task stalls.
        node: u8,
        /// Selects the task's role, modulo the number of roles that the node has started.
        role: u8,
        /// Number of polls of that role's tasks before the stall begins.
        polls: u64,
        /// Time until the stall ends.
        for_ms: u64,
    },
    /// Tasks are held again and again between their steps, while the others go on.
    Jitter {
        /// The node whose tasks are held.
        node: u8,
        /// Selects the tasks and the steps.
        seed: u64,
        /// If set, new tasks instead start this late, so that requests take effect after their senders have given up.
        late_ms: Option<u64>,
        /// Time until all holds have ended.
        for_ms: u64,
    },
    /// A node loses its next request or reply of some kinds, as it does if a send queue is full. Its links stay up. Only in
    /// the whole-system simulation.
    Lose {
        /// The sender.
        node: u8,
        /// One bit for each kind of message, so that rare kinds are lost as often as common ones.
        kinds: u64,
        /// How long further messages of these kinds are lost, so that the retries of a step fail too.
        #[serde(default)]
        for_ms: u64,
    },
    /// Operations of the disk take longer.
    Slow {
        /// The node whose disk slows down.
        node: u8,
        /// The latency multiplier.
        factor: u32,
        /// Duration of the slowdown.
        for_ms: u64,
    },
    /// Another process fills the disk.
    Fill {
        /// The node whose disk fills up.
        node: u8,
        /// Time until the space is freed.
        for_ms: u64,
        /// The remaining free space; almost none if `None`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        free_bytes: Option<u64>,
    },
    /// A future disk operation fails.
    Fail {
        /// The node whose disk fails.
        node: u8,
        /// The operation and its failure mode.
        how: DiskFailure,
        /// The name suffix of the affected files.
        suffix: String,
        /// Number of matching operations that succeed first.
        after: u64,
    },
    /// A disk operation on any file fails soon after the node has reached a coverage mark.
    FailAfterMark {
        /// The node whose disk fails.
        node: u8,
        /// The operation and its failure mode.
        how: DiskFailure,
        /// Selects the marks, as in [`CrashTrigger::AfterMark`].
        group: u8,
        /// Number of matching operations after the mark that succeed first.
        after: u64,
    },
    /// A future disk operation of one kind of task fails. Only in the whole-system simulation.
    FailInTask {
        /// The node whose disk fails.
        node: u8,
        /// The operation and its failure mode.
        how: DiskFailure,
        /// The role of the task, such as `compact`.
        task: String,
        /// Number of matching operations that succeed first.
        after: u64,
    },
    /// A part of a log is corrupted, unless that could lose an event.
    Corrupt {
        /// The node whose log is corrupted.
        node: u8,
        /// The place and the kind of the corruption.
        what: Corruption,
    },
    /// A bit of a stored frame flips.
    Rot {
        /// The node whose log is corrupted.
        node: u8,
        /// Index of the frame, counted backwards from the last one and wrapping around.
        back: u64,
        /// Byte offset in the frame, modulo its length.
        byte: u64,
        /// Bit within the byte, 0 to 7.
        bit: u8,
    },
}

/// One direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// From the client to the node, which affects requests.
    ToNode,
    /// From the node to the client, which affects replies and pushes.
    ToClient,
}

/// An operation at which a node crashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CrashTrigger {
    /// At the nth disk operation from now.
    Operation(u64),
    /// At the end of the nth sync from now.
    Sync(u64),
    /// During the nth sync from now of a segment that has unsynced data, so that the data may be only partly persisted.
    TornSync(u64),
    /// When the named code location is reached for the nth time. The name must be in [`CRASH_MARKS`],
    /// [`REMOVAL_MARKS`], [`REPLICA_MARKS`] or [`MEMBERSHIP_MARKS`].
    Mark(String, u64),
    /// A given number of disk operations after reaching a coverage mark (instrumented code location). The mark is
    /// selected by `group`, not by name.
    AfterMark {
        /// Selects the subset of instrumented code locations that count towards `nth`.
        group: u8,
        /// How many times the selected code locations must be reached before the countdown to the crash starts.
        nth: u64,
        /// Number of disk operations between reaching the code location and the crash.
        operation: u64,
    },
}

/// The effect of a network partition on the messages between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PartitionKind {
    /// Messages are lost in both directions.
    Both,
    /// Messages to the peer are lost.
    OneWay,
    /// Messages are delayed in both directions.
    Held,
    /// RPCs to the peer are delayed, but Raft messages are not. The whole-system simulation treats this as
    /// [`Self::Held`].
    LateRequests,
    /// One RPC in three is delayed, so that later RPCs overtake it. The whole-system simulation treats this as
    /// [`Self::Held`].
    SomeLateRequests,
    /// Raft messages longer than a heartbeat are delayed, so the peer gets heartbeats but no entries. The whole-system
    /// simulation treats this as [`Self::Held`].
    LateEntries,
}

/// How an operation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFailure {
    /// A sync fails with `EIO` after persisting half of the data.
    Sync,
    /// A write fails with `EIO`.
    Write,
    /// A write fails with `ENOSPC`.
    WriteSpace,
    /// An allocation fails with `ENOSPC`.
    AllocateSpace,
    /// An open fails with `EMFILE`.
    Open,
    /// A read fails with `EIO`. The next read succeeds.
    Read,
    /// A rename fails with `EIO`.
    Rename,
    /// The removal of a file fails with `EIO`.
    Remove,
    /// The sync of a directory fails with `EIO`.
    SyncDir,
    /// A sync reports success without persisting the data.
    LyingSync,
    /// A write reports success, but never reaches the device.
    LostWrite,
    /// A write reaches the start of its file instead of its offset.
    MisdirectedWrite,
    /// A sync takes 300 ms and succeeds. Other operations go on meanwhile.
    SlowSync,
}

/// Names of the instrumented code locations at which the simulator may crash a node.
pub const CRASH_MARKS: [&str; 6] = [
    "segment.roll",
    "segment.sealed",
    "recovery.torn_tail_zeroed",
    "recovery.index_rebuilt",
    "checkpoint.extended",
    "append.group_commit",
];

/// Names of the instrumented code locations in redaction and compaction at which the simulator may crash a node.
pub const REMOVAL_MARKS: [&str; 6] = [
    "redaction.journal_written",
    "redaction.patched",
    "redaction.finished_at_startup",
    "redaction.done",
    "compaction.written",
    "compaction.renamed",
];

/// Names of the instrumented code locations in replication at which the simulator may crash a cluster node.
pub const REPLICA_MARKS: [&str; 3] =
    ["replica.voted", "replica.damage_cleared", "replica.cut_written_over"];

/// Names of the instrumented code locations at which a crash would interrupt a membership change.
pub const MEMBERSHIP_MARKS: [&str; 5] = [
    "replica.change_noted",
    "replica.change_noted",
    "replica.change_applied",
    "replica.added",
    "replica.being_deleted",
];

impl Act {
    /// Returns the name used in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Cast => "cast",
            Self::HandOver { .. } => "hand-over",
            Self::Kill { .. } => "kill",
            Self::Power { .. } => "power",
            Self::Crash { .. } => "crash",
            Self::Stop { .. } => "stop",
            Self::Pause { .. } => "pause",
            Self::Cut { .. } => "cut",
            Self::Hold { .. } => "hold",
            Self::Part { .. } => "part",
            Self::ClockJump { .. } => "clock-jump",
            Self::ClockFreeze { .. } => "clock-freeze",
            Self::ClockDrift { .. } => "clock-drift",
            Self::Stall { .. } => "stall",
            Self::StallBucket { .. } => "stall-bucket",
            Self::StallTask { .. } => "stall-task",
            Self::Jitter { .. } => "jitter",
            Self::Lose { .. } => "lose",
            Self::Slow { .. } => "slow",
            Self::Fill { .. } => "fill",
            Self::Fail { .. } => "fail",
            Self::FailAfterMark { .. } => "fail-after-mark",
            Self::FailInTask { .. } => "fail-in-task",
            Self::Corrupt { .. } => "corrupt",
            Self::Rot { .. } => "rot",
        }
    }

    /// Returns the target node.
    pub fn node(&self) -> u8 {
        match self {
            Self::Cast => LEADER_BASE,
            Self::HandOver { node, .. }
            | Self::Kill { node, .. }
            | Self::Power { node, .. }
            | Self::Crash { node, .. }
            | Self::Stop { node, .. }
            | Self::Pause { node, .. }
            | Self::Cut { node, .. }
            | Self::Hold { node, .. }
            | Self::Part { node, .. }
            | Self::ClockJump { node, .. }
            | Self::ClockFreeze { node, .. }
            | Self::ClockDrift { node, .. }
            | Self::Stall { node, .. }
            | Self::StallBucket { node, .. }
            | Self::StallTask { node, .. }
            | Self::Jitter { node, .. }
            | Self::Lose { node, .. }
            | Self::Slow { node, .. }
            | Self::Fill { node, .. }
            | Self::Fail { node, .. }
            | Self::FailAfterMark { node, .. }
            | Self::FailInTask { node, .. }
            | Self::Corrupt { node, .. }
            | Self::Rot { node, .. } => *node,
        }
    }

    /// Returns the target client, if any.
    pub fn client(&self) -> Option<u8> {
        match self {
            Self::Cut { client, .. } | Self::Hold { client, .. } => Some(*client),
            _ => None,
        }
    }

    /// Returns the direction and size of a `ClockJump`, or `None` for any other variant.
    pub fn clock_jump(&self) -> Option<(&'static str, u64)> {
        match self {
            Self::ClockJump { by_ms, .. } => {
                Some((if *by_ms < 0 { "back" } else { "ahead" }, by_ms.unsigned_abs()))
            }
            _ => None,
        }
    }

    /// Returns the fault's duration, or 0 if it is instantaneous or waits for a trigger.
    pub fn duration_ms(&self) -> u64 {
        match self {
            Self::Kill { down_ms: ms, .. }
            | Self::Power { down_ms: ms, .. }
            | Self::Stop { down_ms: ms, .. }
            | Self::Pause { for_ms: ms, .. }
            | Self::Cut { for_ms: ms, .. }
            | Self::Hold { for_ms: ms, .. }
            | Self::Part { for_ms: ms, .. }
            | Self::ClockFreeze { for_ms: ms, .. }
            | Self::Stall { for_ms: ms, .. }
            | Self::StallBucket { for_ms: ms, .. }
            | Self::StallTask { for_ms: ms, .. }
            | Self::Jitter { for_ms: ms, .. }
            | Self::Lose { for_ms: ms, .. }
            | Self::Slow { for_ms: ms, .. }
            | Self::Fill { for_ms: ms, .. } => *ms,
            Self::Cast
            | Self::HandOver { .. }
            | Self::Crash { .. }
            | Self::ClockJump { .. }
            | Self::ClockDrift { .. }
            | Self::Fail { .. }
            | Self::FailAfterMark { .. }
            | Self::FailInTask { .. }
            | Self::Corrupt { .. }
            | Self::Rot { .. } => 0,
        }
    }
}

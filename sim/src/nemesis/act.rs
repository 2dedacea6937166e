//! Acts. Each names its victims and how long it lasts, draws nothing, and does nothing where it no longer applies: so
//! a plan stays sound whichever acts are taken out of it.

use serde::{Deserialize, Serialize};

/// An act and its moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scheduled {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// What happens then.
    pub act: Act,
}

/// Numbers from here on are not nodes but parts, given out by [`Act::Cast`].
pub const PARTS: u8 = 100;

/// Something that happens to a run. Nodes and clients count from 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Act {
    /// Gives out the parts: the first to whoever leads now, the others to those that follow in the ring. Lane 2 alone.
    Cast,
    /// An operator hands the lead to a node. Lane 2 alone.
    HandOver {
        /// Which node.
        node: u8,
    },
    /// The process dies; what it wrote stays. It starts again after `down_ms`.
    Kill {
        /// Which node.
        node: u8,
        /// How long it is down.
        down_ms: u64,
    },
    /// The power goes: what was not synced may be lost, its connections hang.
    Power {
        /// Which node.
        node: u8,
        /// How long it is down.
        down_ms: u64,
    },
    /// The node crashes at an operation to come; never, if that does not come before another crash.
    Crash {
        /// Which node.
        node: u8,
        /// At which operation.
        point: Moment,
        /// Whether the power goes, too.
        power: bool,
        /// How long it is down.
        down_ms: u64,
    },
    /// The server is asked to stop, and starts again after `down_ms`.
    Stop {
        /// Which node.
        node: u8,
        /// How long it is down.
        down_ms: u64,
    },
    /// The process stands still, its sockets and disk do not.
    Pause {
        /// Which node.
        node: u8,
        /// How long.
        for_ms: u64,
    },
    /// Nothing gets through between a client and a node; what is under way is lost.
    Cut {
        /// Which node.
        node: u8,
        /// Which client.
        client: u8,
        /// Which way; both if absent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        only: Option<Way>,
        /// How long.
        for_ms: u64,
    },
    /// What is sent between a client and a node arrives later.
    Hold {
        /// Which node.
        node: u8,
        /// Which client.
        client: u8,
        /// How long.
        for_ms: u64,
    },
    /// Two nodes are apart.
    Part {
        /// Which node.
        node: u8,
        /// From which other; nothing happens if it is the same.
        peer: u8,
        /// What becomes of their messages.
        how: Parted,
        /// How long.
        for_ms: u64,
    },
    /// The wall clock jumps.
    ClockJump {
        /// Which node.
        node: u8,
        /// Forward, or back.
        by_ms: i64,
    },
    /// The wall clock stands still, then catches up.
    ClockFreeze {
        /// Which node.
        node: u8,
        /// How long.
        for_ms: u64,
    },
    /// Both clocks run at another rate from now on.
    ClockDrift {
        /// Which node.
        node: u8,
        /// In millionths, within ±500.
        ppm: i32,
    },
    /// No operation of the disk completes.
    Stall {
        /// Which node.
        node: u8,
        /// How long.
        for_ms: u64,
    },
    /// Operations of the disk take longer.
    Slow {
        /// Which node.
        node: u8,
        /// How much longer.
        factor: u32,
        /// How long.
        for_ms: u64,
    },
    /// Something else fills the disk.
    Fill {
        /// Which node.
        node: u8,
        /// How long.
        for_ms: u64,
        /// The space that is left, if the disk only becomes small. Otherwise almost nothing is left.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        free_bytes: Option<u64>,
    },
    /// An operation to come fails.
    Fail {
        /// Which node.
        node: u8,
        /// How.
        how: Failing,
        /// On files whose names end so.
        suffix: String,
        /// How many such operations pass first.
        after: u64,
    },
    /// A bit of a stored frame flips.
    Rot {
        /// Which node.
        node: u8,
        /// Which frame, from the last one back, wrapping around.
        back: u64,
        /// Which byte of it, round and round.
        byte: u64,
        /// Which bit of that, 0 to 7.
        bit: u8,
    },
}

/// One direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Way {
    /// Requests.
    ToNode,
    /// Replies and pushes.
    ToClient,
}

/// An operation at which a node crashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Moment {
    /// So many operations of the disk later.
    Operation(u64),
    /// At the end of the so-manieth sync from now.
    Sync(u64),
    /// In the so-manieth sync of a segment from now that can be torn.
    TornSync(u64),
    /// At the so-manieth hit of a coverage mark, one of [`CRASH_MARKS`], [`REMOVAL_MARKS`] or [`REPLICA_MARKS`].
    Mark(String, u64),
    /// Some disk operations after a coverage mark of any name.
    AfterMark {
        /// Selects the marks that count.
        group: u8,
        /// Which of their hits.
        nth: u64,
        /// At which disk operation after it.
        operation: u64,
    },
}

/// What becomes of messages between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Parted {
    /// They are lost, both ways.
    Both,
    /// Those to the other one are lost.
    OneWay,
    /// They arrive later.
    Held,
    /// Requests to the other one arrive later, what replicas tell each other does not. As [`Self::Held`] outside lane 2.
    LateRequests,
    /// The same for one request in three: the others overtake it. As [`Self::Held`] outside lane 2.
    SomeLateRequests,
    /// What replicas tell the other one arrives later if it is longer than a heartbeat: it hears of them, and gets no
    /// entries. As [`Self::Held`] outside lane 2.
    LateEntries,
}

/// How an operation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Failing {
    /// A sync with EIO; half of the data got there.
    Sync,
    /// A write with EIO.
    Write,
    /// A write for want of space.
    WriteSpace,
    /// An allocation for want of space.
    AllocateSpace,
    /// An open for want of descriptors.
    Open,
    /// A read with EIO. The next one is well.
    Read,
    /// A sync that says it is done and is not.
    LyingSync,
    /// A sync takes 300 ms and succeeds. Other operations go on meanwhile.
    SlowSync,
}

/// Coverage marks at which a crash is worth trying.
pub const CRASH_MARKS: [&str; 6] = [
    "segment.roll",
    "segment.sealed",
    "recovery.torn_tail_zeroed",
    "recovery.index_rebuilt",
    "checkpoint.extended",
    "append.group_commit",
];

/// Marks in the middle of a redaction or a compaction.
pub const REMOVAL_MARKS: [&str; 6] = [
    "redaction.journal_written",
    "redaction.patched",
    "redaction.finished_at_startup",
    "redaction.done",
    "compaction.written",
    "compaction.renamed",
];

/// Marks that only replicas have.
pub const REPLICA_MARKS: [&str; 3] =
    ["replica.voted", "replica.damage_cleared", "replica.cut_written_over"];

impl Act {
    /// Its name in reports.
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
            Self::Slow { .. } => "slow",
            Self::Fill { .. } => "fill",
            Self::Fail { .. } => "fail",
            Self::Rot { .. } => "rot",
        }
    }

    /// The node it is about.
    pub fn node(&self) -> u8 {
        match self {
            Self::Cast => PARTS,
            Self::HandOver { node }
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
            | Self::Slow { node, .. }
            | Self::Fill { node, .. }
            | Self::Fail { node, .. }
            | Self::Rot { node, .. } => *node,
        }
    }

    /// The client it is about, if it is about one.
    pub fn client(&self) -> Option<u8> {
        match self {
            Self::Cut { client, .. } | Self::Hold { client, .. } => Some(*client),
            _ => None,
        }
    }

    /// How far it sets the wall clock, and whether ahead.
    pub fn clock_jump(&self) -> Option<(&'static str, u64)> {
        match self {
            Self::ClockJump { by_ms, .. } => {
                Some((if *by_ms < 0 { "back" } else { "ahead" }, by_ms.unsigned_abs()))
            }
            _ => None,
        }
    }

    /// How long it lasts; 0 for what happens at once or waits for its moment.
    pub fn lasts_ms(&self) -> u64 {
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
            | Self::Slow { for_ms: ms, .. }
            | Self::Fill { for_ms: ms, .. } => *ms,
            Self::Cast
            | Self::HandOver { .. }
            | Self::Crash { .. }
            | Self::ClockJump { .. }
            | Self::ClockDrift { .. }
            | Self::Fail { .. }
            | Self::Rot { .. } => 0,
        }
    }
}

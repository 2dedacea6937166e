//! Parses and displays the progress of moving a bucket's replicas between nodes.

use std::fmt;

use indicatif::{HumanBytes, HumanCount};
use sierradb_protocol::Value;

use crate::base::reply_fields::{number, text};

/// A pending move of a bucket's replicas between nodes, as reported by `ECLUSTER MOVES`.
#[derive(Debug, Default)]
pub(super) struct ReplicaMove {
    pub(super) bucket: u64,
    pub(super) step: String,
    pub(super) node: Option<u64>,
    pub(super) reason: String,
    pub(super) entries_left: u64,
    /// The copy progress in bytes. `None` if the nodes have not reported it.
    pub(super) copy: Option<CopyProgress>,
}

/// The progress, in bytes, of copying one or more replicas.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CopyProgress {
    pub(super) total: u64,
    pub(super) left: u64,
    pub(super) per_second: u64,
}

impl ReplicaMove {
    pub(super) fn from_reply(value: &Value) -> Self {
        let [bucket, entries_left, per_second] =
            ["bucket", "entries_left", "bytes_per_second"].map(|it| number(value, it).unwrap_or(0));
        let bytes = number(value, "bytes").zip(number(value, "bytes_left"));
        Self {
            bucket,
            step: text(value, "step"),
            node: number(value, "node"),
            reason: text(value, "reason"),
            entries_left,
            copy: bytes.map(|(total, left)| CopyProgress { total, left, per_second }),
        }
    }

    /// Returns whether to wait for this move. The step `learning` is treated as finished, because a cluster's second
    /// node remains a non-voting learner until a third node joins.
    pub(super) fn is_unfinished(&self) -> bool {
        self.step != "learning"
    }

    pub(super) fn is_running(&self) -> bool {
        !["learning", "waiting", "paused", "blocked"].contains(&self.step.as_str())
    }

    /// Describes the bucket, step and reason, without the progress numbers.
    pub(super) fn describe_stage(&self) -> String {
        let named = |node| self.reason.replace("the node", &format!("node {node}"));
        let reason = self.node.map_or_else(|| self.reason.clone(), named);
        format!("bucket {}: {}, {reason}", self.bucket, self.step)
    }
}

impl fmt::Display for ReplicaMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe_stage())?;
        match self.copy {
            _ if self.entries_left == 0 => Ok(()),
            Some(copy) => write!(f, " ({copy})"),
            None => write!(f, " ({} entries left)", HumanCount(self.entries_left)),
        }
    }
}

impl CopyProgress {
    /// Sums the copy progress of `moves`. Returns `None` if nothing is left to copy, or if a size is unknown.
    pub(super) fn sum<'a>(moves: impl IntoIterator<Item = &'a ReplicaMove>) -> Option<Self> {
        let sum = moves.into_iter().try_fold(Self::default(), |sum, it| {
            let copy = it.copy.or((it.entries_left == 0).then_some(Self::default()))?;
            Some(Self {
                total: sum.total.saturating_add(copy.total),
                left: sum.left.saturating_add(copy.left),
                per_second: sum.per_second.saturating_add(copy.per_second),
            })
        });
        sum.filter(|sum| sum.left > 0)
    }

    pub(super) fn percent(self) -> u64 {
        self.total.saturating_sub(self.left).saturating_mul(100) / self.total.max(1)
    }
}

impl fmt::Display for CopyProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, total) =
            (HumanBytes(self.total.saturating_sub(self.left)), HumanBytes(self.total));
        write!(f, "{done} of {total}, {}%", self.percent())?;
        if self.per_second == 0 {
            return Ok(());
        }
        write!(f, ", {}/s, ", HumanBytes(self.per_second))?;
        match self.left.div_ceil(self.per_second) {
            seconds @ ..120 => write!(f, "{seconds} s left"),
            seconds @ ..7_200 => write!(f, "{} min left", seconds / 60),
            seconds => write!(f, "{} h {} min left", seconds / 3_600, seconds / 60 % 60),
        }
    }
}

//! The operations that clients saw, and the model of a stream against which `porcupine-rs` checks them.
//!
//! Each append with an unknown outcome would double the search. But events have unique ids, and a stream's history ends
//! with a scan. So such an append either took effect at its position in that scan, or had no effect on the history.

use anyhow::{Result, bail, ensure};
use porcupine_rs::{CheckResult, Model, Operation};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

/// A stream whose check takes longer is undecided, which fails the run.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct History(BTreeMap<Stream, Vec<Record>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stream {
    pub(crate) generation: u64,
    pub(crate) key: usize,
}

pub(crate) struct Record {
    pub(crate) node: usize,
    pub(crate) sent: Duration,
    pub(crate) ended: Duration,
    pub(crate) op: Op,
}

/// A request with its result.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    Append {
        id: u64,
        expected_len: Option<usize>,
        outcome: Outcome,
    },
    /// The number of events according to `ESVER`.
    Len(usize),
    /// The ids of all events.
    Scan(Vec<u64>),
    FailedRead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Stored {
        version: usize,
    },
    /// The expected version was wrong, because the stream had `len` events.
    Conflict {
        len: usize,
    },
    /// The server promised that it stored nothing.
    Refused,
    /// The append may take effect at any later time, or never.
    Unknown,
}

impl History {
    pub(crate) fn push(&mut self, stream: Stream, record: Record) {
        self.0.entry(stream).or_default().push(record);
    }

    pub(crate) fn streams(&self) -> Vec<Stream> {
        self.0.keys().copied().collect()
    }

    /// Returns the length of `stream` according to the latest reply.
    pub(crate) fn last_len(&self, stream: Stream) -> usize {
        self.0.get(&stream).into_iter().flatten().rev().find_map(|it| it.op.len()).unwrap_or(0)
    }

    pub(crate) fn save(&self, path: &Path) -> std::io::Result<()> {
        let mut file = BufWriter::new(std::fs::File::create(path)?);
        for (stream, records) in &self.0 {
            for Record { node, sent, ended, op } in records {
                writeln!(file, "{stream}  {sent:.6?} to {ended:.6?}  node {node}  {op:?}")?;
            }
        }
        file.flush()
    }

    /// Returns a summary if all streams are linearizable. Otherwise draws the first one that is not into `out`.
    pub(crate) fn judge(&self, out: &Path) -> Result<String> {
        for (stream, records) in &self.0 {
            match porcupine_rs::check_operations_info_timeout(&resolve(records)?, CHECK_TIMEOUT) {
                (CheckResult::Ok, _) => {}
                (CheckResult::Unknown, _) => {
                    bail!("the check of {stream} is undecided after {CHECK_TIMEOUT:?}")
                }
                (CheckResult::Illegal, info) => {
                    porcupine_rs::visualize_path(&info, &out.join(format!("{stream}.html")))?;
                    bail!("{stream} is not linearizable; see {stream}.html and history.txt")
                }
            }
        }
        let count = |is: fn(&Op) -> bool| self.0.values().flatten().filter(|it| is(&it.op)).count();
        let stored = count(|op| matches!(op, Op::Append { outcome: Outcome::Stored { .. }, .. }));
        let unknown = count(|op| matches!(op, Op::Append { outcome: Outcome::Unknown, .. }));
        ensure!(stored > 0, "no append was acknowledged");
        Ok(format!(
            "{} operations on {} streams are linearizable ({stored} appends acknowledged, {unknown} unknown)",
            count(|_| true),
            self.0.len()
        ))
    }
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream-{}-{}", self.generation, self.key)
    }
}

impl Op {
    /// Returns the stream's length after this operation, or `None` if a fault prevented an answer.
    pub(crate) fn len(&self) -> Option<usize> {
        match self {
            Self::Append { outcome: Outcome::Stored { version }, .. } => Some(version + 1),
            Self::Append { outcome: Outcome::Conflict { len }, .. } | Self::Len(len) => Some(*len),
            Self::Scan(ids) => Some(ids.len()),
            Self::Append { outcome: Outcome::Refused | Outcome::Unknown, .. }
            | Self::FailedRead => None,
        }
    }
}

/// Decides the unknown outcomes from the last scan, and omits the operations with neither an effect nor an answer.
fn resolve(records: &[Record]) -> Result<Vec<Operation<StreamModel>>> {
    let Some(Record { op: Op::Scan(ids), ended: end_of_scan, .. }) = records.last() else {
        bail!("a stream was not read back");
    };
    let mut operations = Vec::new();
    for record in records {
        let (mut op, mut ended) = (record.op.clone(), record.ended);
        if let Op::Append { id, outcome: outcome @ Outcome::Unknown, .. } = &mut op
            && let Some(version) = ids.iter().position(|stored| stored == id)
        {
            (*outcome, ended) = (Outcome::Stored { version }, *end_of_scan);
        }
        if op.len().is_some() {
            operations.push(Operation {
                client_id: Some(record.node.try_into()?),
                call_time: record.sent.as_nanos().try_into()?,
                return_time: ended.as_nanos().try_into()?,
                op,
                metadata: None,
            });
        }
    }
    Ok(operations)
}

/// A stream as the list of its events' ids.
#[derive(Clone)]
struct StreamModel;

impl Model for StreamModel {
    type State = Vec<u64>;
    type Op = Op;
    type Metadata = ();

    fn init() -> Vec<u64> {
        Vec::new()
    }

    fn step(before: &Vec<u64>, op: &Op) -> (bool, Vec<u64>) {
        let (len, mut after) = (before.len(), before.clone());
        let is_legal = match op {
            Op::Append { id, expected_len, outcome } if expected_len.is_none_or(|it| it == len) => {
                after.push(*id);
                *outcome == Outcome::Stored { version: len }
            }
            Op::Append { outcome, .. } => *outcome == Outcome::Conflict { len },
            Op::Len(seen) => *seen == len,
            Op::Scan(ids) => ids == before,
            Op::FailedRead => true,
        };
        (is_legal, after)
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Conflict, Refused, Stored, Unknown};
    use super::*;

    fn append(id: u64, outcome: Outcome) -> Op {
        Op::Append { id, expected_len: None, outcome }
    }

    /// Checks operations that ran one after the other, and were followed by a scan that returned `ids`.
    fn passes(ops: &[Op], ids: &[u64]) -> bool {
        let ops = ops.iter().cloned().chain([Op::Scan(ids.to_vec())]);
        let at = Duration::from_secs;
        let record = |(op, n)| Record { node: 0, sent: at(2 * n), ended: at(2 * n + 1), op };
        let records: Vec<_> = ops.zip(0_u64..).map(record).collect();
        porcupine_rs::check_operations(&resolve(&records).unwrap())
    }

    #[test]
    fn lost_doubled_reordered_and_replaced_events_are_rejected() {
        let ops = [append(1, Stored { version: 0 }), append(2, Stored { version: 1 })];
        assert!(passes(&ops, &[1, 2]));
        for ids in [&[1][..], &[1, 2, 2], &[2, 1], &[1, 3]] {
            assert!(!passes(&ops, ids), "{ids:?}");
        }
    }

    #[test]
    fn stale_read_is_rejected() {
        assert!(!passes(&[append(1, Stored { version: 0 }), Op::Len(0)], &[1]));
    }

    #[test]
    fn unknown_append_takes_effect_at_most_once_and_after_it_was_sent() {
        assert!(passes(&[append(1, Unknown)], &[]));
        assert!(passes(&[append(1, Unknown), Op::Len(0), Op::Len(1)], &[1]));
        assert!(!passes(&[append(1, Unknown)], &[1, 1]));
        assert!(!passes(&[append(1, Unknown), Op::Len(1)], &[]));
        assert!(!passes(&[Op::Len(1), append(1, Unknown)], &[1]));
    }

    #[test]
    fn refused_append_must_store_nothing() {
        assert!(passes(&[append(1, Refused)], &[]));
        assert!(!passes(&[append(1, Refused)], &[1]));
    }

    #[test]
    fn append_conflicts_exactly_if_its_expected_version_is_wrong() {
        let expect = |len, outcome| [Op::Append { id: 1, expected_len: Some(len), outcome }];
        assert!(passes(&expect(3, Conflict { len: 0 }), &[]));
        assert!(!passes(&expect(3, Conflict { len: 1 }), &[]));
        assert!(!passes(&expect(0, Conflict { len: 0 }), &[]));
        assert!(!passes(&expect(3, Stored { version: 0 }), &[1]));
        assert!(!passes(&expect(3, Unknown), &[1]));
    }

    #[test]
    fn empty_or_unfinished_history_does_not_pass() {
        assert!(History::default().judge(Path::new("")).is_err());
        assert!(resolve(&[]).is_err());
    }
}

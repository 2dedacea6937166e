//! Checks the known file positions of a replica's entries in simulation.

use super::log::ReplicaLogState;
use super::tail::TailRun;

impl ReplicaLogState {
    /// A fetch scans forward within one segment, and must reach each entry of the newly committed `run`.
    pub(super) fn recompute(&self, run: &TailRun) {
        let (marks, segment) = (&self.marks, run.segment.header.number);
        for frame in &run.frames {
            let index = frame.header.index;
            let start = marks.iter().rfind(|it| it.index <= index);
            assert!(
                start.is_some_and(|it| it.segment == segment && it.offset <= frame.offset),
                "recomputed fetch position of entry {index} in segment {segment}: {marks:?}"
            );
        }
    }
}

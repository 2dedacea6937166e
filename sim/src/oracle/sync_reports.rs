//! Checks that a batch of the log is durable at the moment when a server reports it as synced.
//!
//! A client's check comes too late for a sync that is missing only now and then: while the acknowledgement crosses the
//! network, the sync of the next batch makes both batches durable.

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::sim::SimHost;
use sierradb_io::{Fut, Io, Probe, Site};

use crate::disks::DIR;
use crate::reader::segment_name;
use crate::violation::{CheckResult, Violation};

/// The number of bytes at the end of a batch that are compared. No frame is shorter.
const TAIL_BYTES: usize = 64;

/// The disk faults after which a successful sync can leave earlier writes volatile.
const LOSSY_FAULTS: [&str; 4] = ["eio", "lying-flush", "phantom", "misdirected"];

/// Keeps the first false report of one machine, over all its boots.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncReports(Arc<Mutex<Option<Violation>>>);

impl SyncReports {
    /// Returns an `Io` that behaves like `io`, and whose reports are compared with the disk of `host`.
    pub(crate) fn wrap_io(&self, io: Io, host: SimHost) -> Io {
        io.clone().with_probe(Arc::new(SyncChecker { io, host, reports: self.clone() }))
    }

    /// Fails if any batch was reported before it was durable.
    pub(crate) fn check(&self) -> CheckResult {
        self.first_violation().clone().map_or(Ok(()), Err)
    }

    fn first_violation(&self) -> MutexGuard<'_, Option<Violation>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct SyncChecker {
    io: Io,
    host: SimHost,
    reports: SyncReports,
}

impl SyncChecker {
    fn check(&self, fields: &[(&'static str, u64)]) -> CheckResult {
        let &[("b", bucket), ("segment", segment), _, ("end", end)] = fields else {
            return Err(Violation::new("syncs", "unknown-report", format!("{fields:?}")));
        };
        let path = format!("{DIR}/buckets/{bucket:05}/{}", segment_name(segment));
        let offset = end.saturating_sub(TAIL_BYTES as u64);
        let (mut durable, mut current) = ([0; TAIL_BYTES], [0; TAIL_BYTES]);
        self.host.read_durable(&path, offset, &mut durable);
        self.host.read_current(&path, offset, &mut current);
        // Unwritten log space is zero. Any other difference can be an erasure that has already begun.
        let is_missing = durable == [0; TAIL_BYTES] && current != durable;
        if is_missing && !self.host.fault_counts().keys().any(|it| LOSSY_FAULTS.contains(it)) {
            let detail = format!("{path} was reported as synced up to byte {end}, but it is not");
            return Err(Violation::new("syncs", "reported-early", detail));
        }
        Ok(())
    }
}

impl Probe for SyncChecker {
    fn event(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        if kind == "bucket.synced"
            && let Err(violation) = self.check(fields)
        {
            self.reports.first_violation().get_or_insert(violation);
        }
        self.io.event(kind, fields);
    }

    fn mark(&self, site: Site) {
        self.io.mark(site);
    }

    fn chaos(&self, site: Site) -> Fut<'_, ()> {
        Box::pin(self.io.chaos(site))
    }

    fn knob(&self, site: Site, usual: u64, min: u64) -> u64 {
        self.io.knob(site, usual, min)
    }

    fn mutant(&self, name: &'static str) -> bool {
        crate::mutants::is_enabled(&self.io, name)
    }

    fn recomputes(&self) -> bool {
        let mut recomputes = false;
        self.io.recompute(|_| recomputes = true);
        recomputes
    }

    fn log(&self, site: Site, number: u16) -> Option<Box<dyn Any>> {
        let mut log = None;
        self.io.recompute(|probe| log = probe.log(site, number));
        log
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::OpenOptions;

    use super::*;

    #[test]
    fn a_later_sync_does_not_hide_an_early_report() {
        sierradb_io::sim::run(1, |host| async move {
            let (reports, path) =
                (SyncReports::default(), format!("{DIR}/buckets/00002/{}", segment_name(1)));
            host.put_file(&path, &[]);
            let io = reports.wrap_io(host.boot(), host.clone());
            let file = io.disk().open(path.as_ref(), OpenOptions::WRITE).await.unwrap();
            let report = |end| {
                io.event("bucket.synced", &[("b", 2), ("segment", 1), ("index", 1), ("end", end)]);
            };
            file.write_all_at(vec![vec![7; 128].into()], 0).await.unwrap();
            file.sync_data().await.unwrap();
            report(128);
            assert_eq!(reports.check(), Ok(()));

            file.write_all_at(vec![vec![7; 64].into()], 128).await.unwrap();
            report(192);
            file.sync_data().await.unwrap();
            assert_eq!(reports.check().unwrap_err().signature, "syncs/reported-early");
        });
    }
}

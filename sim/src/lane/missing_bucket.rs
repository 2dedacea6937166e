//! Simulates an incomplete copy of a data directory, which lacks the files of one bucket.

use std::path::PathBuf;

use sierradb::internal::Engine;
use sierradb_io::Prng;

use super::disk::DiskRun;
use crate::oracle::recovery;
use crate::violation::CheckResult;

/// Only one in this many simulations tests startup with missing bucket files, because the extra startup takes time.
const ONE_IN: u64 = 4;

impl DiskRun<'_> {
    /// Removes the files of a non-empty bucket from the closed directory, and checks that the store refuses to open.
    pub(super) async fn test_missing_bucket(&self) -> CheckResult {
        let host = &self.world.host;
        let mut rng = Prng::new(self.spec.seed ^ 0x6c65_6674_5f6f_7574);
        let buckets: Vec<PathBuf> = {
            let disk_log = self.world.disk_log.borrow();
            let mut held: Vec<u16> = disk_log.frames().iter().map(|frame| frame.bucket).collect();
            held.sort_unstable();
            held.dedup();
            held.into_iter().filter_map(|it| disk_log.bucket_dir(it).map(PathBuf::from)).collect()
        };
        let is_due = rng.chance(1, ONE_IN);
        let Some(dir) = rng.pick(&buckets).filter(|_| is_due) else { return Ok(()) };
        host.kill();
        for (path, _) in host.files().into_iter().filter(|(path, _)| path.starts_with(dir)) {
            host.remove_file(path);
        }
        let opened = Engine::open_with(host.boot(), &self.dir, self.options.clone()).await;
        recovery::check_open_refused(opened.is_ok(), dir)
    }
}

//! Simulates an incomplete copy of a data directory, which lacks the files of one bucket.

use std::path::PathBuf;

use sierradb::Database;
use sierradb_io::Prng;

use super::disk::Run;
use crate::oracle::recovery;
use crate::violation::Checked;

/// Only one in this many simulations tests startup with missing bucket files, because the extra startup takes time.
const ONE_IN: u64 = 4;

impl Run<'_> {
    /// Removes the files of a non-empty bucket from the closed directory, and checks that the store refuses to open.
    pub(super) async fn left_out(&self) -> Checked {
        let host = &self.world.host;
        let mut draw = Prng::new(self.spec.seed ^ 0x6c65_6674_5f6f_7574);
        let buckets: Vec<PathBuf> = {
            let ghost = self.world.ghost.borrow();
            let mut held: Vec<u16> = ghost.frames().iter().map(|frame| frame.bucket).collect();
            held.sort_unstable();
            held.dedup();
            held.into_iter().filter_map(|it| ghost.bucket_dir(it).map(PathBuf::from)).collect()
        };
        let is_due = draw.chance(1, ONE_IN);
        let Some(dir) = draw.pick(&buckets).filter(|_| is_due) else { return Ok(()) };
        host.kill();
        for (path, _) in host.files().into_iter().filter(|(path, _)| path.starts_with(dir)) {
            host.remove_file(path);
        }
        let opened = Database::open_with(host.boot(), &self.dir, self.options.clone()).await;
        recovery::incomplete(opened.is_ok(), dir)
    }
}

//! Starts the tasks of a recovered bucket.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use sierradb_io::{DirLock, Io, Shutdown, Task, TaskName, site};

use crate::append::admission::{Admission, AdmissionLimits};
use crate::append::planner::ids::IdCheck;
use crate::append::planner::{PlanStart, Planner};
use crate::append::salts::SaltGenerator;
use crate::base::feed::Feed;
use crate::base::limits::{KEPT_HEADS, LOG_THREAD_NICE, MANY_BUCKETS_PER_WORKER};
use crate::base::note;
use crate::bucket::append_times::AppendTimes;
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::state::Bucket;
use crate::bucket::writer::{ActiveWriters, Writer};
use crate::directory::data_dir::holding_lock;
use crate::directory::manifest::Manifest;
use crate::directory::reserve::Reserve;
use crate::maintain::MaintenanceSignals;
use crate::recovery::open::{RecoveredBucket, RecoveredReplica};
use crate::replica::{ReplicaLog, ReplicaWriter};

/// The shared settings and resources for starting the buckets of a store.
pub(super) struct BucketLauncher {
    pub(super) io: Io,
    pub(super) settings: Manifest,
    pub(super) limits: AdmissionLimits,
    pub(super) feed: Arc<Feed>,
    pub(super) buckets: Arc<OpenBuckets>,
    /// The number of buckets that the store had at startup.
    pub(super) initial_count: usize,
    pub(super) maintenance: MaintenanceSignals,
    pub(super) reserve: Arc<Reserve>,
    pub(super) active: ActiveWriters,
    pub(super) stop: Shutdown,
}

#[derive(Debug)]
pub(super) struct BucketTasks {
    pub(super) helper: Arc<Task>,
    /// The task that writes the bucket's log. `None` outside a cluster.
    pub(super) writer: Option<Arc<Task>>,
    /// In a cluster, the replica's log until the bucket is closed.
    pub(super) log: Option<ReplicaLog>,
    /// A clone of [`OpenBucket::released`], which is cancelled once no task uses the bucket's files.
    pub(super) released: Shutdown,
}

impl BucketLauncher {
    /// Starts a bucket's tasks and registers the bucket as open. On a single node, returns the log writer for the
    /// caller to start, because the writers of several buckets may share a thread.
    pub(super) fn start(
        &self,
        recovered: RecoveredBucket,
        lock: &Arc<DirLock>,
    ) -> (BucketTasks, Option<Writer>) {
        let RecoveredBucket { segment_set, removals, start, health, log, replica } = recovered;
        let (io, id) = (&self.io, segment_set.bucket_id());
        let last_append_time_ns = start.last_append_time_ns;
        let admission = Admission::new(id, self.limits, self.planner(id, start), health);

        let (feed, wake) = (self.feed.clone(), self.maintenance.of(id));
        let reserve = Arc::clone(&self.reserve);
        let mut bucket =
            Bucket::new(io.clone(), segment_set, removals, feed, admission, wake, reserve);
        bucket.times = AppendTimes::new(self.settings.partition_count, last_append_time_ns);
        let bucket = Arc::new(bucket);
        let open = Arc::new(OpenBucket {
            bucket: bucket.clone(),
            dir: log.dir.clone(),
            space: log.space.clone(),
            stop: self.stop.child_token(),
            has_adopted_runs: AtomicBool::new(false),
            released: Shutdown::new(),
        });
        let name = |role| TaskName { role, key: u64::from(id) };
        let serve =
            bucket.clone().serve_waiting_appends(self.settings.partition_count, open.stop.clone());
        let helper = Arc::new(io.spawner().spawn(name("bucket"), Box::pin(serve)));
        let running =
            BucketTasks { helper, writer: None, log: None, released: open.released.clone() };
        let Some(RecoveredReplica { tail, marks, start, members, segment }) = replica else {
            self.buckets.insert(open);
            return (running, Some(Writer::new(bucket, log, self.active.clone())));
        };
        let files = Arc::clone(&open);
        let end = log.active;
        let replica = ReplicaLog::new(files, tail, end, marks, start, members, last_append_time_ns);
        replica.follow();
        self.buckets.insert(open);
        bucket.maintain_wake.notify_one();
        let (writer, own_io) = (ReplicaWriter::new(&replica, log, segment), io.clone());
        let has_many_logs = self.initial_count.max(self.buckets.iter().count())
            > MANY_BUCKETS_PER_WORKER * io.spawner().worker_count();
        let writer = async move {
            if has_many_logs {
                own_io.spawner().lower_priority(LOG_THREAD_NICE);
            }
            writer.run().await;
        };
        let writer = Arc::new(io.spawner().dedicated(name("log"), holding_lock(lock, writer)));
        (BucketTasks { writer: Some(writer), log: Some(replica), ..running }, None)
    }

    fn planner(&self, id: u16, start: PlanStart) -> Planner {
        let (io, settings) = (&self.io, &self.settings);
        let mut planner = Planner::new(id, settings.bucket_count, settings.hash_seed, start);
        planner.share_clock(&self.feed.clock);
        if io.knob(site!("planner.salts"), 1, 0) > 0 {
            planner.salts = Some(SaltGenerator::new(io.clone(), Arc::clone(&self.feed)));
        }
        let partition_count = settings.partition_count;
        let hidden = note::count_with_hidden(partition_count, settings.bucket_count)
            .and_then(|_| note::partition_of(id, partition_count));
        planner.ids = Some(IdCheck { feed: Arc::clone(&self.feed), partition_count, hidden });
        let kept_heads = u64::try_from(KEPT_HEADS).unwrap_or(u64::MAX);
        planner.set_head_limit(io.knob(site!("planner.kept_heads"), kept_heads, 1));

        planner
    }
}

impl std::fmt::Debug for BucketLauncher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketLauncher").finish_non_exhaustive()
    }
}

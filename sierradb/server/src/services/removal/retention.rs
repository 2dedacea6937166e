//! Applies the retention rules on the leader of a bucket, and implements dry runs.
//!
//! A *pass* applies one rule to all partitions of the bucket. Passes run round-robin in time slices, so a rule with a
//! large backlog does not delay the other rules.
//!
//! A slice lasts 250 ms. The rules and the list of groups are read again before each trim.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use sierradb_protocol::command::RetentionRule;
use sierradb_protocol::reply::RetentionEstimate;
use sierradb_protocol::{PartitionId, Refusal};

use super::expiry::{DryRun, ExpiryScan};
use super::leader::{Leader, audit_metadata};
use super::message::{Outcome, Step, StepError, unexpected_reply};
use super::report::WarningTopic;
use super::route::run_step;
use super::rules::{self, Rule};
use super::throttle::{Throttle, is_disk_low};
use super::{RemovalService, clock};
use crate::base::limits::{
    REMOVAL_STEP_TIME, RETENTION_HELD_LAG, RETENTION_HOLDERS_MAX, RETENTION_LOOKUP_TIMEOUT,
    RETENTION_PAUSE_MAX, RETENTION_PAUSE_MAX_PER_EVENT, RETENTION_PAUSE_MIN, RETENTION_STEP_GROWTH,
    RETENTION_TIME_SLICE,
};
use crate::services::groups::RetentionHolds;

/// A bucket's unfinished retention passes, scheduled round-robin.
pub(super) struct PassQueue<'a> {
    leader: Leader<'a>,
    waiting: VecDeque<RetentionPass<'a>>,
}

/// Whether a retention pass finished within its time slice.
pub(super) enum PassStatus {
    Finished,
    Unfinished,
}

impl<'a> PassQueue<'a> {
    pub(super) fn new(leader: Leader<'a>) -> Self {
        Self { leader, waiting: VecDeque::new() }
    }

    /// Starts a pass for each rule in `rules` that has no unfinished pass, and drops the state of rules that are not
    /// listed.
    pub(super) async fn enqueue_rules(&mut self, mut rules: Vec<Rule>) -> Result<(), StepError> {
        let leader = self.leader;
        rules.retain(Rule::has_limit);
        self.waiting.retain(|pass| rules.contains(&pass.rule));
        let began_ns = leader.service.io.clock().wall_ns();
        leader.progress().retain(|rule, _| rules.contains(rule));
        for rule in &rules {
            leader.progress().entry(rule.clone()).or_default().due_ns.get_or_insert(began_ns);
        }
        leader.lock_commits().await?.cursors().retain(&rules);
        rules.retain(|rule| self.waiting.iter().all(|pass| *pass.rule != *rule));
        let has_age = rules.iter().any(|it| it.age_ms.is_some());
        let now_ns = if has_age { clock::quorum_time_ns(leader).await? } else { 0 };
        self.waiting
            .extend(rules.into_iter().map(|it| RetentionPass::new(leader, it, now_ns, began_ns)));
        Ok(())
    }

    /// Runs the next waiting pass for one time slice. Returns `None` if no pass is waiting. A failed pass is dropped
    /// without affecting the other passes.
    pub(super) async fn run_next(&mut self) -> Option<Result<PassStatus, StepError>> {
        let mut pass = self.waiting.pop_front()?;
        // Use the shortest pauses that any waiting rule needs, because pausing this rule delays the other rules too.
        let pace = self.waiting.iter().map(|it| it.pace).fold(pass.pace, Throttle::min);
        let ending = pass.run_time_slice(pace).await;
        if matches!(ending, Ok(PassStatus::Unfinished)) {
            self.waiting.push_back(pass);
        }
        Some(ending)
    }
}

/// The state of applying one retention rule once to all partitions of a bucket.
struct RetentionPass<'a> {
    leader: Leader<'a>,
    rule: Arc<Rule>,
    /// One scan per partition. The scan that is furthest behind runs next, which keeps all scans at about the same
    /// place in the bucket's shared log, so that each disk block is read only once.
    scans: VecDeque<ExpiryScan<'a>>,
    /// The error of a failed partition scan. The scans of the other partitions continue.
    failure: Option<StepError>,
    /// The wall-clock time at which the pass began.
    began_ns: u64,
    /// The time at which the most recently trimmed events expired.
    reached_ns: u64,
    /// The expiry time of the oldest event that is kept only because a consumer group needs it.
    held_ns: Option<u64>,
    held_by: BTreeSet<String>,
    pace: Throttle,
    /// The duration of the next pause, which grows with the work done since the last pause.
    pause: Duration,
    /// The number of events that had been appended to the bucket when this pass was last suspended.
    appended: u64,
    /// The total number of sequences by which the rule's cursors have advanced since this pass was last suspended.
    passed: u64,
}

fn total_appended(leader: Leader<'_>) -> u64 {
    let watch = leader.database().watch_all();
    leader.service.database.partitions_of(leader.bucket_id).map(|it| watch.watermark(it)).sum()
}

impl<'a> RetentionPass<'a> {
    fn new(leader: Leader<'a>, rule: Rule, now_ns: u64, began_ns: u64) -> Self {
        let pace = leader.progress().get(&rule).map(|it| it.pace).unwrap_or_default();
        let (rule, partitions) =
            (Arc::new(rule), leader.service.database.partitions_of(leader.bucket_id));
        let scan = |it| ExpiryScan::new(leader, Arc::clone(&rule), it, now_ns);
        Self {
            leader,
            scans: partitions.into_iter().map(scan).collect(),
            rule,
            failure: None,
            began_ns,
            reached_ns: began_ns,
            held_ns: None,
            held_by: BTreeSet::new(),
            pace,
            pause: Duration::ZERO,
            appended: total_appended(leader),
            passed: 0,
        }
    }

    async fn run_time_slice(&mut self, pace: Throttle) -> Result<PassStatus, StepError> {
        let (leader, clock) = (self.leader, self.leader.service.io.clock());
        // Reload the consumer groups' positions for each time slice. They can use too much memory for every waiting
        // pass to keep a copy.
        let (groups, prefix) = (&leader.service.groups, &self.rule.prefix);
        let holds = Box::pin(RetentionHolds::load(groups, leader.bucket_id, prefix)).await?;
        let pace = if is_disk_low(leader.service) { Throttle::FULL_SPEED } else { pace };
        let deadline = clock.now() + RETENTION_TIME_SLICE;
        while let Some(mut scan) = self.scans.pop_front() {
            let before = scan.read_events;
            let sliced = Box::pin(self.trim_next_batch(&mut scan, &holds, pace)).await;
            let events = u32::try_from(scan.read_events - before).unwrap_or(u32::MAX);
            match sliced {
                Ok(()) if scan.is_done() => {}
                Ok(()) => {
                    let place = self.scans.partition_point(|it| it.reached_ns <= scan.reached_ns);
                    self.scans.insert(place, scan);
                }
                Err(StepError::Retry) => return Err(StepError::Retry),
                Err(fault) => self.failure = Some(fault),
            }
            self.pause_or_yield(RETENTION_PAUSE_MAX.max(RETENTION_PAUSE_MAX_PER_EVENT * events))
                .await;
            if clock.now() >= deadline && !self.scans.is_empty() {
                self.suspend();
                return Ok(PassStatus::Unfinished);
            }
        }
        self.finish()
    }

    /// Ends a time slice: adjusts the pause ratio to the current append rate, and updates the rule's reported lag.
    fn suspend(&mut self) {
        let before = std::mem::replace(&mut self.appended, total_appended(self.leader));
        let passed = std::mem::take(&mut self.passed) / self.rule.position_count();
        self.pace = self.pace.adjust(passed, self.appended.saturating_sub(before));
        if let Some(progress) = self.leader.progress().get_mut(&*self.rule) {
            let due_ns = self.began_ns.min(self.reached_ns).min(self.held_ns.unwrap_or(u64::MAX));
            (progress.due_ns, progress.pace) = (Some(due_ns), self.pace);
        }
    }

    /// Publishes the rule's progress at the end of a pass, and warns about consumer groups that prevent trimming.
    fn finish(&mut self) -> Result<PassStatus, StepError> {
        let (service, prefix) = (self.leader.service, &self.rule.prefix);
        let held_by: Vec<_> = self.held_by.iter().take(RETENTION_HOLDERS_MAX).cloned().collect();
        let lag_ns = self.held_ns.map_or(0, |it| service.io.clock().wall_ns().saturating_sub(it));
        let lag = Duration::from_nanos(lag_ns);
        for group in held_by.iter().filter(|_| lag >= RETENTION_HELD_LAG) {
            let topic = WarningTopic::Held { prefix: prefix.clone(), group: group.clone() };
            if service.warnings.should_log(service, topic) {
                tracing::warn!(
                    target: "sierradb_server::removal::retention",
                    prefix,
                    group,
                    lag_seconds = lag.as_secs(),
                    "a consumer group holds a retention rule back, so expired events stay on disk; start its workers, retry its parked streams, or delete it"
                );
            }
        }
        if let Some(progress) = self.leader.progress().get_mut(&*self.rule) {
            let failed_ns = progress.due_ns.filter(|_| self.failure.is_some());
            progress.due_ns = failed_ns.into_iter().chain(self.held_ns).min();
            (progress.held_by, progress.pace) = (held_by, self.pace.slow_down());
        }
        self.failure.take().map_or(Ok(PassStatus::Finished), Err)
    }

    async fn trim_next_batch(
        &mut self,
        scan: &mut ExpiryScan<'_>,
        holds: &RetentionHolds,
        pace: Throttle,
    ) -> Result<(), StepError> {
        let (leader, service, partition) = (self.leader, self.leader.service, scan.partition);
        if !leader.is_current() {
            return Err(StepError::Retry);
        }
        let growth = if pace == Throttle::FULL_SPEED { RETENTION_STEP_GROWTH } else { 1 };
        scan.capacity = leader.database().note_capacity().min(leader.max_step_events() * growth);
        let mut turn = leader.lock_commits().await?;
        let (began, before) =
            (service.io.clock().now(), *turn.cursors().get_or_insert(partition, &self.rule));
        let mut cursor = before;
        let slice = scan.next_batch(&mut cursor, holds.first_needed(partition)).await?;
        self.pause += pace.pause_duration(service.io.clock().now().since(began));
        self.passed += cursor.distance_from(&before);
        if let Some((sequence, due_ns)) = slice.held {
            self.held_by.extend(holds.groups_needing(partition, sequence));
            self.held_ns = Some(due_ns.min(self.held_ns.unwrap_or(u64::MAX)));
        }
        if !slice.expired.is_empty() {
            let is_valid = Box::pin(self.is_safe_to_trim(holds));
            let is_valid = service.io.timeout(RETENTION_LOOKUP_TIMEOUT, is_valid).await;
            is_valid.transpose()?.filter(|it| *it).ok_or(StepError::Retry)?;
            self.reached_ns = slice.due_ns.unwrap_or(self.began_ns);
        }
        // Updating the cursor before the trim is safe, because after a failed trim the next holder of the lock discards
        // all cursors.
        *turn.cursors().get_or_insert(partition, &self.rule) = cursor;
        turn.trim(partition, &slice.expired, &audit_metadata("", &self.rule.prefix)).await
    }

    /// Returns whether it is still safe to trim: the rule is unchanged, and no group created since `holds` was loaded
    /// can need the events.
    async fn is_safe_to_trim(&self, holds: &RetentionHolds) -> Result<bool, Refusal> {
        let service = self.leader.service;
        Ok(rules::read(service).await?.rules.contains(&self.rule)
            && holds.covers_all_groups(&service.groups, &self.rule.prefix).await?)
    }

    async fn pause_or_yield(&mut self, longest: Duration) {
        if self.pause < RETENTION_PAUSE_MIN {
            return tokio::task::yield_now().await;
        }
        let service = self.leader.service;
        let _turn = service.pause.lock().await;
        service.io.sleep(std::mem::take(&mut self.pause).min(longest)).await;
    }
}

/// Runs `ERETAIN SET … DRYRUN`.
pub(crate) async fn dry_run(
    service: &RemovalService,
    rule: &RetentionRule,
) -> Result<RetentionEstimate, Refusal> {
    let buckets = (0..service.database.bucket_count()).map(|it| dry_run_bucket(service, it, rule));
    let mut sum = RetentionEstimate::default();
    for run in try_join_all(buckets).await?.into_iter().flatten() {
        (sum.events, sum.bytes) = (sum.events + run.events, sum.bytes + run.bytes);
    }
    Ok(sum)
}

async fn dry_run_bucket(
    service: &RemovalService,
    bucket_id: u16,
    rule: &RetentionRule,
) -> Result<Vec<DryRun>, Refusal> {
    let mut open: VecDeque<_> =
        service.database.partitions_of(bucket_id).map(|it| (it.get(), None)).collect();
    let mut done = Vec::new();
    while let Some((partition, run)) = open.pop_front() {
        match run_step(service, bucket_id, Step::DryRun { partition, rule: rule.into(), run })
            .await?
        {
            Outcome::DryRun(run) if run.is_done() => done.push(run),
            Outcome::DryRun(run) => open.push_back((partition, Some(run))),
            _ => return Err(unexpected_reply()),
        }
    }
    Ok(done)
}

pub(super) async fn dry_run_step(
    leader: Leader<'_>,
    partition: PartitionId,
    rule: &Rule,
    run: Option<DryRun>,
) -> Result<Outcome, StepError> {
    let now_ns = match (run, rule.age_ms) {
        (Some(run), _) => run.now_ns,
        (None, Some(_)) => clock::quorum_time_ns(leader).await?,
        (None, None) => 0,
    };
    let mut scan = ExpiryScan::new(leader, Arc::new(rule.clone()), partition, now_ns);
    let mut run = run.unwrap_or_else(|| scan.begin_dry_run());
    // Each step costs round trips to the leader and to its quorum, so it examines as many pages as its time allows.
    let clock = leader.service.io.clock();
    let deadline = clock.now() + REMOVAL_STEP_TIME;
    loop {
        run = scan.dry_run(run).await?;
        if run.is_done() || clock.now() >= deadline {
            return Ok(Outcome::DryRun(run));
        }
        tokio::task::yield_now().await;
    }
}

//! Applies the retention rules on the leader of a bucket, at a limited pace, and runs dry runs.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::future::try_join_all;
use sierradb::Feature;
use sierradb_protocol::command::RetentionRule;
use sierradb_protocol::reply::RetentionEstimate;
use sierradb_protocol::{PartitionId, Refusal};

use super::clock;
use super::expiry::{DryRun, Scan};
use super::lead::{Leader, audit};
use super::message::{Fault, Outcome, Step, unexpected};
use super::route::{check_support, on_leader, partitions_of};
use super::rules::{self, Rule};
use crate::groups::Holds;
use crate::limits::{
    RETENTION_HOLDERS_MAX, RETENTION_LOOKUP_TIMEOUT, RETENTION_PAUSE_FACTOR, RETENTION_PAUSE_MAX,
    RETENTION_PAUSE_MAX_PER_EVENT, RETENTION_PAUSE_MIN,
};
use crate::shared::Shared;

/// Applies all rules once. A rule or a partition that fails does not stop the others.
pub(super) async fn apply(leader: Leader<'_>, mut rules: Vec<Rule>) -> Result<(), Fault> {
    rules.retain(Rule::has_limit);
    leader.held().retain(|(it, _)| rules.contains(it));
    leader.turn().await?.cursors().retain(&rules);
    let has_age = rules.iter().any(|it| it.age_ms.is_some());
    let now_ns = if has_age { clock::now_ns(leader).await? } else { 0 };
    let mut result = Ok(());
    for rule in &rules {
        let holds = Box::pin(Holds::load(leader.shared, leader.bucket_id, &rule.prefix)).await?;
        let pass = Pass { leader, rule, holds, held_by: BTreeSet::new(), pause: Duration::ZERO };
        let applied = Box::pin(pass.run(now_ns)).await;
        result = result.and(applied);
    }
    result
}

/// One pass of one rule over a bucket.
struct Pass<'a> {
    leader: Leader<'a>,
    rule: &'a Rule,
    holds: Holds,
    held_by: BTreeSet<String>,
    /// The pause that is due for the work since the last one.
    pause: Duration,
}

impl Pass<'_> {
    async fn run(mut self, now_ns: u64) -> Result<(), Fault> {
        let Self { leader, rule, .. } = self;
        let partitions = partitions_of(leader.shared, leader.bucket_id).into_iter();
        // The partitions share the blocks of one log. The one that is furthest behind goes next, so each block is read once.
        let mut scans: VecDeque<_> =
            partitions.map(|it| Scan::new(leader, rule, it, now_ns)).collect();
        let mut result = Ok(());
        while let Some(mut scan) = scans.pop_front() {
            let before = scan.read_events;
            let sliced = self.slice(&mut scan).await;
            let events = u32::try_from(scan.read_events - before).unwrap_or(u32::MAX);
            match sliced {
                Ok(()) if scan.is_done() => {}
                Ok(()) => {
                    scans.insert(scans.partition_point(|it| it.reached_ns <= scan.reached_ns), scan)
                }
                Err(Fault::Retry) => return Err(Fault::Retry),
                Err(fault) => result = Err(fault),
            }
            self.rest(RETENTION_PAUSE_MAX.max(RETENTION_PAUSE_MAX_PER_EVENT * events)).await;
        }
        let mut held = leader.held();
        held.retain(|(it, _)| it != rule);
        if !self.held_by.is_empty() {
            held.push((
                rule.clone(),
                self.held_by.into_iter().take(RETENTION_HOLDERS_MAX).collect(),
            ));
        }
        result
    }

    async fn slice(&mut self, scan: &mut Scan<'_>) -> Result<(), Fault> {
        let (shared, partition) = (self.leader.shared, scan.partition);
        if !self.leader.is_current() {
            return Err(Fault::Retry);
        }
        let mut turn = self.leader.turn().await?;
        let (began, mut cursor) =
            (shared.io.clock().now(), *turn.cursors().of(partition, self.rule));
        let slice = scan.next(&mut cursor, self.holds.floor(partition)).await?;
        self.pause += shared.io.clock().now().since(began) * RETENTION_PAUSE_FACTOR;
        if let Some(sequence) = slice.held {
            self.held_by.extend(self.holds.groups_needing(partition, sequence));
        }
        if !slice.expired.is_empty() {
            let is_valid =
                shared.io.timeout(RETENTION_LOOKUP_TIMEOUT, Box::pin(self.is_valid())).await;
            is_valid.transpose()?.filter(|it| *it).ok_or(Fault::Retry)?;
        }
        // If the trim fails, the next turn discards all cursors.
        *turn.cursors().of(partition, self.rule) = cursor;
        turn.trim(partition, &slice.expired, &audit("", &self.rule.prefix)).await
    }

    /// Whether the rule is unchanged, and no new group can need its events.
    async fn is_valid(&self) -> Result<bool, Refusal> {
        let shared = self.leader.shared;
        Ok(rules::read(shared).await?.rules.contains(self.rule)
            && self.holds.is_complete(shared, &self.rule.prefix).await?)
    }

    async fn rest(&mut self, longest: Duration) {
        if self.pause < RETENTION_PAUSE_MIN {
            return tokio::task::yield_now().await;
        }
        let shared = self.leader.shared;
        let _turn = shared.removals.pause.lock().await;
        shared.io.sleep(std::mem::take(&mut self.pause).min(longest)).await;
    }
}

/// Runs `ERETAIN SET … DRYRUN`.
pub(crate) async fn dry_run(
    shared: &Shared,
    rule: &RetentionRule,
) -> Result<RetentionEstimate, Refusal> {
    check_support(shared, Feature::Trim)?;
    let buckets = (0..shared.database.bucket_count()).map(|it| dry_run_bucket(shared, it, rule));
    let mut sum = RetentionEstimate::default();
    for run in try_join_all(buckets).await?.into_iter().flatten() {
        (sum.events, sum.bytes) = (sum.events + run.events, sum.bytes + run.bytes);
    }
    Ok(sum)
}

async fn dry_run_bucket(
    shared: &Shared,
    bucket_id: u16,
    rule: &RetentionRule,
) -> Result<Vec<DryRun>, Refusal> {
    let mut open: VecDeque<_> =
        partitions_of(shared, bucket_id).into_iter().map(|it| (it.get(), None)).collect();
    let mut done = Vec::new();
    while let Some((partition, run)) = open.pop_front() {
        match on_leader(shared, bucket_id, Step::DryRun { partition, rule: rule.into(), run })
            .await?
        {
            Outcome::DryRun(run) if run.is_done() => done.push(run),
            Outcome::DryRun(run) => open.push_back((partition, Some(run))),
            _ => return Err(unexpected()),
        }
    }
    Ok(done)
}

/// Runs [`Step::DryRun`].
pub(super) async fn dry_run_step(
    leader: Leader<'_>,
    partition: PartitionId,
    rule: &Rule,
    run: Option<DryRun>,
) -> Result<Outcome, Fault> {
    let now_ns = match (run, rule.age_ms) {
        (Some(run), _) => run.now_ns,
        (None, Some(_)) => clock::now_ns(leader).await?,
        (None, None) => 0,
    };
    let mut scan = Scan::new(leader, rule, partition, now_ns);
    let run = run.unwrap_or_else(|| scan.begin_dry_run());
    scan.dry_run(run).await.map(Outcome::DryRun)
}

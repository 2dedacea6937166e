//! Checks that, after the faults, retention rules trim events, trims become final, segments are compacted, and every
//! node completes its erasures.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_protocol::Value;
use sierradb_protocol::command::RetentionRule;

use super::client::Client;
use super::{DAY_MS, Step, rules};
use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::nemesis::act::Act;
use crate::oracle::quorum::DurableFiles;
use crate::oracle::removals::EventState;
use crate::oracle::retention::content_bytes;
use crate::reader::{LogReader, compacted};
use crate::roles::reply::field;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// How long a healthy cluster may take to finish the background work of one `Goal`.
const TIMEOUT_MS: u64 = 30_000;

const POLL_MS: u64 = 500;

#[derive(Debug, Clone, Copy)]
enum Goal {
    Retained,
    NoRules,
    Final,
    Compacted,
    Purged,
}

impl Client<'_> {
    pub(super) async fn finish(&mut self, steps: impl Iterator<Item = &Step>) -> CheckResult {
        let rng = &mut Prng::new(self.env.spec().seed);
        // Run the first step while replicas may still be moving. Wait for compaction before the remaining steps.
        for (nth, step) in steps.enumerate() {
            self.run_step(step).await?;
            if nth == 0 && self.env.spec().grace_ms() < DAY_MS {
                for goal in [Goal::Retained, Goal::Final, Goal::Compacted] {
                    self.wait_for_goal(goal, rng).await?;
                }
            }
        }
        self.wait_for_goal(Goal::NoRules, rng).await?;
        self.wait_for_goal(Goal::Purged, rng).await?;
        if self.env.spec().grace_ms() < DAY_MS {
            self.wait_for_goal(Goal::Final, rng).await?;
        }
        for stream in &self.state.streams {
            self.connect(rng).await;
            self.read_from_start(stream).await?;
        }
        Ok(())
    }

    async fn wait_for_goal(&mut self, goal: Goal, rng: &mut Prng) -> CheckResult {
        let mut deadline = None;
        self.env.set_activity(format_args!("{goal:?}"));
        self.env.wait_until_stable().await;
        loop {
            self.connect(rng).await;
            let (is_reached, checker, code) = match goal {
                Goal::Retained => (self.is_retention_done().await?, "retention", "stuck"),
                Goal::NoRules => (self.delete_rules().await?, "retention", "not-deleted"),
                Goal::Final => {
                    let undoable = self.events_where(|it| it.is_trimmed() && !it.is_final);
                    (undoable.is_empty(), "trimmed", "never-final")
                }
                Goal::Compacted => (self.is_compacted(), "trimmed", "not-compacted"),
                Goal::Purged => (self.complete_erasures(rng).await?, "erased", "pending"),
            };
            if is_reached {
                return Ok(());
            }
            sleep_ms(POLL_MS).await;
            self.env.wait_until_stable().await;
            // Give up if the cluster is still unhealthy, because bit rot may have left a bucket without a majority.
            let Some(since_ms) = self.env.healthy_since_ms() else { return Ok(()) };
            deadline.take_if(|(since, _)| *since != since_ms);
            let (_, deadline_ms) = *deadline.get_or_insert((since_ms, now_ms() + TIMEOUT_MS));
            require(now_ms() < deadline_ms, checker, code, || {
                format!("the last obstacle was {:?}", self.last_error)
            })?;
        }
    }

    fn events_where(&self, holds: impl Fn(EventState) -> bool) -> Vec<SeenEvent> {
        let disk_log = self.world.disk_log.borrow();
        let events = self.state.streams.iter().flat_map(|it| it.stored_events(self.world));
        events.filter(|it| holds(disk_log.removals.state(it.position(), u64::MAX))).collect()
    }

    async fn is_retention_done(&mut self) -> CheckResult<bool> {
        let Some(listed) = self.list_rules().await? else { return Ok(false) };
        let late =
            listed.iter().find(|it| it.held_by.is_empty() && self.is_rule_exceeded(&it.rule));
        self.last_error = format!("{late:?}");
        Ok(late.is_none())
    }

    fn is_rule_exceeded(&self, rule: &RetentionRule) -> bool {
        let mut acts = self.env.spec().nemesis.iter();
        let are_clocks_right =
            !acts.any(|it| matches!(it.act, Act::ClockJump { .. } | Act::ClockFreeze { .. }));
        let (disk_log, mut visible) =
            (self.world.disk_log.borrow(), self.events_where(|it| !it.is_trimmed()));
        visible.retain(|it| it.stream.starts_with(rule.prefix.as_bytes()));
        self.streams_of(rule).iter().any(|stream| {
            let count = visible.iter().filter(|it| it.stream == stream.id).count() as u64;
            let has_content = |it: &&SeenEvent| {
                it.partition == stream.partition
                    && !disk_log.removals.window().may_be_erased(it.position())
            };
            let bytes: u64 = visible.iter().filter(has_content).map(content_bytes).sum();
            rule.count.is_some_and(|most| count > most)
                || rule.bytes.is_some_and(|most| bytes > most)
                || rule.age_ms.is_some_and(|ms| ms < TIMEOUT_MS && are_clocks_right && count > 0)
        })
    }

    /// Deletes all retention rules, because the final audit needs stable data. Returns whether all are gone.
    async fn delete_rules(&mut self) -> CheckResult<bool> {
        for rule in rules::all_rules() {
            let may_exist = self.state.rules.borrow().exists(&rule) != Some(false);
            if may_exist && !self.delete_rule(&rule, false).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether every replica has compacted all sealed segments that are due. A segment is due once irreversibly
    /// trimmed events take up at least a third of its size.
    fn is_compacted(&mut self) -> bool {
        let (fleet, least) = (self.env.fleet(), self.env.spec().settings.segment_size_bytes / 3);
        let expired = self.events_where(|it| it.is_final);
        let sizes: BTreeMap<_, _> = expired.iter().map(|it| (it.id, content_bytes(it))).collect();
        let is_due = sizes.values().sum::<u64>() >= least;
        let Some(stream) = self.state.streams.first().filter(|_| is_due) else { return true };
        let bucket = stream.partition % self.world.buckets;
        for machine in self.env.members().into_iter().map(|it| fleet.machine(it)) {
            let (image, mut reader) =
                (DurableFiles::new(&machine.host, DIR, bucket), LogReader::new(bucket));
            let mut trimmed = BTreeMap::<u64, u64>::new();
            while let Ok(frame) = reader.next_frame(&image) {
                *trimmed.entry(frame.segment).or_default() +=
                    frame.events.iter().filter_map(|it| sizes.get(&it.id)).sum::<u64>();
            }
            trimmed.pop_last();
            trimmed.retain(|segment, bytes| {
                *bytes >= least && compacted::read(&image, *segment).is_none()
            });
            if !trimmed.is_empty() {
                let name = &machine.name;
                self.last_error =
                    format!("{name} has the trimmed bytes {trimmed:?} in bucket {bucket}");
                return false;
            }
        }
        true
    }

    /// Repeats all erasures, and returns whether they have completed on all nodes that are not permanently down.
    async fn complete_erasures(&mut self, rng: &mut Prng) -> CheckResult<bool> {
        let erased = self.events_where(|it| it.is_erased);
        if erased.is_empty() {
            return Ok(true);
        }
        let Some(pending) = self.erase(&erased, None, rng).await? else { return Ok(false) };
        self.last_error = format!("{pending} nodes are pending");
        if pending == 0 || !self.env.fleet().has_changed() {
            return Ok(pending == 0);
        }
        let Some(nodes) = self.request("ECLUSTER NODES").await? else { return Ok(false) };
        let is_down = |row: &&Value| field(row, "status").text().is_ok_and(|it| it != "up");
        Ok(pending <= nodes.items().unwrap_or_default().iter().filter(is_down).count() as u64)
    }
}

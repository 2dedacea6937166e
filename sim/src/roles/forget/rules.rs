//! Sets, lists and deletes retention rules. [`crate::oracle::retention`] checks the events that the rules trim.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_protocol::command::RetentionRule;
use sierradb_protocol::reply::{ListedRule, RetentionEstimate};
use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, Stream, require_reply};
use super::{DAY_MS, pick};
use crate::history::SeenEvent;
use crate::oracle::removal_permits::{self, RemovalPermit};
use crate::oracle::removals::{RETAINED, RemovalCounts};
use crate::oracle::retention::{content_bytes, latest_time_ms};
use crate::violation::{CheckResult, require};
use crate::workload::replies::parse_violation;

/// Whether a retention rule exists for each stream prefix. `None` means that an unanswered request may create or delete
/// the rule at any time.
#[derive(Debug, Default)]
pub(super) struct RuleStates(BTreeMap<String, Option<bool>>);

/// Returns the retention rules of this role. The last one's age limit can be reached only by a clock jump.
pub(super) fn all_rules() -> [RetentionRule; 4] {
    let limits = [
        ("count", (None, Some(1), None)),
        ("bytes", (None, None, Some(300))),
        ("young", (Some(1_500), None, None)),
        ("old", (Some(7 * DAY_MS), None, None)),
    ];
    limits.map(|(name, limits)| {
        let mut rule = RetentionRule::new(format!("{RETAINED}{name}"));
        (rule.age_ms, rule.count, rule.bytes) = limits;
        rule
    })
}

impl RuleStates {
    pub(super) fn exists(&self, rule: &RetentionRule) -> Option<bool> {
        self.0.get(&rule.prefix).copied().unwrap_or(Some(false))
    }

    pub(super) fn begin_era(&mut self) {
        self.0.values_mut().for_each(|it| *it = None);
    }

    fn record(&mut self, rule: &RetentionRule, exists: Option<bool>) {
        self.0.insert(rule.prefix.clone(), self.exists(rule).and(exists));
    }
}

fn set_request(rule: &RetentionRule) -> String {
    let limits = [("AGE", rule.age_ms), ("COUNT", rule.count), ("BYTES", rule.bytes)];
    let limits: String =
        limits.into_iter().filter_map(|(word, it)| Some(format!(" {word} {}", it?))).collect();
    format!("ERETAIN SET {}{limits}", rule.prefix)
}

impl<'a> Client<'a> {
    pub(super) async fn change_rule(&mut self, rng: &mut Prng) -> CheckResult {
        for _ in 0..2 {
            let rule = pick(rng, &all_rules());
            let exists = self.state.rules.borrow().exists(&rule).unwrap_or(rng.chance(1, 2));
            match rng.below(6) {
                _ if !self.is_connected() => {}
                0 => self.check_dry_run(&rule).await?,
                1..4 if exists => drop(self.delete_rule(&rule, rng.chance(2, 3)).await?),
                _ => self.set_rule(&rule).await?,
            }
        }
        self.list_rules().await.map(drop)
    }

    pub(super) fn streams_of(&self, rule: &RetentionRule) -> Vec<&'a Stream> {
        self.state.streams.iter().filter(|it| it.name.starts_with(&rule.prefix)).collect()
    }

    async fn set_rule(&mut self, rule: &RetentionRule) -> CheckResult {
        if self.state.rules.borrow().exists(rule) != Some(true) {
            self.env.ctx.permits.borrow_mut().grant(RemovalPermit::Retain(rule.clone()));
        }
        let line = set_request(rule);
        let reply = self.request(&line).await?;
        self.state.rules.borrow_mut().record(rule, reply.as_ref().map(|_| true));
        let Some(reply) = reply else { return Ok(()) };
        self.env.ctx.count("forget: rules");
        require_reply(reply.text() == Ok("OK"), "retention", &line, &reply)
    }

    /// Sends `ERETAIN DELETE`, and returns whether the server confirmed that the retention rule no longer exists.
    pub(super) async fn delete_rule(
        &mut self,
        rule: &RetentionRule,
        undoes: bool,
    ) -> CheckResult<bool> {
        let line = format!("ERETAIN DELETE {}{}", rule.prefix, if undoes { " UNDO" } else { "" });
        let reply = match undoes {
            true => {
                self.send_removal(&line, RemovalPermit::Undo(rule.prefix.clone().into())).await?
            }
            false => self.request(&line).await?,
        };
        let existed = self.state.rules.borrow().exists(rule);
        self.state.rules.borrow_mut().record(rule, reply.as_ref().map(|_| false));
        let Some(reply) = reply else { return Ok(false) };
        let is_unknown = matches!(reply, Value::Error { code: ErrorCode::NotFound, .. });
        let mut is_right = reply.text() == Ok("OK") || (is_unknown && existed != Some(true));
        if existed == Some(true) {
            self.env.ctx.permits.borrow_mut().revoke(&RemovalPermit::Retain(rule.clone()));
        }
        if undoes && existed == Some(true) {
            let disk_log = self.world.disk_log.borrow();
            let events =
                self.streams_of(rule).into_iter().flat_map(|it| it.stored_events(self.world));
            let mut states = events.map(|it| disk_log.removals.state(it.position(), u64::MAX));
            is_right &= states.all(|it| it.is_final || !it.is_trimmed());
        }
        require_reply(is_right, "retention", &line, &reply).map(|()| true)
    }

    /// Sends `ERETAIN SET … DRYRUN`, which must trim nothing. Its estimate must not include events that the retention
    /// rule has to keep.
    async fn check_dry_run(&mut self, rule: &RetentionRule) -> CheckResult {
        let line = format!("{} DRYRUN", set_request(rule));
        let (floors, streams) = (self.world.acknowledged_removals(), self.streams_of(rule));
        let before: Vec<_> =
            streams.iter().flat_map(|it| it.committed_events(self.world)).collect();
        let Some(reply) = self.request(&line).await? else { return Ok(()) };
        let estimate = RetentionEstimate::read(&reply).map_err(parse_violation(&reply))?;
        let lens =
            self.streams_of(rule).into_iter().map(|it| it.stored_events(self.world).len() as u64);
        let most: u64 = lens.map(|len| len.saturating_sub(rule.count.unwrap_or(0))).sum();
        require_reply(estimate.events <= most, "retention", &line, &reply)?;
        let after: Vec<_> = streams.iter().flat_map(|it| it.stored_events(self.world)).collect();
        if !removal_permits::is_intact(&self.env.ctx) || self.may_have_changed(&after, &floors) {
            return Ok(());
        }
        let least = self.excess_over_limit(rule, &before, 0);
        let most = self.excess_over_limit(rule, &after, latest_time_ms(&self.env.ctx));
        let is_right = (least.0..=most.0).contains(&estimate.events)
            && (least.1..=most.1).contains(&estimate.bytes);
        require(is_right, "retention", "estimate", || {
            format!("{line} got {reply:?}, but the log gives {least:?} to {most:?}")
        })
    }

    /// Returns whether a removal record after `floors` erases, trims or restores one of `events`.
    fn may_have_changed(&self, events: &[SeenEvent], floors: &RemovalCounts) -> bool {
        let disk_log = self.world.disk_log.borrow();
        events.iter().map(SeenEvent::position).any(|at| {
            let last = disk_log.removals.state(at, u64::MAX);
            disk_log
                .removals
                .window_since(floors)
                .allows(at, |it| (it.is_erased, it.trimmed_by) != (last.is_erased, last.trimmed_by))
        })
    }

    /// Returns the number and the size of the visible `events` that exceed the only limit of `rule` at `time_ms`.
    fn excess_over_limit(
        &self,
        rule: &RetentionRule,
        events: &[SeenEvent],
        time_ms: u64,
    ) -> (u64, u64) {
        let disk_log = self.world.disk_log.borrow();
        let state = |it: &SeenEvent| disk_log.removals.state(it.position(), u64::MAX);
        let size = |it: &SeenEvent| if state(it).is_erased { 0 } else { content_bytes(it) };
        let visible = events.iter().filter(|it| !state(it).is_trimmed());
        let expired = visible.clone().filter(|event| {
            let rest = visible
                .clone()
                .filter(|it| it.partition == event.partition && it.sequence >= event.sequence);
            let count = rest.clone().filter(|it| it.stream == event.stream).count() as u64;
            let appended_ms = disk_log.append_times().time_of(event.id).unwrap_or(0) / 1_000_000;
            rule.count.is_some_and(|most| count > most)
                || rule.bytes.is_some_and(|most| rest.map(size).sum::<u64>() > most)
                || rule.age_ms.is_some_and(|ms| appended_ms + ms <= time_ms)
        });
        expired.fold((0, 0), |(count, bytes), it| (count + 1, bytes + size(it)))
    }

    pub(super) async fn list_rules(&mut self) -> CheckResult<Option<Vec<ListedRule>>> {
        let Some(reply) = self.request("ERETAIN LIST").await? else { return Ok(None) };
        let listed = ListedRule::read_all(&reply).map_err(parse_violation(&reply))?;
        let rules = self.state.rules.borrow();
        let is_listed = |rule: &RetentionRule| listed.iter().any(|it| it.rule == *rule);
        let is_right = all_rules()
            .iter()
            .all(|rule| rules.exists(rule).is_none_or(|it| it == is_listed(rule)))
            && listed.iter().all(|it| {
                all_rules().contains(&it.rule)
                    && (it.held_by.is_empty() || self.env.spec().has_groups())
            });
        require_reply(is_right, "retention", "ERETAIN LIST", &reply).map(|()| Some(listed))
    }
}

//! Sets, lists and deletes retention rules. [`crate::oracle::retention`] checks the events that the rules trim.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_protocol::command::RetentionRule;
use sierradb_protocol::reply::{ListedRule, RetentionEstimate};
use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, Stream, require_reply};
use super::{DAY_MS, pick};
use crate::oracle::mandates::Mandate;
use crate::oracle::removals::RETAINED;
use crate::violation::{Checked, Violation};
use crate::workload::answer::unreadable;

/// Whether a retention rule exists for each stream prefix. `None` means that an unanswered request may create or delete
/// the rule at any time.
#[derive(Debug, Default)]
pub(super) struct Rules(BTreeMap<String, Option<bool>>);

/// Returns the retention rules of this role. The last one's age limit can be reached only by a clock jump.
pub(super) fn all() -> [RetentionRule; 4] {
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

impl Rules {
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

fn set_line(rule: &RetentionRule) -> String {
    let limits = [("AGE", rule.age_ms), ("COUNT", rule.count), ("BYTES", rule.bytes)];
    let limits: String =
        limits.into_iter().filter_map(|(word, it)| Some(format!(" {word} {}", it?))).collect();
    format!("ERETAIN SET {}{limits}", rule.prefix)
}

impl<'a> Client<'a> {
    pub(super) async fn change_rule(&mut self, draw: &mut Prng) -> Checked {
        for _ in 0..2 {
            let rule = pick(draw, &all());
            let exists = self.app.rules.borrow().exists(&rule).unwrap_or(draw.chance(1, 2));
            match draw.below(6) {
                _ if !self.is_connected() => {}
                0 => self.estimate(&rule).await?,
                1..4 if exists => drop(self.delete_rule(&rule, draw.chance(2, 3)).await?),
                _ => self.set_rule(&rule).await?,
            }
        }
        self.list_rules().await.map(drop)
    }

    pub(super) fn streams_of(&self, rule: &RetentionRule) -> Vec<&'a Stream> {
        self.app.streams.iter().filter(|it| it.name.starts_with(&rule.prefix)).collect()
    }

    async fn set_rule(&mut self, rule: &RetentionRule) -> Checked {
        if self.app.rules.borrow().exists(rule) != Some(true) {
            self.seat.stage.mandates.borrow_mut().give(Mandate::Retain(rule.clone()));
        }
        let line = set_line(rule);
        let reply = self.ask(&line).await?;
        self.app.rules.borrow_mut().record(rule, reply.as_ref().map(|_| true));
        let Some(reply) = reply else { return Ok(()) };
        self.seat.stage.count("forget: rules");
        require_reply(reply.text() == Ok("OK"), "retention", &line, &reply)
    }

    /// Sends `ERETAIN DELETE`, and returns whether the server confirmed that the retention rule no longer exists.
    pub(super) async fn delete_rule(
        &mut self,
        rule: &RetentionRule,
        undoes: bool,
    ) -> Result<bool, Violation> {
        let line = format!("ERETAIN DELETE {}{}", rule.prefix, if undoes { " UNDO" } else { "" });
        let reply = match undoes {
            true => self.order(&line, Mandate::Undo(rule.prefix.clone().into())).await?,
            false => self.ask(&line).await?,
        };
        let existed = self.app.rules.borrow().exists(rule);
        self.app.rules.borrow_mut().record(rule, reply.as_ref().map(|_| false));
        let Some(reply) = reply else { return Ok(false) };
        let is_unknown = matches!(reply, Value::Error { code: ErrorCode::NotFound, .. });
        let mut is_right = reply.text() == Ok("OK") || (is_unknown && existed != Some(true));
        if existed == Some(true) {
            self.seat.stage.mandates.borrow_mut().end(&Mandate::Retain(rule.clone()));
        }
        if undoes && existed == Some(true) {
            let ghost = self.world.ghost.borrow();
            let events = self.streams_of(rule).into_iter().flat_map(|it| it.stored(self.world));
            let mut states = events.map(|it| ghost.removals.state(it.position(), u64::MAX));
            is_right &= states.all(|it| it.is_final || !it.is_trimmed());
        }
        require_reply(is_right, "retention", &line, &reply).map(|()| true)
    }

    /// Sends `ERETAIN SET … DRYRUN`, which must trim nothing. Its estimate must not include events that the retention
    /// rule has to keep.
    async fn estimate(&mut self, rule: &RetentionRule) -> Checked {
        let line = format!("{} DRYRUN", set_line(rule));
        let Some(reply) = self.ask(&line).await? else { return Ok(()) };
        let estimate = RetentionEstimate::read(&reply).map_err(unreadable(&reply))?;
        let lens = self.streams_of(rule).into_iter().map(|it| it.stored(self.world).len() as u64);
        let most: u64 = lens.map(|len| len.saturating_sub(rule.count.unwrap_or(0))).sum();
        require_reply(estimate.events <= most, "retention", &line, &reply)
    }

    pub(super) async fn list_rules(&mut self) -> Result<Option<Vec<ListedRule>>, Violation> {
        let Some(reply) = self.ask("ERETAIN LIST").await? else { return Ok(None) };
        let (listed, rules) =
            (ListedRule::read_all(&reply).map_err(unreadable(&reply))?, self.app.rules.borrow());
        let is_listed = |rule: &RetentionRule| listed.iter().any(|it| it.rule == *rule);
        let is_right = all()
            .iter()
            .all(|rule| rules.exists(rule).is_none_or(|it| it == is_listed(rule)))
            && listed.iter().all(|it| {
                all().contains(&it.rule) && (it.held_by.is_empty() || self.seat.spec().has_groups())
            });
        require_reply(is_right, "retention", "ERETAIN LIST", &reply).map(|()| Some(listed))
    }
}

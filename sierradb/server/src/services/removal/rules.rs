//! The retention rules, and the commands that change and list them.
//!
//! Each record in the internal `retention` stream of bucket 0 contains all rules as JSON, so only the newest record is
//! read. If that record is lost, no rules apply. Storing individual changes would be less safe, because losing a
//! deletion would reactivate its rule.
//!
//! Before each trim, a leader rereads the rules while it holds the bucket's removal lock (`CommitGuard`). A command that
//! changes a rule waits for that lock on every leader before it replies. So the old rule trims nothing after the reply.

use std::collections::BTreeSet;

use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Arrival, Feature};
use sierradb::{AppendError, Direction, ExpectedVersion, ReadRange};
use sierradb_protocol::command::RetentionRule;
use sierradb_protocol::reply::ListedRule;
use sierradb_protocol::{Filter, PartitionId, Quoted, Refusal, prefix};

use super::RemovalService;
use super::leader::audit_metadata;
use super::message::{Outcome, Step};
use super::route::run_step;
use super::trim::restore_prefix;
use crate::base::errors;
use crate::base::limits::{
    RETENTION_CURSORS_MAX, RETENTION_LOOKUP_TIMEOUT, RETENTION_RULES_MAX, RULE_CHANGE_ATTEMPTS,
};
use crate::services::users::{User, permissions};

const STREAM: (u16, NoteStream) = (0, NoteStream::Retention);
const NOTE_NAME: &str = "rules";

/// Stands for the groups that a user may not see, because an empty list would claim that nothing holds a rule back. It
/// is not a valid group name.
pub(super) const HIDDEN_GROUP: &str = "(redacted)";

/// The stored form of a [`RetentionRule`]. An entry without any limit stands for a deleted rule whose `UNDO` has not
/// finished.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Rule {
    pub(super) prefix: String,
    pub(super) age_ms: Option<u64>,
    pub(super) count: Option<u64>,
    pub(super) bytes: Option<u64>,
}

impl From<&RetentionRule> for Rule {
    fn from(rule: &RetentionRule) -> Self {
        let RetentionRule { age_ms, count, bytes, .. } = *rule;
        Self { prefix: rule.prefix.clone(), age_ms, count, bytes }
    }
}

impl Rule {
    pub(super) fn has_limit(&self) -> bool {
        self.age_ms.or(self.count).or(self.bytes).is_some()
    }

    /// Returns how many of the three [cursor](super::expiry::RuleCursor) positions this rule's limits use, at least 1.
    pub(super) fn position_count(&self) -> u64 {
        let limits = [self.count, self.bytes, self.age_ms.or(self.bytes)];
        (limits.iter().flatten().count() as u64).max(1)
    }

    pub(super) fn covers(&self, stream_id: &[u8]) -> bool {
        prefix::matches(self.prefix.as_bytes(), stream_id)
    }
}

/// The retention rules as read from the newest record of the internal `retention` stream.
#[derive(Default)]
pub(super) struct StoredRules {
    version: Option<u64>,
    /// Sorted by prefix.
    pub(super) rules: Vec<Rule>,
    /// Whether the rules were lost, because a repair replaced their corrupt log record with a placeholder.
    pub(super) is_lost: bool,
}

/// Reads the rules that are committed now.
pub(super) async fn read(service: &RemovalService) -> Result<StoredRules, Refusal> {
    let is_enabled = || service.database.has_feature(Feature::Trim);
    if !is_enabled() {
        // A node that has just joined learns the enabled features when it first contacts a member. This read forces
        // that contact.
        Box::pin(service.database.next_sequence(PartitionId::new(0)))
            .await
            .map_err(errors::read_refusal)?;
    }
    if !is_enabled() {
        return Ok(StoredRules::default());
    }
    let newest = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 1) };
    let Some(note) = Box::pin(service.database.read_notes(STREAM, newest)).await?.events.pop()
    else {
        return Ok(StoredRules::default());
    };
    let rules = serde_json::from_slice(&note.payload).ok().filter(|_| note.event_name == NOTE_NAME);
    Ok(StoredRules {
        version: Some(note.stream_version),
        is_lost: rules.is_none(),
        rules: rules.unwrap_or_default(),
    })
}

/// Runs `ERETAIN LIST`. The lists of blocking consumer groups omit buckets that have no leader.
pub(crate) async fn list(
    service: &RemovalService,
    user: &User,
) -> Result<Vec<ListedRule>, Refusal> {
    let mut rules = read(service).await?.rules;
    rules.retain(|it| it.has_limit() && !permissions::is_foreign(user, &it.prefix));
    if rules.is_empty() {
        return Ok(Vec::new());
    }
    let ask = |it| service.io.timeout(RETENTION_LOOKUP_TIMEOUT, run_step(service, it, Step::Held));
    let mut held = Vec::new();
    for outcome in join_all((0..service.database.bucket_count()).map(ask)).await {
        if let Some(Ok(Outcome::Held(more))) = outcome {
            held.extend(more);
        }
    }
    hide_groups(service, user, &mut held).await?;
    let listed = |stored: Rule| {
        let groups = held.iter().filter(|(it, _)| *it == stored).flat_map(|(_, groups)| groups);
        let groups: BTreeSet<String> = groups.cloned().collect();
        let mut rule = RetentionRule::new(stored.prefix);
        (rule.age_ms, rule.count, rule.bytes) = (stored.age_ms, stored.count, stored.bytes);
        ListedRule::new(rule, groups.into_iter().collect())
    };
    Ok(rules.into_iter().map(listed).collect())
}

/// Replaces the names of the groups that `EGROUP LIST` would not show to `user`.
async fn hide_groups(
    service: &RemovalService,
    user: &User,
    held: &mut [(Rule, Vec<String>)],
) -> Result<(), Refusal> {
    let may_read = |filter: &Filter| permissions::check_filter(user, filter).is_ok();
    if may_read(&Filter::default()) {
        return Ok(());
    }
    Box::pin(service.groups.definitions.refresh(&service.groups)).await?;
    let groups = service.groups.definitions.all();
    let readable = groups.iter().filter(|it| may_read(&it.create.filter));
    let visible: BTreeSet<&str> = readable.map(|it| it.create.group.as_str()).collect();
    for name in held.iter_mut().flat_map(|(_, names)| names) {
        if !visible.contains(name.as_str()) {
            HIDDEN_GROUP.clone_into(name);
        }
    }
    Ok(())
}

pub(crate) async fn set(
    service: &RemovalService,
    user: &User,
    rule: &RetentionRule,
) -> Result<(), Refusal> {
    service.database.require_capability(Feature::Trim).await?;
    let RetentionRule { prefix, age_ms, count, bytes, .. } = rule;
    let existed = update_rule(service, prefix, |_| Some(rule.into())).await?;
    tracing::info!(target: "sierradb_server::removal::rules", user = user.name, prefix, age_ms, count, bytes, "set a retention rule");
    if existed { wait_for_trims(service).await } else { Ok(()) }
}

pub(crate) async fn delete(
    service: &RemovalService,
    user: &User,
    prefix: &str,
) -> Result<(), Refusal> {
    deactivate_rule(service, user, prefix, None).await
}

/// Runs `ERETAIN DELETE … UNDO`. The rule stays stored, without limits, until the undo completes, so that a failed
/// command can be retried.
pub(crate) async fn undo(
    service: &RemovalService,
    user: &User,
    prefix: &str,
) -> Result<(), Refusal> {
    let unlimited = Rule { prefix: prefix.to_owned(), ..Rule::default() };
    deactivate_rule(service, user, prefix, Some(unlimited)).await?;
    let audit = &audit_metadata(&user.name, prefix);
    let buckets =
        (0..service.database.bucket_count()).map(|it| restore_prefix(service, it, prefix, audit));
    // Trims become permanent when their grace period ends, so a failure in one bucket must not cancel the restores in
    // other buckets.
    let counts = join_all(buckets).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    // Clients of earlier releases accept only the reply `OK`, so the count can only be logged.
    match counts.into_iter().sum::<Option<u64>>() {
        Some(0) => tracing::warn!(
            target: "sierradb_server::removal::rules",
            user = user.name,
            prefix,
            "the undo of a retention rule has restored no events; if the rule has trimmed any, those trims are final, and only a backup has the events"
        ),
        events => {
            tracing::info!(target: "sierradb_server::removal::rules", user = user.name, prefix, events, "undid the trims of a retention rule")
        }
    }
    update_rule(service, prefix, |old| old.filter(Rule::has_limit)).await.map(drop)
}

/// Deletes the rule for `prefix` and waits until no leader applies it. If `rest` is given, replaces the rule with
/// `rest` instead, without waiting.
async fn deactivate_rule(
    service: &RemovalService,
    user: &User,
    prefix: &str,
    rest: Option<Rule>,
) -> Result<(), Refusal> {
    let existed = update_rule(service, prefix, |old| old.and(rest.clone())).await?;
    if existed {
        tracing::info!(target: "sierradb_server::removal::rules", user = user.name, prefix, undo = rest.is_some(), "deleted a retention rule");
    }
    // Wait for in-flight trims after a plain deletion. Do so even if the rule was not found, because an earlier attempt
    // may have deleted it and then failed during this wait. An undo need not wait, because each of its steps acquires
    // the bucket's removal lock.
    if rest.is_none() && service.database.has_feature(Feature::Trim) {
        wait_for_trims(service).await?;
    }
    existed
        .then_some(())
        .ok_or_else(|| Refusal::NoSuchRule { prefix: Quoted::new(prefix.as_bytes()) })
}

/// Waits until the in-flight trims of all bucket leaders have committed or failed.
async fn wait_for_trims(service: &RemovalService) -> Result<(), Refusal> {
    let buckets = 0..service.database.bucket_count();
    try_join_all(buckets.map(|it| run_step(service, it, Step::Settle))).await.map(drop)
}

/// Replaces the rule for `prefix` with the result of `decide`, and returns whether a rule existed before.
async fn update_rule(
    service: &RemovalService,
    prefix: &str,
    decide: impl Fn(Option<Rule>) -> Option<Rule>,
) -> Result<bool, Refusal> {
    let limit = RETENTION_RULES_MAX
        .min(RETENTION_CURSORS_MAX / usize::from(service.database.partition_count()));
    // The default messages of these errors would mislead here: they mention event ids, or claim that nothing was
    // written.
    let reword = |refusal| match refusal {
        Refusal::OutcomeUnknown | Refusal::PartitionUnavailable => {
            Refusal::NoGroupLeader { bucket: 0 }
        }
        refusal => refusal,
    };
    for _ in 0..RULE_CHANGE_ATTEMPTS {
        let StoredRules { version, mut rules, .. } = read(service).await.map_err(reword)?;
        let old = rules.extract_if(.., |it| it.prefix == prefix).next();
        let new = decide(old.clone());
        if new == old {
            return Ok(old.is_some());
        }
        if old.is_none() && rules.len() >= limit {
            return Err(Refusal::TooManyRules { limit });
        }
        rules.extend(new);
        sierradb_io::cold_sort_by_key(&mut rules, |it| it.prefix.clone());
        let payload = serde_json::to_vec(&rules).map_err(|it| errors::internal(&it.to_string()))?;
        let expected = version.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact);
        let note = note::new(&service.io, STREAM, (NOTE_NAME, payload.into()), expected);
        match service.database.begin_append(note, Arrival::now(&service.io)).await {
            Ok(_) => return Ok(old.is_some()),
            Err(AppendError::WrongVersion { .. }) => {}
            Err(AppendError::TooLarge { .. }) if old.is_none() => {
                return Err(Refusal::TooManyRules { limit: rules.len() - 1 });
            }
            Err(error) => return Err(reword(errors::append_refusal(error))),
        }
    }
    Err(Refusal::RemovalContended)
}

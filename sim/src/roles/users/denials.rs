//! Sends requests that are denied, and checks that `ACL LOG` and the `INFO` counters record exactly these denials.
//!
//! Other actors cause denials at the same time, so only the entries of two user names reserved for this module are
//! compared.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::admin::Admin;
use super::connection::{Connection, StepResult};
use super::pick;
use super::restricted_user::{request_and_check, stored_event};
use crate::nemesis::act::Act;
use crate::oracle::removals::REMOVABLE;
use crate::roles::reply::{field, info_value, items, number, ok, text};
use crate::roles::split_args;
use crate::violation::{CheckResult, require};
use crate::workload::context::now_ms;

const USER: &str = "dee";
const RULES: &str = "reset on nopass %R~log-* +acl|log +esver +eappend +epscan +eget +@transaction";

const UNKNOWN_USER: &str = "ghost";

const MAX_LOG_ENTRIES: usize = 128;

/// The simulation time until which repeated denials are certain to share one `ACL LOG` entry. It is just under the
/// minute for which the server groups similar denials.
const GROUPED_MS: u64 = 55_000;

/// Requests that are denied, each with the `reason` and `object` of its `ACL LOG` entry.
const DENIED: [(&str, &str, &str); 6] = [
    ("PING", "command", "ping"),
    ("CLIENT LIST", "command", "client|list"),
    ("ESVER hidden-1", "key", "hidden-1"),
    ("ESVER hidden-2", "key", "hidden-2"),
    ("EAPPEND log-1 Denied", "key", "log-1"),
    ("EPSCAN 0 - +", "key", "EPSCAN"),
];

const COUNTERS: [(&str, &str); 3] = [
    ("auth", "acl_access_denied_auth:"),
    ("command", "acl_access_denied_cmd:"),
    ("key", "acl_access_denied_key:"),
];

/// The user, reason, context and object that identify an `ACL LOG` entry.
type LogKey = [String; 4];

fn key_of(entry: &Value) -> LogKey {
    ["username", "reason", "context", "object"].map(|name| text(field(entry, name)))
}

fn own_entries(log: &Value) -> impl Iterator<Item = &Value> {
    items(log)
        .iter()
        .filter(|entry| [USER, UNKNOWN_USER].contains(&text(field(entry, "username")).as_str()))
}

/// The server's record of denied requests at one moment: the `ACL LOG` reply, and how it differs from the `INFO`
/// counters.
struct Snapshot {
    log: Value,
    /// For each denial reason, the `INFO` counter minus the count in `ACL LOG`. `None` if another denial occurred while
    /// these were being read.
    unlogged: Option<[i64; 3]>,
}

async fn snapshot(visit: &mut Connection) -> StepResult<Snapshot> {
    let [earlier, info, log] =
        visit.request_all(["ACL LOG 200", "INFO stats", "ACL LOG 200"]).await?;
    let logged = |log: &Value, reason: &str| -> i64 {
        let entries = items(log).iter().filter(|entry| text(field(entry, "reason")) == reason);
        entries.flat_map(|entry| field(entry, "count").number::<i64>()).sum()
    };
    let counted = |name| info_value(&info, name);
    let is_still =
        COUNTERS.iter().all(|(reason, _)| logged(&earlier, reason) == logged(&log, reason));
    let unlogged =
        COUNTERS.map(|(reason, name)| counted(name).unwrap_or(0_i64) - logged(&log, reason));
    Ok(Snapshot { log, unlogged: is_still.then_some(unlogged) })
}

pub(super) async fn run(admin: &Admin<'_>, rng: &mut Prng, machine: usize) -> StepResult {
    let mut visit = admin.connect_and_sync(machine).await?;
    admin.set_user(&mut visit, USER, RULES).await?;
    let mut connection = admin.log_in(&visit, USER).await?;
    let before = snapshot(&mut visit).await?;
    let Some(caused) = provoke_denials(admin, rng, &mut connection).await? else { return Ok(()) };
    // Send a denied `ACL DRYRUN`, which must not add an entry to `ACL LOG`.
    visit.request(&format!("ACL DRYRUN {USER} PING")).await?;
    let after = snapshot(&mut visit).await?;
    if items(&after.log).len() < MAX_LOG_ENTRIES && connection.client.boot == visit.client.boot {
        admin.env.ctx.count("users: logs compared");
        check_counts(&before, &after, &caused)?;
        let jumps =
            admin.env.spec().nemesis.iter().any(|it| matches!(it.act, Act::ClockJump { .. }));
        if !jumps && now_ms() < GROUPED_MS {
            check_entries(&before.log, &after.log, &caused, connection.client.id)?;
        }
        check_redaction(&connection.request("ACL LOG 200").await?, &after.log)?;
    }
    if rng.chance(1, 3) { fill_and_reset(admin, &mut visit, &mut connection).await } else { Ok(()) }
}

/// Sends denied requests, and returns the expected `ACL LOG` keys in order. Returns `None` if an `EGET` failed, because
/// its denial may or may not have been logged.
async fn provoke_denials(
    admin: &Admin<'_>,
    rng: &mut Prng,
    connection: &mut Connection,
) -> StepResult<Option<Vec<LogKey>>> {
    let (mut lines, mut keys) = (Vec::new(), Vec::new());
    for _ in 0..rng.between(2, 6) {
        let (line, reason, object) = pick(rng, &DENIED);
        let is_queued = rng.chance(1, 4);
        lines.extend(if is_queued { vec!["MULTI", line, "DISCARD"] } else { vec![line] });
        keys.push([USER, reason, if is_queued { "multi" } else { "toplevel" }, object]);
    }
    request_and_check(admin, connection, &lines.into_iter().map(split_args).collect::<Vec<_>>())
        .await?;
    // Avoid removable events: `EGET` does not find a trimmed event, and so logs no denial.
    let event = stored_event(admin.env, rng).filter(|it| !it.stream.starts_with(REMOVABLE));
    if let Some(event) = event.filter(|_| rng.chance(1, 2)) {
        if connection.request(&format!("EGET {}", event.id)).await? != Value::Null {
            return Ok(None);
        }
        keys.push([USER, "key", "toplevel", "EGET"]);
    }
    if rng.chance(1, 4) {
        let (command, start) = pick(rng, &[("AUTH", "AUTH"), ("HELLO", "HELLO 3 AUTH")]);
        connection.request(&format!("{start} {UNKNOWN_USER} wrong")).await?;
        keys.push([UNKNOWN_USER, "auth", "toplevel", command]);
    }
    Ok(Some(keys.into_iter().map(|key| key.map(str::to_owned)).collect()))
}

fn check_counts(before: &Snapshot, after: &Snapshot, caused: &[LogKey]) -> CheckResult {
    let counts = |log: &Value, more: &[LogKey]| {
        let logged = own_entries(log).map(|it| (key_of(it), number(it, "count").unwrap_or(0)));
        let mut counts: BTreeMap<LogKey, usize> = BTreeMap::new();
        for (key, count) in logged.chain(more.iter().map(|key| (key.clone(), 1))) {
            *counts.entry(key).or_default() += count;
        }
        counts
    };
    let (expected, found) = (counts(&before.log, caused), counts(&after.log, &[]));
    require(found == expected, "rights", "acl-log", || {
        format!("the log has {found:?}, not {expected:?}")
    })?;
    let unlogged = before.unlogged.zip(after.unlogged);
    let is_unchanged = unlogged.is_none_or(|(before, after)| before == after);
    require(is_unchanged, "rights", "denial-counters", || {
        format!("the counters of INFO minus the counts of the log went from and to {unlogged:?}")
    })
}

/// Checks that `ACL LOG` has one entry per key, most recently denied first, and that an updated entry keeps its id and
/// creation time.
fn check_entries(before: &Value, after: &Value, caused: &[LogKey], client: usize) -> CheckResult {
    let mut order: Vec<LogKey> = Vec::new();
    for key in caused.iter().rev().cloned().chain(own_entries(before).map(key_of)) {
        if !order.contains(&key) {
            order.push(key);
        }
    }
    let ids: BTreeSet<_> = items(after).iter().map(|entry| number(entry, "entry-id")).collect();
    let newest = |log, name| items(log).iter().filter_map(|entry| number(entry, name)).max();
    let is_right = |entry: &Value| {
        let (created, updated) =
            (number(entry, "timestamp-created"), number(entry, "timestamp-last-updated"));
        let has_origin = match own_entries(before).find(|old| key_of(old) == key_of(entry)) {
            Some(old) => ["entry-id", "timestamp-created"]
                .iter()
                .all(|it| field(old, it) == field(entry, it)),
            None => number(entry, "entry-id") > newest(before, "entry-id"),
        };
        let is_updated = text(field(entry, "client-info")).starts_with(&format!("id={client} "))
            && updated >= newest(before, "timestamp-last-updated");
        let age = text(field(entry, "age-seconds"));
        let parts = age.split_once('.').filter(|(_, ms)| ms.len() == 3);
        let age_ms = parts.and(age.replace('.', "").parse().ok());
        has_origin
            && created <= updated
            && age_ms.is_some_and(|age_ms: u64| age_ms < GROUPED_MS)
            && (is_updated || !caused.contains(&key_of(entry)))
    };
    let is_ordered = own_entries(after).map(key_of).eq(order) && ids.len() == items(after).len();
    require(is_ordered && own_entries(after).all(is_right), "rights", "acl-log-entries", || {
        format!("after the denials {caused:?}, {before:?} became {after:?}")
    })
}

/// Checks that a user with restricted permissions sees the same `ACL LOG` entries as the administrator, except that the
/// ids of streams it may not read are redacted.
fn check_redaction(seen: &Value, log: &Value) -> CheckResult {
    let redacted = |entry| {
        let [user, reason, context, object] = key_of(entry);
        let object = if object.starts_with("hidden-") { "(redacted)".to_owned() } else { object };
        [user, reason, context, object]
    };
    let is_right = own_entries(seen).map(key_of).eq(own_entries(log).map(redacted));
    require(is_right || items(seen).len() == MAX_LOG_ENTRIES, "rights", "revealed", || {
        format!("{USER} sees {seen:?} of {log:?}")
    })
}

async fn fill_and_reset(
    admin: &Admin<'_>,
    visit: &mut Connection,
    connection: &mut Connection,
) -> StepResult {
    let requests: Vec<_> =
        (0..MAX_LOG_ENTRIES + 2).map(|it| split_args(&format!("ESVER hidden-{it}"))).collect();
    request_and_check(admin, connection, &requests).await?;
    let lines =
        ["ACL LOG 200", "ACL LOG", "ACL LOG 3", "ACL LOG -1", "ACL LOG RESET", "ACL LOG 200"];
    let [all, usual, three, none, reset, rest] = visit.request_all(lines).await?;
    let lengths = [all, usual, three, none].map(|log| items(&log).len());
    let is_right =
        lengths == [MAX_LOG_ENTRIES, 10, 3, 0] && reset == ok() && own_entries(&rest).count() == 0;
    Ok(require(is_right, "rights", "acl-log-length", || {
        format!("the logs have {lengths:?} entries, and after {reset:?} the log is {rest:?}")
    })?)
}

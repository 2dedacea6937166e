//! Describes the trace events that led to a simulation failure, one sentence each.
//!
//! An explanation has the last faults, changes of leadership and lost messages, the marks that were reached, and the
//! details around the violation and around each append that the violation names.

mod sentences;

use std::collections::{BTreeMap, BTreeSet};

pub use self::sentences::describe_event;
use crate::campaign::Outcome;
use crate::cli::seconds;
use crate::lane::Run;
use crate::repro::Repro;
use crate::roles::Role;
use crate::timeline::field;
use crate::trace::Event;

/// The most events that each part of an explanation shows. Earlier ones are omitted.
const MAX_EVENTS: usize = 30;

/// The number of details before and after each step of an append that the violation names.
const CONTEXT_EVENTS: usize = 6;

/// Prefixes of the kinds of event that matter to every failure, in groups that each get `MAX_EVENTS` lines.
const ALWAYS_SHOWN: [&[&str]; 2] = [
    &["fault", "host.", "task.stalled", "call.lost", "op.halt_all", "op.refound", "op.order"],
    &["raft.lead", "raft.follow", "raft.vote", "raft.cut"],
];

/// The details of the lane `disk`.
const DISK_KINDS: &[&str] = &["op.", "bucket.", "mark", "disk.write", "disk.sync", "disk.rename"];

/// The details of the lanes `replica` and `members`.
const REPLICA_KINDS: &[&str] = &["op.", "net.", "raft.", "bucket.", "mark"];

/// Selects the trace events that are relevant to a violation, in addition to faults and restarts.
#[derive(Debug)]
enum EventFilter {
    /// All trace events of the named simulated clients, such as `c2`.
    Actors(Vec<String>),
    /// The events whose kind starts with one of these prefixes.
    Kinds(&'static [&'static str]),
}

impl EventFilter {
    fn for_checker(checker: &str, run: &Run) -> Self {
        if matches!(run, Run::Disk(_)) {
            return Self::Kinds(DISK_KINDS);
        }
        let Some(run) = run.servers() else { return Self::Kinds(REPLICA_KINDS) };
        // Each role runs as a client, whose number follows those of the ordinary clients.
        let roles = run.roles.iter().zip(run.clients.len() + 1..);
        let checked = roles.filter(|(role, _)| role_checkers(role).contains(&checker));
        let names: Vec<String> = checked.map(|(_, number)| format!("c{number}")).collect();
        if names.is_empty() { Self::Kinds(relevant_kinds(checker)) } else { Self::Actors(names) }
    }

    fn includes(&self, event: &Event) -> bool {
        match self {
            Self::Actors(names) => names.contains(&event.who) && event.kind != "net.message",
            Self::Kinds(kinds) => {
                event.is_any(kinds) && (event.is_any(&["disk."]) || !event.is_routine())
            }
        }
    }
}

/// Returns the names of the checkers whose violations concern `role`.
fn role_checkers(role: &Role) -> &'static [&'static str] {
    match role {
        Role::Commands(_) => &["commands"],
        Role::Users(_) => &["users", "rights", "sharing"],
        Role::Members(_) => &["members"],
        Role::Service(_) => &["service"],
        Role::Backup(_) => &["backup", "era"],
        Role::Offline(_) => &["offline", "era"],
        Role::Monitor(_) => &["monitor"],
        Role::Find(_) => &["find", "filter", "conditions", "keys"],
        Role::Groups(_) => &["group"],
        Role::Forget(_) => &["erased", "trimmed", "retention"],
        Role::Dump(_) => &["dump", "import"],
        Role::Order(_) => &["order", "notes"],
    }
}

/// Returns the prefixes of the trace event kinds that are relevant to `checker`. Used for checkers that are not tied to
/// a `Role`.
fn relevant_kinds(checker: &str) -> &'static [&'static str] {
    match checker {
        // These checkers compare a read's result with the stored data. The violation already describes the read, so no
        // trace events are needed.
        "index-scan" | "damage" | "invention" => &[],
        "read-lin" => &["op.ack"],
        "subscription" => &["sub.", "op.ack", "op.connect", "op.broken", "op.hang_up"],
        "acked" | "ghost-local" | "ghost-quorum" | "poison" | "recovery" => {
            &["op.", "bucket.synced"]
        }
        _ => &["op."],
    }
}

/// Returns the appends that a violation's detail names, as the trace writes them in the field `op`.
fn named_appends(detail: &str) -> Vec<String> {
    let words = Vec::from_iter(detail.split(|it: char| !it.is_alphanumeric() && it != '-'));
    // Any number would pass as a short event id, so those count only at the start.
    let pairs = std::iter::once(&"submission").chain(&words).zip(&words);
    let ids = pairs.filter(|(before, word)| **before == "submission" || word.len() > 16);
    let ids = ids.filter_map(|(_, word)| u128::from_str_radix(&word.replace('-', ""), 16).ok());
    ids.map(|id| format!("{id:x}")).collect()
}

/// Returns the ids of the events that mention one of `appends`, or reply to a call that does.
fn steps_of(events: &[Event], appends: &[String]) -> BTreeSet<u64> {
    let mentions = |event: &&Event| {
        let mut ids = field(event, "op").into_iter().flat_map(|ids| ids.split(','));
        ids.any(|id| appends.iter().any(|it| it == id))
    };
    let calls =
        BTreeSet::from_iter(events.iter().filter(mentions).filter_map(|it| field(it, "call")));
    let is_step =
        |it: &&Event| mentions(it) || field(it, "call").is_some_and(|it| calls.contains(it));
    events.iter().filter(is_step).map(|it| it.id).collect()
}

/// Returns the ids of the events to show in full.
fn select_events(events: &[Event], topic: &EventFilter, steps: &BTreeSet<u64>) -> BTreeSet<u64> {
    let details = Vec::from_iter(events.iter().filter(|it| topic.includes(it)));
    let mut shown = Vec::from_iter(details.iter().copied().rev().take(MAX_EVENTS));
    for kinds in ALWAYS_SHOWN {
        shown.extend(events.iter().rev().filter(|it| it.is_any(kinds)).take(MAX_EVENTS));
    }
    // Messages must not crowd out the last requests.
    shown.extend(
        details.iter().copied().rev().filter(|it| it.is_any(&["op."])).take(2 * CONTEXT_EVENTS),
    );
    let failed = |it: &&Event| field(it, "errno").is_some_and(|it| it == "5" || it == "28"); // EIO or ENOSPC
    shown.extend(events.iter().rev().filter(failed).take(CONTEXT_EVENTS));
    let steps = details.iter().enumerate().filter(|(_, it)| steps.contains(&it.id));
    for (at, _) in steps.rev().take(MAX_EVENTS) {
        let around =
            details.iter().take(at + CONTEXT_EVENTS + 1).skip(at.saturating_sub(CONTEXT_EVENTS));
        shown.extend(around.copied());
    }
    shown.iter().map(|event| event.id).collect()
}

/// Sums up the hits of each mark on each node, and the losses on each link. Returns a remark for the last event of each.
fn summarise_repeats(events: &[Event]) -> BTreeMap<u64, String> {
    let mut groups: BTreeMap<_, Vec<&Event>> = BTreeMap::new();
    for event in events.iter().filter(|it| it.is_any(&["mark", "net.lost"])) {
        if event.kind != "mark" || !event.is_routine() {
            let what = field(event, "to").unwrap_or(&event.fields);
            groups.entry((&event.who, what)).or_default().push(event);
        }
    }
    let remark = |group: &Vec<&Event>| {
        let (first, count) = (group.first()?, group.len());
        let what = if first.kind == "mark" { "hits" } else { "losses on this link" };
        let text = format!(" (the last of {count} {what} since {:.3}s)", seconds(first.t_us));
        Some((group.last()?.id, if count > 1 { text } else { String::new() }))
    };
    groups.values().filter_map(remark).collect()
}

/// Returns the lines that explain a failure, oldest event first.
pub fn explain_failure(repro: &Repro, outcome: &Outcome) -> Vec<String> {
    let Err(violation) = &outcome.result else {
        return vec!["this run violates no promise".to_owned()];
    };
    let (events, _) =
        outcome.events.split_at(outcome.events.partition_point(|it| it.t_us <= outcome.end_us));
    let topic = EventFilter::for_checker(violation.checker(), &repro.run);
    let steps = steps_of(events, &named_appends(&violation.detail));
    let (shown, remarks) = (select_events(events, &topic, &steps), summarise_repeats(events));
    let mut lines = vec![
"`>` marks an append that the violation names, and `…` follows omitted events (see `sim replay --text N`).".to_owned(),
"To find a mark in the source, search for its name.".to_owned(),
];
    if let Some(spec) = repro.run.replicas() {
        lines.push(format!("The clients c1 call node n1, and so on. {:?}", spec.network));
        lines.push(
            "The entries of a MsgAppend follow its `index`. A MsgHeartbeat with `reject` only announces `commit`."
                .to_owned(),
        );
    }
    let mut has_gap = false;
    for event in events {
        let (Event { id, who, kind, fields, .. }, time_s) = (event, seconds(event.t_us));
        if !shown.contains(id) && !remarks.contains_key(id) {
            has_gap |= topic.includes(event);
            continue;
        }
        let gap = if std::mem::take(&mut has_gap) { '…' } else { ' ' };
        let sign = if steps.contains(id) { '>' } else { ' ' };
        let text = describe_event(event).unwrap_or_else(|| format!("{who} {kind} {fields}"));
        let remark = remarks.get(id).map_or("", String::as_str);
        lines.push(format!("{gap}{time_s:>8.3}s {sign} {}{remark}", text.trim_end()));
    }
    lines.push(format!("{:>9.3}s   BROKEN {violation}", seconds(outcome.end_us)));
    if !repro.mutants.is_empty() {
        lines.push(format!("deliberate bug: {}", repro.mutants.join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_are_recognised_in_each_form_that_violations_use() {
        assert_eq!(named_appends("2a is stored a second time at (0, 17)"), ["2a"]);
        assert_eq!(named_appends("[rot, boot 2] submission 12: 7 events"), ["12"]);
        assert_eq!(
            named_appends("got 00000000-0000-0001-0000-000000000005"),
            ["10000000000000005"]
        );
    }

    #[test]
    fn explanation_shows_faults_and_recent_events_relevant_to_the_failed_checker() {
        let start = [("world", "fault.kill"), ("c2", "backup.exit")];
        let appends = [("c1", "op.append"), ("n1", "bucket.synced")].repeat(50);
        let event = |((who, kind), id): ((&str, &str), u64)| {
            let (who, kind) = (who.to_owned(), kind.to_owned());
            Event { id, t_us: id, who, kind, fields: String::new() }
        };
        let events: Vec<Event> = start.into_iter().chain(appends).zip(1..).map(event).collect();
        let ids = |topic: EventFilter| -> Vec<u64> {
            select_events(&events, &topic, &BTreeSet::new()).into_iter().collect()
        };
        assert_eq!(ids(EventFilter::Kinds(relevant_kinds("index-scan"))), [1]);
        assert_eq!(ids(EventFilter::Actors(vec!["c2".to_owned()])), [1, 2]);
        let expected: Vec<u64> = std::iter::once(1).chain(73..=102).collect();
        assert_eq!(ids(EventFilter::Kinds(relevant_kinds("acked"))), expected);
    }
}

//! Describes the trace events that led to a simulation failure, one sentence each.
//!
//! The explanation shows the last faults and restarts, and the last events that are relevant to the failed check.

use crate::campaign::Outcome;
use crate::lane::Run;
use crate::repro::Repro;
use crate::roles::Role;
use crate::timeline::field;
use crate::trace::Event;

/// An explanation shows at most this many faults and restarts, plus at most this many other trace events.
const MAX_EVENTS: usize = 20;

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
        let Some(run) = run.servers() else { return Self::Kinds(relevant_kinds(checker)) };
        // Each role runs as a client, whose number follows those of the ordinary clients.
        let roles = run.roles.iter().zip(run.clients.len() + 1..);
        let checked = roles.filter(|(role, _)| role_checkers(role).contains(&checker));
        let names: Vec<String> = checked.map(|(_, number)| format!("c{number}")).collect();
        if names.is_empty() { Self::Kinds(relevant_kinds(checker)) } else { Self::Actors(names) }
    }

    fn includes(&self, event: &Event) -> bool {
        match self {
            Self::Actors(names) => names.contains(&event.who),
            Self::Kinds(kinds) => kinds.iter().any(|kind| event.kind.starts_with(kind)),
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

/// Returns whether a trace event is a fault, a server start or a server stop.
fn is_fault(event: &Event) -> bool {
    let kinds =
        ["fault.", "host.boot", "host.kill", "host.power_loss", "op.halt_all", "op.refound"];
    kinds.iter().any(|kind| event.kind.starts_with(kind))
}

/// Returns the most recent faults and `topic` events up to time `t_us`, oldest first, and the number of earlier events
/// omitted.
fn select_events<'a>(
    events: &'a [Event],
    topic: &EventFilter,
    t_us: u64,
) -> (Vec<&'a Event>, usize) {
    let (faults, others): (Vec<&Event>, Vec<&Event>) = events
        .iter()
        .filter(|event| event.t_us <= t_us && (is_fault(event) || topic.includes(event)))
        .partition(|event| is_fault(event));
    let count = faults.len() + others.len();
    let mut shown: Vec<&Event> =
        [faults, others].into_iter().flat_map(|it| it.into_iter().rev().take(MAX_EVENTS)).collect();
    shown.sort_by_key(|event| event.id);
    let omitted = count - shown.len();
    (shown, omitted)
}

/// Returns the lines that explain a failure, oldest event first.
pub fn explain_failure(repro: &Repro, outcome: &Outcome) -> Vec<String> {
    let (Err(violation), t_us) = (&outcome.result, &outcome.end_us) else {
        return vec!["this run violates no promise".to_owned()];
    };
    let topic = EventFilter::for_checker(violation.checker(), &repro.run);
    let (events, omitted) = select_events(&outcome.events, &topic, *t_us);
    let mut lines = Vec::new();
    if omitted > 0 {
        lines.push(format!("({omitted} earlier events omitted; try `sim shrink` first)"));
    }
    lines.extend(events.into_iter().map(|event| {
        let Event { who, kind, fields, .. } = event;
        let text = describe_event(event).unwrap_or_else(|| format!("{who} {kind} {fields}"));
        format!("{:>9.3}s  {}", crate::cli::seconds(event.t_us), text.trim_end())
    }));
    lines.push(format!("{:>9.3}s  BROKEN {violation}", crate::cli::seconds(*t_us)));
    if !repro.mutants.is_empty() {
        lines.push(format!("deliberate bug: {}", repro.mutants.join(", ")));
    }
    lines
}

/// Describes an event in one sentence. Returns `None` for low-level trace events.
pub fn describe_event(event: &Event) -> Option<String> {
    let who = &event.who;
    let get = |name| field(event, name).unwrap_or("?");
    Some(match event.kind.as_str() {
        "host.boot" => format!("{who} starts (boot {})", get("boot")),
        "host.kill" => format!("{who}'s process has ended"),
        "host.power_loss" => format!("{who} loses power; unsynced data may be lost"),
        "bucket.synced" => {
            let (bucket, end, segment) = (get("b"), get("end"), get("segment"));
            format!("{who} has synced bucket {bucket} up to byte {end} of segment {segment}")
        }
        "op.connect" => format!("{who} connects"),
        "op.append" => {
            let (op, events, partition) = (get("op"), get("events"), get("p"));
            let plural = if events == "1" { "" } else { "s" };
            format!("{who} sends append {op} ({events} event{plural}) to partition {partition}")
        }
        "op.ack" => format!(
            "{who} receives the acknowledgement of append {}, at sequence {} of partition {}",
            get("op"),
            get("seq"),
            get("p")
        ),
        "op.fail" => format!("{who} receives an error for append {}", get("op")),
        "op.timeout" => format!("{who} times out waiting for {} replies", get("unanswered")),
        "op.broken" => format!("{who} is disconnected, {} replies pending", get("unanswered")),
        "op.hang_up" => format!("{who} closes its connection"),
        "op.halt_all" => format!("{who} stops all servers for a restore or a recovery"),
        "op.refound" => format!("{who} starts a new cluster from the data of n{}", get("n")),
        "sub.event" => format!("{who} receives sequence {} of partition {}", get("seq"), get("p")),
        kind => {
            let fault = kind.strip_prefix("fault.")?;
            let client =
                field(event, "c").map(|client| format!(" and c{client}")).unwrap_or_default();
            format!("FAULT {fault} at n{}{client} for {} ms", get("n"), get("ms"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
            select_events(&events, &topic, 100).0.iter().map(|event| event.id).collect()
        };
        assert_eq!(ids(EventFilter::Kinds(relevant_kinds("index-scan"))), [1]);
        assert_eq!(ids(EventFilter::Actors(vec!["c2".to_owned()])), [1, 2]);
        let expected: Vec<u64> = std::iter::once(1).chain(81..=100).collect();
        assert_eq!(ids(EventFilter::Kinds(relevant_kinds("acked"))), expected);
    }
}

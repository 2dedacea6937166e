//! Turns trace events into sentences.

use crate::cli::seconds;
use crate::timeline::field;
use crate::trace::Event;

/// The sentence for each kind of event. A name in braces stands for that field.
#[rustfmt::skip]
const SENTENCES: &[(&str, &str)] = &[
    ("host.boot", "{who} starts (boot {boot})"),
    ("host.kill", "{who}'s process has ended"),
    ("host.power_loss", "{who} loses power; unsynced data may be lost"),
    ("host.inject", "FAULT on the disk of {who}: {fields}"),
    ("host.corrupt", "FAULT corrupts {path} of {who} at byte {offset}"),
    ("host.wipe", "FAULT empties or replaces the disk of {who}"),
    ("faults.end", "all faults end"),
    ("mark", "{who} reaches the mark {fields}"),
    ("bucket.synced", "{who} has synced bucket {b} up to entry {index} (byte {end} of segment {segment})"),
    ("raft.lead", "{who} LEADS bucket {b} in term {term}"),
    ("raft.follow", "{who} STOPS LEADING bucket {b}"),
    ("raft.vote", "{who} begins to save its vote for n{for} in term {term} of bucket {b}"),
    ("raft.cut", "{who} truncates bucket {b} from entry {index}"),
    ("raft.commit", "{who} commits bucket {b} up to entry {index}"),
    ("net.send", "{who} sends to {to}"),
    ("net.message", "{to} gets what {who} sent at {sent_us}"),
    ("net.lost", "LOST from {who} to {to}"),
    ("call.lost", "LOST from {who} to the node with id {node}"),
    ("op.connect", "{who} connects"),
    ("op.append", "{who} sends append {op} to partition {p} (events: {events})"),
    ("op.ack", "{who} receives the acknowledgement of append {op}, at sequence {seq} of partition {p}"),
    ("op.fail", "{who} receives an error for append {op}"),
    ("op.read", "{who} begins to read partition {p} from sequence {seq}"),
    ("op.read_end", "{who} has read partition {p} from sequence {seq}, and finds that it has {next} events"),
    ("op.timeout", "{who} times out waiting for {unanswered} replies"),
    ("op.broken", "{who} is disconnected, {unanswered} replies pending"),
    ("op.hang_up", "{who} closes its connection"),
    ("op.order", "{who} orders a membership change through n{n}"),
    ("op.halt_all", "{who} stops all servers for a restore or a recovery"),
    ("op.refound", "{who} starts a new cluster from the data of n{n}"),
    ("sub.start", "{who} starts or resumes subscription {sub}"),
    ("sub.event", "{who} receives sequence {seq} of partition {p} on subscription {sub}"),
];

/// Describes an event in one sentence. Returns `None` for low-level trace events.
pub fn describe_event(event: &Event) -> Option<String> {
    let value = |name: &str| match name {
        "who" => Some(event.who.clone()),
        "fields" => Some(event.fields.clone()),
        "sent_us" => Some(format!("{:.3}s", seconds(field(event, name)?.parse().ok()?))),
        _ => field(event, name).map(str::to_owned),
    };
    let fill = |template: &str| -> Option<String> {
        let parts = template.split(['{', '}']).enumerate();
        parts
            .map(|(at, part)| if at % 2 == 1 { value(part) } else { Some(part.to_owned()) })
            .collect()
    };
    let sentence = match event.kind.strip_prefix("fault.") {
        Some(fault) => {
            let parts = [" at n{n}", " towards n{peer}", " and c{c}", " for {ms} ms"].map(fill);
            let rest: String = parts.into_iter().flatten().filter(|it| it != " for 0 ms").collect();
            format!("FAULT {fault}{rest}")
        }
        None => fill(SENTENCES.iter().find(|(kind, _)| *kind == event.kind)?.1)?,
    };
    Some(match event.text() {
        Some(text) => format!("{sentence}: {text}"),
        None => sentence,
    })
}

//! Describes the events that led to a failure, one sentence each.

use crate::lane::everything::Outcome;
use crate::repro::Repro;
use crate::timeline::field;
use crate::trace::Event;

/// Sentences before the violation, at most.
const MOST_SENTENCES: usize = 40;

/// The story of a failure, oldest event first.
pub fn lines(repro: &Repro, outcome: &Outcome) -> Vec<String> {
    let Some((violation, t_us)) = &outcome.violation else {
        return vec!["this run violates no promise".to_owned()];
    };
    let before = outcome.events.iter().filter(|event| event.t_us <= *t_us);
    let told: Vec<String> = before
        .filter_map(|event| {
            let text = sentence(event)?;
            Some(format!("{:>9.3}s  {text}", crate::cli::seconds(event.t_us)))
        })
        .collect();
    let skipped = told.len().saturating_sub(MOST_SENTENCES);
    let mut lines = Vec::new();
    if skipped > 0 {
        lines.push(format!("({skipped} earlier events omitted; try `sim shrink` first)"));
    }
    lines.extend(told.into_iter().skip(skipped));
    lines.push(format!("{:>9.3}s  BROKEN {violation}", crate::cli::seconds(*t_us)));
    if !repro.mutants.is_empty() {
        lines.push(format!("deliberate bug: {}", repro.mutants.join(", ")));
    }
    lines
}

/// One event in words; `None` for what only fills traces.
pub fn sentence(event: &Event) -> Option<String> {
    let who = &event.who;
    let get = |name| field(event, name).unwrap_or("?");
    Some(match event.kind.as_str() {
        "host.boot" => format!("{who} starts (boot {})", get("boot")),
        "host.kill" => format!("{who}'s process has ended"),
        "host.power_loss" => format!("{who} loses power; unsynced data may be lost"),
        "bucket.synced" => {
            format!(
                "{who} has synced bucket {} up to byte {} of segment {}",
                get("b"),
                get("end"),
                get("segment")
            )
        }
        "op.connect" => format!("{who} connects"),
        "op.append" => format!(
            "{who} sends append {} ({} event{}) to partition {}",
            get("op"),
            get("events"),
            if get("events") == "1" { "" } else { "s" },
            get("p")
        ),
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
        "sub.event" => format!("{who} receives sequence {} of partition {}", get("seq"), get("p")),
        kind => {
            let fault = kind.strip_prefix("fault.")?;
            let client =
                field(event, "c").map(|client| format!(" and c{client}")).unwrap_or_default();
            format!("FAULT {fault} at n{}{client} for {} ms", get("n"), get("ms"))
        }
    })
}

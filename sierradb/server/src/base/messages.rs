//! Phrases that the server and its tools both print, so that an operator reads the same words everywhere.

use sierradb_protocol::prefix::after_any_tenant;

/// The readiness failure message for a node that has a stuck replica, although the node can still forward appends.
pub(crate) const STUCK_REPLICA: &str = "a replica on this node is stuck, because its disk is full or has failed; free disk space, or check the disk";

/// The message that explains why a bucket can have no leader although a majority of its voting nodes is up.
pub(crate) const NO_ELECTED_LEADER: &str = "an election is in progress, replicas are suspended, or the other nodes refuse this one; check their logs";

/// Maximum numbers that `format_id_list` prints. A longer list ends with "and N more".
const MAX_LISTED: usize = 8;

/// Formats a list such as `node 1`, `nodes 1 and 2` or `nodes 1, 2 and 3`.
pub(crate) fn format_id_list(noun: &str, numbers: &[u64]) -> String {
    let mut words: Vec<String> = numbers.iter().take(MAX_LISTED).map(u64::to_string).collect();
    if numbers.len() > MAX_LISTED {
        words.push(format!("{} more", numbers.len() - MAX_LISTED));
    }
    match words.split_last() {
        None => format!("no {noun}"),
        Some((only, [])) => format!("{noun} {only}"),
        Some((last, others)) => format!("{noun}s {} and {last}", others.join(", ")),
    }
}

/// Formats a list of nodes with its verb, such as `node 1 is` or `nodes 1 and 2 are`.
pub(crate) fn nodes_with_verb(nodes: &[u64]) -> String {
    format!("{} {}", format_id_list("node", nodes), if nodes.len() > 1 { "are" } else { "is" })
}

/// Returns the message for a bucket that has no leader because the voting nodes in `down` are down.
pub(crate) fn no_majority_message(down: &[u64]) -> String {
    format!("no majority: {} down", nodes_with_verb(down))
}

/// Returns whether a filter value contains `*`, which suggests that the user expects wildcard matching.
pub(crate) fn has_wildcard(value: &[u8], is_prefix: bool) -> bool {
    after_any_tenant(value).filter(|_| is_prefix).unwrap_or(value).contains(&b'*')
}

pub(crate) fn seconds_warning(option: &str, time_ms: Option<u64>) -> Option<String> {
    let time =
        time_ms.filter(|it| sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS.contains(it))?;
    Some(format!(
        "{option} takes milliseconds, so {time} is a time in the 1970s; if you meant seconds, give {time}000"
    ))
}

/// Returns the warning for a wildcard in the value of `option`, which is `PREFIX`, `NAME` or `TAG`.
pub(crate) fn wildcard_warning(option: &str) -> String {
    let remedy = match option {
        "PREFIX" => "give only the text that the stream ids begin with",
        _ => "list the exact values",
    };
    format!("{option} has no wildcards, so its '*' matches only a literal '*'; {remedy}")
}

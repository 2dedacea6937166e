//! Checks the source for banned constructs and words.

use super::finding::Finding;
use super::tokens::Source;
use super::tree::Tree;

/// The path prefixes of the only files that may use the `raft` crate.
const RAFT_ROOM: [&str; 2] = ["sierradb/cluster/src/replica/", "sierradb/cluster/src/message/raft"];
/// Functions whose first argument is a capacity.
const BOUNDED_CALLS: [&str; 4] = ["channel", "sync_channel", "bounded", "duplex"];
/// Constructors whose first argument is a capacity.
const BOUNDED_TYPES: [(&str, &str); 3] =
    [("Semaphore", "new"), ("BufReader", "with_capacity"), ("BufWriter", "with_capacity")];
/// Markers of unfinished work. They are split so that this file does not match itself.
const UNFINISHED: [&str; 2] = [concat!("TO", "DO"), concat!("FIX", "ME")];

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    for (path, source) in tree.sources() {
        check_select(path, source, findings);
        check_names(path, source, findings);
        check_raft(path, source, findings);
        check_bounds(path, source, findings);
    }
    for suffix in [".rs", ".toml", ".sh", ".yml", ".ci/run"] {
        for (path, text) in tree.ending_with(suffix) {
            check_unfinished(path, text, findings);
        }
    }
}

/// Requires `biased;` in every `select!`. Otherwise the branches are polled in a random order that the seed does not
/// control.
fn check_select(path: &str, source: &Source, findings: &mut Vec<Finding>) {
    for index in 0..source.tokens.len() {
        let is_macro = source.at(index) == "select" && source.at(index + 1) == "!";
        let opens = source.close(index + 2) != index + 2;
        if is_macro && opens && !source.reads(index + 3, &["biased", ";"]) {
            let text = "`select!` must begin with `biased;`";
            findings.push(Finding::new("select-biased", path, source.line(index), text));
        }
    }
}

fn check_names(path: &str, source: &Source, findings: &mut Vec<Finding>) {
    let starts_word = |c: char| c.is_alphabetic() || c == '_';
    for token in source.tokens.iter().filter(|token| token.text.starts_with(starts_word)) {
        if token.text.contains(concat!("un", "bounded")) {
            let text = format!("`{}`: queues must be bounded", token.text);
            findings.push(Finding::new("no-limit", path, token.line, text));
        }
        if token.text.to_lowercase().contains(concat!("mm", "ap")) {
            let text = format!("`{}`: memory maps turn disk errors into signals", token.text);
            findings.push(Finding::new("memory-map", path, token.line, text));
        }
    }
}

/// Reports uses of the `raft` crate outside `RAFT_ROOM`. Ignores our own modules of that name, such as `message::raft`.
fn check_raft(path: &str, source: &Source, findings: &mut Vec<Finding>) {
    if RAFT_ROOM.iter().any(|room| path.starts_with(room)) {
        return;
    }
    let mut ours = 0; // the last token of the enclosing `path::{…}`
    for index in 0..source.tokens.len() {
        if source.reads(index, &[":", ":", "{"]) {
            ours = ours.max(source.close(index + 2));
        }
        let names_it = source.at(index) == "raft" && source.reads(index + 1, &[":", ":"])
            || source.reads(index, &["use", "raft"]);
        let below_ours = index <= ours || index >= 2 && source.reads(index - 2, &[":", ":"]);
        if names_it && !below_ours {
            let text = "the raft crate may only be used in cluster's replica and message/raft";
            findings.push(Finding::new("raft-room", path, source.line(index), text));
        }
    }
}

fn check_bounds(path: &str, source: &Source, findings: &mut Vec<Finding>) {
    for index in 0..source.tokens.len() {
        if source.tokens.get(index).is_some_and(|token| token.in_test) || is_test_file(path) {
            continue;
        }
        let by_call =
            BOUNDED_CALLS.contains(&source.at(index)) && source.at(index.wrapping_sub(1)) != "fn";
        let by_type =
            BOUNDED_TYPES.iter().find(|(name, new)| source.reads(index, &[name, ":", ":", new]));
        let open = match (by_call, by_type) {
            (true, _) => behind_generics(source, index + 1),
            (false, Some(_)) => index + 4,
            (false, None) => continue,
        };
        if source.at(open) == "(" && source.at(open + 1).starts_with(|c: char| c.is_ascii_digit()) {
            let text = format!("the bound {} needs a name in limits.rs", source.at(open + 1));
            findings.push(Finding::new("bare-bound", path, source.line(index), text));
        }
    }
}

/// Returns the index after the turbofish at `index`, or `index` if there is none.
fn behind_generics(source: &Source, index: usize) -> usize {
    if !source.reads(index, &[":", ":", "<"]) {
        return index;
    }
    let mut depth = 0_usize;
    for at in index + 2..source.tokens.len() {
        match source.at(at) {
            "<" => depth += 1,
            ">" if depth == 1 => return at + 1,
            ">" => depth -= 1,
            _ => {}
        }
    }
    index
}

fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.contains("/tests/") || path.contains("/benches/")
}

fn check_unfinished(path: &str, text: &str, findings: &mut Vec<Finding>) {
    for (number, line) in text.lines().enumerate() {
        for word in UNFINISHED {
            let Some((_, rest)) = line.split_once(word) else { continue };
            let issue = rest.strip_prefix("(#").and_then(|rest| rest.split_once(')'));
            let names_issue = issue.is_some_and(|(digits, _)| {
                !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
            });
            if word != UNFINISHED[0] || !names_issue {
                let text = format!(
                    "`{word}` without an issue: finish it, or write {}(#number)",
                    UNFINISHED[0]
                );
                findings.push(Finding::new("unfinished", path, number + 1, text));
            }
        }
    }
}

//! Generates random ACL rules and user changes, both valid and invalid.

use sierradb_io::Prng;

use super::pick;
use super::setup::VIEWER;
use crate::oracle::rights::SHARED_USERS;
use crate::oracle::rights::categories::{self, CATEGORIES, EMPTY_CATEGORIES};
use crate::oracle::rights::file::Change;
use crate::oracle::rights::passwords::PASSWORDS;
use crate::oracle::rights::rules::{
    MAX_NAME_BYTES, MAX_PASSWORDS, MAX_PATTERNS, MAX_RULE_BYTES, MAX_RULES,
};

/// A user that only the administrator logs in as.
pub(super) const OWN_USER: &str = "cy";

/// The users whose permissions the administrator changes at random.
pub(super) const USERS: [&str; 3] = [SHARED_USERS[0], SHARED_USERS[1], OWN_USER];

/// Stream patterns that match some of the workload's streams and overlap each other in various ways.
const GLOBS: [&str; 18] = [
    "*",
    "*",
    "*",
    "k*",
    "k*",
    "k0-*",
    "k0-*",
    "k0-s0",
    "k0-s0*",
    "k1-*",
    "k[0-3]-s*",
    "k[^0]-*",
    "k?-s0",
    "*-s1",
    "shared",
    "rare-*",
    "K0-*",
    "k0\\-s*",
];

const KEYWORDS: [&str; 15] = [
    "on",
    "ON",
    "off",
    "nopass",
    "resetpass",
    "resetkeys",
    "resetkeys",
    "allkeys",
    "allcommands",
    "NoCommands",
    "reset",
    "&*",
    "allchannels",
    "resetchannels",
    "clearselectors",
];

/// ACL rules that have no effect. `ACL SETUSER` rejects them, but the users file may contain them.
pub(super) const IDLE_RULES: [&str; 7] =
    ["sanitize-payload", "skip-sanitize-payload", "-auth", "-HELLO", "-quit", "-reset", "+@string"];

/// ACL rules that are invalid both in `ACL SETUSER` and in the users file.
pub(super) const INVALID_RULES: [&str; 18] = [
    "bogus",
    "~",
    "%R~",
    "%R",
    "%X~k*",
    "%~k*",
    "+",
    "+get",
    "-@nothing",
    "+client|nothing",
    ">",
    "#abc",
    "!abc",
    "#$argon2i$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$m125PN7RS3hh227JUG6/9A",
    "#$argon2id$v=19$m=262145,t=1,p=1$c2FsdHNhbHQ$m125PN7RS3hh227JUG6/9A",
    "#$argon2id$v=19$m=8,t=17,p=1$c2FsdHNhbHQ$m125PN7RS3hh227JUG6/9A",
    "&news",
    "(+ping)",
];

/// Splits `text` into ACL rules at spaces.
pub(super) fn split(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// Builds an `ACL SETUSER` change for the user `name` from the space-separated rules in `text`.
pub(super) fn set(name: &str, text: &str) -> Change {
    Change::Set(name.to_owned(), split(text))
}

/// Generates the ACL rules of a user who can log in and probably has some permissions. The rules are valid in the users
/// file.
pub(super) fn definition(draw: &mut Prng) -> Vec<String> {
    let mut rules = split("reset on");
    rules.push(if draw.chance(1, 4) { "nopass".to_owned() } else { format!("#{}", hash(draw)) });
    rules.extend((0..draw.between(1, 3)).map(|_| pattern(draw)));
    let bases =
        ["+@all", "+@all -@admin", "+@read +@write +@pubsub +@transaction", "+@stream +@fast"];
    rules.extend(split(pick(draw, &bases)));
    rules.extend((0..draw.below(4)).map(|_| command_rule(draw)));
    rules
}

/// Generates a few random ACL rules, which may be invalid.
pub(super) fn increments(draw: &mut Prng) -> Vec<String> {
    let mut rules = Vec::new();
    for _ in 0..draw.below(5) {
        let password = pick(draw, &PASSWORDS);
        match draw.below(24) {
            0..7 => rules.push(command_rule(draw)),
            7..13 => rules.push(pattern(draw)),
            13..17 => rules.push(pick(draw, &KEYWORDS).to_owned()),
            17 => rules.push(format!("#{}", hash(draw))),
            18 => rules.push(format!("!{}", hash(draw))),
            19 => rules.push(format!("<{}", password.text)),
            // Add the hash first, so that the server recognises the cleartext password instead of computing a new hash.
            20 => rules.extend([format!("#{}", password.hash), format!(">{}", password.text)]),
            21 => rules.push(pick(draw, &IDLE_RULES).to_owned()),
            22 => rules.push(pick(draw, &INVALID_RULES).to_owned()),
            _ => rules.extend(split(pick(
                draw,
                &["-@read +@read", "~k* %R~k0-*", "~* ~k*", "%R~k0-* %R~k*"],
            ))),
        }
    }
    if draw.chance(1, 40) {
        rules.push(pick(draw, &["", "~two words", "~bell\u{7}"]).to_owned());
    }
    rules
}

/// Generates a random `ACL SETUSER`, `DELUSER`, `SAVE` or `LOAD` change, which may be invalid.
pub(super) fn change(draw: &mut Prng) -> Change {
    let name = |draw: &mut Prng| match draw.below(16) {
        0 | 1 => "default".to_owned(),
        2 => pick(draw, &[VIEWER, VIEWER, "Ann", "zoë", "two words", ""]).to_owned(),
        _ => pick(draw, &USERS).to_owned(),
    };
    match draw.below(16) {
        0..5 => Change::Set(name(draw), definition(draw)),
        5..12 => Change::Set(name(draw), increments(draw)),
        12 | 13 => Change::Delete((0..draw.between(1, 2)).map(|_| name(draw)).collect()),
        14 => Change::Save,
        _ => Change::Load,
    }
}

/// Picks an ACL size limit, and returns three changes: one just above the limit, one exactly at it, and one that
/// deletes the test user.
pub(super) fn around_limit(draw: &mut Prng) -> [Change; 3] {
    let limit = draw.below(5);
    let name =
        |extra| if limit == 0 { "n".repeat(MAX_NAME_BYTES + extra) } else { "big".to_owned() };
    let change = |extra: usize| {
        let rules: Vec<String> = match limit {
            0 => Vec::new(),
            1 => vec!["on".to_owned(); MAX_RULES - 1 + extra],
            2 => vec![format!("~{}", "s".repeat(MAX_RULE_BYTES - 1 + extra))],
            3 => (0..MAX_PATTERNS + extra).map(|number| format!("~s{number}")).collect(),
            _ => (0..MAX_PASSWORDS + extra).map(|number| format!("#{number:064}")).collect(),
        };
        Change::Set(name(extra), [split("reset"), rules].concat())
    };
    [change(1), change(0), Change::Delete(vec![name(0)])]
}

fn hash(draw: &mut Prng) -> String {
    let password = pick(draw, &PASSWORDS);
    match draw.below(5) {
        0 | 1 if !password.is_argon2() => password.hash.to_ascii_uppercase(),
        _ => password.hash.to_owned(),
    }
}

fn pattern(draw: &mut Prng) -> String {
    let access = pick(draw, &["", "", "", "%R", "%R", "%r", "%W", "%W", "%RW", "%wr"]);
    format!("{access}~{}", pick(draw, &GLOBS))
}

fn command_rule(draw: &mut Prng) -> String {
    let (sign, target) = match draw.below(12) {
        0..5 => (pick(draw, &["+", "-"]), format!("@{}", pick(draw, &CATEGORIES))),
        5 => (pick(draw, &["+", "-"]), pick(draw, &["@all", "@read", "acl", "client"]).to_owned()),
        6 => ("-", format!("@{}", pick(draw, &EMPTY_CATEGORIES))),
        7 | 8 => ("-", pick(draw, &["exec", "exec", "discard", "eget", "esub"]).to_owned()),
        _ => {
            let names: Vec<String> = categories::names().collect();
            (pick(draw, &["+", "-"]), draw.pick(&names).cloned().unwrap_or_default())
        }
    };
    format!("{sign}{}", if draw.chance(1, 8) { target.to_ascii_uppercase() } else { target })
}

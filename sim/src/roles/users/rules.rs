//! Generates random ACL rules and user changes, both valid and invalid.

use sierradb_io::Prng;

use super::pick;
use super::setup::VIEWER;
use crate::oracle::acl::SHARED_USERS;
use crate::oracle::acl::categories::{self, CATEGORIES, EMPTY_CATEGORIES};
use crate::oracle::acl::passwords::PASSWORDS;
use crate::oracle::acl::rules::{
    MAX_NAME_BYTES, MAX_PASSWORDS, MAX_PATTERNS, MAX_RULE_BYTES, MAX_RULES,
};
use crate::oracle::acl::users_file::AclChange;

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
pub(super) const NO_OP_RULES: [&str; 7] =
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

pub(super) fn split(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

pub(super) fn set_user(name: &str, text: &str) -> AclChange {
    AclChange::Set(name.to_owned(), split(text))
}

/// Generates the ACL rules of a user who can log in and probably has some permissions. The rules are valid in the users
/// file.
pub(super) fn random_definition(rng: &mut Prng) -> Vec<String> {
    let mut rules = split("reset on");
    let has_nopass = rng.chance(1, 4);
    rules.push(if has_nopass { "nopass".to_owned() } else { format!("#{}", random_hash(rng)) });
    rules.extend((0..rng.between(1, 3)).map(|_| random_pattern(rng)));
    let bases =
        ["+@all", "+@all -@admin", "+@read +@write +@pubsub +@transaction", "+@stream +@fast"];
    rules.extend(split(pick(rng, &bases)));
    rules.extend((0..rng.below(4)).map(|_| random_command_rule(rng)));
    rules
}

/// Generates a few random ACL rules, which may be invalid.
pub(super) fn random_rules(rng: &mut Prng) -> Vec<String> {
    let mut rules = Vec::new();
    for _ in 0..rng.below(5) {
        let password = pick(rng, &PASSWORDS);
        match rng.below(24) {
            0..7 => rules.push(random_command_rule(rng)),
            7..13 => rules.push(random_pattern(rng)),
            13..17 => rules.push(pick(rng, &KEYWORDS).to_owned()),
            17 => rules.push(format!("#{}", random_hash(rng))),
            18 => rules.push(format!("!{}", random_hash(rng))),
            19 => rules.push(format!("<{}", password.text)),
            // Add the hash first, so that the server recognises the cleartext password instead of computing a new hash.
            20 => rules.extend([format!("#{}", password.hash), format!(">{}", password.text)]),
            21 => rules.push(pick(rng, &NO_OP_RULES).to_owned()),
            22 => rules.push(pick(rng, &INVALID_RULES).to_owned()),
            _ => rules.extend(split(pick(
                rng,
                &["-@read +@read", "~k* %R~k0-*", "~* ~k*", "%R~k0-* %R~k*"],
            ))),
        }
    }
    if rng.chance(1, 40) {
        rules.push(pick(rng, &["", "~two words", "~bell\u{7}"]).to_owned());
    }
    rules
}

/// Generates a random `ACL SETUSER`, `DELUSER`, `SAVE` or `LOAD` change, which may be invalid.
pub(super) fn random_change(rng: &mut Prng) -> AclChange {
    let name = |rng: &mut Prng| match rng.below(16) {
        0 | 1 => "default".to_owned(),
        2 => pick(rng, &[VIEWER, VIEWER, "Ann", "zoë", "two words", ""]).to_owned(),
        _ => pick(rng, &USERS).to_owned(),
    };
    match rng.below(16) {
        0..5 => AclChange::Set(name(rng), random_definition(rng)),
        5..12 => AclChange::Set(name(rng), random_rules(rng)),
        12 | 13 => AclChange::Delete((0..rng.between(1, 2)).map(|_| name(rng)).collect()),
        14 => AclChange::Save,
        _ => AclChange::Load,
    }
}

/// Picks an ACL size limit, and returns three changes: one just above the limit, one exactly at it, and one that
/// deletes the test user.
pub(super) fn changes_at_limit(rng: &mut Prng) -> [AclChange; 3] {
    let limit = rng.below(5);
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
        AclChange::Set(name(extra), [split("reset"), rules].concat())
    };
    [change(1), change(0), AclChange::Delete(vec![name(0)])]
}

fn random_hash(rng: &mut Prng) -> String {
    let password = pick(rng, &PASSWORDS);
    match rng.below(5) {
        0 | 1 if !password.is_argon2() => password.hash.to_ascii_uppercase(),
        _ => password.hash.to_owned(),
    }
}

fn random_pattern(rng: &mut Prng) -> String {
    let access = pick(rng, &["", "", "", "%R", "%R", "%r", "%W", "%W", "%RW", "%wr"]);
    format!("{access}~{}", pick(rng, &GLOBS))
}

fn random_command_rule(rng: &mut Prng) -> String {
    let (sign, target) = match rng.below(12) {
        0..5 => (pick(rng, &["+", "-"]), format!("@{}", pick(rng, &CATEGORIES))),
        5 => (pick(rng, &["+", "-"]), pick(rng, &["@all", "@read", "acl", "client"]).to_owned()),
        6 => ("-", format!("@{}", pick(rng, &EMPTY_CATEGORIES))),
        7 | 8 => ("-", pick(rng, &["exec", "exec", "discard", "eget", "esub"]).to_owned()),
        _ => {
            let names: Vec<String> = categories::command_names().collect();
            (pick(rng, &["+", "-"]), rng.pick(&names).cloned().unwrap_or_default())
        }
    };
    format!("{sign}{}", if rng.chance(1, 8) { target.to_ascii_uppercase() } else { target })
}

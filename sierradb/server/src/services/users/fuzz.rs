//! The entry point through which a fuzzer checks ACL rules.

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_protocol::command::Entry;

use super::document::Document;
use super::password::Guess;
use super::user::{Access, User};
use crate::base::limits::{MAX_PASSWORDS, MAX_STREAM_RULES};

/// The longest error message, however long the rule is.
const MAX_MESSAGE_BYTES: usize = 1_024;

/// Applies the rules to a new user, one by one and as one `ACL SETUSER`.
///
/// # Panics
/// If a rejected rule changes the user, an accepted rule does not have its effect, the two ways give different users, or
/// the user's line in `ACL LIST` defines another user.
pub fn check_rules(io: &Io, name: &[u8], rules: &[Bytes]) {
    let Ok(new) = User::new(name) else { return };
    if rules.iter().any(|rule| may_hash_slowly(rule)) {
        return;
    }
    let (mut user, mut are_all_valid) = (new.clone(), true);
    for rule in rules {
        let before = user.clone();
        match user.apply(io, rule) {
            Ok(()) => check_effect(rule, &before, &user),
            Err(error) => {
                assert_eq!(describe(&user), describe(&before), "{rule:?} was rejected");
                assert!(error.to_string().len() <= MAX_MESSAGE_BYTES, "{error}");
                are_all_valid = false;
            }
        }
    }
    let mut requested = new;
    if requested.apply_request(io, rules).is_ok() {
        assert!(are_all_valid, "a request with an invalid rule was accepted");
        assert_eq!(describe(&requested), describe(&user));
    }
    let line = user.line();
    let listed = Document::parse(io, "ACL LIST", &line, &Document::default());
    let listed = listed.expect("the line of a user is valid");
    assert_eq!(listed.users().map(|it| describe(it)).collect::<Vec<_>>(), [describe(&user)]);
    assert!(line.len() <= 256 + rules.iter().map(|rule| rule.len() + 66).sum::<usize>(), "{line}");
    assert!(user.hashes().count() <= MAX_PASSWORDS);
    assert!(user.stream_rules().split(' ').count() <= MAX_STREAM_RULES);
}

/// Checks an accepted rule: it grants or removes what it names, and never does the opposite to anything else.
fn check_effect(rule: &[u8], before: &User, after: &User) {
    let holds = match rule {
        [b'+', name @ ..] => {
            after.covers(before) && Entry::find(name).is_none_or(|it| after.may_run(it))
        }
        [b'-', name @ ..] => {
            before.covers(after) && Entry::find(name).is_none_or(|it| !after.may_run(it))
        }
        [b'~', glob @ ..] if glob.iter().all(u8::is_ascii_alphanumeric) => {
            after.covers(before) && after.may(Access::Read, glob) && after.may(Access::Write, glob)
        }
        [b'~' | b'%', ..] => after.covers(before),
        [b'>', text @ ..] => {
            !after.is_open() && after.admits(&Guess::of(text)) == after.is_enabled()
        }
        [b'<', text @ ..] => !after.admits(&Guess::of(text)),
        [b'#' | b'!', ..] => !after.is_open() && after.covers(before) && before.covers(after),
        _ => true,
    };
    assert!(holds, "{} turned `{}` into `{}`", rule.escape_ascii(), before.line(), after.line());
    assert!(!after.is_unlimited() || Entry::all().all(|it| after.may_run(it)), "{}", after.line());
}

/// Everything that defines a user, for comparisons.
pub(super) fn describe(user: &User) -> String {
    format!("{} / {} / {}", user.line(), user.summary(), user.is_unlimited())
}

/// Whether the bytes may hold a clear-text password in a build with Argon2id, whose hashes are slow and differ each time.
/// `cargo ci fuzz` builds without it, and so checks these inputs too.
pub(super) fn may_hash_slowly(bytes: &[u8]) -> bool {
    cfg!(feature = "argon2") && bytes.iter().any(|byte| b"><".contains(byte))
}

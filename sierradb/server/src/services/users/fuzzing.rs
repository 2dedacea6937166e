//! The entry point through which a fuzzer checks ACL rules.

use bytes::Bytes;
use sierradb_io::Io;
use sierradb_protocol::command::Entry;

use super::document::AclDocument;
use super::password::PasswordDigest;
use super::user::{Access, User};
use crate::base::limits::{MAX_PASSWORDS, MAX_STREAM_RULES};

/// The maximum length of an error message about an ACL rule, regardless of the rule's length.
const MAX_MESSAGE_BYTES: usize = 1_024;

/// Applies ACL rules to a new user, both one by one and as a single `ACL SETUSER`.
///
/// # Panics
/// Panics if a rejected rule changes the user, an accepted rule lacks its effect, the two methods give different users,
/// or the user's `ACL LIST` line does not parse back to the same user.
pub fn check_rules(io: &Io, name: &[u8], rules: &[Bytes]) {
    let Ok(new) = User::new(name) else { return };
    if rules.iter().any(|rule| may_hash_slowly(rule)) {
        return;
    }
    let (mut user, mut are_all_valid) = (new.clone(), true);
    for rule in rules {
        let before = user.clone();
        match user.apply_rule(io, rule) {
            Ok(()) => check_effect(rule, &before, &user),
            Err(error) => {
                assert_eq!(describe(&user), describe(&before), "{rule:?} was rejected");
                assert!(error.to_string().len() <= MAX_MESSAGE_BYTES, "{error}");
                are_all_valid = false;
            }
        }
    }
    let mut requested = new;
    if requested.apply_setuser(io, rules).is_ok() {
        assert!(are_all_valid, "a request with an invalid rule was accepted");
        assert_eq!(describe(&requested), describe(&user));
    }
    let line = user.acl_line();
    let listed = AclDocument::parse(io, "ACL LIST", &line, &AclDocument::default());
    let listed = listed.expect("the line of a user is valid");
    assert_eq!(listed.users().map(|it| describe(it)).collect::<Vec<_>>(), [describe(&user)]);
    assert!(line.len() <= 256 + rules.iter().map(|rule| rule.len() + 66).sum::<usize>(), "{line}");
    assert!(user.password_hashes().count() <= MAX_PASSWORDS);
    assert!(user.stream_rules().split(' ').count() <= MAX_STREAM_RULES);
}

/// Checks that an accepted ACL rule took effect, that a grant revoked nothing, and that a revocation granted nothing.
fn check_effect(rule: &[u8], before: &User, after: &User) {
    let holds = match rule {
        [b'+', name @ ..] => {
            after.has_permissions_of(before) && Entry::find(name).is_none_or(|it| after.may_run(it))
        }
        [b'-', name @ ..] => {
            before.has_permissions_of(after)
                && Entry::find(name).is_none_or(|it| !after.may_run(it))
        }
        [b'~', glob @ ..] if glob.iter().all(u8::is_ascii_alphanumeric) => {
            after.has_permissions_of(before)
                && after.may_access(Access::Read, glob)
                && after.may_access(Access::Write, glob)
        }
        [b'~' | b'%', ..] => after.has_permissions_of(before),
        [b'>', text @ ..] => {
            !after.is_passwordless()
                && after.accepts_password(&PasswordDigest::new(text)) == after.is_enabled()
        }
        [b'<', text @ ..] => !after.accepts_password(&PasswordDigest::new(text)),
        [b'#' | b'!', ..] => {
            !after.is_passwordless()
                && after.has_permissions_of(before)
                && before.has_permissions_of(after)
        }
        _ => true,
    };
    let (old, new) = (|| before.acl_line(), || after.acl_line());
    assert!(holds, "{} turned `{}` into `{}`", rule.escape_ascii(), old(), new());
    assert!(!after.is_unlimited() || Entry::all().all(|it| after.may_run(it)), "{}", new());
}

/// Formats all properties of a user as a string, so that two users can be compared.
pub(super) fn describe(user: &User) -> String {
    format!("{} / {} / {}", user.acl_line(), user.summary(), user.is_unlimited())
}

/// Returns whether `bytes` may contain a clear-text password that this build would hash with Argon2id, which is slow
/// and nondeterministic. `cargo ci fuzz` builds without Argon2id, so it covers such inputs too.
pub(super) fn may_hash_slowly(bytes: &[u8]) -> bool {
    cfg!(feature = "argon2") && bytes.iter().any(|byte| b"><".contains(byte))
}

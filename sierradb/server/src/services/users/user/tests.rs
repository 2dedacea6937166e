use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use sierradb_io::sim::run;

use super::*;

/// SHA-256 of `foobar`.
const FOOBAR: &str = "#c3ab8ff13720e8ad9047dd39466b3c8974e592c2fa383d4a3960714caef0c4f2";

/// Applies the space-separated ACL `rules` to a new user, skipping invalid rules. Returns the user and the first error.
fn build_user(rules: &str) -> (User, Result<(), RuleError>) {
    run(0, |host| async move {
        let (io, mut user) = (host.boot(), User::new(b"ann").unwrap());
        let applied: Vec<_> =
            rules.split(' ').map(|rule| user.apply_rule(&io, rule.as_bytes())).collect();
        (user, applied.into_iter().collect())
    })
}

fn user(rules: &str) -> User {
    let (user, applied) = build_user(rules);
    applied.unwrap();
    user
}

#[test]
fn redis_acl_line_defines_an_equivalent_user() {
    let user = user(&format!(
        "on sanitize-payload {FOOBAR} ~order-* %R~invoice-? resetchannels &* -@all +@read -eall"
    ));
    assert!(
        user.accepts_password(&PasswordDigest::new(b"foobar"))
            && !user.accepts_password(&PasswordDigest::new(b"foobar "))
    );
    assert_eq!(
        user.acl_line(),
        format!("user ann on {FOOBAR} ~order-* %R~invoice-? -@all +@read -eall")
    );
    assert!(
        user.may_access(Access::Write, b"order-1") && !user.may_access(Access::Write, b"Order-1")
    );
    assert!(
        user.may_access(Access::Read, b"invoice-1")
            && !user.may_access(Access::Write, b"invoice-1")
    );
    let may_run = |name: &str| user.may_run(Entry::find(name.as_bytes()).unwrap());
    assert_eq!(["escan", "eall", "eappend"].map(may_run), [true, false, false]);
}

#[test]
#[cfg(feature = "argon2")]
fn a_sha256_hash_replaces_only_the_argon2id_hash_of_the_same_password() {
    let user = user(&format!("on >foobar >other {FOOBAR}"));
    let line = user.acl_line();
    assert!(line.contains(FOOBAR), "{line}");
    assert_eq!(line.matches("$argon2id$").count(), 1, "{line}");
    assert!(user.accepts_password(&PasswordDigest::new(b"other")));
}

#[test]
fn invalid_acl_rules_return_specific_errors() {
    let wrong = [
        ("hunter2", RuleError::Unknown),
        (">", RuleError::EmptyPassword),
        ("<none", RuleError::NoSuchPassword),
        ("#abc", RuleError::Hash),
        ("#$argon2id$v=19$m=4000000,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2hoYXNoaGFzaA", RuleError::Hash),
        ("~", RuleError::Pattern),
        ("~a\nuser", RuleError::Pattern),
        ("%X~a", RuleError::Unknown),
        ("+get", RuleError::Command(Quoted::new(b"get"))),
        ("-@nothing", RuleError::Command(Quoted::new(b"@nothing"))),
        ("&news", RuleError::Channel),
        ("(+escan", RuleError::Selector),
    ];
    for (rule, error) in wrong {
        assert_eq!(build_user(rule).1, Err(error), "{rule}");
    }
}

#[test]
fn revoking_the_read_category_denies_subscribing_but_granting_it_does_not_allow_it() {
    let delivering = ["esub", "epsub", "subscribe", "psubscribe", "ebackup|read"];
    let allowed = |rules| {
        let user = user(rules);
        delivering.map(|name| user.may_run(Entry::find(name.as_bytes()).unwrap()))
    };
    assert_eq!(allowed("+@all -@read"), [false; 5]);
    assert_eq!(allowed("+@read"), [false; 5]);
    assert_eq!(allowed("+@pubsub"), [true, true, true, true, false]);
    assert_eq!(allowed("+@all -@pubsub +@read"), [false, false, false, false, true]);
    assert_eq!(allowed("+@all -@read +@read"), [true; 5]);
}

/// Applies `rules`, as `ACL SETUSER` would, to a user defined by the rules in `stored`.
fn set_user(stored: &str, rules: &str) -> Result<(), String> {
    let mut user = user(stored);
    let rules: Vec<Bytes> = rules.split(' ').map(|rule| rule.to_owned().into()).collect();
    run(0, |host| async move { user.apply_setuser(&host.boot(), &rules) })
}

#[test]
fn acl_rules_without_effect_are_refused_by_setuser_but_accepted_in_the_users_file() {
    let refused = [
        ("~*", "~order-*", "rule 1: adding a pattern after ~* "),
        ("on", "allkeys ~order-*", "rule 2: adding a pattern after ~* "),
        ("~*", "%R~*", "after ~* "),
        ("%R~*", "%R~order-*", "after %R~* "),
        ("~order-*", "%R~order-*", "after ~order-* "),
        ("~order-*", "~order-1", "after ~order-* "),
        ("on", "~order-* %R~order-paid-*", "after ~order-* "),
        ("+@all", "-AUTH", "always allowed"),
        ("on", "+@string", "has no commands"),
        ("on", "sanitize-payload", "no effect"),
    ];
    for (stored, rules, cause) in refused {
        let error = set_user(stored, rules).expect_err(rules);
        assert!(error.contains(cause), "{rules}: {error}");
        user(&format!("{stored} {rules}"));
    }
    let accepted = [
        ("~*", "resetkeys ~order-*"),
        ("~*", "~* allkeys"),
        ("%R~*", "~order-*"),
        ("~order-*", "~* -@scripting"),
        ("~order-*", "%R~order-* %W~order-*"),
        ("on", "%R~* %W~* %W~order-*"),
        ("~order-1 ~order-*", "~order-1"),
    ];
    for (stored, rules) in accepted {
        assert_eq!(set_user(stored, rules), Ok(()), "{rules}");
    }
}

fn rules() -> impl Strategy<Value = String> {
    let rule = prop_oneof![
        "on|off|nopass|resetpass|reset|resetkeys|allkeys|allcommands",
        "[+-](@all|@read|@write|@admin|@slow|@pubsub|esub|escan|client|client\\|id)",
        "(~|%R~|%W~)[ab*?\\\\\\[\\]]{1,3}",
        "\\PC{0,6}".prop_filter("hashing takes long", |it| !it.contains('>')),
    ];
    proptest::collection::vec(rule, 0..8).prop_map(|rules| rules.join(" "))
}

proptest! {
    #![proptest_config(Config { cases: 200, rng_seed: RngSeed::Fixed(45), failure_persistence: None, ..Config::default() })]

    #[test]
    fn user_round_trips_through_its_acl_line(rules in rules()) {
        let (first, _) = build_user(&rules);
        let again = user(first.acl_line().strip_prefix("user ann ").unwrap());
        prop_assert_eq!(again.acl_line(), first.acl_line());
        prop_assert_eq!((again.commands, again.streams), (first.commands, first.streams));
    }

    #[test]
    fn permission_superset_and_prefix_checks_agree_with_per_stream_access(own in rules(), other in rules(), stream in "[ab*]{1,3}") {
        let ((own, _), (other, _), stream) = (build_user(&own), build_user(&other), stream.as_bytes());
        for access in [Access::Read, Access::Write] {
            prop_assert!(own.may_access(access, stream) || !own.has_permissions_of(&other) || !other.may_access(access, stream));
            let has_prefix = (0..=stream.len()).any(|len| own.may_access_prefix(access, &stream[..len]));
            prop_assert!(own.may_access(access, stream) || !has_prefix);
        }
    }
}

#[test]
fn the_advised_rule_opens_every_command_of_administration() {
    sierradb_io::sim::run(0, |host| async move {
        let (io, mut user) = (host.boot(), User::new(b"default").unwrap());
        for rule in ["on", "nopass", "~*", "+@all", "+@admin"] {
            user.apply_rule(&io, rule.as_bytes()).unwrap();
        }
        let is_admin =
            |it: &Entry| it.spec.flags.contains(&sierradb_protocol::command::Flag::Admin);
        let closed = Entry::all().filter(is_admin).filter(|it| !user.is_opened_for(*it));
        assert_eq!(closed.map(|it| it.name()).collect::<Vec<_>>(), [""; 0]);
    });
}

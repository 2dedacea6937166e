//! Tests cluster-wide (shared) users on real server processes, across restarts, edits of the users file and restores.

use crate::kill::fleet::{Unit, grown, upgraded};
use crate::kill::raw::Reply;
use crate::process::{Outcome, READY, TestDir, command, eventually, run, until};

const ADMIN: &[&str] = &["admin", "secret"];
const JOIN_AS_ADMIN: &[(&str, &str)] =
    &[("SIERRA_CLUSTER_JOIN_USER", "admin"), ("SIERRA_CLUSTER_JOIN_PASSWORD", "secret")];

fn ok(unit: &Unit, login: &[&str], request: &str) {
    let reply = unit.ask(login, request).unwrap();
    assert!(reply.is_ok(), "{request}: {reply:?}");
}

fn error(unit: &Unit, login: &[&str], request: &str) -> String {
    match unit.ask(login, request).unwrap() {
        Reply::Error(text) => text,
        other => panic!("{request}: {other:?}"),
    }
}

/// Returns the names of a node's users, separated by spaces.
fn names(unit: &Unit, login: &[&str]) -> String {
    let Some(Reply::List(names)) = unit.ask(login, "ACL USERS") else { panic!("no users") };
    let text = |name| if let Reply::Text(name) = name { name } else { panic!("{name:?}") };
    String::from_utf8(names.into_iter().map(text).collect::<Vec<_>>().join(&b' ')).unwrap()
}

/// Waits until each node lists the `wanted` users. Polling is needed because an ACL change waits only one second for
/// other nodes, and a busy machine can take longer.
fn agree<'a>(units: impl IntoIterator<Item = &'a Unit>, login: &[&str], wanted: &str) {
    for unit in units {
        let is_admitted = || matches!(unit.ask(login, "PING"), Some(Reply::Text(_)));
        eventually(wanted, || (is_admitted() && names(unit, login) == wanted).then_some(()));
    }
}

fn close(unit: &Unit) {
    ok(unit, &[], "ACL SETUSER admin on >secret ~* +@all");
    ok(unit, ADMIN, "ACL SETUSER default off");
}

fn file(unit: &Unit, name: &str) -> String {
    std::fs::read_to_string(unit.dir().join(name)).unwrap()
}

fn edit(unit: &Unit, change: impl Fn(String) -> String) {
    std::fs::write(unit.dir().join("users.acl"), change(file(unit, "users.acl"))).unwrap();
}

/// Backs `unit` up, and starts a server from that backup.
fn restored(unit: &Unit) -> Unit {
    let (dir, copy) = (&TestDir::new(), Unit::new(&[], &[]));
    let login = "--user admin --password secret";
    run(dir, &format!("backup mirror --accept-new-disk --server {} {login}", unit.client)).exits(0);
    let restore = Outcome::of(command(dir, &["restore", "mirror"]).arg(copy.dir()));
    restore.exits(0).prints("The stored users are the newest ones of the backup");
    copy.started()
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn user_changes_reach_all_nodes_new_nodes_and_restored_backups() {
    let [first, second, mut third] = grown(&[]);
    close(&second);
    agree([&first, &third], ADMIN, "admin default");
    ok(&third, ADMIN, "ACL SETUSER shop on >pw ~order-* +@all -@admin");
    agree([&first, &second], ADMIN, "admin default shop");

    let fourth = Unit::joining(&first, JOIN_AS_ADMIN).started();
    for unit in [&fourth, &restored(&second)] {
        assert!(error(unit, &[], "ESVER order-1").starts_with("NOAUTH"));
        ok(unit, &["shop", "pw"], "EAPPEND order-1 Placed");
        assert!(error(unit, &["shop", "pw"], "ESVER salary-1").starts_with("NOPERM"));
    }

    third.kill();
    // Retry, because the killed node may have led bucket 0, which stores the shared users.
    until(|| matches!(fourth.ask(ADMIN, "ACL DELUSER shop"), Some(Reply::Number(_))));
    third.start().logs(READY);
    agree([&first, &second, &third, &fourth], ADMIN, "admin default");
    assert!(!file(&third, "users.acl").contains("shop"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn upgraded_cluster_keeps_separate_users_per_node_until_acl_share_is_run() {
    let [first, second, mut third] = upgraded(&[]);
    ok(&first, &[], "ACL SETUSER ann on >a ~* +@all");
    ok(&second, &[], "ACL SETUSER bob on >b ~* +@all");
    assert!(!file(&first, "manifest").contains("users"));
    ok(&second, &["bob", "b"], "ACL SETUSER default off");
    assert_eq!(names(&first, &[]), "ann default");

    third.kill();
    assert!(error(&first, &[], "ACL SHARE").contains("node 2"));
    third.start().logs(READY);
    first.orders(&[], "wait");
    ok(&first, &[], "ACL SHARE");
    ok(&first, &[], "ACL SHARE");
    agree([&first, &second, &third], &["ann", "a"], "ann default");
    assert!(file(&second, "users.acl.local").contains("user bob on"));
    // This node has disabled the `default` user locally. It must still require a login, although the shared users do
    // not define `default`.
    assert!(error(&second, &[], "ESVER s").starts_with("NOAUTH"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn concurrent_acl_changes_to_one_user_through_different_nodes_all_take_effect() {
    let units = grown(&[]);
    std::thread::scope(|scope| {
        for (at, unit) in units.iter().enumerate() {
            scope.spawn(move || {
                (0..5).for_each(|it| ok(unit, &[], &format!("ACL SETUSER u ~p{at}-{it}")))
            });
        }
    });
    for unit in &units {
        let count = || unit.ask(&[], "ACL GETUSER u").unwrap().text("keys").split(' ').count();
        until(|| count() == 15);
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn acl_load_replicates_users_file_edits_without_reverting_changes_from_other_nodes() {
    let [first, second, mut third] = grown(&[]);
    ok(&first, &[], "ACL SETUSER ann on");
    agree([&second, &third], &[], "ann default");
    let outdated = file(&second, "users.acl");

    edit(&second, |text| text + "# the night shift\nuser bob on >b\n");
    ok(&first, &[], "ACL DELUSER ann");
    agree([&second], &[], "default");
    ok(&second, &[], "ACL LOAD");
    agree([&first, &second, &third], &[], "bob default");
    assert!(file(&second, "users.acl").contains("# the night shift\nuser bob on #"));

    edit(&second, |_| outdated.clone());
    assert!(error(&second, &[], "ACL LOAD").contains("send ACL SAVE"));
    ok(&second, &[], "ACL SAVE");
    assert!(!file(&second, "users.acl").contains("ann"));

    edit(third.kill(), |text| text + "user cat on\n");
    third.start().logs(READY);
    agree([&first, &second, &third], &[], "bob cat default");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn node_without_a_quorum_accepts_logins_but_refuses_acl_changes() {
    let [mut first, mut second, mut third] = grown(&[]);
    close(&first);
    agree([&third], ADMIN, "admin default");
    for unit in [&mut first, &mut second, &mut third] {
        unit.kill();
    }
    third.start().logs(READY);
    assert!(error(&third, &[], "ESVER s").starts_with("NOAUTH"));
    assert!(error(&third, ADMIN, "ACL SETUSER eve on").starts_with("CLUSTERDOWN"));
    assert_eq!(names(&third, ADMIN), "admin default");

    // Without its local users file, the node must wait until it can read the users from the log.
    for name in ["users.acl", "users.required"] {
        std::fs::remove_file(third.kill().dir().join(name)).unwrap();
    }
    third.start().logs("will not serve clients until it has read the shared users");
    assert!(!third.log().contains(READY));
    first.start();
    third.logs(READY);
    assert!(error(&third, &[], "ESVER s").starts_with("NOAUTH"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn users_from_the_settings_are_not_replicated_and_override_shared_users() {
    let [first, mut second, third] = grown(&[]);
    ok(&first, &[], "ACL SETUSER ann on >shared ~* +@all");
    second.settings = vec![("SIERRA_AUTH_USERS", "user ann on >local ~* +@all\nuser own on")];
    second.kill().start().logs(READY);
    first.orders(&[], "wait");
    ok(&second, &["ann", "local"], "ACL SETUSER bob on");
    agree([&first, &third], &["ann", "shared"], "ann bob default");
    assert!(error(&second, &[], "AUTH ann shared").starts_with("WRONGPASS"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn founding_nodes_adopt_the_only_existing_users_file() {
    let mut units =
        [0, 1, 2].map(|it| Unit::new(&["--node-count", "3", "--node-index", &it.to_string()], &[]));
    let seeds = units.each_ref().map(Unit::multiaddr).join(",").leak();
    std::fs::create_dir(units[2].dir()).unwrap();
    let users = "user default off\nuser admin on >secret ~* +@all\nuser old on\n";
    std::fs::write(units[2].dir().join("users.acl"), users).unwrap();
    for unit in &mut units {
        unit.settings = vec![("SIERRA_CLUSTER_SEEDS", seeds)];
        unit.start();
    }
    for unit in &units {
        unit.logs(READY);
        assert!(error(unit, &[], "ESVER s").starts_with("NOAUTH"));
    }
    agree(&units, ADMIN, "admin default old");
    ok(&units[0], ADMIN, "ACL DELUSER old");
    agree(&units, ADMIN, "admin default");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn edits_to_a_single_servers_users_file_reach_backups_and_new_nodes() {
    let mut unit = Unit::new(&[], &[]).started();
    close(&unit);
    ok(&unit, ADMIN, "ACL SETUSER ann on");
    // No note is stored yet, so the server could still join a cluster.
    assert!(file(&unit, "manifest").contains("requires = unique-ids\n"));
    ok(&unit, ADMIN, "EAPPEND s E");
    assert_eq!(names(&restored(&unit), ADMIN), "admin ann default");

    edit(unit.kill(), |text| text.replace("user ann", "user bob"));
    unit.start().logs(READY);
    assert_eq!(names(&unit, ADMIN), "admin bob default");
    assert_eq!(names(&restored(&unit), ADMIN), "admin bob default");

    unit.flags.push("--allow-join".to_owned());
    unit.kill().start().logs(READY);
    let second = Unit::joining(&unit, JOIN_AS_ADMIN).started();
    assert_eq!(names(&second, ADMIN), "admin bob default");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn recovery_keeps_a_deletion_that_only_another_directory_knows() {
    for is_in_file in [true, false] {
        let [mut first, mut second, mut third] = grown(&[]);
        ok(&first, &[], "ACL SETUSER eve on");
        agree([&third], &[], "default eve");
        let outdated = file(third.kill(), "users.acl");
        until(|| matches!(first.ask(&[], "ACL DELUSER eve"), Some(Reply::Number(_))));
        first.kill();
        second.kill();
        if !is_in_file {
            edit(&first, |_| outdated.clone());
        }
        let line = format!("recover --new-quorum data --with {}", first.dir().display());
        run(third.dir().parent().unwrap(), &line).exits(0);
        third.flags.clear();
        third.start().logs(READY);
        assert_eq!(names(&third, &[]), "default");
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn new_node_does_not_resurrect_a_deleted_user_after_recovery_loses_the_deletion() {
    let [mut first, mut second, mut third] = grown(&[]);
    ok(&first, &[], "ACL SETUSER eve on");
    agree([&third], &[], "default eve");
    third.kill();
    until(|| matches!(first.ask(&[], "ACL DELUSER eve"), Some(Reply::Number(_))));
    // Keep an up-to-date users file for the recovered node, whose log lacks the deletion. This simulates a node without
    // a replica of bucket 0, whose file can be newer than every surviving log.
    let copy = file(first.kill(), "users.acl");
    second.kill();
    run(third.dir().parent().unwrap(), "recover --new-quorum data").exits(0);
    edit(&third, |_| copy.clone());
    third.flags = vec!["--allow-join".to_owned()];
    third.start().logs(READY);

    let mut new = Unit::joining(&third, &[]);
    new.start().logs("until it has read the shared users: the log has lost changes");
    assert!(!new.log().contains(READY));
    third.orders(&[], "wait");
    ok(&third, &[], "ACL SHARE");
    new.logs(READY);
    assert_eq!(names(&new, &[]), "default");
}

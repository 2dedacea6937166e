//! Tests that users have exactly the documented permissions, and that revoking one closes only the affected
//! connections.

use std::path::Path;

use sierradb_protocol::Value;

use crate::resp::{Client, Fields, items, text};
use crate::wire::harness::connected;

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// The SHA-256 of `foobar`.
const FOOBAR: &str = "c3ab8ff13720e8ad9047dd39466b3c8974e592c2fa383d4a3960714caef0c4f2";

#[test]
fn password_removed_by_its_hash_no_longer_authenticates() {
    let (mut server, mut owner) = connected();
    for line in [
        format!("ann on >other >foobar #{FOOBAR}"),
        format!("bob on >other #{FOOBAR} >foobar"),
        "cy on >other >foobar".to_owned(),
        format!("cy #{FOOBAR}"),
        format!("dee on >other >foobar !{FOOBAR}"),
    ] {
        owner.ok(&format!("ACL SETUSER {line}"));
    }
    server.restart();
    for user in ["ann", "bob", "cy"] {
        server.connect().ok(&format!("AUTH {user} foobar"));
        server.connect().ok(&format!("ACL SETUSER {user} !{FOOBAR}"));
    }
    for user in ["ann", "bob", "cy", "dee"] {
        server.connect().fails(&format!("AUTH {user} foobar"), "WRONGPASS");
        server.connect().ok(&format!("AUTH {user} other"));
    }
}

#[test]
fn epseek_finds_only_events_that_the_user_may_read() {
    let (server, mut owner) = connected();
    for (stream, time) in [
        ("salary-1", 5000),
        ("order-1", 1000),
        ("salary-1", 7000),
        ("order-2", 6000),
        ("salary-1", 9000),
    ] {
        owner.call(&format!("EAPPEND {stream} Happened PARTITION_KEY {KEY} TIMESTAMP {time}"));
    }
    for (user, patterns, expected) in [
        ("shop", "~order-* %W~salary-*", [Some(1), Some(3), Some(3), None]),
        ("one", "~order-[1]", [Some(1), None, None, None]),
        ("none", "resetkeys", [None; 4]),
        ("all", "%R~*", [Some(0), Some(0), Some(2), Some(2)]),
    ] {
        owner.ok(&format!("ACL SETUSER {user} on nopass {patterns} +@read"));
        let mut client = server.login(&format!("{user} any"));
        let found =
            [0, 5000, 5001, 6001].map(|time| client.call(&format!("EPSEEK {KEY} TIME {time}")));
        assert_eq!(found, expected.map(|it| it.map_or(Value::Null, Value::Integer)), "{user}");
    }
}

#[test]
fn revoking_a_permission_closes_only_subscribed_blocked_or_mid_transaction_connections() {
    let (server, mut owner) = connected();
    owner.ok("ACL SETUSER app on nopass ~order-* +@all");
    let after = |lines: &[&str]| {
        let mut client = server.login("app any");
        for line in lines {
            client.call(line);
            if *line == "ESUB order-2" {
                client.reply(); // a push confirms the subscription
            }
        }
        client
    };
    let mut finished = Vec::from(
        [
            &["MULTI", "EAPPEND order-1 Placed", "EXEC"][..],
            &["MULTI", "DISCARD"],
            &["MULTI", "EAPPEND salary-1 Paid", "EXEC"],
            &["EREAD STREAMS order-2 BLOCK 1"],
            &["ESUB salary-1"],
            &["SUBSCRIBE es:stream:order-2", "UNSUBSCRIBE"],
            &["ESUB order-2", "RESET", "AUTH app any"],
        ]
        .map(after),
    );
    let mut unsubscribed = after(&[]);
    let id = text(&unsubscribed.call("ESUB order-2"));
    unsubscribed.reply();
    unsubscribed.ok(&format!("EUNSUB {id}"));
    finished.push(unsubscribed);
    let mut open = [
        &["MULTI", "EXEC", "MULTI"][..],
        &["ESUB order-2", "MULTI", "EXEC"],
        &["MULTI", "EXEC"],
        &[],
    ]
    .map(after);
    open[2].send("EREAD STREAMS order-2 BLOCK 0");
    // Pipeline two blocking reads. The first times out, but the connection must still count as blocked because of the
    // second.
    open[3].raw(b"EREAD STREAMS order-2 BLOCK 1\r\nEREAD STREAMS order-2 BLOCK 0\r\n");
    open[3].reply();
    while !text(&owner.call("INFO clients")).contains("blocked_clients:2") {}

    owner.ok("ACL SETUSER app -time");
    for client in &mut finished {
        client.fails("TIME", "NOPERM ");
    }
    open.iter_mut().for_each(|client| assert_eq!(client.rest(), b""));
}

/// Creates `user` with the `ACL SETUSER` rules given on the documentation page `page`, but without a password.
fn create_as_in_manual(owner: &mut Client, page: &str, user: &str) {
    let page =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page))
            .unwrap();
    let start = format!("ACL SETUSER {user} on ");
    let rules = page.lines().find_map(|line| line.split_once(&start)?.1.split_once(' ')).unwrap().1;
    owner.ok(&format!("{start}nopass {rules}"));
}

#[test]
fn example_acl_users_in_the_docs_have_exactly_the_intended_permissions() {
    let (server, mut owner) = connected();
    for (page, users) in [
        ("operate/security.md", &["shop", "board", "privacy"][..]),
        ("operate/console.md", &["support"]),
        ("operate/backup.md", &["saver"]),
        ("guide/consumer-groups.md", &["worker"]),
    ] {
        users.iter().for_each(|user| create_as_in_manual(&mut owner, page, user));
    }
    let users = ["shop", "board", "privacy", "support", "saver", "worker"];
    for (request, allowed) in [
        ("ESCAN order-1 - +", "shop board privacy support worker"),
        ("EALL 0 PREFIX order-", "shop board privacy support worker"),
        ("ESCAN salary-1 - +", "privacy"),
        ("EPSCAN 0 - +", "privacy"),
        ("ESUB order-1", "shop board"),
        ("EAPPEND order-1 Placed", "shop"),
        ("EAPPEND salary-1 Paid", ""),
        ("EERASE STREAM customer-1", "privacy"),
        ("EERASE STREAM salary-1", ""),
        ("ETRIM order-1 BEFORE 1", ""),
        ("ERETAIN SET order- AGE 1", ""),
        ("EBACKUP MOMENT", "saver"),
        ("EGROUP CREATE g FROM 0 PREFIX order-", "shop"),
        ("EGROUP READ g one", "shop worker"),
        ("EGROUP RETRY g", "shop"),
        ("EGROUP DELETE g", "shop"),
        ("ACL SETUSER shop +@all", ""),
        ("CONFIG SET slowlog-max-len 1", ""),
        ("CLIENT KILL ID 1", ""),
    ] {
        let may = |user: &&str| text(&owner.call(&format!("ACL DRYRUN {user} {request}"))) == "OK";
        assert_eq!(
            users.into_iter().filter(may).collect::<Vec<_>>().join(" "),
            allowed,
            "{request}"
        );
    }

    owner.ok("EGROUP CREATE billing FROM 0 PREFIX order-");
    owner.call("EAPPEND order-1 Placed");
    let mut worker = server.login("worker any");
    assert!(worker.call("EGROUP INFO billing").int("lease") > 0);
    let batch = worker.call("EGROUP READ billing one BLOCK 20000");
    let [partition, delivery] = ["partition", "delivery"].map(|it| batch.int(it));
    worker.ok(&format!("EGROUP ACK billing {partition} {delivery} 1"));
    assert_eq!(items(&owner.call("ACL LOG")), []);
    worker.fails("EGROUP DELETE billing", "NOPERM ");
}

//! Users: their logins, their file, and what they are told. Who may do what is the simulator's lane 6.

use sierradb_protocol::Value;

use crate::harness::{Client, TestServer, get, integer, items, ok, text};
use crate::process::{Process, command, refused};

const FLAGS: [&str; 4] = ["--dir", "./data", "--client-address", "127.0.0.1:0"];

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";

fn logged_in(server: &TestServer, login: &str) -> Client {
    let mut client = server.resp3();
    assert_eq!(client.call(&format!("AUTH {login}")), ok());
    client
}

fn lines(value: &Value) -> Vec<String> {
    items(value).iter().map(text).collect()
}

#[test]
fn a_user_outlives_a_restart_and_its_password_is_stored_nowhere() {
    let mut server = TestServer::start();
    assert_eq!(
        server.resp3().call("ACL SETUSER board on >hush %R~order-* +@read +@connection"),
        ok()
    );
    let file = std::fs::read_to_string(server.dir().join("users.acl")).unwrap();
    assert!(!file.contains("hush"), "{file}");
    assert_eq!(file.contains(" #$argon2id$"), cfg!(feature = "argon2"), "{file}");
    server.restart();
    let mut board = server.connect();
    // In one piece: what follows a login waits for it, however long its hash takes.
    board.raw(b"AUTH board wrong\r\nACL WHOAMI\r\nAUTH board hush\r\nACL WHOAMI\r\nESVER order-1\r\nESVER salary-1\r\n");
    board.expect_bytes(
        b"-WRONGPASS invalid username-password pair or user is disabled.\r\n$7\r\ndefault\r\n+OK\r\n$5\r\nboard\r\n$-1\r\n\
          -NOPERM User board has no permissions to read the stream 'salary-1'\r\n",
    );
    assert_eq!(
        board.refused("EAPPEND order-1 A"),
        "NOPERM User board has no permissions to run the 'eappend' command"
    );
    assert!(board.refused("CLIENT KILL ID 1").contains("'client|kill'"));
    assert!(board.refused("ESVER salary-1").starts_with("NOPERM "));

    let mut owner = server.resp3();
    let told = |entry: &Value| {
        let [reason, object, user] =
            ["reason", "object", "username"].map(|key| text(&get(entry, key)));
        format!("{} {reason} {object} {user}", integer(&get(entry, "count")))
    };
    let log: Vec<_> = items(&owner.call("ACL LOG")).iter().map(told).collect();
    assert_eq!(
        log,
        [
            "2 key salary-1 board",
            "1 command client|kill board",
            "1 command eappend board",
            "1 auth AUTH board"
        ]
    );
    assert_eq!(text(&get(&owner.call("ACL GETUSER board"), "keys")), "%R~order-*");
    assert!(text(&owner.call("CLIENT LIST")).contains(" user=board "));
    assert_eq!(owner.call("ACL DELUSER board nobody"), Value::Integer(1));
    assert_eq!(board.rest(), b"");
    assert_eq!(lines(&owner.call("ACL LIST")), ["user default on nopass ~* +@all"]);
}

#[test]
fn a_change_is_carried_out_whole_or_not_at_all() {
    let server =
        TestServer::with("[auth]\npassword = 'one'\nusers = 'user fixed on >two allkeys +ping'");
    let mut owner = server.connect();
    assert!(owner.refused("ACL LIST").starts_with("NOAUTH "));
    assert_eq!(owner.call("AUTH one"), ok());
    let wrong = [
        ("ACL SETUSER ann on hunter2", "rule 2: it is no rule"),
        ("ACL SETUSER 'a b' on", "the name of a user"),
        ("ACL SETUSER fixed +@all", "stands in auth.users"),
        ("ACL DELUSER fixed", "stands in auth.users"),
        ("ACL SETUSER default nopass", "is auth.password"),
        ("ACL DELUSER default", "cannot be removed"),
    ];
    for (line, cause) in wrong {
        let error = owner.refused(line);
        assert!(error.contains(cause) && !error.contains("hunter2"), "{line}: {error}");
    }
    assert_eq!(lines(&owner.call("ACL USERS")), ["default", "fixed"]);
    assert!(!server.dir().join("users.acl").exists());
    assert!(!format!("{:?}", owner.call("CONFIG GET auth*")).contains("two"));
    assert_eq!(server.connect().call("AUTH fixed two"), ok());
}

#[test]
fn nobody_learns_of_a_stream_by_a_way_around() {
    let server = TestServer::start();
    let mut owner = server.resp3();
    owner.call(&format!("EAPPEND salary-1 Paid EVENT_ID {ID} PARTITION_KEY {ID}"));
    owner.call("ACL SETUSER shop on nopass ~order-* +@all -@admin");
    let mut shop = logged_in(&server, "shop any");
    let taken = shop.refused(&format!("EAPPEND order-1 Placed EVENT_ID {ID} PARTITION_KEY {ID}"));
    assert!(taken.starts_with("DUPEVENT ") && !taken.contains("salary"), "{taken}");
    for line in [
        "PSUBSCRIBE es:*",
        "PSUBSCRIBE es:stream:*order-1",
        "SUBSCRIBE es:all",
        "EPSUB *",
        "PUBSUB CHANNELS",
    ] {
        assert!(shop.refused(line).starts_with("NOPERM "), "{line}");
    }
    shop.call("MULTI");
    shop.call(&format!("EAPPEND order-1 Placed PARTITION_KEY {ID}"));
    assert!(
        shop.refused(&format!("EAPPEND salary-1 Paid PARTITION_KEY {ID}")).starts_with("NOPERM ")
    );
    assert!(shop.refused("EXEC").starts_with("EXECABORT "));

    shop.call("SUBSCRIBE es:stream:order-1");
    assert_eq!(owner.call("ACL SETUSER shop ~stock-*"), ok());
    assert_eq!(shop.call("AUTH default any"), ok(), "who gains a right stays connected");
    assert_eq!(owner.call("ACL SETUSER shop resetkeys"), ok());
    assert_eq!(shop.rest(), b"", "another login does not save what was begun as shop");
}

#[test]
fn a_file_works_as_people_save_it_or_says_why_not() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, file) = (dir.path(), dir.path().join("my.acl"));
    let named = [("SIERRA_AUTH_USERS_FILE", "my.acl")];
    assert!(refused(dir, &FLAGS, &named).1.contains("my.acl: not found"));
    let wrong: [(&[u8], &str); 5] = [
        (b"", "is empty"),
        (b"# no comment goes on behind CR\ruser", "line 2"),
        (b"\xff\xfeu\0s\0e\0r\0", "UTF-16"),
        (b"user a on\n\nuser b on >my secret", "my.acl, line 3: rule 3"),
        (b"user a\nuser a", "earlier line"),
    ];
    for (bytes, cause) in wrong {
        std::fs::write(&file, bytes).unwrap();
        let (_, log) = refused(dir, &FLAGS, &named);
        assert!(log.contains(cause) && !log.contains("secret"), "{log}");
    }
    assert!(!dir.join("data").exists());
    std::fs::write(
        &file,
        "\u{feff}# ours\r\nuser default off\r\n\r\n USER\troot ON >pw AllKeys +@ALL\r\n",
    )
    .unwrap();
    let mut server = command(dir, &FLAGS);
    server.envs(named);
    let server = Process::launch(server);
    let mut root = server.connect();
    assert!(root.refused("PING").starts_with("NOAUTH "));
    assert_eq!(root.call("AUTH root pw"), ok());
    std::fs::write(&file, "user root on >pw +nothing").unwrap();
    assert!(root.refused("ACL LOAD").contains("line 1"));
    std::fs::write(&file, "user root on >pw +acl").unwrap();
    assert_eq!(root.call("ACL LOAD"), ok());
    assert!(root.refused("PING").starts_with("NOPERM "));
}

#[test]
fn a_request_that_waits_is_judged_when_it_starts() {
    let server = TestServer::start();
    let mut owner = server.resp3();
    owner.call("ACL SETUSER ann on nopass ~* +@all");
    let mut ann = logged_in(&server, "ann any");
    ann.raw(b"EREAD STREAMS s FROM 0 BLOCK 0\r\nACL SETUSER ann +@all\r\n");
    while !text(&owner.call("INFO clients")).contains("blocked_clients:1") {}
    owner.call("ACL SETUSER ann -@admin");
    owner.call("EAPPEND s A");
    ann.rest();
    assert_eq!(text(&get(&owner.call("ACL GETUSER ann"), "commands")), "+@all -@admin");

    // Behind a login that is answered late, on a connection that has never waited for events.
    owner.call("ACL SETUSER ann +@all");
    let mut ann = logged_in(&server, "ann any");
    (0..4).for_each(|_| drop(owner.refused("AUTH nobody wrong")));
    ann.raw(b"AUTH nobody wrong\r\nACL SETUSER ann +@all\r\n");
    while !text(&owner.call("INFO stats")).contains("acl_access_denied_auth:5") {}
    owner.call("ACL SETUSER ann -@admin");
    drop((ann.reply(), ann.reply()));
    assert_eq!(text(&get(&owner.call("ACL GETUSER ann"), "commands")), "+@all -@admin");
}

//! Tests logins, the users file and the `ACL` commands. The simulator covers the permission checks in depth.

use std::os::unix::fs::PermissionsExt;

use sierradb_protocol::Value;

use crate::process::{Process, SERVE, TestDir, refused};
use crate::resp::{Client, Fields, items, ok, text};
use crate::wire::harness::{TestServer, connected, connected_with};

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";

fn lines(value: &Value) -> Vec<String> {
    items(value).iter().map(text).collect()
}

#[test]
fn acl_user_survives_a_restart_and_its_password_is_stored_only_as_a_hash() {
    let mut server = TestServer::start();
    server.resp3().ok("ACL SETUSER board on >hush %R~order-* +@read +@connection");
    let file = std::fs::read_to_string(server.dir().join("users.acl")).unwrap();
    assert!(!file.contains("hush"), "{file}");
    assert_eq!(file.contains(" #$argon2id$"), cfg!(feature = "argon2"), "{file}");
    server.restart();
    let mut board = server.connect();
    // Requests that are pipelined after `AUTH` wait for it, however long the password hashing takes.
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
    board.fails("ESVER salary-1", "NOPERM ");

    let mut owner = server.resp3();
    let told = |entry: &Value| {
        let [reason, object, user] = ["reason", "object", "username"].map(|key| entry.string(key));
        format!("{} {reason} {object} {user}", entry.int("count"))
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
    assert_eq!(owner.call("ACL GETUSER board").string("keys"), "%R~order-*");
    assert!(text(&owner.call("CLIENT LIST")).contains(" user=board "));
    assert_eq!(owner.call("ACL DELUSER board nobody"), Value::Integer(1));
    assert_eq!(board.rest(), b"");
    assert_eq!(lines(&owner.call("ACL LIST")), ["user default on nopass ~* +@all"]);
}

#[test]
fn a_refused_acl_change_has_no_effect() {
    let server =
        TestServer::with("[auth]\npassword = 'one'\nusers = 'user fixed on >two allkeys +ping'");
    let mut owner = server.connect();
    owner.fails("ACL LIST", "NOAUTH ");
    owner.ok("AUTH one");
    let wrong = [
        ("ACL SETUSER ann on hunter2", "rule 2: unknown rule"),
        ("ACL SETUSER 'a b' on", "a user name must be"),
        ("ACL SETUSER fixed +@all", "is defined in auth.users"),
        ("ACL DELUSER fixed", "is defined in auth.users"),
        ("ACL SETUSER default nopass", "is set by auth.password"),
        ("ACL DELUSER default", "cannot be removed"),
    ];
    for (line, cause) in wrong {
        let error = owner.refused(line);
        assert!(error.contains(cause) && !error.contains("hunter2"), "{line}: {error}");
    }
    assert_eq!(lines(&owner.call("ACL USERS")), ["default", "fixed"]);
    assert!(!server.dir().join("users.acl").exists());
    assert!(!format!("{:?}", owner.call("CONFIG GET auth*")).contains("two"));
    server.connect().ok("AUTH fixed two");
}

#[test]
fn errors_channels_and_transactions_do_not_bypass_stream_permissions() {
    let (server, mut owner) = connected();
    owner.call(&format!("EAPPEND salary-1 Paid EVENT_ID {ID} PARTITION_KEY {ID}"));
    owner.call("ACL SETUSER shop on nopass ~order-* +@all -@admin");
    let mut shop = server.login("shop any");
    let taken = shop.refused(&format!("EAPPEND order-1 Placed EVENT_ID {ID} PARTITION_KEY {ID}"));
    assert!(taken.starts_with("DUPEVENT ") && !taken.contains("salary"), "{taken}");
    for line in [
        "PSUBSCRIBE es:*",
        "PSUBSCRIBE es:stream:*order-1",
        "SUBSCRIBE es:all",
        "EPSUB *",
        "PUBSUB CHANNELS",
    ] {
        shop.fails(line, "NOPERM ");
    }
    shop.call("MULTI");
    shop.call(&format!("EAPPEND order-1 Placed PARTITION_KEY {ID}"));
    shop.fails(&format!("EAPPEND salary-1 Paid PARTITION_KEY {ID}"), "NOPERM ");
    shop.fails("EXEC", "EXECABORT ");

    shop.call("SUBSCRIBE es:stream:order-1");
    owner.ok("ACL SETUSER shop ~stock-*");
    assert_eq!(shop.call("AUTH default any"), ok(), "who gains a right stays connected");
    owner.ok("ACL SETUSER shop resetkeys");
    assert_eq!(shop.rest(), b"", "another login does not save what was begun as shop");
}

#[test]
fn users_file_loading_accepts_bom_and_crlf_and_reports_why_a_file_is_invalid() {
    let dir = &TestDir::new();
    let file = dir.join("my.acl");
    let named = [("SIERRA_AUTH_USERS_FILE", "my.acl")];
    assert!(refused(dir, &SERVE, &named).1.contains("my.acl: not found"));
    let wrong: [(&[u8], &str); 5] = [
        (b"", "is empty"),
        (b"# no comment goes on behind CR\ruser", "line 2"),
        (b"\xff\xfeu\0s\0e\0r\0", "UTF-16"),
        (b"user a on\n\nuser b on >my secret", "my.acl, line 3: rule 3"),
        (b"user a\nuser a", "defined more than once"),
    ];
    for (bytes, cause) in wrong {
        std::fs::write(&file, bytes).unwrap();
        let (_, log) = refused(dir, &SERVE, &named);
        assert!(log.contains(cause) && !log.contains("secret"), "{log}");
    }
    assert!(!dir.join("data").exists());
    std::fs::write(
        &file,
        "\u{feff}# ours\r\nuser default off\r\n\r\n USER\troot ON >pw AllKeys +@ALL\r\n",
    )
    .unwrap();
    let server = Process::start(dir, &named);
    let mut root = server.connect();
    root.fails("PING", "NOAUTH ");
    root.ok("AUTH root pw");
    std::fs::write(&file, "user root on >pw +nothing").unwrap();
    assert!(root.refused("ACL LOAD").contains("line 1"));
    std::fs::write(&file, "user root on >pw +acl").unwrap();
    assert!(root.refused("ACL LOAD").contains("anyone would get full access"));
    std::fs::write(&file, "user root on >pw +acl\nuser default off").unwrap();
    root.ok("ACL LOAD");
    root.fails("PING", "NOPERM ");
}

#[test]
fn permissions_of_a_queued_request_are_checked_when_it_starts() {
    let (server, mut owner) = connected();
    owner.call("ACL SETUSER ann on nopass ~* +@all");
    let mut ann = server.login("ann any");
    ann.raw(b"EREAD STREAMS s FROM 0 BLOCK 0\r\nACL SETUSER ann +@all\r\n");
    while !text(&owner.call("INFO clients")).contains("blocked_clients:1") {}
    owner.call("ACL SETUSER ann -@admin");
    owner.call("EAPPEND s A");
    ann.rest();
    assert_eq!(owner.call("ACL GETUSER ann").string("commands"), "+@all -@admin");

    // Repeat the permission check with a request that is queued behind a throttled login instead of a blocking read.
    owner.call("ACL SETUSER ann +@all");
    let mut ann = server.login("ann any");
    (0..4).for_each(|_| drop(owner.refused("AUTH nobody wrong")));
    ann.raw(b"AUTH nobody wrong\r\nACL SETUSER ann +@all\r\n");
    while !text(&owner.call("INFO stats")).contains("acl_access_denied_auth:5") {}
    owner.call("ACL SETUSER ann -@admin");
    drop((ann.reply(), ann.reply()));
    assert_eq!(owner.call("ACL GETUSER ann").string("commands"), "+@all -@admin");
}

#[test]
fn servers_sharing_a_users_file_preserve_concurrent_changes_and_manual_edits() {
    let dir = &TestDir::new();
    let (file, link) = (dir.join("real.acl"), dir.join("link.acl"));
    std::fs::write(&file, "# Ask Ann first.\nuser bob on nopass\nuser cy on >hush\n").unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink("real.acl", &link).unwrap();
    let servers = [&file, &link].map(|it| TestServer::with(&format!("auth.users_file = {it:?}")));
    let [mut a, mut b] = servers.each_ref().map(TestServer::resp3);
    assert_eq!(a.call("ACL DELUSER bob"), Value::Integer(1));
    let by_hand = "USER  dee ON nopass +PING\n";
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + by_hand).unwrap();
    assert_eq!(b.call("ACL DELUSER nobody"), Value::Integer(0));
    assert_eq!(lines(&b.call("ACL USERS")), ["cy", "dee", "default"]);

    for nth in 0..10 {
        a.send(&format!("ACL SETUSER a{nth} on"));
        b.send(&format!("ACL SETUSER b{nth} on"));
    }
    (0..10).for_each(|_| assert_eq!((a.reply(), b.reply()), (ok(), ok())));
    let stored = std::fs::read_to_string(&file).unwrap();
    assert!(stored.starts_with("# Ask Ann first.\n") && stored.contains(by_hand), "{stored}");
    assert!(!stored.contains("bob") && !stored.contains("hush"), "{stored}");
    assert_eq!(stored.lines().count(), 23, "{stored}");
    assert!(link.is_symlink());
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);

    std::fs::write(&file, "user half +ed").unwrap();
    assert!(b.refused("ACL SETUSER eve on").contains("line 1"));
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "user half +ed");
    std::fs::remove_file(&file).unwrap();
    assert!(b.refused("ACL SETUSER eve on").contains("send ACL SAVE"));
    assert_eq!((b.call("ACL SAVE"), b.call("ACL SETUSER eve on")), (ok(), ok()));
    assert!(link.is_symlink() && file.exists());
}

#[test]
fn losing_the_users_file_does_not_grant_everyone_access() {
    let dir = &TestDir::new();
    let file = dir.join("data/users.acl");
    let server = Process::start(dir, &[]);
    let mut owner = server.resp3();
    owner.ok("ACL SETUSER default off");
    std::fs::write(&file, "# cut short\n").unwrap();
    for line in ["ACL LOAD", "ACL SAVE", "ACL SETUSER ann on"] {
        assert!(owner.refused(line).contains("anyone would get full access"), "{line}");
    }
    std::fs::remove_file(&file).unwrap();
    owner.ok("ACL SAVE");
    drop(server);

    // Remove the `users.required` marker file, to simulate a data directory from an older release.
    std::fs::remove_file(dir.join("data/users.required")).unwrap();
    assert!(Process::start(dir, &[]).connect().refused("PING").starts_with("NOAUTH "));
    std::fs::remove_file(&file).unwrap();
    let (_, log) = refused(dir, &SERVE, &[]);
    let (_, advised) = log.split_once("add this line to that file: ").expect(&log);
    std::fs::write(&file, advised).unwrap();
    let server = Process::start(dir, &[]);
    assert_eq!(text(&server.connect().call("PING")), "PONG");

    // Startup also fails if the lost users file had a passwordless `default` user with restricted permissions.
    server.resp3().ok("ACL SETUSER default resetkeys ~public-*");
    drop(server);
    std::fs::remove_file(&file).unwrap();
    assert!(refused(dir, &SERVE, &[]).1.contains("anyone would get full access"));
}

#[test]
fn acl_denies_subscribing_if_pubsub_is_not_granted_or_read_is_revoked() {
    let (server, mut owner) = connected_with(
        "auth.users = \"user reader on nopass ~* ~old-* +@read\\nuser follower on nopass ~* +@pubsub\"",
    );
    owner.ok("ACL SETUSER blind on nopass ~* +@all -@read resetchannels");
    for line in ["ESUB s FROM 0", "EPSUB * FROM 0", "SUBSCRIBE es:all?from=0", "PSUBSCRIBE es:*"] {
        for user in ["blind any", "reader any"] {
            server.login(user).fails(line, "NOPERM ");
        }
        let reply = server.login("follower any").call(line);
        assert!(!matches!(reply, Value::Error { .. }), "{line}: {reply:?}");
    }
    let backup = server.login("blind any").refused("EBACKUP READ 0 1 4096 1");
    assert!(backup.starts_with("NOPERM "), "{backup}");
    assert!(lines(&owner.call("ACL CAT read")).contains(&"esub".to_owned()));
    assert_eq!(lines(&owner.call("ACL CAT blocking")), ["egroup|read", "egroup|wait", "eread"]);
    assert!(owner.refused("ACL SETUSER blind ~order-*").contains("does not have any effect"));
}

#[test]
fn eget_slowlog_and_acl_log_reveal_only_streams_that_the_user_may_read() {
    let (mut server, mut owner) = connected();
    let mut partitions = std::collections::BTreeSet::new();
    for name in ["ann", "bob", "cy", "dee"] {
        owner.call(&format!("ACL SETUSER {name} on nopass ~{name}-* +@all"));
    }
    for (name, digit) in [("ann", 0), ("bob", 4), ("cy", 8)] {
        let key = format!("PARTITION_KEY 550e8400-e29b-41d4-a716-{digit}46655440000");
        owner.call(&format!("EAPPEND {name}-1 First {key}"));
        let appended =
            owner.call(&format!("EAPPEND {name}-1 Own EVENT_ID {ID} PAYLOAD {name} {key}"));
        assert!(partitions.insert(appended.int("partition_id")));
    }
    server.restart();
    for name in ["ann", "bob", "cy"] {
        let event = server.login(&format!("{name} any")).call(&format!("EGET {ID}"));
        assert_eq!(event.string("payload"), name);
    }
    let mut dee = server.login("dee any");
    assert_eq!(dee.call(&format!("EGET {ID}")), Value::Null);

    dee.ok("CONFIG SET slowlog-log-slower-than 0");
    let mut ann = server.login("ann any");
    drop((ann.call("ESVER ann-1"), ann.refused("ESVER bob-1"), dee.call("ESVER dee-1")));
    let logs =
        |client: &mut Client| format!("{:?}", ["SLOWLOG GET", "ACL LOG"].map(|it| client.call(it)));
    let (limited, all) = (logs(&mut dee), logs(&mut server.resp3()));
    assert!(all.contains("ann-1") && all.contains("bob-1") && all.contains("EGET"), "{all}");
    assert!(!limited.contains("ann-1") && !limited.contains("bob-1"), "{limited}");
    assert!(limited.contains("dee-1"), "{limited}");
}

#[test]
fn a_user_may_ask_about_its_own_permissions_and_about_no_others() {
    let (server, mut owner) = connected();
    owner.ok("ACL SETUSER ann on nopass %R~order-* +@read");
    let mut ann = server.login("ann any");
    ann.ok("ACL DRYRUN ann ESVER order-1");
    let denial = text(&ann.call("ACL DRYRUN ann EAPPEND order-1 A"));
    assert_eq!(denial, "User ann has no permissions to run the 'eappend' command");
    assert_eq!(owner.call("ACL LOG"), Value::Array(vec![]));
    for other in ["default", "Ann", "nobody"] {
        assert!(ann.refused(&format!("ACL DRYRUN {other} PING")).starts_with("NOPERM"), "{other}");
    }
}

#[test]
fn acl_dryrun_genpass_and_log_return_redis_compatible_replies() {
    let (server, mut owner) = connected();
    owner.call("ACL SETUSER ann on nopass ~order-* +@write +@transaction");
    let verdicts = [
        ("EAPPEND order-1 A", "OK"),
        ("AUTH x", "OK"),
        ("EAPPEND pay-1 A", "User ann has no permissions to append to the stream 'pay-1'"),
        ("client kill a b c", "User ann has no permissions to run the 'client|kill' command"),
    ];
    for (line, verdict) in verdicts {
        assert_eq!(text(&owner.call(&format!("ACL DRYRUN ann {line}"))), verdict);
    }
    let errors = [
        ("DRYRUN bob PING", "ERR User 'bob' not found"),
        ("DRYRUN ann GET k", "ERR Command 'GET' not found"),
        ("DRYRUN ann ECHO", "ERR wrong number of arguments for 'echo' command"),
        ("DRYRUN ann EAPPEND order-1 A PAYLOAD", "INVALIDARG missing value for PAYLOAD"),
        ("GENPASS x", "ERR value is not an integer or out of range"),
    ];
    for (line, error) in errors {
        assert_eq!(owner.refused(&format!("ACL {line}")), error);
    }
    assert_eq!(
        (owner.call("DBSIZE"), owner.call("ACL LOG")),
        (Value::Integer(0), Value::Array(vec![]))
    );

    let [one, two, short] =
        ["", "256", "5"].map(|it| text(&owner.call(&format!("ACL GENPASS {it}"))));
    assert!(one != two && one.bytes().all(|byte| byte.is_ascii_hexdigit()));
    assert_eq!([one.len(), two.len(), short.len()], [64, 64, 2]);
    for bits in ["0", "-1", "4097"] {
        assert!(owner.refused(&format!("ACL GENPASS {bits}")).ends_with("up to 4096"));
    }

    let mut ann = server.login("ann any");
    for line in ["MULTI", "PING", "DISCARD", "PING", "HELLO 3 AUTH bob wrong"] {
        ann.call(line);
    }
    let log = items(&owner.call("ACL LOG"));
    let told = |entry: &Value| ["context", "object"].map(|key| entry.string(key)).join(" ");
    assert_eq!(
        log.iter().map(told).collect::<Vec<_>>(),
        ["toplevel HELLO", "toplevel ping", "multi ping"]
    );
    assert!(log[1].string("client-info").contains(" cmd=ping "));
    assert_eq!(owner.call("ACL LOG -1"), Value::Array(vec![]));
}

#[test]
#[cfg(feature = "argon2")]
fn a_correct_login_does_not_wait_for_all_queued_wrong_passwords() {
    let dir = &TestDir::new();
    Process::start(dir, &[]).connect().ok("ACL SETUSER ann on >right +info");
    let server = Process::start(dir, &[]);
    let (mut owner, mut guessers) = (server.resp3(), [(); 200].map(|()| server.connect()));
    guessers.iter_mut().zip(0..).for_each(|(it, nth)| it.send(&format!("AUTH ann wrong-{nth}")));
    // Estimate the number of password hashes from the server's CPU time. The correct login should wait for about 3
    // hashes, not all 200.
    let mut failures = || owner.counter("stats", "acl_access_denied_auth");
    let (before, start) = (failures(), server.cpu_ticks());
    crate::process::until(|| failures() >= (before + 6).min(200));
    let five_hashes = server.cpu_ticks() - start;
    server.connect().ok("AUTH ann right");
    let login = server.cpu_ticks() - start - five_hashes;
    assert!(login < five_hashes * 6 + 100, "{login} and {five_hashes} ticks");
}

#[test]
fn a_connection_that_revokes_the_user_of_its_subscription_is_closed() {
    let server = TestServer::start();
    let mut client = server.resp3();
    client.ok("ACL SETUSER reader on nopass ~* +@all");
    client.ok("AUTH reader any");
    assert!(!matches!(client.call("ESUB orders"), Value::Error { .. }));
    client.raw(b"AUTH default any\r\nACL DELUSER reader\r\n");
    assert!(client.rest().ends_with(b"+OK\r\n:1\r\n"));
}

#[test]
fn a_variable_that_was_meant_to_protect_the_server_is_never_ignored() {
    let dir = &TestDir::new();
    for (name, meant) in [
        ("SIERRA_PASSWORD", "AUTH_PASSWORD"),
        ("SIERRADB_AUTH_PASSWORD", "AUTH_PASSWORD"),
        ("SIERRA_AUHT_PASSWORD", "AUTH_PASSWORD"),
        ("SIERRA_DB_PASSWROD", "AUTH_PASSWORD"),
        ("SIERA_AUTH_PASS", "AUTH_PASSWORD"),
        ("sierra_auth_password", "AUTH_PASSWORD"),
        ("SIERRA-AUTH-PASSWORD", "AUTH_PASSWORD"),
        ("SIERRADB_PASSWORD_FILE", "AUTH_PASSWORD_FILE"),
        ("SIERRA_MEMORY_PASSWORD", "AUTH_PASSWORD"),
        ("SIERRADB_SECRET", "CLUSTER_SECRET"),
        ("SIERRA_CLUSTR_SECRET", "CLUSTER_SECRET"),
        ("SIERRADB_AUTH_USERS", "AUTH_USERS"),
        ("SIERRA_TSL_CLIENT_CA_FILE", "TLS_CLIENT_CA_FILE"),
        ("SIERRA_ACL_FILE", "AUTH_USERS_FILE"),
        ("SIERRADB_AUTH", "AUTH_PASSWORD"),
        ("SIERRADB_AUTH_TOKEN", "AUTH_PASSWORD"),
        ("SIERRADB_TLS_CERT", "TLS_CERTIFICATE_FILE"),
        ("SIERRADB_CLUSTER_NAME", "CLUSTER_NAME"),
    ] {
        let (_, log) = refused(dir, &SERVE, &[(name, "hush")]);
        assert!(log.contains(&format!("rename it to SIERRA_{meant},")), "{log}");
        assert!(log.contains(name) && !log.contains("hush"), "{log}");
    }
    for name in ["SIERRA_CONFIG", "SIERRA_CONFIG_FILE", "SIERRADB_CONFIG"] {
        let (_, log) = refused(dir, &SERVE, &[(name, "prod.toml")]);
        assert!(log.contains(name) && log.contains("with --config"), "{log}");
    }
    let harmless = [
        "SIERRADB_PORT",
        "SIERRADB_AUTH_PORT",
        "SIERRADB_TLS_SERVICE_PORT_HTTPS",
        "SIERRADB_CONFIG_SERVICE_HOST",
        "SIERRADB_URL",
        "SIERRADB_AUTHORITY",
        "SIERRADB_USER",
        "SIERRADB_SECRET_SERVICE_HOST",
        "SIERRA_PASSWORD_PORT_80_TCP",
        "AWS_SECRET_ACCESS_KEY",
        "POSTGRES_PASSWORD",
    ];
    Process::start(dir, &harmless.map(|name| (name, "x"))).stop();
}

//! Tests the binary's flags, log, exit codes, signal handling and crash recovery.

use std::assert_matches;
use std::net::TcpListener;
use std::process::Command;

use sierradb_protocol::Value;

use crate::kill::rot::flip_bit;
use crate::process::{Process, SERVE, TestDir, command, refused, run, until};
use crate::resp::{Client, Fields, integer, items, request, text};

#[test]
fn startup_and_shutdown_log_the_documented_lines() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[]);
    let log = process.start_log();
    assert_eq!(log[0], "INFO sierradb: SierraDB 0.9.0, data directory ./data");
    assert_eq!(
        log[1],
        "INFO sierradb_cluster: recalculating partition assignments with 1 active nodes"
    );
    assert_eq!(log[2], "INFO sierradb_cluster: node 0 owns 32/32 partitions as replicas");
    assert!(log[3].starts_with("INFO sierradb_net: local_peer_id=12D3KooW"));
    assert_eq!(log[4], "INFO sierradb_net: no peers configured, running as a single node");
    assert_eq!(log.len(), 6);
    let mut client = process.resp3();
    for _ in 0..1_000 {
        client.send("EAPPEND s A");
    }
    for _ in 0..1_000 {
        assert_matches!(client.reply(), Value::Map(_));
    }
    let log = process.stop();
    assert_eq!(
        log,
        ["INFO sierradb: received SIGTERM, shutting down gracefully", "INFO sierradb: goodbye :)"]
    );
}

#[test]
fn a_second_signal_aborts_a_slow_shutdown() {
    let dir = &TestDir::new();
    let mut process = Process::start(dir, &[]);
    let mut lazy = process.resp3();
    let megabyte = vec![b'x'; 1 << 20];
    (0..12).for_each(|_| lazy.raw(&request(&[b"ECHO", &megabyte])));
    lazy.wait_for_bytes();
    process.signal("TERM");
    until(|| std::net::TcpStream::connect(process.addr).is_err());
    process.signal("INT");
    let log = process.exits(130);
    assert_eq!(log, ["INFO sierradb: received SIGTERM, shutting down gracefully"]);
}

#[test]
fn sighup_reloads_users_sigquit_shuts_down_and_unused_signals_are_ignored() {
    let dir = &TestDir::new();
    let mut process =
        Process::spawn(command(dir, &SERVE).args(["--log", " warn , sierradb = info\n"])).ready();
    let mut client = process.resp3();
    assert_eq!(client.call("CONFIG GET log").string("log"), "warn,sierradb=info");
    assert!(client.refused("CONFIG SET log off log info.").contains("'info.' is neither a level"));
    client.call("CONFIG SET log 'info '");
    for (users, line) in [
        ("user ann on nopass +ping", "reloaded the users"),
        ("usr bob", "failed to reload the users; keeping the previous ones"),
    ] {
        dir.write("data/users.acl", users);
        process.signal("HUP");
        process.read_log_until(line);
        assert_eq!(
            items(&client.call("ACL USERS")).iter().map(text).collect::<Vec<_>>(),
            ["ann", "default"]
        );
    }
    process.signal("PIPE");
    for name in ["USR1", "USR2", "ALRM"] {
        process.signal(name);
        process.read_log_until(&format!("received SIG{name}, which has no effect"));
    }
    process.signal("QUIT");
    process.read_log_until("received SIGQUIT, shutting down gracefully");
    process.exits(0);
}

#[test]
fn sighup_does_not_end_a_server_that_is_starting() {
    let dir = &TestDir::new();
    let config = dir.join("sierra.toml");
    assert!(Command::new("mkfifo").arg(&config).status().unwrap().success());
    let mut process = Process::spawn(&mut command(dir, &SERVE));
    // Opening the FIFO blocks until the server opens it as its config file. The server then stays in startup until the
    // FIFO is closed.
    let pipe = std::fs::File::options().write(true).open(&config).unwrap();
    process.signal("HUP");
    drop(pipe);
    process.read_log_until("ready to receive connections");
}

#[test]
fn empty_config_file_fails_startup_on_a_public_address_without_authentication() {
    let dir = &TestDir::new();
    // Use an occupied port. A server that passes the empty-config check then fails to bind, so the test never listens
    // on all interfaces.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("0.0.0.0:{}", taken.local_addr().unwrap().port());
    let last_line = |more: &[&str], environment: &[(&str, &str)]| {
        refused(
            dir,
            &[&["--dir", "data", "--client-address", &address], more].concat(),
            environment,
        )
        .1
    };
    for (name, text) in [("a.toml", ""), ("a.json", " \r\n"), ("a.toml", "\u{feff}\n")] {
        dir.write(name, text);
        let line = last_line(&["--config", name], &[]);
        assert!(line.contains(&format!("config error: config file {name} is empty")), "{line}");
    }
    dir.write("sierra.toml", "");
    assert!(last_line(&[], &[]).contains("config file ./sierra.toml is empty"));
    dir.write("closed.acl", "user default off");
    for login in [("SIERRA_AUTH_PASSWORD", "secret"), ("SIERRA_AUTH_USERS_FILE", "closed.acl")] {
        assert!(last_line(&[], &[login]).contains("cannot listen"), "{login:?}");
    }
    let local = Process::start(dir, &[]);
    assert!(local.start_log()[1].starts_with("WARN sierradb: config file ./sierra.toml is empty"));
    drop(local);
    dir.write("sierra.toml", "#");
    assert!(last_line(&[], &[]).contains("cannot listen"));
}

#[test]
fn invalid_configuration_exits_with_code_1_and_logs_the_reason() {
    let dir = &TestDir::new();
    dir.write("bad.toml", "[network]\nclient_adress = 'x'");
    dir.write("sync.toml", "[bucket]\ncount = 64");
    for (flags, expected) in [
        (
            &["-c", "bad.toml"][..],
            "unknown key 'network.client_adress' in bad.toml; did you mean 'network.client_address'?",
        ),
        (&["-c", "sync.toml"], "too few partitions (32) for 64 buckets"),
        (
            &["--client-address", "nonsense"],
            "invalid client address: nonsense; write host:port, such as 127.0.0.1:9090 for this machine, or 0.0.0.0:9090 for all",
        ),
        (
            &["-n", "3", "-i", "3"],
            "node index 3 is out of bounds for count 3 (the first node has index 0)",
        ),
        (
            &["-n", "3"],
            "node.index is required when node.count > 1 (use --node-index or set it in the config file)",
        ),
        (&["--seed", "/ip4/127.0.0.1/tcp/9191"], "cluster.seeds requires node.count above 1"),
    ] {
        let flags = [&["--dir", "./data"], flags].concat();
        let line = format!("ERROR sierradb: config error: {expected}");
        assert_eq!(refused(dir, &flags, &[]), (1, line), "{flags:?}");
    }
    let environment = [("SIERRA_SEGMENT_SIZE_BYTES", "1000"), ("SIERRA_DIR", "./data")];
    let line =
        "ERROR sierradb: config error: segment size 1000 is too small (minimum: 131072 bytes)";
    assert_eq!(refused(dir, &[], &environment), (1, line.to_owned()));
    assert_eq!(refused(dir, &["--no-such-flag"], &[]).0, 2);
    assert!(!dir.join("data").exists());
}

#[test]
fn help_and_version_exit_with_0() {
    let dir = &TestDir::new();
    let text = run(dir, "--help").exits(0).stdout;
    for flag in [
        "--dir",
        "--client-address",
        "--cluster-address",
        "--config",
        "--log",
        "--node-count",
        "--node-index",
        "--seed",
        "--mdns",
        "--help",
        "--version",
        "Examples:",
    ] {
        assert!(text.contains(flag), "{flag} is missing in {text}");
    }
    assert_eq!(run(dir, "--version").exits(0).stdout, "sierradb 0.9.0\n");
}

#[test]
fn startup_fails_if_the_port_or_directory_is_in_use() {
    let dir = &TestDir::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let flags = ["--dir", "./data", "--client-address", &address];
    let line = format!("ERROR sierradb: cannot listen on {address}: Address already in use");
    assert_eq!(refused(dir, &flags, &[]), (1, line));

    let _first = Process::start(dir, &[]);
    let line = "ERROR sierradb: data directory ./data is in use by another process";
    assert_eq!(refused(dir, &SERVE, &[]), (1, line.to_owned()));
}

#[test]
fn the_partition_count_cannot_be_changed_later() {
    let dir = &TestDir::new();
    drop(Process::start(dir, &[]));
    let line = "ERROR sierradb: partition.count is 64 but the data directory was created with 32; \
                it cannot be changed";
    let environment = [("SIERRA_PARTITION_COUNT", "64")];
    assert_eq!(refused(dir, &SERVE, &environment), (1, line.to_owned()));
}

#[test]
fn the_key_rule_is_needed_only_at_the_first_start() {
    let dir = &TestDir::new();
    drop(Process::start(dir, &[("SIERRA_PARTITION_KEY_RULE", "braces")]));
    assert_eq!(Process::start(dir, &[]).resp3().info("server", "key_rule"), "braces");
}

#[test]
fn obsolete_settings_are_accepted_with_a_warning() {
    let dir = &TestDir::new();
    dir.write(
        "sierra.toml",
        "dir = './data'\n[network]\nclient_address = '127.0.0.1:0'\n[threads]\nwrite = 3\n\
         [replication]\nfactor = 3\n[sync]\nidle_interval_ms = 50\n",
    );
    let process = Process::spawn(&mut command(dir, &[])).ready();
    assert!(
        process.start_log().contains(
            &"WARN sierradb: config key 'sync.idle_interval_ms' has no effect: it is obsolete, so remove it".to_owned()
        )
    );
    process.resp3().store("EAPPEND s A");
}

#[test]
fn a_killed_server_has_every_event_it_acknowledged() {
    let dir = &TestDir::new();
    let mut acknowledged = 0;
    for _ in 0..3 {
        let process = Process::start(dir, &[]);
        let mut client = process.resp3();
        let events = client.call("ESCAN s - + COUNT 100000").list("events");
        let found = i64::try_from(events.len()).unwrap();
        assert!(found >= acknowledged, "{found} events of {acknowledged} acknowledged ones");
        for (at, event) in events.iter().enumerate() {
            assert_eq!(event.string("payload"), at.to_string());
        }
        let more = 300;
        let appends: Vec<u8> = (found..found + more)
            .flat_map(|at| {
                request(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", at.to_string().as_bytes()])
            })
            .collect();
        client.raw(&appends);
        for at in found..found + more / 2 {
            assert_eq!(client.reply().int("stream_version"), at);
        }
        acknowledged = found + more / 2;
        process.kill();
    }
}

/// Returns the names of the process's threads.
#[cfg(target_os = "linux")]
fn threads(process: &Process) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.child.id())).unwrap();
    let name = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm")).unwrap();
    tasks.map(|task| name(task.unwrap()).trim_end().to_owned()).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn a_cluster_node_uses_the_scan_thread_only_for_long_streams() {
    let dir = &TestDir::new();
    let mut command = command(dir, &SERVE);
    let port = crate::ports::reserve();
    command.args(["--cluster-address", &format!("/ip4/127.0.0.1/tcp/{port}")]);
    command.env("SIERRA_CLUSTER_ALLOW_JOIN", "true").env("SIERRA_THREADS_SERVE", "1");
    let process = Process::spawn(&mut command).ready();
    let mut clients = [process.resp3(), process.resp3()];
    for (events, is_long) in [(10, false), (30, true)] {
        for _ in 0..events {
            assert_matches!(clients[0].call(&format!("EAPPEND s{events} E")), Value::Map(_));
        }
        for client in &mut clients {
            let reply = client.call(&format!("ESCAN s{events} - +"));
            assert_eq!(reply.list("events").len(), events);
        }
        assert_eq!(threads(&process).contains(&"scans".to_owned()), is_long);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn long_scans_from_several_clients_move_to_the_scan_thread_without_changing_replies() {
    let dir = &TestDir::new();
    // Disable the stream cache, because scans of cached streams never use the scan thread.
    let env = [("SIERRA_THREADS_SERVE", "1"), ("SIERRA_CACHE_STREAM_BYTES", "0")];
    let process = Process::start(dir, &env);
    let mut newer = process.resp3();
    let mut older = Client::connect(process.addr);
    newer.store_many(40, "EAPPEND s E METADATA m PAYLOAD payload");
    newer.call("ESCAN s - + COUNT 3");
    assert!(!threads(&process).contains(&"scans".to_owned()), "not for short ones");

    let scan = "ESCAN s - + COUNT 30";
    let alone = newer.call(scan); // the second scan of this client in a row
    assert_eq!(alone.list("events").len(), 30);
    assert!(!threads(&process).contains(&"scans".to_owned()), "not for one client");
    let first_of_older = older.call(scan);
    assert!(threads(&process).contains(&"scans".to_owned()));
    assert_eq!(older.call(scan), first_of_older, "in the older dialect, here and there");
    assert_eq!(newer.call(scan), alone, "in the newer one");

    // Pipeline scans and short requests. The replies must stay in order, whichever thread runs a scan.
    for _ in 0..50 {
        for client in [&mut newer, &mut older] {
            client.send(scan);
            client.send("ESVER s");
        }
    }
    for _ in 0..50 {
        assert_eq!(newer.reply(), alone);
        assert_eq!(integer(&newer.reply()), 39);
        assert_eq!(older.reply(), first_of_older);
        assert_eq!(integer(&older.reply()), 39);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn four_workers_get_two_sealing_threads_and_only_maintenance_has_a_lower_priority() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[("SIERRA_THREADS_SERVE", "4")]);
    process.resp3().store_many(10, "EAPPEND s E");
    let lowered = || {
        let nice = |task: &std::path::Path| {
            let stat = std::fs::read_to_string(task.join("stat")).ok()?;
            Some((stat.split(['(', ')']).nth(1)?.to_owned(), stat.split(' ').nth(18)?.to_owned()))
        };
        let own = std::path::PathBuf::from(format!("/proc/{}", process.child.id()));
        let tasks = std::fs::read_dir(own.join("task")).unwrap();
        let tasks = tasks.filter_map(|it| nice(&it.unwrap().path()));
        let usual = nice(&own).unwrap().1;
        std::collections::BTreeSet::from_iter(tasks.filter(|it| it.1 != usual).map(|it| it.0))
    };
    until(|| lowered().len() >= 3);
    assert_eq!(Vec::from_iter(lowered()), ["index-0", "maintain-0", "maintain-1"]);
}

#[test]
fn the_peer_id_survives_a_kill() {
    let dir = &TestDir::new();
    let peer_id = || Process::start(dir, &[]).start_log()[3].clone();
    assert_eq!(peer_id(), peer_id());
}

#[test]
fn verify_dump_and_repair_work_on_a_stopped_servers_directory() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    client.store_many(20, "EAPPEND user-123 Registered PAYLOAD x");
    run(dir, "verify ./data").exits(3).reports("in use by another process");
    process.stop();

    let text = run(dir, "verify ./data").exits(0).stdout;
    assert!(text.contains("partition 21: 20 events, sequences 0 to 19\n"), "{text}");
    assert!(text.ends_with("\nsound\n"), "{text}");
    let json = run(dir, "verify ./data --json --quick");
    let report: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(report["soundness"], "sound");

    // Partition 21 of 32 lies in bucket 1 of 4.
    let segment = "./data/buckets/00001/0000000001.seg";
    let dump = run(dir, &format!("dump {segment}")).exits(0);
    assert_eq!(dump.stdout.matches("Registered").count(), 20);
    run(dir, "dump nosuch").exits(3);

    flip_bit(&dir.join(segment), 4096 + 300);
    run(dir, "verify ./data").exits(2).prints("damaged: bucket 1 segment 1");

    // `repair` reports the loss, and truncates only with `--accept-tail-loss`. Removing the checkpoint makes startup
    // replay the log and find the corruption.
    std::fs::remove_file(dir.join("data/buckets/00001/0000000001.ckp")).unwrap();
    run(dir, "repair ./data --bucket 1").exits(1).prints("partition 21 would lose ");
    run(dir, "repair ./data --bucket 1 --accept-tail-loss").exits(0);
    run(dir, "repair ./data --bucket 1").exits(0);
    let process = Process::start(dir, &[]);
    process.resp3().store("EAPPEND user-123 Again");
}

#[test]
fn corruption_missed_at_startup_is_reported_to_readers_and_operators() {
    let dir = &TestDir::new();
    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    client.store_many(20, "EAPPEND user-123 Registered PAYLOAD x");
    process.stop();
    // Corrupt the first frame. The checkpoint covers it, so startup does not read it.
    flip_bit(&dir.join("data/buckets/00001/0000000001.seg"), 4096 + 100);

    let process = Process::start(dir, &[]);
    let mut client = process.resp3();
    let place = "in bucket 1 segment 1 at offset 4096";
    let refused = client.refused("EPSCAN 21 0 +");
    assert!(refused.starts_with("READERR read error: position 0 of partition 21: "), "{refused}");
    assert!(refused.ends_with(place), "{refused}");
    assert_eq!(client.call("EPSCAN 21 1 +").list("events").len(), 19);
    let segments = text(&client.call("INFO segments"));
    assert!(segments.contains("quarantined:1\r\n"), "{segments}");
    let line = "damaged_0:bucket=1,segment=1,offset=4096,cause=";
    assert!(segments.contains(line), "{segments}");
    let appended = client.call("EAPPEND user-123 Again");
    assert_eq!(appended.int("stream_version"), 20);
    process.stop();

    // The corruption is not in the tail, so `repair` discards nothing, even with `--accept-tail-loss`.
    for flag in ["", "--accept-tail-loss"] {
        let text = run(dir, &format!("repair ./data --bucket 1 {flag}")).exits(1).stdout;
        assert!(text.contains("bucket 1 segment 1 offset 4096 index 2 to 2: "), "{text}");
        assert!(text.contains("partition 21: 1 events between sequences 0 and 0\n"), "{text}");
    }
    let json = run(dir, "verify ./data --json");
    let report: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(report["buckets"][1]["ending"], "holed");

    // `repair` corrects a single flipped bit, which makes all events readable again.
    run(dir, "repair ./data --bucket 1 --accept-hole")
        .exits(0)
        .prints("21 events from segment 1 onward are readable and will be kept\n");
    let process = Process::start(dir, &[]);
    assert_eq!(process.resp3().call("EPSCAN 21 0 +").list("events").len(), 21);
}

#[test]
fn a_mistake_in_the_settings_or_the_users_is_explained_without_showing_a_password() {
    for (name, text, hint) in [
        ("a.toml", "auth.password\u{a0}= 'hush'", "no-break space (U+00A0): replace it"),
        ("a.toml", "#\nauth.password = “hush”", "use straight quotes"),
        ("a.toml", "auth.password = hush # Ann’s", "write text in double quotes"),
        ("a.toml", "password = 'hush'", "did you mean 'auth.password'?"),
        ("a.toml", "[network]\ndir = 'a'", "before the first section"),
        ("a.toml", "compression = true", "segment.compress_after_ms"),
        ("a.toml", "cache.head_bytes = '1 GB'", "bytes without a unit"),
        ("a.toml", "segment.preallocate = true", "expected zero or reserve"),
        ("a.toml", "http.address = '127.0.0.1\u{200b}:0'", "invisible character (U+200B)"),
        ("a.toml", "auth.users = 'user a >hush –@admin'", "typographic dash"),
        ("a.toml", "auth.users = \"user a '>hush'\"", "remove the quotes"),
        ("a.toml", "auth.users = 'user a on # note'", "comments on lines of their own"),
        ("a.json", "{\n\u{a0}}", "no-break space"),
        ("a.json", "\u{feff}// note\n{}", "JSON has no comments"),
    ] {
        let dir = &TestDir::new();
        dir.write(name, text);
        let line = format!("--config {name} --dir data --client-address 127.0.0.1:0");
        assert!(!run(dir, &line).exits(1).says(hint).text().contains("hush"), "{text}");
    }
}

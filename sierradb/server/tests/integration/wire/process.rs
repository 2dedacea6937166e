//! Tests the binary's flags, log, exit codes, signal handling and crash recovery.

use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

use sierradb_protocol::Value;

use crate::wire::harness::{Client, get, integer, items, request, text};

pub(crate) struct Process {
    child: Child,
    /// `None` once nobody reads it any more.
    stdout: Option<BufReader<ChildStdout>>,
    pub(crate) log: Vec<String>,
    pub(crate) addr: SocketAddr,
}

pub(crate) fn command(dir: &Path, more: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sierradb"));
    command.env_clear().current_dir(dir).args(more).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

impl Process {
    /// Starts the binary and waits until it is ready.
    pub(crate) fn start(dir: &Path, more: &[&str]) -> Self {
        Self::launch(command(
            dir,
            &[&["--dir", "./data", "--client-address", "127.0.0.1:0"], more].concat(),
        ))
    }

    pub(crate) fn launch(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut log = Vec::new();
        let ready = "INFO sierradb: ready to receive connections on ";
        let addr = loop {
            let mut line = String::new();
            assert!(stdout.read_line(&mut line).unwrap() > 0, "ended before it was ready: {log:?}");
            let line = timed(line.trim_end());
            log.push(line.clone());
            if let Some(addr) = line.strip_prefix(ready) {
                break addr.parse().unwrap();
            }
        };
        Self { child, stdout: Some(stdout), log, addr }
    }

    /// Waits for a line of the log with these words.
    pub(crate) fn read_log_until(&mut self, words: &str) {
        let mut lines = self.stdout.as_mut().unwrap().lines();
        assert!(lines.any(|line| line.unwrap().contains(words)), "it ended without: {words}");
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Reads no further line of the log, and lets the server notice.
    pub(crate) fn hang_up(&mut self) {
        self.stdout = None;
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.addr)
    }

    pub(crate) fn resp3(&self) -> Client {
        let mut client = self.connect();
        client.call("HELLO 3");
        client
    }

    pub(crate) fn signal(&self, name: &str) {
        let id = self.child.id().to_string();
        let status = Command::new("kill").args(["-s", name, &id]).status().unwrap();
        assert!(status.success());
    }

    /// Waits for the end; returns what was logged since "ready" and how it ended.
    pub(crate) fn end(mut self) -> (Vec<String>, ExitStatus) {
        let mut rest = String::new();
        if let Some(stdout) = &mut self.stdout {
            stdout.read_to_string(&mut rest).unwrap();
        }
        (rest.lines().map(timed).collect(), self.child.wait().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Already gone in most tests.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A line of the log without the time that it must begin with.
fn timed(line: &str) -> String {
    let (time, rest) = line.split_once(' ').unwrap_or_else(|| panic!("no time: {line}"));
    let shape: String = time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    assert_eq!(shape, "0000-00-00T00:00:00.000000Z", "{line}");
    rest.to_owned()
}

/// Exit code and last line of a start that is refused.
pub(crate) fn refused(dir: &Path, more: &[&str], environment: &[(&str, &str)]) -> (i32, String) {
    let output = command(dir, more).envs(environment.iter().copied()).output().unwrap();
    let log = String::from_utf8(output.stdout).unwrap();
    assert!(!log.contains("ready to receive"), "{log}");
    (output.status.code().unwrap(), log.lines().last().map(timed).unwrap_or_default())
}

#[test]
fn startup_and_shutdown_log_the_documented_lines() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    assert_eq!(process.log[0], "INFO sierradb: SierraDB 0.7.0, data directory ./data");
    assert_eq!(
        process.log[1],
        "INFO sierradb_cluster: recalculating partition assignments with 1 active nodes"
    );
    assert_eq!(process.log[2], "INFO sierradb_cluster: node 0 owns 32/32 partitions as replicas");
    assert!(process.log[3].starts_with("INFO sierradb_net: local_peer_id=12D3KooW"));
    assert_eq!(process.log[4], "INFO sierradb_net: no peers configured, running as a single node");
    assert_eq!(process.log.len(), 6);
    let mut client = process.resp3();
    for _ in 0..1_000 {
        client.send("EAPPEND s A");
    }
    for _ in 0..1_000 {
        assert!(matches!(client.reply(), Value::Map(_)));
    }
    process.signal("TERM");
    let (log, status) = process.end();
    assert_eq!(
        log,
        ["INFO sierradb: received SIGTERM, shutting down gracefully", "INFO sierradb: goodbye :)"]
    );
    assert_eq!(status.code(), Some(0));
}

#[test]
fn a_second_signal_aborts_a_slow_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    let mut lazy = process.resp3();
    let megabyte = vec![b'x'; 1 << 20];
    (0..12).for_each(|_| lazy.raw(&request(&[b"ECHO", &megabyte])));
    lazy.wait_for_bytes();
    process.signal("TERM");
    lazy.wait_for_end_of_service(process.addr);
    process.signal("INT");
    let (log, status) = process.end();
    assert_eq!(log, ["INFO sierradb: received SIGTERM, shutting down gracefully"]);
    assert_eq!(status.code(), Some(130));
}

#[test]
fn sighup_reloads_the_users_and_no_usual_signal_ends_the_server_silently() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), &["--log", " warn , sierradb = info\n"]);
    let mut client = process.resp3();
    assert_eq!(text(&get(&client.call("CONFIG GET log"), "log")), "warn,sierradb=info");
    assert!(client.refused("CONFIG SET log off log info.").contains("'info.' is neither a level"));
    client.call("CONFIG SET log 'info '");
    for (users, line) in [
        ("user ann on nopass +ping", "reloaded the users"),
        ("usr bob", "failed to reload the users; keeping the previous ones"),
    ] {
        std::fs::write(dir.path().join("data/users.acl"), users).unwrap();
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
    assert_eq!(process.end().1.code(), Some(0));
}

#[test]
fn sighup_does_not_end_a_server_that_is_starting() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, config) = (dir.path(), dir.path().join("sierra.toml"));
    assert!(Command::new("mkfifo").arg(&config).status().unwrap().success());
    let mut child =
        command(dir, &["--dir", "data", "--client-address", "127.0.0.1:0"]).spawn().unwrap();
    let stdout = child.stdout.take().map(BufReader::new);
    let mut process = Process { child, stdout, log: Vec::new(), addr: ([0; 4], 0).into() };
    // This returns once the server has opened its configuration, and the server waits until the pipe is closed.
    let pipe = std::fs::File::options().write(true).open(&config).unwrap();
    process.signal("HUP");
    drop(pipe);
    process.read_log_until("ready to receive connections");
}

#[test]
fn an_empty_config_file_does_not_open_the_server_to_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // The port is in use, so a startup that passes the check fails later, and no test listens on all addresses.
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
        std::fs::write(dir.join(name), text).unwrap();
        let line = last_line(&["--config", name], &[]);
        assert!(line.contains(&format!("config error: config file {name} is empty")), "{line}");
    }
    std::fs::write(dir.join("sierra.toml"), "").unwrap();
    assert!(last_line(&[], &[]).contains("config file ./sierra.toml is empty"));
    std::fs::write(dir.join("closed.acl"), "user default off").unwrap();
    for login in [("SIERRA_AUTH_PASSWORD", "secret"), ("SIERRA_AUTH_USERS_FILE", "closed.acl")] {
        assert!(last_line(&[], &[login]).contains("cannot listen"), "{login:?}");
    }
    let local = Process::start(dir, &[]);
    assert!(local.log[1].starts_with("WARN sierradb: config file ./sierra.toml is empty"));
    drop(local);
    std::fs::write(dir.join("sierra.toml"), "#").unwrap();
    assert!(last_line(&[], &[]).contains("cannot listen"));
}

#[test]
fn configurations_that_cannot_work_exit_with_1_and_say_why() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("bad.toml"), "[network]\nclient_adress = 'x'").unwrap();
    std::fs::write(dir.path().join("sync.toml"), "[bucket]\ncount = 64").unwrap();
    for (flags, expected) in [
        (
            &["-c", "bad.toml"][..],
            "unknown key 'network.client_adress' in bad.toml; did you mean 'network.client_address'?",
        ),
        (&["-c", "sync.toml"], "too few partitions (32) for 64 buckets"),
        (&["--client-address", "nonsense"], "invalid client address: nonsense"),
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
        assert_eq!(refused(dir.path(), &flags, &[]), (1, line), "{flags:?}");
    }
    let environment = [("SIERRA_SEGMENT_SIZE_BYTES", "1000"), ("SIERRA_DIR", "./data")];
    let line =
        "ERROR sierradb: config error: segment size 1000 is too small (minimum: 131072 bytes)";
    assert_eq!(refused(dir.path(), &[], &environment), (1, line.to_owned()));
    assert_eq!(refused(dir.path(), &["--no-such-flag"], &[]).0, 2);
    assert!(!dir.path().join("data").exists());
}

#[test]
fn help_and_version_exit_with_0() {
    let dir = tempfile::tempdir().unwrap();
    let help = command(dir.path(), &["--help"]).output().unwrap();
    assert_eq!(help.status.code(), Some(0));
    let text = String::from_utf8(help.stdout).unwrap();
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
    let version = command(dir.path(), &["--version"]).output().unwrap();
    assert_eq!(String::from_utf8(version.stdout).unwrap(), "sierradb 0.7.0\n");
}

#[test]
fn startup_fails_if_the_port_or_directory_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let flags = ["--dir", "./data", "--client-address", &address];
    let line = format!("ERROR sierradb: cannot listen on {address}: Address already in use");
    assert_eq!(refused(dir.path(), &flags, &[]), (1, line));

    let _first = Process::start(dir.path(), &[]);
    let flags = ["--dir", "./data", "--client-address", "127.0.0.1:0"];
    let line = "ERROR sierradb: data directory ./data is in use by another process";
    assert_eq!(refused(dir.path(), &flags, &[]), (1, line.to_owned()));
}

#[test]
fn the_partition_count_cannot_be_changed_later() {
    let dir = tempfile::tempdir().unwrap();
    drop(Process::start(dir.path(), &[]));
    let flags = ["--dir", "./data", "--client-address", "127.0.0.1:0"];
    let line = "ERROR sierradb: partition.count is 64 but the data directory was created with 32; \
                it cannot be changed";
    let environment = [("SIERRA_PARTITION_COUNT", "64")];
    assert_eq!(refused(dir.path(), &flags, &environment), (1, line.to_owned()));
}

#[test]
fn obsolete_settings_are_accepted_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join("sierra.toml"),
        "dir = './data'\n[network]\nclient_address = '127.0.0.1:0'\n[threads]\nwrite = 3\n\
         [replication]\nfactor = 3\n[sync]\nidle_interval_ms = 50\n",
    )
    .unwrap();
    let process = Process::launch(command(dir.path(), &[]));
    assert!(
        process.log.contains(
            &"WARN sierradb: config key 'sync.idle_interval_ms' has no effect".to_owned()
        )
    );
    assert!(matches!(process.resp3().call("EAPPEND s A"), Value::Map(_)));
}

#[test]
fn a_killed_server_has_every_event_it_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for _ in 0..3 {
        let mut process = Process::start(dir.path(), &[]);
        let mut client = process.resp3();
        let events = items(&get(&client.call("ESCAN s - + COUNT 100000"), "events"));
        let found = i64::try_from(events.len()).unwrap();
        assert!(found >= acknowledged, "{found} events of {acknowledged} acknowledged ones");
        for (at, event) in events.iter().enumerate() {
            assert_eq!(text(&get(event, "payload")), at.to_string());
        }
        let more = 300;
        let appends: Vec<u8> = (found..found + more)
            .flat_map(|at| {
                request(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", at.to_string().as_bytes()])
            })
            .collect();
        client.raw(&appends);
        for at in found..found + more / 2 {
            assert_eq!(integer(&get(&client.reply(), "stream_version")), at);
        }
        acknowledged = found + more / 2;
        process.child.kill().unwrap();
        process.child.wait().unwrap();
    }
}

/// Names of the threads of a process.
#[cfg(target_os = "linux")]
fn threads(process: &Process) -> Vec<String> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.child.id())).unwrap();
    let name = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("comm")).unwrap();
    tasks.map(|task| name(task.unwrap()).trim_end().to_owned()).collect()
}

#[cfg(target_os = "linux")]
#[test]
fn a_cluster_node_uses_the_scan_thread_only_for_long_streams() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = command(dir.path(), &["--dir", "./data", "--client-address", "127.0.0.1:0"]);
    let port = crate::ports::reserve();
    command.args(["--cluster-address", &format!("/ip4/127.0.0.1/tcp/{port}")]);
    command.env("SIERRA_CLUSTER_ALLOW_JOIN", "true").env("SIERRA_THREADS_SERVE", "1");
    let process = Process::launch(command);
    let mut clients = [process.resp3(), process.resp3()];
    for (events, is_long) in [(10, false), (30, true)] {
        for _ in 0..events {
            assert!(matches!(clients[0].call(&format!("EAPPEND s{events} E")), Value::Map(_)));
        }
        for client in &mut clients {
            let reply = client.call(&format!("ESCAN s{events} - +"));
            assert_eq!(items(&get(&reply, "events")).len(), events);
        }
        assert_eq!(threads(&process).contains(&"scans".to_owned()), is_long);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn long_scans_of_several_clients_use_the_scan_thread_with_equal_replies() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = command(dir.path(), &["--dir", "./data", "--client-address", "127.0.0.1:0"]);
    command.env("SIERRA_THREADS_SERVE", "1");
    command.env("SIERRA_CACHE_STREAM_BYTES", "0"); // a cached stream is answered at once
    let process = Process::launch(command);
    let mut newer = process.resp3();
    let mut older = Client::connect(process.addr);
    for _ in 0..40 {
        assert!(matches!(newer.call("EAPPEND s E METADATA m PAYLOAD payload"), Value::Map(_)));
    }
    newer.call("ESCAN s - + COUNT 15");
    assert!(!threads(&process).contains(&"scans".to_owned()), "not for short ones");

    let scan = "ESCAN s - + COUNT 30";
    let alone = newer.call(scan); // the second scan of this client in a row
    assert_eq!(items(&get(&alone, "events")).len(), 30);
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

#[test]
fn the_peer_id_survives_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let peer_id = || Process::start(dir.path(), &[]).log[3].clone();
    assert_eq!(peer_id(), peer_id());
}

#[test]
fn verify_dump_and_repair_work_on_a_stopped_servers_directory() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    for _ in 0..20 {
        assert!(matches!(client.call("EAPPEND user-123 Registered PAYLOAD x"), Value::Map(_)));
    }
    let busy = command(dir.path(), &["verify", "./data"]).output().unwrap();
    assert_eq!(busy.status.code(), Some(3));
    assert!(String::from_utf8(busy.stderr).unwrap().contains("in use by another process"));
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));

    let sound = command(dir.path(), &["verify", "./data"]).output().unwrap();
    assert_eq!(sound.status.code(), Some(0));
    let text = String::from_utf8(sound.stdout).unwrap();
    assert!(text.contains("partition 21: 20 events, sequences 0 to 19\n"), "{text}");
    assert!(text.ends_with("\nsound\n"), "{text}");
    let json = command(dir.path(), &["verify", "./data", "--json", "--quick"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(report["soundness"], "sound");

    // Partition 21 of 32 lies in bucket 1 of 4.
    let segment = "./data/buckets/00001/0000000001.seg";
    let dump = command(dir.path(), &["dump", segment]).output().unwrap();
    assert_eq!(dump.status.code(), Some(0));
    assert_eq!(String::from_utf8(dump.stdout).unwrap().matches("Registered").count(), 20);
    assert_eq!(command(dir.path(), &["dump", "nosuch"]).output().unwrap().status.code(), Some(3));

    let path = dir.path().join(segment);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 300] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let damaged = command(dir.path(), &["verify", "./data"]).output().unwrap();
    assert_eq!(damaged.status.code(), Some(2));
    assert!(String::from_utf8(damaged.stdout).unwrap().contains("damaged: bucket 1 segment 1"));

    // `repair` reports the loss, and truncates only with `--accept-tail-loss`. Removing the checkpoint makes startup
    // replay the log and find the corruption.
    std::fs::remove_file(dir.path().join("data/buckets/00001/0000000001.ckp")).unwrap();
    let repair = ["repair", "./data", "--bucket", "1"];
    let shown = command(dir.path(), &repair).output().unwrap();
    assert_eq!(shown.status.code(), Some(1));
    let text = String::from_utf8(shown.stdout).unwrap();
    assert!(text.contains("partition 21 would lose "), "{text}");
    let accept = [&repair[..], &["--accept-tail-loss"]].concat();
    assert_eq!(command(dir.path(), &accept).output().unwrap().status.code(), Some(0));
    assert_eq!(command(dir.path(), &repair).output().unwrap().status.code(), Some(0));
    let process = Process::start(dir.path(), &[]);
    assert!(matches!(process.resp3().call("EAPPEND user-123 Again"), Value::Map(_)));
}

#[test]
fn corruption_missed_at_startup_is_reported_to_readers_and_operators() {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    for _ in 0..20 {
        assert!(matches!(client.call("EAPPEND user-123 Registered PAYLOAD x"), Value::Map(_)));
    }
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));
    let path = dir.path().join("data/buckets/00001/0000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 + 100] ^= 1; // the first frame, which the checkpoint covers
    std::fs::write(&path, bytes).unwrap();

    let process = Process::start(dir.path(), &[]);
    let mut client = process.resp3();
    let place = "in bucket 1 segment 1 at offset 4096";
    let refused = client.refused("EPSCAN 21 0 +");
    assert!(refused.starts_with("READERR read error: position 0 of partition 21: "), "{refused}");
    assert!(refused.ends_with(place), "{refused}");
    assert_eq!(items(&get(&client.call("EPSCAN 21 1 +"), "events")).len(), 19);
    let segments = text(&client.call("INFO segments"));
    assert!(segments.contains("quarantined:1\r\n"), "{segments}");
    let line = "damaged_0:bucket=1,segment=1,offset=4096,cause=";
    assert!(segments.contains(line), "{segments}");
    let appended = client.call("EAPPEND user-123 Again");
    assert_eq!(integer(&get(&appended, "stream_version")), 20);
    process.signal("TERM");
    assert_eq!(process.end().1.code(), Some(0));

    // The corruption is not in the tail, so `repair` discards nothing, even with `--accept-tail-loss`.
    for more in [&[][..], &["--accept-tail-loss"]] {
        let repair = [&["repair", "./data", "--bucket", "1"], more].concat();
        let shown = command(dir.path(), &repair).output().unwrap();
        assert_eq!(shown.status.code(), Some(1));
        let text = String::from_utf8(shown.stdout).unwrap();
        assert!(text.contains("bucket 1 segment 1 offset 4096 index 2 to 2: "), "{text}");
        assert!(text.contains("partition 21: 1 events between sequences 0 and 0\n"), "{text}");
    }
    let json = command(dir.path(), &["verify", "./data", "--json"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(report["buckets"][1]["ending"], "holed");

    // `repair` corrects a single flipped bit, which makes all events readable again.
    let repair = ["repair", "./data", "--bucket", "1", "--accept-hole"];
    let done = command(dir.path(), &repair).output().unwrap();
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    let text = String::from_utf8(done.stdout).unwrap();
    assert!(
        text.contains("21 events from segment 1 onward are readable and will be kept\n"),
        "{text}"
    );
    let process = Process::start(dir.path(), &[]);
    assert_eq!(items(&get(&process.resp3().call("EPSCAN 21 0 +"), "events")).len(), 21);
}

//! Records requests on a simulated server, and replays them from its debug bundle.

use std::assert_matches;
use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_io::sim::{SimHost, run};
use sierradb_io::{Io, Prng, Stream};
use sierradb_protocol::command::{Argument, ArgumentKind};
use sierradb_protocol::reply::{Fields, GroupBatch};
use sierradb_protocol::{Command, KeyRule, Value};
use sierradb_server::Server;
use sierradb_server::bundle::Redaction;
use sierradb_server::config::{self, ConfigFile, MachineInfo, Sources};
use sim::bundle::load::Bundle;
use sim::bundle::record::{RecordedArg, Recording};
use sim::bundle::replay;
use sim::bundle::report::Report;
use sim::roles::command_table::{self, ArgSource, CommandEntry};
use sim::roles::split_args;
use sim::workload::context::{sleep_ms, timeout_after};
use sim::workload::wire::RespConnection;
use xxhash_rust::xxh3::xxh3_64;

use crate::bundle::{DIR, pack};

const PRIVATE: &str = "Lovelace";
const SECRET: &str = "hunter2";

/// The entries of the command table that are never replayed, because they concern users or other connections.
const NOT_REPLAYED: [&str; 8] = [
    "ACL DELUSER",
    "ACL DRYRUN",
    "ACL GETUSER",
    "ACL LOAD",
    "ACL SETUSER",
    "AUTH",
    "CLIENT KILL",
    "CLIENT REPLY",
];

struct Client(RespConnection<Box<dyn Stream>>);

impl Client {
    async fn connect(io: &Io) -> Self {
        Self(RespConnection::new(
            io.net().connect("127.0.0.1", 9_090).await.expect("the server listens"),
        ))
    }

    async fn send(&mut self, request: Vec<Bytes>) -> Value {
        sleep_ms(3).await;
        self.0.send(&[request]).await.expect("the connection is open");
        timeout_after(500, self.0.next()).await.map_or(Value::Null, Result::unwrap)
    }

    /// Sends requests that are separated by semicolons, and returns the last reply.
    async fn ask(&mut self, lines: &str) -> Value {
        let mut reply = Value::Null;
        for line in lines.split("; ") {
            reply = self.send(split_args(line)).await;
        }
        reply
    }
}

/// Runs a server while `work` lasts.
async fn serve(host: &SimHost, op_log_bytes: u64, work: impl AsyncFnOnce(&Io)) {
    let text = format!(
        "dir = '{DIR}'\nnetwork.client_address = '127.0.0.1:9090'\nbucket.count = 2\npartition.count = 4\n\
         partition.key_rule = 'braces'\nsegment.size_bytes = 131072\ndebug.op_log_bytes = {op_log_bytes}"
    );
    let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
    let loaded =
        config::load(&Sources { file, ..Sources::default() }).expect("the settings are valid");
    let config = config::check(loaded, &MachineInfo { cores: 2, ..MachineInfo::default() })
        .expect("the settings are valid");
    let io = host.boot();
    let server = Server::start(io.clone(), config).await.expect("the disk is healthy");
    work(&io).await;
    server.stop().await;
    host.kill();
}

/// Sends `earlier` without a request log, runs `work` with one, and returns the bundle.
fn bundle(redact: Redaction, earlier: &str, work: impl AsyncFnOnce(&Io)) -> Bundle {
    run(7, async |host| {
        host.make_dir(DIR);
        serve(&host, 0, async |io| drop(Client::connect(io).await.ask(earlier).await)).await;
        serve(&host, 4 << 20, work).await;
        Bundle::read(&pack(&host, redact).await).expect("its hashes hold")
    })
}

/// Replays `record`, which must cause no difference and no violation.
fn replayed(bundle: &Bundle, record: &Recording) -> Report {
    let report = replay::run(bundle, record, &bundle.read_log(), &BTreeSet::new());
    assert!(report.differences.is_empty() && report.violations.is_empty(), "{report:#?}");
    report
}

/// Returns whether an unpacked member has `text` or its hash.
fn reveals(bundle: &Bundle, text: &str) -> bool {
    let hash = format!("{:016x}", xxh3_64(text.as_bytes()));
    let mut members =
        bundle.about.parts.iter().map(|it| bundle.member_text(&it.path).expect("it is listed"));
    members.any(|it| it.contains(text) || it.contains(&hash))
}

struct Samples;

impl ArgSource for Samples {
    fn value(&mut self, rng: &mut Prng, entry: CommandEntry, argument: &Argument) -> Bytes {
        Bytes::from(match argument.name {
            // A successful erasure would clear the request log.
            "stream_id" if entry.command.name == "EERASE" => "none",
            "event_id" if entry.command.name == "EERASE" => "00000000-0000-4000-8000-000000000001",
            "password" | "rule" | "arg" => SECRET,
            "milliseconds" if argument.token == Some("REVISIT") => "1000",
            "milliseconds" | "value" => "100",
            "write_id" if rng.chance(1, 2) => "*",
            "protover" => "3",
            "offset" => "4096",
            "log_index" => "2",
            "position" if argument.token == Some("AFTER") => "000000000000000000000000000000000000",
            "cursor" | "index" | "position" | "default" => "0",
            _ if matches!(argument.kind, ArgumentKind::Integer | ArgumentKind::UnixTime) => "1",
            "stream_id" | "event_name" | "name" | "text" | "prefix" | "partition"
            | "partitions" => "1",
            "version" | "start_version" | "end_version" | "start_sequence" | "end_sequence" => "0",
            "event_id" | "partition_key" | "subscription_id" | "database_id" | "directory_id" => {
                "550e8400-e29b-41d4-a716-446655440000"
            }
            "source=position" => "1=0",
            "channel" | "pattern" => "es:stream:1",
            "parameter" => "trim.grace_ms",
            "category" | "section" | "command_name" => "read",
            "type" => "normal",
            _ => PRIVATE,
        })
    }
}

/// Returns valid requests that together have every keyword of every command.
fn requests() -> Vec<Vec<Bytes>> {
    let (mut rng, mut sent, mut requests) = (Prng::new(1), BTreeSet::new(), Vec::new());
    for entry in command_table::entries() {
        for _ in 0..2_000 {
            let (request, before) = (entry.random_request(&mut rng, &mut Samples), sent.len());
            // `EREAD STREAMS` has no filter, and would take the keywords of one for stream ids.
            let has = |word| request.contains(&Bytes::from(word));
            if has("STREAMS")
                && ["NAME", "PREFIX", "TAG", "OR", "SINCE", "NOPAYLOAD", "WHOLE", "REV"]
                    .into_iter()
                    .any(has)
            {
                continue;
            }
            command_table::record_coverage(&mut sent, &request);
            requests.extend((sent.len() > before).then_some(request));
            if entry.forms().all(|it| sent.contains(&it)) {
                break;
            }
        }
    }
    let missing: Vec<_> = command_table::entries()
        .flat_map(CommandEntry::forms)
        .filter(|it| !sent.contains(it))
        .collect();
    assert_eq!(missing, [], "these need valid values in `Samples`");
    requests
}

#[test]
fn every_entry_of_the_command_table_is_recorded_without_private_values_and_replayed() {
    let mut requests = requests();
    requests.push(split_args("HELLO 3"));
    let bundle = bundle(Redaction::Payloads, "PING", async |io| {
        for request in &requests {
            Client::connect(io).await.send(request.clone()).await;
        }
    });
    assert!(!reveals(&bundle, PRIVATE) && !reveals(&bundle, SECRET));
    let record = Recording::from_bundle(&bundle);
    assert_eq!(record.ops.len(), requests.len());
    let mut expected = 0;
    for (op, request) in record.ops.iter().zip(&requests) {
        if NOT_REPLAYED.contains(&op.name().as_str()) || request.contains(&SECRET.into()) {
            continue;
        }
        let mut sent = Command::from_args(request).unwrap().to_args();
        if let Some(at) = sent.iter().position(|it| it == "KEY") {
            let key = KeyRule::Braces.key_of(&sent[at + 1]);
            sent.splice(at..at + 2, split_args(&format!("PARTITION_KEY {key}")));
        }
        let args = op.args.iter().flatten().map(|it| match it {
            RecordedArg::Text(text) => text.as_str(),
            RecordedArg::Hashed { .. } => PRIVATE,
        });
        assert_eq!(sent, op.name().split(' ').chain(args).collect::<Vec<_>>(), "{op:?}");
        expected += 1;
    }
    let report = replayed(&bundle, &record);
    assert_eq!(report.replayed_count(), expected, "{report:#?}");
}

#[test]
fn requests_agree_with_older_data_and_with_the_values_that_the_server_chose() {
    for redact in [Redaction::Payloads, Redaction::None] {
        let earlier = format!(
            "EWRITE * EVENT a{{k}} E EVENT a{{k}} E TAG {PRIVATE} PAYLOAD {PRIVATE}; ETRIM a{{k}} BEFORE 1"
        );
        let bundle = bundle(redact, &earlier, async |io| {
            let mut client = Client::connect(io).await;
            let field = |reply: Value, name| {
                Fields::of(&reply).unwrap().get(name).unwrap().text().unwrap().to_owned()
            };
            let refused = client
                .ask(&format!(
                    "EWRITE * KEY {PRIVATE}{{k}} CHECK TAG {PRIVATE} PREFIX a EVENT b{{k}} E"
                ))
                .await;
            assert_matches!(refused, Value::Error { .. });
            // Values that look like keywords must not make the request log misjudge the values after them.
            let write = format!(
                "EWRITE EVENT KEY TAG CHECK NAME TAG TAG {PRIVATE} EVENT EVENT KEY PAYLOAD EVENT TAG {PRIVATE}"
            );
            client.ask(&format!("{write}; {write}; MULTI; EAPPEND c E; PING; EAPPEND c E; EXEC; ESCAN a{{k}} - +")).await;
            let id = field(client.ask("EAPPEND b{k} E").await, "event_id");
            let cursor = field(client.ask(&format!("EGET {id}; EALL 0 COUNT 1")).await, "cursor");
            let reply = client
                .ask(&format!(
                    "EALL {cursor}; EGROUP CREATE g FROM 0 TAG {PRIVATE}; EGROUP READ g w"
                ))
                .await;
            let GroupBatch { delivery, next, .. } = GroupBatch::read(&reply).unwrap().unwrap();
            client
                .ask(&format!("EGROUP ACK g {} {} {next}", delivery.partition, delivery.number))
                .await;
            let subscription = client.ask("ETRIM a{k} UNDO; HELLO 3; ESUB c").await.uuid().unwrap();
            client.ask(&format!("EUNSUB {subscription}")).await;
        });
        assert_eq!(reveals(&bundle, PRIVATE), redact == Redaction::None);
        let report = replayed(&bundle, &Recording::from_bundle(&bundle));
        assert_eq!((report.replayed_count(), report.restored), (report.recorded, 2), "{report:#?}");
    }
}

#[test]
fn reads_of_a_group_from_before_the_record_are_checked_on_a_substitute() {
    let bundle = bundle(Redaction::Payloads, "EAPPEND s E; EGROUP CREATE g FROM 0", async |io| {
        Client::connect(io).await.ask("EGROUP READ g w").await;
    });
    let lines = replayed(&bundle, &Recording::from_bundle(&bundle)).lines().join("\n");
    assert!(lines.contains("was replaced") && lines.contains("checked  1 of 1"), "{lines}");
}

#[test]
fn secrets_are_never_recorded_and_what_is_left_out_is_reported() {
    let bundle = bundle(Redaction::None, "PING", async |io| {
        let mut client = Client::connect(io).await;
        for start in
            ["AUTH", "AUTH a b", "HELLO 3 AUTH a", "ACL SETUSER a", "CONFIG SET auth.password"]
        {
            client.ask(&format!("{start} {SECRET}")).await;
        }
        client.ask(&format!("INFO {}", "x".repeat(1 << 20))).await;
        client.ask("MULTI; EAPPEND s E; EAPPEND; EXEC; ESVER s").await;
    });
    assert!(!reveals(&bundle, SECRET));
    let ops = bundle.member_text("ops.jsonl").unwrap() + "{\"dropped\":4}\n{\"t_us\":\n";
    let lines = replayed(&bundle, &Recording::parse(&ops, "")).lines().join("\n");
    for expected in [
        "replay   3 of 11 requests",
        "(users and secrets are not recorded): 1 ACL SETUSER, 1 AUTH, 1 CONFIG SET, 1 HELLO",
        "(invalid or not permitted): 1 AUTH, 1 EAPPEND",
        "(too long to be recorded): 1 INFO",
        "(part of an incomplete transaction): 1 EXEC",
        "dropped 4 requests",
        "1 lines of the record are unreadable",
        "not checked: 1 EAPPEND, 1 MULTI",
    ] {
        assert!(lines.contains(expected), "{expected} is not in:\n{lines}");
    }
    let altered = Recording::parse(&ops.replace("\"position\":null", "\"position\":5"), "");
    assert_eq!(
        replay::run(&bundle, &altered, &bundle.read_log(), &BTreeSet::new()).differences.len(),
        1
    );
}

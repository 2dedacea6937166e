//! Tests that the manual's dump-and-import procedure for moving a database preserves trims, erasures and event order.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::{Value as Json, json};
use sierradb_client::blocking::Store;
use sierradb_client::store::{
    BoxError, Codec, ExpectedVersion, Loaded, Model, Options, ReadOptions,
};
use sierradb_io::sim::search_size;
use sierradb_protocol::Value;
use sierradb_protocol::reply::{EventPage, StreamInfo, StreamPage};

use crate::process::Outcome;
use crate::resp::{Client, Fields, get, integer, text};
use crate::wire::harness::{TestServer, connected, unmarked};
use crate::wire::keys::SINGLE;
use crate::wire::transfer::{dump, history, import, tool, try_dump};

const MANUAL: &str = include_str!("../../../../docs/operate/export.md");

const NOTICE: &str = "sierradb.erased";

/// Runs `sierradb dump` with the options from the manual's section "Move a database", and returns the output.
fn recipe(server: &TestServer) -> String {
    let (_, section) = MANUAL.split_once("## Move a database").unwrap();
    let (_, command) = section.split_once("sierradb dump ").unwrap();
    let flags = command.split(' ').take_while(|word| !matches!(*word, "--server" | ">"));
    dump(server, &flags.collect::<Vec<_>>())
}

/// Imports `dumped`, which must succeed, and returns the tool's stderr.
fn imported(server: &TestServer, dumped: &str, flags: &[&str]) -> String {
    import(server, dumped, flags).exits(0).stderr
}

/// Sends a request that must succeed.
fn send(client: &mut Client, line: &str) -> Value {
    let reply = client.call(line);
    assert!(!matches!(reply, Value::Error { .. }), "{line}: {reply:?}");
    reply
}

fn features(server: &TestServer) -> String {
    server.resp3().info("server", "features")
}

/// The streams and events that a dump and import must preserve. Tests fetch them with read commands, so that the
/// comparison does not depend on `dump`.
#[derive(Debug, PartialEq)]
struct Contents {
    /// The first visible version and the last version, by stream id and key.
    streams: BTreeMap<(String, String), (u64, u64)>,
    /// All events, in the order of `EALL ORDERED`.
    events: Vec<Json>,
}

fn contents(server: &TestServer) -> Contents {
    let mut client = server.resp3();
    let listed = StreamPage::read(&send(&mut client, "ESTREAMS 0 COUNT 10000")).unwrap();
    assert!(!listed.has_more);
    let mut streams = BTreeMap::new();
    for stream in listed.streams.iter().filter(|it| !it.stream_id.starts_with(NOTICE.as_bytes())) {
        let (id, key) = (String::from_utf8_lossy(&stream.stream_id), stream.partition_key);
        let reply = send(&mut client, &format!("ESINFO {id} PARTITION_KEY {key}"));
        let info = StreamInfo::read(&reply).unwrap().unwrap();
        streams.insert((id.into(), key.to_string()), (info.first_version, info.stream_version));
    }
    let page = EventPage::read(&send(&mut client, "EALL 0 ORDERED COUNT 10000")).unwrap();
    let mut events = Vec::new();
    let mut transaction = None;
    for event in page.events.iter().filter(|it| it.event_name != NOTICE) {
        events.push(json!({
            "id": event.event_id,
            "key": event.partition_key,
            "version": event.stream_version,
            "timestamp": event.timestamp_ms,
            "names": format!("{:?} {:?}", event.stream_id, event.event_name),
            "content": format!("{:?} {:?} {:?}", event.payload, event.metadata, event.tags),
            "erased": event.is_erased,
            "begins_transaction": transaction.replace(event.transaction_id) != Some(event.transaction_id),
        }));
    }
    assert!(page.events.len() < 10_000);
    Contents { streams, events }
}

/// Reads every payload as an amount, or as 0.
struct Amounts;

impl Codec<u64> for Amounts {
    fn encode(&self, amount: &u64) -> Result<(String, Vec<u8>), BoxError> {
        Ok(("Paid".into(), amount.to_string().into()))
    }

    fn decode(&self, _: &str, payload: &[u8]) -> Result<Option<u64>, BoxError> {
        Ok(Some(str::from_utf8(payload)?.parse().unwrap_or(0)))
    }
}

const BALANCE: Model<u64, u64> =
    Model::new(|| 0, |sum, amount| sum + amount).erased(|sum, _| sum).snapshot_with(
        "balance",
        |sum| Ok(sum.to_string().into()),
        |payload| Ok(str::from_utf8(payload)?.parse()?),
    );

fn connect(server: &TestServer) -> Store<u64> {
    Store::connect_with(Options::new([server.addr().to_string()]), Amounts).unwrap()
}

fn balance(store: &Store<u64>, account: &str) -> Result<Loaded<u64>, String> {
    store.load(&BALANCE, account).map_err(|error| error.to_string())
}

/// Saves a snapshot in the manual's format, without the 100 events that a store would wait for.
fn save_snapshot(store: &Store<u64>, account: &str) {
    if let Ok(Loaded { state, version: ExpectedVersion::Exact(version), .. }) =
        balance(store, account)
        && let Some(last) = store.read(account, ReadOptions::new().start(version)).next()
    {
        let (stream, state) = (format!("snapshot-{account}"), state.to_string());
        let metadata = format!("{version} {} balance", last.unwrap().id);
        store
            .call(["EAPPEND", &stream, "Snapshot", "METADATA", &metadata, "PAYLOAD", &state])
            .unwrap();
    }
}

/// One operation in building a random test database. The first field selects its target.
#[derive(Debug, Clone)]
enum Step {
    Append(u8),
    /// Appends to two streams in one transaction, with an explicit partition key.
    Write {
        key: u8,
        tags: u8,
        has_write_id: bool,
    },
    Snapshot(u8),
    /// Trims a stream. The second field is the share of events to trim, in quarters.
    Trim(u8, u64),
    EraseEvent(usize),
    EraseStream(u8),
}

const ACCOUNTS: u8 = 4;

fn step() -> impl Strategy<Value = Step> {
    let write = (0..3_u8, 0..4_u8, any::<bool>());
    prop_oneof![
        10 => (0..ACCOUNTS).prop_map(Step::Append),
        6 => write.prop_map(|(key, tags, has_write_id)| Step::Write { key, tags, has_write_id }),
        2 => (0..ACCOUNTS).prop_map(Step::Snapshot),
        3 => (any::<u8>(), 1..=4_u64).prop_map(|(stream, quarters)| Step::Trim(stream, quarters)),
        2 => (0..1_000_usize).prop_map(Step::EraseEvent),
        1 => any::<u8>().prop_map(Step::EraseStream),
    ]
}

/// Runs the steps, and returns the requests that had a write id, with the ids of their events.
fn build(server: &TestServer, steps: &[Step]) -> Vec<(String, Vec<String>)> {
    let (mut client, loader) = (server.resp3(), connect(server));
    let (mut ids, mut writes) = (Vec::new(), Vec::new());
    let choose = |client: &mut Client, nth: u8| {
        let streams = client.call("ESTREAMS 0 COUNT 1000").list("streams");
        let streams = streams.iter().map(|it| ["stream_id", "partition_key"].map(|f| it.string(f)));
        let streams: Vec<_> = streams.filter(|[id, _]| !id.starts_with(NOTICE)).collect();
        streams.get(usize::from(nth) % streams.len().max(1)).cloned()
    };
    for (n, step) in steps.iter().enumerate() {
        match *step {
            Step::Append(account) => {
                let reply =
                    send(&mut client, &format!("EAPPEND account-{account} Paid PAYLOAD {n}"));
                ids.push(reply.string("event_id"));
            }
            Step::Write { key, tags, has_write_id } => {
                let write_id = if has_write_id { format!("w{n}") } else { "*".to_owned() };
                let tags: String = (0..tags).map(|tag| format!(" TAG t{tag}")).collect();
                let request = format!(
                    "EWRITE {write_id} KEY k{key} EVENT order-{key} Placed{tags} PAYLOAD o{n} EVENT stock-{key} Taken METADATA m{n}"
                );
                let events = send(&mut client, &request).list("events");
                let written: Vec<_> = events.iter().map(|it| it.string("event_id")).collect();
                ids.extend(written.clone());
                writes.extend(has_write_id.then_some((request, written)));
            }
            Step::Snapshot(account) => save_snapshot(&loader, &format!("account-{account}")),
            Step::Trim(nth, quarters) => {
                let Some([id, key]) = choose(&mut client, nth) else { continue };
                let last = integer(&client.call(&format!("ESVER {id} PARTITION_KEY {key}")));
                let before = (last.unsigned_abs() + 1) * quarters / 4;
                send(&mut client, &format!("ETRIM {id} BEFORE {before} FORCE PARTITION_KEY {key}"));
            }
            Step::EraseEvent(nth) => {
                let Some(id) = ids.get(nth % ids.len().max(1)) else { continue };
                send(&mut client, &format!("EERASE {id}"));
            }
            Step::EraseStream(nth) => {
                let Some([id, key]) = choose(&mut client, nth) else { continue };
                send(&mut client, &format!("EERASE STREAM {id} PARTITION_KEY {key}"));
            }
        }
    }
    writes
}

#[test]
fn dump_and_import_preserve_the_contents_of_a_random_database() {
    let config = Config {
        failure_persistence: None,
        max_shrink_iters: 20,
        ..Config::with_cases(search_size(6, 200))
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let partitions = prop::sample::select(vec![4, 12, 32]);
    let case = (prop::collection::vec(step(), 40..90), partitions, 0..100_usize);
    let result = runner.run(&case, |(steps, partitions, percent)| {
        let old = TestServer::start();
        let new = TestServer::with(&format!("[partition]\ncount = {partitions}"));
        let writes = build(&old, &steps);
        let dumped = recipe(&old);

        // Import three times: partially, up to a transaction boundary; then fully; then again, which must store
        // nothing.
        let lines: Vec<_> = dumped.split_inclusive('\n').collect();
        let transaction =
            |line: &str| serde_json::from_str::<Json>(line).unwrap()["transaction_id"].take();
        let mut cuts = (1..lines.len()).skip(lines.len() * percent / 100);
        let cut = cuts.find(|at| transaction(lines[at - 1]) != transaction(lines[*at]));
        imported(&new, &lines[..cut.unwrap_or(0)].concat(), &["--partial"]);
        imported(&new, &dumped, &["--dry-run"]);
        imported(&new, &dumped, &[]);
        imported(&new, &dumped, &["--dry-run"]);
        let moved = recipe(&new);
        assert!(imported(&new, &dumped, &[]).contains("stored: 0 new"));
        assert_eq!(recipe(&new), moved);

        assert_eq!(contents(&new), contents(&old));
        let clients = [&old, &new].map(connect);
        for account in (0..ACCOUNTS).map(|nth| format!("account-{nth}")) {
            assert_eq!(balance(&clients[1], &account), balance(&clients[0], &account), "{account}");
        }
        let mut client = new.resp3();
        for (request, ids) in writes.iter().filter(|(_, ids)| {
            ids.iter().all(|id| dumped.contains(&format!("\"event_id\":\"{id}")))
        }) {
            let is_erased = |id: &String| {
                let mut lines = dumped.lines().filter(|line| line.contains("\"erased\":true"));
                lines.any(|line| line.contains(id.as_str()))
            };
            if ids.iter().any(is_erased) {
                client.fails(request, "DUPEVENT");
            } else {
                let repeated = get(&send(&mut client, request), "repeated");
                assert_eq!(repeated, Value::Boolean(true), "{ids:?}");
            }
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn dump_and_import_preserve_stream_versions_and_trims() {
    let old = TestServer::start();
    let mut client = old.resp3();
    for nth in 0..12 {
        send(&mut client, "EAPPEND account Paid PAYLOAD 10");
        if nth == 9 {
            save_snapshot(&connect(&old), "account");
        }
    }
    send(&mut client, "ETRIM account BEFORE 9");
    // This stream covers three edge cases: it is fully trimmed, importing it takes several transactions of placeholder
    // events, and its name is also an option keyword.
    send(&mut client, &format!("EWRITE *{}", " EVENT metadata E".repeat(2_500)));
    send(&mut client, "ETRIM metadata BEFORE 2500");
    let dumped = recipe(&old);

    for flags in [&[][..], &["--renumber"]] {
        let new = TestServer::start();
        let said = imported(&new, &dumped, flags);
        assert!(
            said.contains("4 new") && said.contains("versions that were kept: 2,509"),
            "{said}"
        );
        assert_eq!(balance(&connect(&new), "account").unwrap().state, 120);
        assert_eq!(contents(&new), contents(&old));
        imported(&new, &dumped, flags);
        send(&mut new.resp3(), "EAPPEND metadata E EXPECTED_VERSION 2499");
    }
    let small = TestServer::with("[append]\nmax_transaction_bytes = 4096");
    imported(&small, &dump(&old, &["--trimmed", "--prefix", "m", "--prefix", "meta"]), &[]);
    assert_eq!(Vec::from_iter(contents(&small).streams.into_values()), [(2_500, 2_499)]);

    let Outcome { stdout: plain, stderr: said, .. } = try_dump(&old, &["--no-trims"]);
    assert!(said.contains("has trimmed events") && !plain.contains("trimmed"), "{said}");
    let said = imported(&TestServer::start(), &plain, &["--renumber"]);
    assert!(said.contains("warning: stream versions have changed"), "{said}");
}

#[test]
fn rerunning_an_interrupted_import_applies_the_missing_trims_and_erasures() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    send(&mut client, "EWRITE * EVENT s A EVENT s B EVENT s C PAYLOAD secret");
    send(&mut client, "ETRIM s BEFORE 2");
    send(&mut client, "EERASE STREAM s");
    let dumped = recipe(&old);
    imported(&new, &dumped.replace(r#","erased":true"#, ""), &[]);
    send(&mut new.resp3(), "ETRIM s UNDO");
    assert_ne!(contents(&new), contents(&old));
    imported(&new, &dumped, &[]);
    assert_eq!(contents(&new), contents(&old));
}

#[test]
fn import_preserves_erasures_under_the_single_rule() {
    let (old, new) = (TestServer::with(super::keys::SINGLE), TestServer::with(super::keys::SINGLE));
    let mut client = old.resp3();
    send(&mut client, "EWRITE * EVENT customer-7 Registered TAG ada PAYLOAD secret");
    send(&mut client, "EERASE STREAM customer-7");
    send(&mut client, "EAPPEND customer-7 Returned PAYLOAD public");
    let said = imported(&new, &dump(&old, &[]), &[]);
    assert!(said.contains("because the server writes its own: 1"), "{said}");
    assert_eq!(contents(&new), contents(&old));
    let notices = |server| history(&dump(server, &["--name", NOTICE]));
    assert_eq!(notices(&new).len(), 1);
    assert_eq!(notices(&new)[0]["payload"], notices(&old)[0]["payload"]);
}

#[test]
fn import_erases_only_the_flagged_event_if_two_partitions_share_its_id() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let (mut client, id) = (old.resp3(), "550e8400-e29b-41d4-a716-446655440000");
    send(&mut client, &format!("EAPPEND user-1 E EVENT_ID {id} PAYLOAD secret"));
    send(&mut client, &format!("EAPPEND user-2 E EVENT_ID {id} PAYLOAD public"));
    send(&mut client, "EERASE STREAM user-1");
    imported(&new, &recipe(&old), &[]);
    assert_eq!(contents(&new), contents(&old));
}

#[test]
fn ordered_dump_and_import_preserve_append_order_across_partitions() {
    let (old, new) = (TestServer::start(), TestServer::with("[partition]\ncount = 8"));
    let mut client = old.resp3();
    for n in 0..500 {
        send(&mut client, &format!("EAPPEND order-{n} Placed"));
        send(&mut client, &format!("EAPPEND payment-{n} Paid"));
    }
    let said = imported(&new, &recipe(&old), &[]);
    assert_eq!(contents(&new), contents(&old));
    assert!(said.contains("warning: positions have changed"), "{said}");
    let orders = history(&dump(&old, &["--ordered", "--name", "Placed"]));
    let streams: Vec<_> = orders.iter().map(|event| event["stream_id"].as_str().unwrap()).collect();
    assert_eq!(streams, Vec::from_iter((0..500).map(|n| format!("order-{n}"))));
}

#[test]
fn a_dump_after_a_position_prints_the_rest_of_the_order() {
    for config in ["", SINGLE] {
        let server = TestServer::with(config);
        let mut client = server.resp3();
        send(&mut client, "EAPPEND a Early");
        let reply = send(&mut client, "EWRITE * WITHPOSITION EVENT b Handled");
        let position = text(&get(&reply, "position"));
        // These events fill more than one page.
        for stream in ["c", "b", "a"] {
            send(&mut client, &format!("EWRITE *{}", format!(" EVENT {stream} Late").repeat(200)));
        }
        let all = dump(&server, &["--ordered"]);
        let rest = dump(&server, &["--ordered", "--after", &position]);
        assert_eq!(rest.lines().count(), 600);
        assert!(unmarked(&all).ends_with(&unmarked(&rest)));

        let said = try_dump(&server, &["--ordered", "--after", "17"]).exits(2).stderr;
        assert!(said.contains("36 lower-case hexadecimal digits"), "{said}");
        let ahead = format!("7{}", "0".repeat(35));
        let dumped = try_dump(&server, &["--ordered", "--after", &ahead]).exits(3).stdout;
        assert!(dumped.starts_with(r#"{"dump_failed":"INVALIDARG"#), "{dumped}");
    }
}

#[test]
fn an_ordered_import_stores_nothing_after_a_refused_line() {
    let (old, new) = (TestServer::start(), TestServer::start());
    for stream in ["user-1", "secret", "user-2", "orders"] {
        send(&mut old.resp3(), &format!("EAPPEND {stream} E"));
    }
    send(&mut new.resp3(), "ACL SETUSER u on nopass %R~* ~user-* ~orders +@all");
    import(&new, &recipe(&old), &["--user", "u"])
        .exits(3)
        .reports("line 2: NOPERM")
        .reports("1 new");
    imported(&new, &recipe(&old), &[]);
    assert_eq!(contents(&new), contents(&old));
}

#[test]
fn ordered_import_says_if_a_line_is_stored_after_a_refused_line_of_its_partition() {
    let (old, new) = (TestServer::start(), TestServer::start());
    send(&mut old.resp3(), "EWRITE * KEY k EVENT secret E");
    send(&mut old.resp3(), "EWRITE * KEY k EVENT user-1 E");
    send(&mut new.resp3(), "ACL SETUSER u on nopass %R~* ~user-* +@all");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), recipe(&old)).unwrap();
    let words = ["import", file.path().to_str().unwrap(), "--user", "u"];
    let said =
        String::from_utf8(tool(&new, "/".as_ref(), &words).output().unwrap().stderr).unwrap();
    assert!(said.contains("1 new") && said.contains("cannot be moved"), "{said}");
}

#[test]
fn import_stores_nothing_without_the_permissions_for_etrim_and_eerase() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    send(&mut client, "EWRITE * EVENT s A EVENT s B PAYLOAD secret");
    send(&mut client, "ETRIM s BEFORE 1");
    send(&mut client, "EERASE STREAM s");
    let (dumped, mut admin) = (recipe(&old), new.resp3());

    send(&mut admin, "ACL SETUSER u on nopass ~* +@read +@write");
    import(&new, &dumped, &["--user", "u"])
        .exits(3)
        .reports("NOPERM")
        .reports("permission for ETRIM");
    assert_eq!(admin.call("ESVER s"), Value::Null);
    assert!(!features(&new).contains("trim"));

    send(&mut admin, "ACL SETUSER u +etrim");
    for flags in [&["--user", "u"][..], &["--user", "u", "--dry-run"]] {
        import(&new, &dumped, flags).exits(3).reports("NOPERM").reports("permission for EERASE");
    }
    assert_eq!(admin.call("ESVER s"), Value::Null);

    send(&mut admin, "ACL SETUSER u +eerase");
    imported(&new, &dumped, &["--user", "u"]);
    assert_eq!(contents(&new), contents(&old));
}

#[test]
fn import_refuses_to_trim_or_erase_existing_events_and_suggests_the_command() {
    let (old, new) = (TestServer::start(), TestServer::start());
    let mut client = old.resp3();
    send(&mut client, "EWRITE * EVENT s A PAYLOAD first EVENT s B PAYLOAD second");
    imported(&new, &recipe(&old), &[]);
    send(&mut client, "EWRITE * EVENT s C EVENT s D");
    send(&mut new.resp3(), "EAPPEND other E");
    send(&mut client, "ETRIM s BEFORE 1");
    let second = &history(&try_dump(&old, &["--no-trims"]).stdout)[0]["event_id"];
    send(&mut client, &format!("EERASE {}", second.as_str().unwrap()));
    let dumped = recipe(&old);
    for remedy in ["ETRIM", "EERASE"] {
        let before = contents(&new);
        let Outcome { code, stderr: said, .. } = import(&new, &dumped, &[]);
        assert_eq!((code, contents(&new)), (3, before), "{said}");
        let advice = said.lines().find_map(|line| line.split_once(", send ")).unwrap().1;
        assert!(advice.starts_with(remedy), "{said}");
        send(&mut new.resp3(), advice);
    }
    imported(&new, &dumped, &[]);
    let mut moved = contents(&new);
    moved.streams.retain(|(id, _), _| id == "s");
    moved.events.retain(|event| !event["names"].as_str().unwrap().contains("other"));
    assert_eq!(moved, contents(&old));
}

#[test]
fn import_names_erased_events_that_are_trimmed_in_the_copy() {
    let (old, new) = (TestServer::start(), TestServer::start());
    send(&mut old.resp3(), "EWRITE * EVENT s A PAYLOAD first EVENT s B PAYLOAD second");
    let dumped = recipe(&old);
    imported(&new, &dumped, &[]);
    send(&mut new.resp3(), "ETRIM s BEFORE 1");
    let id = history(&dumped)[0]["event_id"].as_str().unwrap().to_owned();
    send(&mut old.resp3(), &format!("EERASE {id}"));
    let dumped = recipe(&old);
    let (notices, events): (Vec<_>, Vec<_>) = dumped.lines().partition(|it| it.contains(NOTICE));
    for lines in [notices, events] {
        let said = imported(&new, &(lines.join("\n") + "\n"), &["--partial"]);
        assert!(said.contains(&format!("EERASE {id} PARTITION_KEY")), "{said}");
    }
}

#[test]
fn import_skips_and_counts_events_that_the_database_has_already_trimmed() {
    let (server, mut client) = connected();
    send(&mut client, "EAPPEND sensor A PAYLOAD 1");
    send(&mut client, "EWRITE * EVENT sensor B EVENT sensor C EVENT sensor D");
    let archive = dump(&server, &["--stream", "sensor"]);
    send(&mut client, "ETRIM sensor BEFORE 3");
    let before = contents(&server);
    for flags in [&[][..], &["--renumber"]] {
        let expected = "1 event is stored: 0 new, 1 already present\nevents of the file that this database has trimmed: 3\n";
        assert_eq!(imported(&server, &archive, flags), expected);
        assert!(imported(&server, &recipe(&server), flags).contains("0 new, 1 already present"));
        assert_eq!(contents(&server), before);
    }
    import(
        &server,
        r#"{"stream_id":"sensor","event_name":"Other","stream_version":0}"#,
        &["--source=other"],
    )
    .exits(3)
    .reports("this version is trimmed");
}

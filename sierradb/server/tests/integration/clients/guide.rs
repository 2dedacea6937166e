//! Runs the `redis-cli` examples of the guide, and tests its recipes with the commands of `SierraClient`.
//!
//! `sierradb/examples/tests/test_guide.py` runs the programs that the guide shows, which use `Store`.

use std::process::Command;

use sierradb_client::blocking::SierraClient;
use sierradb_client::{
    AllQuery, ClientError, Cursor, EAppendOptions, EPSub, EWriteEvent, EWriteRequest, ErrorCode,
    ExpectedVersion, Filter, FollowFrom, KeyQuery, KeyRule, PartitionQuery, PartitionSet, PushKind,
    Selector, TaggedEvent,
};
use sierradb_io::{Io, os};
use sierradb_server::config::{ConfigFile, MachineInfo, Sources, check, load};

use crate::clients::examples::{examples, normalised};
use crate::clients::programs::program;
use crate::clients::server::Server;

const FINDING: &str = include_str!("../../../../docs/guide/finding-events.md");
const CONDITIONS: &str = include_str!("../../../../docs/guide/conditions.md");
const KEYS: &str = include_str!("../../../../docs/guide/keys.md");
const RETENTION: &str = include_str!("../../../../docs/guide/retention.md");

/// The number of concurrent writer threads in the tests of conditional writes.
const WRITERS: u64 = 16;

/// Returns all orders that were placed, and all events of customer 3, in one order.
fn find(client: &SierraClient) -> Result<Vec<TaggedEvent>, ClientError> {
    let filter = Filter::default()
        .or(Selector::new().prefix("order-").name("OrderPlaced"))
        .or(Selector::new().tag("customer:3"));
    let (mut events, mut cursor) = (Vec::new(), Cursor::default());
    loop {
        let page = client.eall_filtered(AllQuery::new(cursor).ordered().filter(filter.clone()))?;
        events.extend(page.events);
        if !page.has_more {
            return Ok(events);
        }
        cursor = page.cursor;
    }
}

/// Enrols a student in a course that has 10 seats. Returns false if the course is full.
fn enrol(client: &SierraClient, course: u64, student: u64) -> Result<bool, ClientError> {
    let (course, student) = (format!("course:{course}"), format!("student:{student}"));
    let enrolments = Selector::new().name("Enrolled").tag(&course);
    loop {
        let found = client.read_key(KeyQuery::new("school").filter(enrolments.clone()))?;
        if found.events.iter().any(|event| event.tags.iter().any(|tag| *tag == student)) {
            return Ok(true); // already enrolled
        }
        if found.events.len() >= 10 {
            return Ok(false);
        }
        let write = EWriteRequest::new()
            .key("school")
            .check_none_from(enrolments.clone(), found.next)
            .event(EWriteEvent::new("school", "Enrolled").tag(&course).tag(&student));
        match client.ewrite(write) {
            Err(error) if error.code() == Some(ErrorCode::WrongVer) => {} // read and decide again
            outcome => return outcome.map(|_| true),
        }
    }
}

/// Registers a user. Returns false if another user has this name.
fn register(
    client: &SierraClient,
    request_id: &str,
    user: u64,
    name: &str,
) -> Result<bool, ClientError> {
    let tag = format!("name:{}", name.to_lowercase());
    let write = EWriteRequest::new()
        .write_id(request_id.to_owned())
        .key("users")
        .check_none(Selector::new().tag(&tag))
        .event(EWriteEvent::new(format!("user-{user}{{users}}"), "Registered").tag(&tag));
    match client.ewrite(write) {
        Err(error) if error.code() == Some(ErrorCode::WrongVer) => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

/// Returns the invoice number of an order, and issues the invoice if there is none. Numbers start at 1.
fn invoice(client: &SierraClient, order: u64) -> Result<u64, ClientError> {
    let tag = format!("order:{order}");
    let of_order = Selector::new().tag(&tag);
    loop {
        let found = client.read_key(KeyQuery::new("invoices").filter(of_order.clone()))?;
        if let Some(issued) = found.events.first() {
            return Ok(issued.stream_version + 1);
        }
        let (expected, number) = match client.esver("invoices", None)? {
            Some(version) => (ExpectedVersion::Exact(version), version + 2),
            None => (ExpectedVersion::Empty, 1),
        };
        let write = EWriteRequest::new()
            .key("invoices")
            .check_stream("invoices", expected)
            .check_none_from(of_order.clone(), found.next)
            .event(EWriteEvent::new("invoices", "Issued").tag(&tag).payload(number.to_string()));
        match client.ewrite(write) {
            Err(error) if error.code() == Some(ErrorCode::WrongVer) => {} // read and decide again
            outcome => return outcome.map(|_| number),
        }
    }
}

/// Returns the balance of an account, and saves a snapshot if it had to apply 100 events or more.
fn balance(client: &SierraClient, account: &str) -> Result<i64, Box<dyn std::error::Error>> {
    let (schema, interval) = ("balance-1", 100);
    let loaded = client.load(account, schema, interval)?;
    let mut balance = match &loaded.state {
        Some(state) => str::from_utf8(state)?.parse()?,
        None => 0,
    };
    for event in loaded.events.iter().filter(|event| event.event_name == "Paid") {
        balance += str::from_utf8(&event.payload)?.parse::<i64>()?;
    }
    if let Some(last) = loaded.last
        && u64::try_from(loaded.events.len())? >= interval
    {
        client.save_snapshot(account, schema, last, balance.to_string())?;
    }
    Ok(balance)
}

#[test]
fn redis_cli_examples_in_the_guide_print_the_documented_output() {
    let Some(_) = program("redis-cli", &["--version"]) else { return };
    let default = KeyRule::WholeName;
    for (page, rule) in
        [(FINDING, default), (CONDITIONS, default), (KEYS, KeyRule::Braces), (RETENTION, default)]
    {
        let examples = examples(page);
        assert!(examples.len() >= 3, "a page has lost its examples");
        with_server(rule, |port| {
            for example in &examples {
                let command = example.command.replace("-p 9090", &format!("--no-raw -p {port}"));
                let output = Command::new("sh").args(["-c", &command]).output().unwrap();
                let words =
                    |text: &str| normalised(text).split_whitespace().collect::<Vec<_>>().join(" ");
                let printed = String::from_utf8(output.stdout).unwrap();
                assert_eq!(words(&printed), words(&example.output), "{command}");
            }
        });
    }
}

#[test]
fn filters_find_the_matching_events_with_their_tags() {
    under_both_rules(|client| {
        client.eappend("order-{7}", "OrderPlaced", EAppendOptions::new()).unwrap();
        client.eappend("order-{7}", "OrderShipped", EAppendOptions::new()).unwrap();
        let paid = EWriteEvent::new("payment-{7}", "Paid").tag("customer:3");
        let written = client.ewrite(EWriteRequest::new().event(paid)).unwrap();
        let found = find(client).unwrap();
        let names: Vec<_> = found.iter().map(|event| event.event_name.clone()).collect();
        assert_eq!(names, ["OrderPlaced", "Paid"]);
        let paid = client.eget_tagged(written.events.first().unwrap().event_id).unwrap().unwrap();
        assert_eq!(paid.tags, ["customer:3"]);
        assert_eq!(found.last(), Some(&paid));

        let query = PartitionQuery::new(PartitionSet::All).filter(Selector::new().name("Paid"));
        let page = client.eread_filtered(query.clone()).unwrap();
        assert_eq!(page.events, [paid]);
        assert!(client.eread_filtered(query.at(page.next)).unwrap().events.is_empty());
        let query = KeyQuery::new("order-{7}").filter(Selector::new().prefix("order-")).count(1);
        assert_eq!(client.read_key(query).unwrap().events.len(), 2);
    });
}

#[test]
fn a_subscription_keeps_its_filter_after_a_restart() {
    let server = Server::start();
    let client = connect(server.port);
    let (from, push) = (FollowFrom::Latest, PushKind::Event);
    let request = EPSub { push, ..EPSub::new(PartitionSet::All, from) };
    let mut events = client.follow_filtered(request, Selector::new().tag("wanted")).unwrap();
    let mut write_and_receive = |version| {
        let event = |tag| EWriteEvent::new("s", "E").tag(tag);
        client.ewrite(EWriteRequest::new().event(event("other")).event(event("wanted"))).unwrap();
        let received = events.next().unwrap().unwrap();
        assert_eq!(received.stream_version, version);
        assert_eq!(received.tags, ["wanted"]);
    };
    write_and_receive(1);
    let _restarted = server.kill_and_restart();
    write_and_receive(3);
}

#[test]
fn concurrent_conditional_enrolments_never_overbook_a_course() {
    under_both_rules(|client| {
        let enrolled = compete(|student| enrol(client, 7, student).unwrap());
        assert_eq!(enrolled.iter().filter(|it| **it).count(), 10);
        assert_eq!(compete(|student| enrol(client, 7, student).unwrap()), enrolled);
        assert!(enrol(client, 8, 0).unwrap());
        assert_eq!(client.esver("school", None).unwrap(), Some(10));
    });
}

#[test]
fn only_one_of_several_competing_users_registers_a_name() {
    under_both_rules(|client| {
        let register =
            |user, name| register(client, &format!("request-{user}"), user, name).unwrap();
        let registered = compete(|user| register(user, "Alice"));
        assert_eq!(registered.iter().filter(|it| **it).count(), 1);
        assert_eq!(compete(|user| register(user, "alice")), registered);
        assert!(register(WRITERS, "Bob"));
        assert_eq!(client.read_key(KeyQuery::new("users")).unwrap().events.len(), 2);
    });
}

#[test]
fn concurrent_writers_issue_one_invoice_per_order_with_gapless_numbers() {
    under_both_rules(|client| {
        let mut numbers = compete(|writer| invoice(client, writer / 2).unwrap());
        numbers.sort_unstable();
        assert_eq!(numbers, (0..WRITERS).map(|writer| writer / 2 + 1).collect::<Vec<_>>());
        for event in client.read_stream("invoices", 0).unwrap() {
            assert_eq!(event.payload, (event.stream_version + 1).to_string());
        }
    });
}

#[test]
fn a_balance_is_the_same_with_and_without_snapshots() {
    under_both_rules(|client| {
        let (account, mut total) = ("account-{7}", 0);
        for (payments, snapshots) in [(30, None), (90, Some(0)), (5, Some(0)), (250, Some(1))] {
            let paid = (0..payments).map(|_| EWriteEvent::new(account, "Paid").payload("2"));
            client.ewrite(paid.fold(EWriteRequest::new(), EWriteRequest::event)).unwrap();
            total += 2 * payments;
            assert_eq!(balance(client, account).unwrap(), total);
            assert_eq!(client.esver("snapshot-account-{7}", None).unwrap(), snapshots);
        }
    });
}

/// Runs `work` on [`WRITERS`] threads at once, passing each its index, and returns the results in index order.
fn compete<T: Send>(work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..WRITERS).map(|n| scope.spawn(move || work(n))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn under_both_rules(test: impl Fn(&SierraClient)) {
    for rule in [KeyRule::WholeName, KeyRule::Braces] {
        with_server(rule, |port| test(&connect(port)));
    }
}

fn connect(port: u16) -> SierraClient {
    SierraClient::connect(&format!("redis://127.0.0.1:{port}")).unwrap()
}

/// Runs `test` with the port of a server that has a new database with this key rule.
fn with_server(rule: KeyRule, test: impl FnOnce(u16)) {
    let dir = tempfile::tempdir().unwrap();
    let text = format!(
        "partition.key_rule = '{}'\nsegment.size_bytes = 4194304\nstorage.min_free_bytes = 0",
        rule.name()
    );
    let flags = [
        ("--dir", "dir", dir.path().join("db").display().to_string()),
        ("--client-address", "network.client_address", "127.0.0.1:0".to_owned()),
    ];
    let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
    let sources = Sources { file, flags: flags.into(), environment: Vec::new() };
    let config = check(load(&sources).unwrap(), &MachineInfo::default()).unwrap();
    let server = os::wait(sierradb_server::Server::start(Io::os(), config)).unwrap();
    test(server.local_addr().port());
    os::wait(server.stop());
}

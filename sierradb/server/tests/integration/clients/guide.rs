//! Runs the `redis-cli` examples of the guide, and tests its recipes with the commands of `SierraClient`.
//!
//! `sierradb/examples/tests/test_guide.py` runs the programs that the guide shows, which use `Store`.

use std::process::Command;

use bytes::Bytes;
use futures_util::future::join_all;
use sierradb_client::store::{ExpectedVersion, Model, Store};
use sierradb_client::{
    ClientError, EAll, EAppendOptions, EPSub, ERead, ErrorCode, Event, Filter, FollowFrom, KeyRule,
    PartitionSet, ReadSources, Selector, SierraAsyncClientExt, SierraClient, Written,
};
use sierradb_io::{Io, os};
use sierradb_server::config::{ConfigFile, MachineInfo, Sources, check, load};

use crate::clients::examples::{examples, normalised};
use crate::clients::programs::program;
use crate::clients::server::Server;

const FINDING: &str = include_str!("../../../../docs/guide/finding-events.md");
const CONDITIONS: &str = include_str!("../../../../docs/guide/conditions.md");
const KEYS: &str = include_str!("../../../../docs/reference/keys.md");
const TENANTS: &str = include_str!("../../../../docs/guide/tenants.md");
const RETENTION: &str = include_str!("../../../../docs/guide/retention.md");

/// The number of concurrent writers in the tests of conditional writes.
const WRITERS: u64 = 16;

fn parsed(line: &str) -> sierradb_client::Command {
    let words: Vec<_> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    sierradb_client::Command::from_args(&words).unwrap()
}

/// Sends `EWRITE` with these arguments. Returns `None` if a condition has failed.
async fn write(client: &SierraClient, arguments: &str) -> Option<Written> {
    let sierradb_client::Command::EWrite(write) = parsed(&format!("EWRITE {arguments}")) else {
        unreachable!()
    };
    match client.ewrite(write).await {
        Err(ClientError::Refused { code: ErrorCode::WrongVer, .. }) => None,
        written => Some(written.unwrap()),
    }
}

/// Returns the matching events of a key, and the sequence at which the read has ended.
async fn read_key(client: &SierraClient, key: &str, options: &str) -> (Vec<Event>, u64) {
    let (mut events, mut next) = (Vec::new(), 0);
    loop {
        let line = format!("EREAD KEY {key} FROM {next} {options}");
        let sierradb_client::Command::ERead(read) = parsed(&line) else { unreachable!() };
        let page = client.eread(read).await.unwrap();
        events.extend(page.events);
        next = page.next[0].1;
        if !page.has_more {
            return (events, next);
        }
    }
}

/// Returns all orders that were placed, and all events of customer 3, in one order.
async fn find(client: &SierraClient) -> Vec<Event> {
    let filter = Filter::default()
        .or(Selector::new().prefix("order-").name("OrderPlaced"))
        .or(Selector::new().tag("customer:3"));
    let (mut events, mut read) = (Vec::new(), EAll { filter, is_ordered: true, ..EAll::default() });
    loop {
        let page = client.eall(read.clone()).await.unwrap();
        events.extend(page.events);
        if !page.has_more {
            return events;
        }
        read.cursor = page.cursor;
    }
}

/// Enrols a student in a course that has 10 seats. Returns false if the course is full.
async fn enrol(client: &SierraClient, course: u64, student: u64) -> bool {
    let (course, student) = (format!("course:{course}"), format!("student:{student}"));
    let enrolments = format!("NAME Enrolled TAG {course}");
    loop {
        let (events, next) = read_key(client, "school", &enrolments).await;
        if events.iter().any(|event| event.tags.iter().any(|tag| *tag == student)) {
            return true; // already enrolled
        }
        if events.len() >= 10 {
            return false;
        }
        let event = format!("EVENT school Enrolled TAG {course} TAG {student}");
        if write(client, &format!("* KEY school CHECK {enrolments} FROM {next} {event}"))
            .await
            .is_some()
        {
            return true;
        }
    }
}

/// Registers a user. Returns false if another user has this name.
async fn register(client: &SierraClient, user: u64, name: &str) -> bool {
    let tag = format!("TAG name:{}", name.to_lowercase());
    let event = format!("EVENT user-{user}{{users}} Registered {tag}");
    write(client, &format!("request-{user} KEY users CHECK {tag} FROM 0 {event}")).await.is_some()
}

/// Returns the invoice number of an order, and issues the invoice if there is none. Numbers start at 1.
async fn invoice(client: &SierraClient, order: u64) -> u64 {
    let tag = format!("TAG order:{order}");
    loop {
        let (events, next) = read_key(client, "invoices", &tag).await;
        if let Some(issued) = events.first() {
            return issued.stream_version + 1;
        }
        let (expected, number) = match client.esver("invoices", None).await.unwrap() {
            Some(version) => (ExpectedVersion::Exact(version), version + 2),
            None => (ExpectedVersion::Empty, 1),
        };
        let checks = format!("CHECK STREAM invoices {expected} CHECK {tag} FROM {next}");
        let event = format!("EVENT invoices Issued {tag} PAYLOAD {number}");
        if write(client, &format!("* KEY invoices {checks} {event}")).await.is_some() {
            return number;
        }
    }
}

#[test]
fn redis_cli_examples_in_the_guide_print_the_documented_output() {
    let Some(_) = program("redis-cli", &["--version"]) else { return };
    let default = KeyRule::WholeName;
    for (page, rule) in [
        (FINDING, default),
        (CONDITIONS, default),
        (KEYS, KeyRule::Braces),
        (TENANTS, default),
        (RETENTION, default),
    ] {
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
    under_both_rules(async |client, _| {
        client.eappend("order-{7}", "OrderPlaced", EAppendOptions::new()).await.unwrap();
        client.eappend("order-{7}", "OrderShipped", EAppendOptions::new()).await.unwrap();
        let written = write(client, "* EVENT payment-{7} Paid TAG customer:3").await.unwrap();
        let found = find(client).await;
        let names: Vec<_> = found.iter().map(|event| event.event_name.clone()).collect();
        assert_eq!(names, ["OrderPlaced", "Paid"]);
        let paid = client.eget(written.events[0].event_id).await.unwrap().unwrap();
        assert_eq!(paid.tags, ["customer:3"]);
        assert_eq!(found.last(), Some(&paid));

        let read = |from| {
            let sources = ReadSources::Partitions { partitions: PartitionSet::All, from };
            client
                .eread(ERead { filter: Selector::new().name("Paid").into(), ..ERead::new(sources) })
        };
        let entries = vec![(paid.partition_id.into(), paid.partition_sequence + 1)];
        assert_eq!(read(FollowFrom::At(0)).await.unwrap().events, [paid]);
        assert_eq!(read(FollowFrom::Map { entries, default: Some(0) }).await.unwrap().events, []);
        assert_eq!(read_key(client, "order-{7}", "PREFIX order- COUNT 1").await.0.len(), 2);
    });
}

#[tokio::test]
async fn a_subscription_keeps_its_filter_after_a_restart() {
    let (server, client) = Server::with_client().await;
    let filter = Selector::new().tag("wanted").into();
    let request = EPSub { filter, ..EPSub::new(PartitionSet::All, FollowFrom::Latest) };
    let mut events = client.subscription_manager().await.unwrap().epsub(request).await.unwrap();
    let mut write_and_receive = async |version| {
        write(&client, "* EVENT s E TAG other EVENT s E TAG wanted").await.unwrap();
        let received = events.next_message().await.unwrap().unwrap().event;
        assert_eq!(received.stream_version, version);
        assert_eq!(received.tags, ["wanted"]);
    };
    write_and_receive(1).await;
    let _restarted = server.kill_and_restart();
    write_and_receive(3).await;
}

#[test]
fn concurrent_conditional_enrolments_never_overbook_a_course() {
    under_both_rules(async |client, _| {
        let enrolled = compete(|student| enrol(client, 7, student)).await;
        assert_eq!(enrolled.iter().filter(|it| **it).count(), 10);
        assert_eq!(compete(|student| enrol(client, 7, student)).await, enrolled);
        assert!(enrol(client, 8, 0).await);
        assert_eq!(client.esver("school", None).await.unwrap(), Some(10));
    });
}

#[test]
fn only_one_of_several_competing_users_registers_a_name() {
    under_both_rules(async |client, _| {
        let registered = compete(|user| register(client, user, "Alice")).await;
        assert_eq!(registered.iter().filter(|it| **it).count(), 1);
        assert_eq!(compete(|user| register(client, user, "alice")).await, registered);
        assert!(register(client, WRITERS, "Bob").await);
        assert_eq!(read_key(client, "users", "COUNT 10").await.0.len(), 2);
    });
}

#[test]
fn concurrent_writers_issue_one_invoice_per_order_with_gapless_numbers() {
    under_both_rules(async |client, _| {
        let mut numbers = compete(|writer| invoice(client, writer / 2)).await;
        numbers.sort_unstable();
        assert_eq!(numbers, (0..WRITERS).map(|writer| writer / 2 + 1).collect::<Vec<_>>());
        for event in client.load_stream("invoices", 0).await.unwrap() {
            assert_eq!(event.payload, (event.stream_version + 1).to_string());
        }
    });
}

#[test]
fn a_balance_is_the_same_with_and_without_snapshots() {
    #[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
    enum Account {
        Paid(usize),
    }
    let balance = Model::new(|| 0, |sum, Account::Paid(amount)| sum + amount).snapshot("balance-1");
    under_both_rules(async |client, url| {
        let store = Store::<Account>::connect([url]).await.unwrap();
        let (account, mut total) = ("account-{7}", 0);
        for (payments, snapshots) in [(30, None), (90, Some(0)), (5, Some(0)), (250, Some(1))] {
            let paid = vec![Account::Paid(2); payments];
            store.append(account, paid, ExpectedVersion::Any, None).await.unwrap();
            total += 2 * payments;
            assert_eq!(store.load(&balance, account).await.unwrap().state, total);
            assert_eq!(client.esver("snapshot-account-{7}", None).await.unwrap(), snapshots);
        }
    });
}

/// Runs `work` for [`WRITERS`] writers at once, passing each its index, and returns the results in index order.
async fn compete<F: Future>(work: impl Fn(u64) -> F) -> Vec<F::Output> {
    join_all((0..WRITERS).map(work)).await
}

/// Runs `test` with a client and the URL of its server.
fn under_both_rules(test: impl AsyncFn(&SierraClient, &str)) {
    for rule in [KeyRule::WholeName, KeyRule::Braces] {
        with_server(rule, |port| {
            let url = format!("redis://127.0.0.1:{port}");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let run = async { test(&SierraClient::connect(&url).await.unwrap(), &url).await };
            runtime.unwrap().block_on(run);
        });
    }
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

//! Measures the peak memory of a real server under oversized requests and many readers of large replies.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use sierradb_io::sim::search_size;
use sierradb_protocol::command::table::COMMANDS;
use sierradb_protocol::command::{Argument, ArgumentKind, Command, Spec};
use sierradb_protocol::{ErrorCode, Value};

use crate::process::{Process, SERVE, TestDir, command, eventually, until};
use crate::resp::{Client, Fields, request};

const PEAK_MAX_MIB: u64 = 384;
const UUID: &str = "550e8400-e29b-41d4-a716-446655440000";

/// A server with a memory limit of 256 MiB.
struct Limited {
    process: Process,
    _dir: TestDir,
}

impl Limited {
    fn start() -> Self {
        Self::spawn("").ready()
    }

    fn spawn(settings: &str) -> Self {
        let dir = TestDir::new();
        dir.write(
            "sierra.toml",
            format!("memory.limit_bytes = 268435456\nsegment.preallocate = 'reserve'\n{settings}"),
        );
        Self { process: Process::spawn(&mut command(&dir, &SERVE)), _dir: dir }
    }

    fn ready(self) -> Self {
        Self { process: self.process.ready(), ..self }
    }

    fn client(&self) -> Client {
        Client::with_timeout(self.process.addr, Duration::from_secs(90)).resp3()
    }

    #[track_caller]
    fn check_peak(&self, after: &str) {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.child.id())).unwrap();
        let kib = status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
        let mib = kib.parse::<u64>().unwrap() >> 10;
        assert!(mib < PEAK_MAX_MIB, "the peak is {mib} MiB after {after}");
    }

    /// Runs `work` on `count` connections at the same time.
    fn concurrently(&self, count: usize, work: impl Fn(usize, Client) + Sync) {
        let (start, work) = (&std::sync::Barrier::new(count), &work);
        let clients: Vec<_> = (0..count).map(|_| self.client()).collect();
        std::thread::scope(|scope| {
            for (nth, client) in clients.into_iter().enumerate() {
                scope.spawn(move || {
                    start.wait();
                    work(nth, client);
                });
            }
        });
    }

    /// Stores a transaction of 10 MB in a stream, and returns the reply.
    fn store_large(&self, stream: &str, events: usize) -> Value {
        let payload = vec![b'x'; 10_000_000 / events];
        let event = [b"EVENT", stream.as_bytes(), b"E", b"PAYLOAD", &payload];
        let reply = self
            .client()
            .call_words(&[vec![b"EWRITE".as_slice(), b"w"], event.repeat(events)].concat());
        assert_eq!(reply.list("events").len(), events);
        reply
    }
}

/// A request with one argument singled out: the words before it, its own words, and the words after it.
type Place = [Vec<&'static str>; 3];

/// Returns the shortest form of an argument.
fn sample(argument: &Argument) -> Vec<&'static str> {
    let value = match argument.kind {
        ArgumentKind::PureToken => Vec::new(),
        ArgumentKind::OneOf(choices) => sample(&choices[0]),
        ArgumentKind::Block(parts) => required(parts),
        _ => vec![match argument.name {
            "partition_key" | "event_id" | "subscription_id" => UUID,
            "cursor" => "0",
            "channel" | "pattern" => "es:all",

            "source=position" => "1=1",
            _ => "1",
        }],
    };
    argument.token.into_iter().chain(value).collect()
}

fn required(arguments: &[Argument]) -> Vec<&'static str> {
    arguments.iter().filter(|it| !it.optional).flat_map(sample).collect()
}

/// Adds the place of each argument that `is_wanted`, at any depth.
fn collect(
    arguments: &[Argument],
    (before, after): (&[&'static str], &[&'static str]),
    is_wanted: fn(&Argument) -> bool,
    found: &mut BTreeSet<Place>,
) {
    for (nth, argument) in arguments.iter().enumerate() {
        let mut before = [before, &required(&arguments[..nth])].concat();
        let after = [&required(&arguments[nth + 1..]), after].concat();
        if is_wanted(argument) {
            found.insert([before.clone(), sample(argument), after.clone()]);
        }
        before.extend(argument.token);
        match argument.kind {
            ArgumentKind::Block(parts) => collect(parts, (&before, &after), is_wanted, found),
            ArgumentKind::OneOf(choices) => {
                choices.chunks(1).for_each(|it| collect(it, (&before, &after), is_wanted, found))
            }
            _ => {}
        }
    }
}

/// Returns the wanted places of every command and subcommand, and the place after its last required argument.
fn places(is_wanted: fn(&Argument) -> bool) -> BTreeSet<Place> {
    let mut found = BTreeSet::from([[vec![], vec!["1"], vec![]]]);
    let mut add = |name: &[&'static str], spec: &Spec| {
        collect(spec.arguments, (name, &[]), is_wanted, &mut found);
        found.insert([[name, &required(spec.arguments)].concat(), vec!["1"], vec![]]);
    };
    for spec in COMMANDS {
        add(&[spec.name], spec);
        spec.subcommands.iter().for_each(|it| add(&[spec.name, it.name], it));
    }
    found
}

/// Sends a request whose middle is `count` arguments that are already encoded, and returns the first reply.
fn call_around(
    client: &mut Client,
    before: &[&str],
    (count, middle): (usize, &[u8]),
    after: &[&str],
) -> Value {
    client.raw(format!("*{}\r\n{}", before.len() + count + after.len(), encode(before)).as_bytes());
    client.raw(middle);
    client.raw(encode(after).as_bytes());
    client.reply()
}

fn encode(words: &[&str]) -> String {
    words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())).collect()
}

#[test]
fn no_oversized_argument_exceeds_the_memory_limit() {
    let server = Limited::start();
    // A cursor and a list of partitions are the values that grow most when they are decoded.
    let cursor = |len: usize| encode(&[&format!("AQAA{}", "A".repeat(len - 4))]);
    let list = |len: usize| encode(&[&format!("{}1", "1,".repeat(len / 2 - 1))]);
    let huge = [cursor(60 << 20), list(60 << 20)];
    let accepted = [cursor(800 << 10), list(1 << 20)];
    let is_value = |it: &Argument| {
        !matches!(
            it.kind,
            ArgumentKind::PureToken | ArgumentKind::OneOf(_) | ArgumentKind::Block(_)
        )
    };
    let places = places(is_value);
    assert!(places.len() > 4 * COMMANDS.len(), "{}", places.len());
    for (nth, [before, own, after]) in places.iter().enumerate() {
        let before = [before, &own[..own.len() - 1]].concat();
        let is_decoded = matches!(before[..], ["EALL" | "ESTREAMS" | "EPSUB"]);
        let huge_count =
            if is_decoded { 2 } else { usize::from(nth.is_multiple_of(search_size(40, 1))) };
        for value in accepted.iter().chain(&huge[..huge_count]) {
            call_around(&mut server.client(), &before, (1, value.as_bytes()), after);
            server.check_peak(&format!("{before:?}, {} bytes, {after:?}", value.len()));
        }
    }
}

#[test]
fn no_long_list_of_arguments_exceeds_the_memory_limit() {
    let server = Limited::start();
    for (nth, [before, own, after]) in places(|it| it.multiple).iter().enumerate() {
        let twice =
            [&before[..], own, own, after].concat().into_iter().map(Into::into).collect::<Vec<_>>();
        if Command::from_args(&twice).is_err() {
            continue;
        }
        // The first count is just below the limit for this much memory, and the second below that of the protocol.
        let is_sampled = |step| nth.is_multiple_of(step) || before == &["EMAPPEND", UUID];
        let sizes = [(65_000, search_size(8, 1)), (1_048_000, search_size(64, 4))];
        for (words, _) in sizes.into_iter().filter(|(_, step)| is_sampled(*step)) {
            let count = words / own.len();
            call_around(
                &mut server.client(),
                before,
                (count * own.len(), encode(own).repeat(count).as_bytes()),
                after,
            );
            server.check_peak(&format!("{before:?}, {count} times {own:?}, {after:?}"));
        }
    }
    let names = encode(&["EGROUP"]).repeat(60_000);
    call_around(&mut server.client(), &["COMMAND", "DOCS"], (60_000, names.as_bytes()), &[]);
    server.check_peak("COMMAND DOCS");
}

#[test]
fn long_lists_of_streams_share_a_budget() {
    let server = Limited::start();
    let streams: String = (0..50_000).map(|nth| encode(&[&format!("s{nth}")])).collect();
    let is_refused = |client: &mut Client, command: &[&str]| {
        let reply = call_around(client, command, (50_000, streams.as_bytes()), &["FROM", "1"]);
        matches!(reply, Value::Error { code: ErrorCode::TryAgain, .. })
    };
    let mut subscribers = [(); 2].map(|()| server.client());
    assert!(subscribers.iter_mut().all(|it| !is_refused(it, &["ESUB"])));
    assert!(is_refused(&mut server.client(), &["EREAD", "STREAMS"]));
    drop(subscribers);
    until(|| !is_refused(&mut server.client(), &["EREAD", "STREAMS"]));
    server.check_peak("long lists");
}

#[test]
fn concurrent_large_requests_stay_within_the_memory_limit() {
    let server = Limited::start();
    let value = vec![b'x'; 60 << 20];
    let (echo, refused) = (request(&[b"ECHO", &value]), request(&[b"EALL", &value]));
    server.concurrently(search_size(8, 24), |nth, mut client| {
        client.raw(if nth % 2 == 0 { &echo } else { &refused });
        match client.reply() {
            Value::Error { text, .. } => {
                assert!(nth % 2 == 1 && text.ends_with("raise memory.limit_bytes"), "{text}")
            }
            reply => assert_matches!(reply, Value::Bulk(bytes) if bytes == value),
        }
    });
    server.check_peak("large requests");
}

/// The ways to read the stream `$s` in partition `$p`, which has the event `$e`.
const READS: [&str; 13] = [
    "ESCAN $s - + COUNT 1",
    "EREAD KEY $s REV COUNT 1",
    "EALL 0 COUNT 1",
    "EGET $e",
    "EWRITTEN w KEY $s",
    "EPSCAN $p - + COUNT 1 REV",
    "EREAD STREAMS $s FROM 0 COUNT 1",
    "EREAD KEY $s FROM 0 COUNT 1 NAME E WHOLE",
    "EALL 0 COUNT 1 ORDERED PREFIX $s",
    "ESINFO $s",
    "ESUB $s FROM 0 WINDOW 1",
    "SUBSCRIBE es:stream:$s?from=0&window=1",
    "EGROUP READ g$n c COUNT 1",
];

/// Lets 100 clients at a time read `transactions` transactions of 10 MB, in each of the first `ways`.
fn read_large(transactions: usize, events: usize, ways: usize) {
    let server = Limited::start();
    let stream = |nth: usize| format!("s{}-1", nth % transactions);
    let stored: Vec<_> =
        (0..transactions).map(|nth| server.store_large(&stream(nth), events)).collect();
    for read in &READS[..ways] {
        if read.starts_with("EGROUP") {
            (0..100).for_each(|nth| {
                server.client().ok(&format!("EGROUP CREATE g{nth} FROM 0 PREFIX {}", stream(nth)))
            });
        }
        server.concurrently(100, |nth, mut client| {
            let write = &stored[nth % transactions];
            let line = read
                .replace("$s", &stream(nth))
                .replace("$p", &write.int("partition_id").to_string())
                .replace("$e", &write.list("events")[0].string("event_id"))
                .replace("$n", &nth.to_string());
            client.send(&line);
            // A subscription confirms before it sends events.
            let replies =
                1 + usize::from(line.contains("SUB")) + usize::from(line.starts_with("ESUB"));
            for _ in 0..replies {
                let reply = client.reply();
                assert!(!matches!(reply, Value::Error { .. } | Value::Null), "{line}: {reply:?}");
            }
        });
        server.check_peak(read);
    }
}

#[test]
fn readers_of_a_large_transaction_stay_within_the_memory_limit() {
    read_large(1, 100, search_size(6, READS.len()));
}

#[test]
fn readers_of_a_large_event_stay_within_the_memory_limit() {
    read_large(1, 1, search_size(2, 10));
}

#[test]
fn readers_of_different_large_transactions_stay_within_the_memory_limit() {
    read_large(search_size(8, 50), 100, search_size(2, 6));
}

#[test]
fn readers_of_a_large_event_through_another_node_stay_within_the_memory_limit() {
    let seeds = [(); 2].map(|()| format!("/ip4/127.0.0.1/tcp/{}", crate::ports::reserve()));
    let nodes = [0, 1].map(|index| {
        Limited::spawn(&format!(
            "node.count = 2\nnode.index = {index}\nreplication.factor = 1\nnetwork.mdns = false\n\
             cluster.seeds = {seeds:?}\nnetwork.cluster_address = '{}'",
            seeds[index]
        ))
    });
    let nodes = nodes.map(Limited::ready);
    nodes[0].store_large("s", 1);
    // Only one of the nodes has the stream.
    for node in &nodes {
        node.concurrently(search_size(40, 100), |_, mut client| {
            // Large reads take turns, so on a busy machine the last ones time out and must be retried.
            let reply =
                eventually("a reply", || match client.call("ESCAN s - + FIELDS 1 event_id") {
                    Value::Error { code: ErrorCode::ClusterDown, .. } => None,
                    reply => Some(reply),
                });
            assert_eq!(reply.list("events").len(), 1);
        });
    }
    nodes.iter().for_each(|it| it.check_peak("ESCAN"));
}

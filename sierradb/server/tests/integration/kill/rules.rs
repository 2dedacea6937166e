//! Competing clients enforce three rules with `EWRITE` while the leader is killed: a course has a limited number of seats,
//! user names are unique, and invoice numbers have no gaps.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::kill::fleet::grown;
use crate::kill::raw::{Connection, Reply};
use crate::process::{READY, eventually};

const CLIENTS: usize = 64;
const COURSES: usize = 4;
const SEATS: usize = 10;
const NAMES: usize = 24;

/// A client that moves to the next node whenever its request fails.
struct Client {
    nodes: [SocketAddr; 3],
    node: usize,
    connection: Option<Connection>,
}

impl Client {
    fn new(nodes: [SocketAddr; 3], node: usize) -> Self {
        Self { nodes, node, connection: None }
    }

    /// Retries `request` across the nodes until the reply is a success or a non-transient error.
    fn call(&mut self, request: &str) -> Reply {
        eventually(request, || {
            let open = || Connection::open(self.nodes[self.node % 3]).ok();
            self.connection = self.connection.take().or_else(open);
            let reply = self.connection.as_mut().and_then(|it| it.try_ask(request).ok());
            let reply = reply.filter(|it| !it.is_transient());
            if reply.is_none() {
                (self.node, self.connection) = (self.node + 1, None);
            }
            reply
        })
    }

    /// Adds the events that match `query`, starting at sequence `from`, to `events`. Returns the next sequence to read.
    fn read(&mut self, query: &str, mut from: i64, events: &mut Vec<Reply>) -> i64 {
        loop {
            let page = self.call(&format!("EREAD {query} FROM {from}"));
            events.extend_from_slice(page.list("events"));
            let Reply::Map(next) = page.get("next") else { panic!("{page:?}") };
            let Reply::Number(next) = next[0].1 else { panic!("{page:?}") };
            from = next;
            if page.number("has_more") == 0 {
                return from;
            }
        }
    }

    /// Sends an `EWRITE`. Returns true if it was stored, and false if one of its conditions failed.
    fn write(&mut self, arguments: &str) -> bool {
        match self.call(&format!("EWRITE {arguments}")) {
            Reply::Map(_) => true,
            Reply::Error(error) if error.starts_with("WRONGVER ") => false,
            other => panic!("{arguments}: {other:?}"),
        }
    }

    fn enrol(&mut self, student: usize) -> bool {
        let course = format!("TAG course:{}", student % COURSES);
        let (mut enrolled, mut next) = (Vec::new(), 0);
        loop {
            next = self.read(&format!("KEY school {course}"), next, &mut enrolled);
            if enrolled.len() >= SEATS {
                return false;
            }
            if self.write(&format!(
                "enrol-{student} KEY school CHECK {course} FROM {next} EVENT enrolments Enrolled {course} METADATA {student}"
            )) {
                return true;
            }
        }
    }

    fn register(&mut self, user: usize) -> bool {
        let name = format!("TAG name:{}", user % NAMES);
        self.write(&format!(
            "signup-{user} KEY users CHECK {name} EVENT user-{user} Registered {name} METADATA {user}"
        ))
    }

    fn issue_invoice(&mut self, order: usize) {
        let (mut issued, mut next) = (Vec::new(), 0);
        loop {
            next = self.read("KEY invoices NAME Issued", next, &mut issued);
            let number = issued.len() + 1;
            if self.write(&format!(
                "invoice-{order} KEY invoices CHECK NAME Issued FROM {next} EVENT invoice-{number} Issued METADATA {order}"
            )) {
                return;
            }
        }
    }
}

/// Returns the events of `query`, which must be the same on every node.
fn read_everywhere(nodes: [SocketAddr; 3], query: &str) -> Vec<Reply> {
    let [first, second, third] = nodes.map(|node| {
        let mut events = Vec::new();
        Client::new([node; 3], 0).read(query, 0, &mut events);
        events
    });
    assert!(first == second && second == third, "the nodes disagree about {query}");
    first
}

/// Returns the clients that wrote `events`, and asserts that none wrote more than one.
fn authors(events: &[Reply]) -> BTreeSet<usize> {
    let authors: BTreeSet<_> =
        events.iter().map(|it| it.text("metadata").parse().unwrap()).collect();
    assert_eq!(authors.len(), events.len(), "a write is stored twice");
    authors
}

/// Asserts that no course is overbooked, user names are unique and invoice numbers have no gaps. `outcomes` says for
/// each client whether its enrolment and its registration succeeded.
fn assert_rules(nodes: [SocketAddr; 3], outcomes: &[[bool; 2]]) {
    let winners = |rule: usize| BTreeSet::from_iter((0..CLIENTS).filter(|it| outcomes[*it][rule]));
    assert_eq!(authors(&read_everywhere(nodes, "KEY school")), winners(0));
    for course in 0..COURSES {
        assert_eq!(read_everywhere(nodes, &format!("KEY school TAG course:{course}")).len(), SEATS);
    }
    assert_eq!(authors(&read_everywhere(nodes, "KEY users PREFIX user-")), winners(1));
    for name in 0..NAMES {
        assert_eq!(read_everywhere(nodes, &format!("KEY users TAG name:{name}")).len(), 1);
    }
    let invoices = read_everywhere(nodes, "KEY invoices NAME Issued");
    assert_eq!(authors(&invoices), BTreeSet::from_iter(0..CLIENTS));
    for (invoice, number) in invoices.iter().zip(1..) {
        assert_eq!(invoice.text("stream_id"), format!("invoice-{number}"));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn concurrent_conditional_writes_preserve_invariants_when_the_leader_is_killed() {
    // With one bucket, a single leader handles all three partition keys.
    let mut units = grown(&[("SIERRA_BUCKET_COUNT", "1")]);
    let nodes = units.each_ref().map(|unit| unit.client);
    let leader = eventually("a leader", || {
        match Client::new(nodes, 0).call("ECLUSTER WHERE 0").get("leader") {
            Reply::Number(leader) => usize::try_from(*leader).ok(),
            _ => None,
        }
    });
    let decided = AtomicUsize::new(0);
    let compete = |number: usize| {
        let (mut client, mut outcome) = (Client::new(nodes, number / 3), [false; 2]);
        // Clients start with different operations, so that enrolments, invoices and registrations are all in flight
        // when the leader is killed.
        for step in number..number + 3 {
            match step % 3 {
                0 => outcome[0] = client.enrol(number),
                1 => client.issue_invoice(number),
                _ => outcome[1] = client.register(number),
            }
            decided.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    };
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|it| scope.spawn(move || compete(it))).collect();
        while decided.load(Ordering::Relaxed) < CLIENTS / 2 && !clients[0].is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        units[leader].kill();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    units[leader].start().logs(READY);
    assert_rules(nodes, &outcomes);
}

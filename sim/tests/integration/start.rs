//! A cluster that is wanted before it is ready.

use std::cell::Cell;
use std::time::Duration;

use sierradb::{
    Arrival, DatabaseOptions, ExpectedVersion, NewEvent, PendingAppend, StreamId, Transaction,
};
use sierradb_cluster::{Beginning, Node, NodeOptions};
use sim::lane::replica::{ReplicaSpec, Seat, run};
use sim::link::queue::Weather;
use sim::violation::{Violation, require};
use uuid::Uuid;

/// One append per millisecond and node: some arrive just before the first leader is ready, and others just after.
const APPENDS: u64 = 2_500;

fn append(node: &Node, seat: &Seat, number: u64) -> PendingAppend {
    let event = NewEvent {
        event_id: Uuid::from_u64_pair(seat.link.local().0.into(), number + 1),
        stream_id: StreamId::new("orders").expect("a valid id"),
        stream_version: ExpectedVersion::Any,
        event_name: "Placed".to_owned(),
        timestamp: 1,
        payload: Vec::new(),
        metadata: Vec::new(),
    };
    let key = Uuid::from_u128(1);
    let transaction = Transaction::new(key, key, vec![event]).expect("a valid transaction");
    let clock = seat.io.clock();
    node.begin_append(transaction, Arrival { now: clock.now(), wall_ns: clock.wall_ns() })
}

/// Starts a node, and appends from its first moment on; counts what is answered.
async fn append_from_the_start(seat: Seat, appended: &Cell<u64>) {
    let database = DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        min_free_bytes: 0,
        append_timeout: Duration::from_secs(20),
        ..DatabaseOptions::default()
    };
    let nodes = u16::try_from(seat.nodes.len()).expect("there are few");
    let beginning = Beginning::Together { nodes, factor: 3, cluster: 1 << 64 };
    let options = NodeOptions::new("/data".into(), database, beginning);
    let node = Node::start(seat.io.clone(), seat.link.clone(), options).await.expect("it starts");
    let mut pending = Vec::new();
    for number in 0..APPENDS {
        pending.push(append(&node, &seat, number));
        seat.io.sleep(Duration::from_millis(1)).await;
    }
    let mut last = None;
    for answer in pending {
        let answer = answer.await.expect("it is taken");
        let sequence = Some(answer.first_partition_sequence);
        assert!(last < sequence, "{sequence:?} behind {last:?}");
        last = sequence;
        appended.set(appended.get() + 1);
    }
    seat.stop.cancelled().await;
}

#[test]
fn appends_that_wait_for_the_first_leader_are_all_taken_in_order() {
    for seed in 0..5 {
        let spec = ReplicaSpec {
            nodes: 3,
            faults_ms: 1_000,
            quiet_ms: 7_000,
            weather: Weather::default(),
            nemesis: Vec::new(),
            ..ReplicaSpec::draw(seed)
        };
        let appended = Cell::new(0);
        let outcome = run(
            &spec,
            &(),
            |seat| append_from_the_start(seat, &appended),
            |_| {
                require(appended.get() == 3 * APPENDS, "liveness", "no-answer", || {
                    format!("{} appends were answered", appended.get())
                })
            },
        );
        assert_eq!(outcome.result, Ok::<(), Violation>(()), "seed {seed}");
        let early = outcome.marks.iter().find(|(site, _)| site.name() == "append.before_lead");
        assert!(early.is_some_and(|(_, hits)| *hits > 0), "seed {seed}: nobody came too early");
    }
}

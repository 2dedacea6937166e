//! Shared test helpers that build events, database options and cluster simulations.

use std::cell::Cell;

use sierradb::{DatabaseOptions, ExpectedVersion, NewEvent, StreamId};
use sierradb_cluster::{BootstrapMode, NodeOptions};
use sim::lane::replica::{NodeEnv, Outcome, ReplicaSpec, run};
use sim::link::queue::NetConditions;
use uuid::Uuid;

pub(crate) fn new_event(event_id: Uuid, stream: &str, len: usize) -> NewEvent {
    NewEvent {
        event_id,
        stream_id: StreamId::new(stream).expect("a valid id"),
        stream_version: ExpectedVersion::Any,
        event_name: "Placed".to_owned(),
        timestamp: 1,
        payload: vec![7; len],
        metadata: Vec::new(),
    }
}

pub(crate) fn options(env: &NodeEnv, min_free_bytes: u64) -> NodeOptions {
    let database = DatabaseOptions { segment_size_bytes: 256 << 10, min_free_bytes, ..small(1) };
    node_options(env, database)
}

pub(crate) fn node_options(env: &NodeEnv, database: DatabaseOptions) -> NodeOptions {
    let nodes = u16::try_from(env.nodes.len()).expect("there are few");
    let beginning = BootstrapMode::Together { nodes, factor: 3, cluster: 1 << 64 };
    NodeOptions::new("/data".into(), database, beginning)
}

pub(crate) fn spec(seed: u64) -> ReplicaSpec {
    ReplicaSpec {
        nodes: 3,
        faults_ms: 1_000,
        quiet_ms: 20_000,
        network: NetConditions::default(),
        nemesis: Vec::new(),
        ..ReplicaSpec::generate(seed)
    }
}

/// Returns the options of a database with one partition per bucket and no reserved disk space.
pub(crate) fn small(buckets: u16) -> DatabaseOptions {
    DatabaseOptions {
        partition_count: buckets,
        bucket_count: buckets,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    }
}

/// Runs `program` on every node with a shared progress counter, and asserts that the counter ends at `goal`.
pub(crate) fn run_to(
    spec: &ReplicaSpec,
    goal: u64,
    program: impl AsyncFn(NodeEnv, &Cell<u64>),
) -> Outcome {
    let progress = Cell::new(0);
    let outcome = run(spec, &(), |env| program(env, &progress), |_| Ok(()));
    assert_eq!((&outcome.result, progress.get()), (&Ok(()), goal), "seed {}", spec.seed);
    outcome
}

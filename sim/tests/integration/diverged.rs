//! A cluster in which the scrub of one follower finds that its history differs from the leader's.

use std::cell::Cell;
use std::time::Duration;

use sierradb_cluster::Node;
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;
use sim::lane::replica::{NodeEnv, ReplicaSpec};
use sim::nemesis::act::{Act, PartitionKind, ScheduledAct};

use crate::fixtures::{options, run_to, spec};
use crate::full::{PARTITION, append};

const SEGMENT: &str = "/data/buckets/00000/0000000001.seg";
const LEADER: NodeId = NodeId(1);
const SCRUBBER: NodeId = NodeId(2);

/// Changes the last byte of the last frame, and corrects its checksums.
fn forge_last_frame(machine: &SimHost) {
    let mut bytes = machine.current_image(SEGMENT).expect("the segment exists");
    let at = bytes.windows(4).rposition(|it| it == b"SFR1").expect("it has a frame");
    let (header, rest) = bytes.split_at_mut(at).1.split_first_chunk_mut::<64>().expect("a header");
    let body_len = u32::from_le_bytes([header[12], header[13], header[14], header[15]]);
    let body = rest.split_at_mut(body_len as usize).0;
    *body.last_mut().expect("it is a transaction") ^= 1;
    header[8..12].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    let header_crc = crc32c::crc32c(&header[8..]);
    header[4..8].copy_from_slice(&header_crc.to_le_bytes());
    assert!(machine.overwrite(SEGMENT, 0, &bytes));
}

/// Forges the log of one node, and scrubs while the two followers cannot reach each other. Returns how many replicas the
/// scrubbing node has set aside before and after they reach each other again.
fn replicas_set_aside(forged: NodeId) -> [u64; 2] {
    let act = Act::Part { node: 1, peer: 2, how: PartitionKind::Both, for_ms: 30_000 };
    let nemesis = vec![ScheduledAct { at_ms: 8_000, act }];
    let spec = ReplicaSpec { faults_ms: 30_000, nemesis, ..spec(1) };
    let counts = Cell::new([0; 2]);
    run_to(&spec, 1, async |env: NodeEnv, done| {
        let io = &env.io;
        let node = Node::start(io.clone(), env.link.clone(), options(&env, 0)).await;
        let node = node.expect("it starts");
        io.sleep(Duration::from_secs(4)).await;
        if node.id() == LEADER {
            assert!(node.transfer_leadership(0, LEADER).await, "it leads");
            append(&node, io, 0, 100).await.expect("the cluster is healthy");
        }
        if node.id() == SCRUBBER {
            io.sleep(Duration::from_secs(6)).await;
            forge_last_frame(env.machines.get(forged.0 as usize - 1).expect("its machine"));
            node.database().scrub_now();
            env.calm.cancelled().await;
            let before = node.diverged_count();
            assert!(before > 0 || !node.may_serve_locally(PARTITION).await, "it is disputed");
            io.sleep(Duration::from_secs(15)).await;
            counts.set([before, node.diverged_count()]);
            done.set(1);
        }
        env.stop.cancelled().await;
    });
    counts.get()
}

#[test]
fn a_replica_with_the_history_of_the_majority_is_kept_while_a_voter_is_unreachable() {
    assert_eq!(replicas_set_aside(LEADER), [0, 0]);
}

#[test]
fn a_diverged_replica_is_set_aside_once_the_other_voters_have_replied() {
    assert_eq!(replicas_set_aside(SCRUBBER), [0, 1]);
}

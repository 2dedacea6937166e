//! Tests the `replica` simulation harness with a toy protocol: nodes gossip numbers ("notes") until every node has
//! stored every number.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use sierradb_io::sim::{SimHost, search_size};
use sierradb_io::{Class, File, LinkEvent, OpenOptions};
use sim::lane::replica::{NodeEnv, Outcome, ReplicaSpec, run};
use sim::violation::{CheckResult, require};

const PATH: &str = "/notes";
/// How many notes (gossiped numbers) each node creates, across all its restarts.
const OWN_NOTES: u64 = 30;
/// The size on disk of a gossiped number followed by its bitwise complement. A record whose two halves do not match is
/// ignored.
const NOTE_BYTES: usize = 16;

/// A deliberate bug in the toy protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    /// A node acknowledges a new number before syncing it to disk.
    CountsEarly,
    /// A node sends each new number only once, and never retransmits it.
    SendsOnce,
    /// Each received message resets the send timer, so a busy node never sends.
    WaitsAnew,
}

type Notes = BTreeSet<u64>;

struct Notebook {
    file: Arc<dyn File>,
    end: u64,
    notes: Notes,
}

impl Notebook {
    async fn open(env: &NodeEnv) -> Self {
        let disk = env.io.disk();
        let file =
            disk.open(PATH.as_ref(), OpenOptions::OPEN_OR_CREATE).await.expect("the file opens");
        disk.sync_dir("/".as_ref()).await.expect("its name is durable");
        let len = file.len().await.expect("it has a length");
        let (bytes, read) =
            file.read_at(BytesMut::zeroed(usize::try_from(len).unwrap_or(0)), 0).await;
        read.expect("it can be read");
        let end = len.next_multiple_of(NOTE_BYTES as u64);
        Self { file, end, notes: notes_of(&bytes) }
    }

    async fn add(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let new: Vec<u64> = numbers.into_iter().filter(|it| !self.notes.contains(it)).collect();
        if new.is_empty() {
            return;
        }
        let bytes: Vec<u8> =
            new.iter().flat_map(|it| [it.to_le_bytes(), (!it).to_le_bytes()].concat()).collect();
        let end = self.end + bytes.len() as u64;
        self.file.write_all_at(vec![bytes.into()], self.end).await.expect("it takes notes");
        self.file.sync_data().await.expect("it syncs");
        self.end = end;
        self.notes.extend(new);
    }
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("eight bytes"))
}

fn notes_of(bytes: &[u8]) -> Notes {
    let note = |slot: &[u8; NOTE_BYTES]| {
        let (note, check) = slot.split_at(8);
        (number(note) == !number(check)).then(|| number(note))
    };
    bytes.as_chunks::<NOTE_BYTES>().0.iter().filter_map(note).collect()
}

fn as_frame<'a>(notes: impl IntoIterator<Item = &'a u64>) -> Bytes {
    notes.into_iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<u8>>().into()
}

/// Runs one node of the gossip protocol: periodically creates a number and broadcasts all known numbers, and stores
/// numbers received from peers. `counted` collects the acknowledged numbers.
async fn keep_notes(env: NodeEnv, bug: Bug, counted: &RefCell<Notes>) {
    let me = env.link.local();
    let peers: Vec<_> = env.nodes.iter().filter(|it| **it != me).collect();
    let addresses: Vec<_> = peers.iter().map(|it| (**it, String::new())).collect();
    env.link.set_peers(&addresses);
    let mut observed = Notebook::open(&env).await;
    let turn = || Box::pin(env.io.sleep(Duration::from_millis(100)));
    let mut next_turn = turn();
    loop {
        tokio::select! {
            biased; // shutdown takes priority
            () = env.stop.cancelled() => return,
            event = env.link.recv() => {
                if let LinkEvent::Frame { body, .. } = event {
                    observed.add(body.as_chunks::<8>().0.iter().map(|it| number(it))).await;
                }
                if bug == Bug::WaitsAnew {
                    next_turn = turn();
                }
            }
            () = &mut next_turn => {
                next_turn = turn();
                let own = observed.notes.iter().filter(|it| **it >> 32 == u64::from(me.0)).count();
                let new = (u64::from(me.0) << 32) | (env.io.clock().wall().0 & 0xffff_ffff);
                let is_new = (own as u64) < OWN_NOTES;
                if is_new && bug == Bug::CountsEarly {
                    counted.borrow_mut().insert(new);
                }
                if is_new {
                    observed.add([new]).await;
                    counted.borrow_mut().insert(new);
                }
                let frame = match bug {
                    Bug::SendsOnce => as_frame(is_new.then_some(&new)),
                    Bug::None | Bug::CountsEarly | Bug::WaitsAnew => as_frame(&observed.notes),
                };
                for peer in &peers {
                    // Ignore send failures, because the next broadcast resends everything.
                    env.link.try_send(**peer, Class::Rpc, frame.clone()).unwrap_or_default();
                }
            }
        }
    }
}

fn all_have(hosts: &[SimHost], counted: &Notes) -> CheckResult {
    for (host, number) in hosts.iter().zip(1..) {
        let notes = notes_of(&host.durable_image(PATH).unwrap_or_default());
        let missing: Vec<&u64> = counted.difference(&notes).collect();
        require(missing.is_empty(), "notebook", "lost", || {
            format!("node {number} lacks {missing:x?}")
        })?;
    }
    Ok(())
}

fn outcome(seed: u64, bug: Bug) -> Outcome {
    let counted = RefCell::default();
    run(
        &ReplicaSpec::generate(seed),
        &(),
        |env| keep_notes(env, bug, &counted),
        |hosts| all_have(hosts, &counted.borrow()),
    )
}

#[test]
fn toy_gossip_protocol_converges_deterministically_under_simulated_faults() {
    let (mut lost, mut repeated, mut boots) = (0, 0, 0);
    let seeds = search_size(8, 100);
    for seed in 0..seeds {
        let first = outcome(seed, Bug::None);
        assert_eq!(first.result, Ok(()), "seed {seed}");
        assert_eq!(first, outcome(seed, Bug::None), "seed {seed}");
        lost += first.traffic.lost;
        repeated += first.traffic.repeated;
        boots += first.boots;
    }
    assert!(lost > 10 * seeds && repeated > 5 * seeds, "too few faults: {lost}, {repeated}");
    assert!(boots > 5 * seeds, "too few crashes: {boots} boots");
}

#[test]
fn simulator_catches_each_deliberate_bug_in_the_toy_gossip_protocol() {
    for bug in [Bug::CountsEarly, Bug::SendsOnce, Bug::WaitsAnew] {
        let caught = (0..100).find(|seed| outcome(*seed, bug).result.is_err());
        assert!(caught.is_some(), "{bug:?} was never noticed");
    }
}

//! Lane 2 with SierraDB's own nodes: three to five databases that keep one history, whatever becomes of messages and
//! machines. Clients sit in the nodes, so nothing but replication stands between them and the disks.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sierradb::{
    AppendError, AppendResult, Arrival, CurrentVersion, EventDraft, EventName, ExpectedVersion,
    IdOrigin, PendingAppend, StreamId, Transaction,
};
use sierradb_cluster::{Beginning, Node, NodeOptions, StartError};
use sierradb_io::sim::{Fault, SimHost};
use sierradb_io::{NodeId, Prng};
use uuid::Uuid;

use self::checks::{check_end, check_marks};
use self::sizes::Sizes;
use super::replica::{self, Insight, ReplicaSpec, Seat};
use crate::campaign::{Outcome, Tally};
use crate::nemesis::replicas::{alone_then_down, play, rotten_play, unreadable};
use crate::oracle::members::Members;
use crate::oracle::quorum::{Bookmarks, Logs, frames_of};
use crate::reader::segment_name;
use crate::violation::{Checked, Violation, require};
use crate::workload::payload::payload;

pub mod changes;
mod checks;
mod loss;
mod reads;
mod sizes;
mod trail;

/// The data directory of every machine.
const DIR: &str = "/data";

/// How often it is looked who leads.
const LOOK_MS: u64 = 20;

/// How long a stream is young. For half of that time it is only asked for.
const YOUNG_NS: u64 = 8_000_000_000;

/// In so long a quick scrub reads everything: twice while all is healthy.
const SCRUB_INTERVAL: Duration = Duration::from_secs(4);

/// Part of the key of events that are sent right behind others.
const BEHIND: u64 = 1 << 63;

/// What all clients of a run have seen.
#[derive(Default)]
struct Book {
    /// Event by partition and sequence, as first told by anybody.
    history: BTreeMap<(u16, u64), u128>,
    /// Places of acknowledged events.
    acked: BTreeMap<u128, (u16, u64)>,
    /// All that was ever submitted.
    submitted: BTreeSet<u128>,
    /// The last version of each stream that anybody was told.
    versions: BTreeMap<StreamId, u64>,
    /// Who was told which version of which stream.
    owners: BTreeMap<(StreamId, u64), u128>,
    /// Refused for good: must never be stored.
    refused: BTreeSet<u128>,
    counts: BTreeMap<&'static str, u64>,
    violation: Option<Violation>,
    /// Appends answered since all faults ended.
    calm_acks: u64,
    /// Machines that hold a bucket, from 0.
    holders: BTreeMap<u16, Vec<usize>>,
    /// Who led each bucket in each term.
    leaders: BTreeMap<(u16, u64), NodeId>,
    /// Who shall lead the first bucket.
    next_leader: Option<NodeId>,
    /// Where the last answered events are on the disks.
    bookmarks: Bookmarks,
    /// How often the machine whose disk rotted had been mended by then.
    rotten: Option<(usize, u64)>,
    /// A page of a sealed segment was lost. Reads bring it back, some time before the end.
    is_scarred: bool,
    /// Files that lost a page while their node ran, with the machine and the number of that start.
    lost_in_use: Vec<((usize, u64), String)>,
    /// What was on the victim's disk once.
    copy: Option<loss::Copy>,
    /// A machine whose disk was emptied, or holds an older copy: the others refuse it.
    outsider: Option<usize>,
    /// Appends that had no answer when that happened: the disk may have been one of their majority.
    under_way: BTreeSet<u128>,
    /// Where members change: what the disks have shown of them.
    members: Option<Members>,
}

impl Book {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// The disk of a machine lost everything, or all that is newer than some copy.
    fn lose(&mut self, victim: usize) {
        self.outsider = Some(victim);
        let is_open = |id: &&u128| !self.acked.contains_key(*id) && !self.refused.contains(*id);
        self.under_way = self.submitted.iter().filter(is_open).copied().collect();
    }

    fn place(&mut self, (partition, sequence): (u16, u64), id: u128) -> Checked {
        let known = *self.history.entry((partition, sequence)).or_insert(id);
        require(known == id, "raft-safety", "two-histories", || {
            format!("partition {partition} sequence {sequence} changed from {known:x} to {id:x}")
        })?;
        require(!self.refused.contains(&id), "version-lin", "refused-and-stored", || {
            format!("{id:x} was rejected but is stored in partition {partition} at {sequence}")
        })
    }
}

impl Book {
    /// Bits of a machine's disk flip.
    fn rots(&mut self, number: usize, machine: &SimHost) {
        self.rotten = Some((number, machine.mark_hits("replica.refilled")));
        self.count("rotten");
    }

    /// Whether a disk may lack what it held, since it rotted and was not mended yet.
    fn is_mending(&self, machines: &[SimHost]) -> bool {
        self.is_scarred
            || self.rotten.is_some_and(|(number, before)| {
                machines
                    .get(number)
                    .is_some_and(|machine| machine.mark_hits("replica.refilled") == before)
            })
    }

    /// A node says that it leads.
    fn leads(&mut self, bucket: u16, term: u64, node: NodeId) -> Checked {
        let known = *self.leaders.entry((bucket, term)).or_insert(node);
        require(known == node, "raft-safety", "two-leaders", || {
            format!("in term {term} bucket {bucket} is led by node {} and node {}", known.0, node.0)
        })
    }
}

impl Insight for RefCell<Book> {
    fn leader(&self) -> Option<usize> {
        let book = self.borrow();
        let (_, last) = book.leaders.range((0, 0)..(1, 0)).next_back()?;
        usize::try_from(last.0 - 1).ok()
    }

    fn hand_over(&self, to: usize) {
        self.borrow_mut().next_leader = u32::try_from(to + 1).ok().map(NodeId);
    }

    fn rot(&self, (number, machine): (usize, &SimHost), back: u64, (byte, bit): (u64, u8)) {
        let dir = format!("{DIR}/buckets/00000");
        let frames = frames_of(machine, &dir);
        let back = usize::try_from(back).unwrap_or(0);
        let Some(frame) = frames.iter().rev().nth(back) else { return };
        let path = format!("{dir}/{}", segment_name(frame.segment));
        let offset = frame.offset + byte % frame.len;
        if byte.is_multiple_of(3) {
            // It takes others of its page with it.
            machine.inject(Fault::LatentSector { path: path.clone().into(), offset });
            self.borrow_mut().count("lost sectors");
            if machine.is_up() {
                self.borrow_mut().lost_in_use.push(((number, machine.boots()), path.clone()));
            }
        } else {
            machine.flip_bit(&path, offset, bit);
        }
        // Else a start believes what was read once, and does not look again.
        machine.remove_file(path.replace(".seg", ".ckp"));
        self.borrow_mut().rots(number, machine);
    }
}

/// What goes wrong in the run of a seed.
pub fn spec(seed: u64) -> ReplicaSpec {
    let mut spec = ReplicaSpec::draw(seed);
    let mut draw = Prng::new(seed ^ 0x6772_6f75_7000_0002);
    let sizes = Sizes::draw(seed, spec.nodes);
    let acts = match sizes.victim {
        Some((victim, _)) => alone_then_down(&mut draw, victim, spec.nodes, spec.faults_ms),
        None if sizes.is_unreadable => unreadable(&mut draw),
        None if draw.chance(1, 3) => rotten_play(&mut draw, spec.nodes, sizes.factor),
        None => play(&mut draw, spec.nodes),
    };
    if draw.chance(1, 2) {
        spec.nemesis.clear(); // nothing else disturbs it
    }
    spec.nemesis.extend(acts);
    spec.nemesis.sort_by_key(|it| it.at_ms);
    if sizes.victim.is_some() && sizes.payload_bytes.1 * 8 > sizes.segment_size_bytes {
        // With so few events in a segment, who is mended has one to seal for every few that it gets, and some disks take
        // a tenth of a second for that.
        spec.quiet_ms += 6_000;
    }
    spec
}

/// Runs the seed once.
pub fn run(seed: u64, mutants: &BTreeSet<String>) -> Outcome {
    let spec = ReplicaSpec { mutants: mutants.clone(), ..spec(seed) };
    carry_out(&spec, &Sizes::draw(seed, spec.nodes))
}

fn carry_out(spec: &ReplicaSpec, sizes: &Sizes) -> Outcome {
    let seed = spec.seed;
    let book = RefCell::new(Book::default());
    let lives = Cell::new(0);
    let outcome = replica::run(
        spec,
        &book,
        |seat| live(seat, sizes, &book, (seed, lives.replace(lives.get() + 1))),
        |machines| {
            let book = book.borrow();
            book.violation.clone().map_or(Ok(()), Err)?;
            let logs = Logs::new(machines, DIR, book.holders.clone());
            check_end(&logs.without(book.outsider), &book)
        },
    );
    let mut counts = book.into_inner().counts;
    counts.insert("boots", outcome.boots);
    counts.insert("messages", outcome.traffic.received);
    let result = outcome.result.and_then(|()| check_marks(&outcome.marks, &counts));
    let result = result.map(|()| Tally { counts, marks: outcome.marks, ..Tally::default() });
    Outcome { result, trace_hash: outcome.trace_hash, trace: Vec::new() }
}

/// One life of a node and its clients.
async fn live(seat: Seat, sizes: &Sizes, book: &RefCell<Book>, (seed, life): (u64, u64)) {
    let nodes = u16::try_from(seat.nodes.len()).unwrap_or(u16::MAX);
    let beginning =
        Beginning::Together { nodes, factor: sizes.factor, cluster: u128::from(seed) << 64 };
    let options = NodeOptions::new(DIR.into(), sizes.database(), beginning);
    loss::strike(&seat, sizes.victim, book, (seed, life));
    // An emptied disk waits for an operator, and none comes.
    let start = Node::start(seat.io.clone(), seat.link.clone(), options);
    let Some(started) = seat.stop.run_until_cancelled(start).await else { return };
    let node = match started {
        Ok(node) => node,
        // The next start may read what this one could not.
        Err(StartError::Open(_)) if sizes.is_unreadable && !seat.calm.is_cancelled() => {
            return book.borrow_mut().count("unreadable start");
        }
        Err(error) => {
            let violation = Violation::new("recovery", "no-start", error.to_string());
            book.borrow_mut().violation.get_or_insert(violation);
            return;
        }
    };
    if sizes.is_scrubbed {
        node.database().set_scrub_pace(SCRUB_INTERVAL, u64::MAX);
    }
    for bucket in 0..sizes.buckets {
        let holders = node.holders(bucket).into_iter();
        let holders = holders.map(|node| usize::try_from(node.0 - 1).unwrap_or(0)).collect();
        book.borrow_mut().holders.insert(bucket, holders);
    }
    tokio::select! {
        biased; // the end first
        () = seat.stop.cancelled() => node.close().await,
        () = watch(&seat, &node, sizes, book) => {}
        () = clients((&seat, &node), sizes, book, (seed, life)) => seat.stop.cancelled().await,
    }
}

/// The clients of one life of a node.
async fn clients(
    (seat, node): (&Seat, &Node),
    sizes: &Sizes,
    book: &RefCell<Book>,
    (seed, life): (u64, u64),
) {
    let clients = (0..sizes.clients.0).map(|number| {
        let key = (life << 8) | number;
        let draw = Prng::new(seed ^ key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Client { node, seat, sizes, book, draw, key, ops: 0, is_calm: false }.work()
    });
    futures_util::future::join_all(clients).await;
}

/// Notes when the node leads, and does what an operator would. Returns once it leads where that cannot be.
async fn watch(seat: &Seat, node: &Node, sizes: &Sizes, book: &RefCell<Book>) {
    let own_id = seat.link.local();
    loop {
        seat.io.sleep(Duration::from_millis(LOOK_MS)).await;
        let buckets = 0..node.database().bucket_count();
        let led = buckets.filter_map(|bucket| Some((bucket, node.leader(bucket)?)));
        let own = led.filter(|(_, (leader, _))| *leader == own_id);
        for (bucket, (leader, term)) in own {
            let noted = book.borrow_mut().leads(bucket, term, leader);
            if let Err(violation) = noted {
                book.borrow_mut().violation.get_or_insert(violation);
                return;
            }
        }
        if sizes.is_scrubbed && sizes.victim.is_none() && book.borrow().members.is_none() {
            loss::rot_unread(seat, &mut book.borrow_mut());
        }
        if loss::needs_restart(seat, node, &book.borrow()) {
            book.borrow_mut().count("restarted");
            seat.stop.cancel();
        }
        let wanted = book.borrow().next_leader;
        match (wanted, node.leader(0)) {
            (Some(wanted), Some((leader, _))) if leader == own_id && wanted == own_id => {
                book.borrow_mut().next_leader = None;
            }
            (Some(wanted), Some((leader, _))) if leader == own_id => {
                node.transfer(0, wanted).await;
            }
            _ => {}
        }
    }
}

/// A client inside a node.
struct Client<'a> {
    node: &'a Node,
    seat: &'a Seat,
    sizes: &'a Sizes,
    book: &'a RefCell<Book>,
    draw: Prng,
    key: u64,
    ops: u64,
    /// Whether all faults had ended when its last append began.
    is_calm: bool,
}

impl Client<'_> {
    async fn work(mut self) {
        let done = self.work_until_rest().await;
        let is_first = self.key & 0xff == 0;
        let done = match done {
            // Rot in a sealed segment is mended when a read meets it.
            Ok(()) if is_first && !self.sizes.is_scrubbed => match self.read_all().await {
                Ok(()) => self.read_here().await,
                broken => broken,
            },
            done => done,
        };
        if let Err(violation) = done {
            self.book.borrow_mut().violation.get_or_insert(violation);
        }
    }

    async fn work_until_rest(&mut self) -> Checked {
        while !self.seat.rest.is_cancelled() {
            let pause = Duration::from_millis(self.draw.between(1, self.sizes.clients.1));
            self.seat.io.sleep(pause).await;
            if self.seat.rest.is_cancelled() {
                break; // what begins now may be under way at the end, when disks are compared
            }
            self.ops += 1;
            match self.draw.chance(1, 5) {
                true => self.read().await,
                false if self.sizes.is_unreadable => self.append_trail().await,
                false => self.append().await,
            }?;
        }
        Ok(())
    }

    /// A stream, and the partition key that all of its events have.
    fn stream(&self, number: u64) -> (StreamId, Uuid) {
        let stream = StreamId::new(format!("stream-{number}")).expect("a valid id");
        let key = Uuid::from_u64_pair(number, number.wrapping_mul(0x9e37_79b9));
        (stream, key)
    }

    async fn append(&mut self) -> Checked {
        self.is_calm = self.seat.calm.is_cancelled();
        // Now and then a young one: whoever wants it to exist may come too early.
        let now_ns = self.seat.io.clock().wall_ns();
        let is_young = self.draw.chance(1, 3);
        let number = match is_young {
            true => self.sizes.streams + now_ns / YOUNG_NS,
            false => self.draw.below(self.sizes.streams),
        };
        let is_too_early = now_ns % YOUNG_NS < YOUNG_NS / 2 || self.draw.chance(2, 3);
        let event_id = Uuid::from_u64_pair(self.key, self.ops);
        // Only the first pair of a stream can change places, so half of the pairs get a new one.
        let is_first_pair = is_young && is_too_early && self.ops % 4 == 1;
        let (stream_id, key) =
            self.stream(if is_first_pair { (self.key + 1) << 32 | self.ops } else { number });
        let partition = self.node.database().partition_of_key(key);
        let told = self.book.borrow().versions.get(&stream_id).copied();
        let expected = if is_young && is_too_early {
            ExpectedVersion::Exists
        } else if self.draw.chance(1, 2) {
            // Now and then ahead of all that anybody has seen.
            let ahead = self.draw.below(6).saturating_sub(3);
            told.map_or(ExpectedVersion::Empty, |told| ExpectedVersion::Exact(told + ahead))
        } else if self.draw.chance(1, 3) {
            // What this node knows without asking: often right, sometimes not.
            let known = self.node.database().stream_version(partition, &stream_id).await;
            known.ok().flatten().map_or(ExpectedVersion::Empty, ExpectedVersion::Exact)
        } else {
            ExpectedVersion::Any
        };
        let (shortest, longest) = self.sizes.payload_bytes;
        let len = usize::try_from(shortest + self.draw.below(longest - shortest)).unwrap_or(0);
        let is_given = self.draw.chance(1, 3);
        let appended = (stream_id.clone(), key, expected);
        let first = self.begin(event_id, appended, (len, is_given));
        if expected != ExpectedVersion::Exists || self.ops.is_multiple_of(2) {
            return self.judge(event_id.as_u128(), (expected, stream_id, told), first.await);
        }
        // Another one right behind it makes the stream exist, which comes too late for the first.
        let (behind, any) =
            (Uuid::from_u64_pair(self.key | BEHIND, self.ops), ExpectedVersion::Any);
        let second = self.begin(behind, (stream_id.clone(), key, any), (len, is_given));
        let (first, second) = futures_util::future::join(first, second).await;
        let [sequence, next] = [&first, &second]
            .map(|answer| answer.as_ref().ok().map(|appended| appended.first_partition_sequence));
        self.judge(event_id.as_u128(), (expected, stream_id.clone(), told), first)?;
        self.judge(behind.as_u128(), (any, stream_id, told), second)?;
        let is_reversed = sequence.zip(next).is_some_and(|(sequence, next)| sequence > next);
        require(!is_reversed, "version-lin", "order", || {
            format!("{event_id} got sequence {sequence:?}, but a later append got {next:?}")
        })
    }

    /// Begins an append of one event.
    fn begin(
        &self,
        event_id: Uuid,
        (stream_id, key, expected): (StreamId, Uuid, ExpectedVersion),
        (len, is_given): (usize, bool),
    ) -> PendingAppend {
        let draft = EventDraft {
            event_id,
            id_origin: if is_given { IdOrigin::Given } else { IdOrigin::Assigned },
            stream_id,
            expected,
            event_name: EventName::new("Happened").expect("a valid name"),
            timestamp_ns: None,
            payload: payload(self.key, self.ops, len),
            metadata: bytes::Bytes::new(),
            extensions: bytes::Bytes::new(),
        };
        self.book.borrow_mut().submitted.insert(event_id.as_u128());
        let transaction = Transaction::from_drafts(key, key, vec![draft]);
        let clock = self.seat.io.clock();
        let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
        self.node.begin_append(transaction.expect("a valid transaction"), arrival)
    }

    fn judge(
        &mut self,
        id: u128,
        (expected, stream_id, told): (ExpectedVersion, StreamId, Option<u64>),
        answer: Result<AppendResult, AppendError>,
    ) -> Checked {
        let mut book = self.book.borrow_mut();
        match answer {
            Ok(result) => {
                let place = (result.partition_id.get(), result.first_partition_sequence);
                book.count("acks");
                book.calm_acks += u64::from(self.seat.calm.is_cancelled());
                book.acked.insert(id, place);
                let version = result.stream_versions().next().unwrap_or(0);
                let before = version.checked_sub(1);
                let before = before.map_or(CurrentVersion::Empty, CurrentVersion::Current);
                require(expected.is_met_by(before), "acked", "expectation", || {
                    format!("{id:x} expected {expected:?} but got version {version}")
                })?;
                let owner = *book.owners.entry((stream_id.clone(), version)).or_insert(id);
                require(owner == id, "version-lin", "used-twice", || {
                    format!("version {version} of {stream_id} went to both {owner:x} and {id:x}")
                })?;
                let known = book.versions.entry(stream_id).or_default();
                *known = version.max(*known);
                book.place(place, id)?;
                let lost = book.outsider.filter(|_| book.under_way.contains(&id));
                let logs = Logs::new(&self.seat.machines, DIR, book.holders.clone()).trusting(lost);
                let Book { members, bookmarks, .. } = &mut *book;
                let checked = match members {
                    Some(members) => members.require_quorum(&self.seat.machines, (place, id), lost),
                    None => logs.require_quorum(bookmarks, place, id),
                };
                if checked.is_err() && book.is_mending(&self.seat.machines) {
                    book.count("met a repair");
                    return Ok(());
                }
                checked
            }
            Err(AppendError::WrongVersion { current, .. }) => {
                book.count("conflicts");
                book.refused.insert(id);
                require(!expected.is_met_by(current), "version-lin", "refused-what-fits", || {
                    format!("{id:x} was rejected although the stream matched {expected:?}")
                })?;
                let current = match current {
                    CurrentVersion::Empty => None,
                    CurrentVersion::Current(version) => Some(version),
                };
                require(current >= told, "version-lin", "refused-by-the-past", || {
                    format!(
                        "{stream_id} was at {told:?} before {id:x} was sent, but rejected it at {current:?}"
                    )
                })
            }
            Err(AppendError::OutcomeUnknown { .. }) => {
                book.count("unknown");
                Ok(())
            }
            Err(
                AppendError::NoLeader { .. }
                | AppendError::Outrun { .. }
                | AppendError::Busy { .. },
            ) => {
                book.count("no-leader");
                book.refused.insert(id);
                Ok(())
            }
            // Others have what a rotten disk lost, and can write where it cannot. They may be out of reach for as long as an
            // append waits.
            Err(AppendError::Read(_) | AppendError::ReadOnly { .. })
                if (book.rotten.is_some() || self.sizes.is_unreadable) && !self.is_calm =>
            {
                book.count("unreadable");
                book.refused.insert(id);
                Ok(())
            }
            Err(error) => {
                Err(Violation::new("wire", "unexpected-error", format!("{id:x}: {error}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::queue::Weather;
    use crate::nemesis::act::{Act, PARTS, Scheduled};

    #[test]
    fn a_node_that_cannot_write_into_a_lost_page_is_restarted_and_catches_up() {
        // The leader, then a follower.
        for node in [PARTS, PARTS + 1] {
            for seed in 0..2 {
                let acts = [Act::Cast, Act::Rot { node, back: 0, byte: 0, bit: 0 }];
                let spec = ReplicaSpec {
                    nodes: 3,
                    faults_ms: 6_000,
                    weather: Weather::default(),
                    nemesis: acts.map(|act| Scheduled { at_ms: 4_000, act }).into(),
                    ..ReplicaSpec::draw(seed)
                };
                let sizes = Sizes {
                    buckets: 1,
                    partitions: 1,
                    segment_size_bytes: 1 << 20,
                    factor: 3,
                    payload_bytes: (0, 10),
                    streams: 4,
                    clients: (1, 2_000), // so slow that the log is still in its first page
                    victim: None,
                    is_unreadable: false,
                    is_scrubbed: false,
                    reads_streams: false,
                };
                let result = carry_out(&spec, &sizes).result;
                let tally = result.unwrap_or_else(|it| panic!("part {node}, seed {seed}: {it}"));
                assert_eq!(tally.counts.get("restarted"), Some(&1), "part {node}, seed {seed}");
            }
        }
    }
}

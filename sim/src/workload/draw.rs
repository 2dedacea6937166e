//! Generates the clients' plans from a seed.

use sierradb_io::Prng;

use super::plan::{ClientPlan, EventPlan, Expect, Follow, Followed, Request, Step};
use crate::spec::Settings;

/// Choices for the maximum event count and payload size of ordinary transactions. Some runs fill segments with many
/// small events, others with a few large ones.
const LOADS: [(u64, u64); 6] = [(3, 16), (20, 40), (1, 200), (10, 200), (3, 1_500), (2, 4_200)];

/// Upper bound on the size of a transaction excluding its payload.
const OVERHEAD_BYTES: u64 = 400;

/// Upper bound on the encoded size of an event with a tiny payload.
const SMALL_EVENT_BYTES: u64 = 150;

/// Maximum number of small padding events added to an append. The index of every event in the append, including
/// padding, must fit in 12 bits of its event id.
const MOST_MORE: u64 = 4_000;

/// Workload parameters shared by all clients of a run.
#[derive(Debug, Clone, Copy)]
struct Habits {
    events: u64,
    payload_bytes: u64,
    largest_bytes: u64,
    /// A bit mask of the request kinds that this run omits.
    left_out: u64,
}

/// Generates plans for `count` clients, each lasting about as long as the fault phase.
pub fn clients(seed: u64, count: u64, settings: &Settings) -> Vec<ClientPlan> {
    let mut draw = Prng::new(seed ^ 0x0063_6c69_656e_7473);
    let (events, payload_bytes) = draw.pick(&LOADS).copied().unwrap_or((1, 16));
    let habits = Habits {
        events,
        payload_bytes,
        largest_bytes: settings.segment_size_bytes / 4 - OVERHEAD_BYTES,
        left_out: draw.next_u64() & draw.next_u64(),
    };
    let mut clients: Vec<_> =
        (0..count).map(|number| client(seed, number, &habits, settings.faults_ms)).collect();
    if is_crowded(seed) {
        crowd(seed, &mut clients, habits.largest_bytes);
    }
    clients
}

/// Returns whether the simulation for `seed` includes transactions with thousands of events.
pub fn is_crowded(seed: u64) -> bool {
    Prng::new(seed ^ 0x0063_726f_7764_6564).chance(1, 12)
}

/// Pads some appends with small events, up to the transaction size limit.
fn crowd(seed: u64, clients: &mut [ClientPlan], largest_bytes: u64) {
    let mut draw = Prng::new(seed ^ 0x6372_6f77);
    let fitting = (largest_bytes / SMALL_EVENT_BYTES).min(MOST_MORE);
    // Remove the subscription windows, because a small window would take too long to deliver thousands of events.
    let follows = clients.iter_mut().flat_map(|client| &mut client.follows);
    follows.for_each(|follow| follow.window = None);
    for client in clients.iter_mut().take(2) {
        let requests = client.steps.iter_mut().flat_map(|step| &mut step.requests);
        let appends = requests.filter_map(|request| match request {
            Request::Append { more, is_queued: false, .. } => Some(more),
            _ => None,
        });
        for more in appends.step_by(4).take(4) {
            *more = u32::try_from(draw.between(fitting / 2, fitting)).unwrap_or(0);
        }
    }
}

fn client(seed: u64, number: u64, habits: &Habits, busy_ms: u64) -> ClientPlan {
    let mut draw = Prng::new(seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut follows: Vec<Follow> = match draw.below(4) {
        0 => Vec::new(),
        1 => vec![follow(&mut draw), follow(&mut draw)],
        _ => vec![follow(&mut draw)],
    };
    let is_channel = |follow: &Follow| matches!(follow.what, Followed::Channel(_));
    if follows.iter().all(is_channel) {
        follows.truncate(1); // the server would merge two subscriptions to the same channel
    }
    if let [first, _] = follows.as_mut_slice()
        && !is_channel(first)
    {
        first.ends_in_quiet = first.ack_every % 2 == 1;
    }
    let steps = draw.pick(&[0, 20, 40, 80]).copied().unwrap_or(20);
    let steps = if number == 0 { steps.max(20) } else { steps };
    let pause_ms = busy_ms / steps.max(1);
    let step = |at: u32, draw: &mut Prng| {
        let pipeline = if draw.chance(1, 5) { draw.between(2, 20) } else { 1 };
        Step {
            number: at,
            wait_ms: draw.below(2 * pause_ms + 1),
            requests: (0..pipeline).map(|_| request(draw, habits)).collect(),
            hangs_up: draw.chance(1, 30),
        }
    };
    let steps = (0..u32::try_from(steps).unwrap_or(0)).map(|at| step(at, &mut draw)).collect();
    let is_resp2 = follows.is_empty() && draw.chance(1, 2);
    ClientPlan { follows, is_resp2, steps }
}

fn place(draw: &mut Prng) -> u32 {
    u32::try_from(draw.below(1 << 16)).unwrap_or(0)
}

fn follow(draw: &mut Prng) -> Follow {
    let what = match draw.below(8) {
        0 | 1 => Followed::All,
        2 => Followed::Partitions((0..draw.between(1, 3)).map(|_| place(draw)).collect()),
        3 => Followed::Streams((0..4).map(|_| (place(draw), place(draw))).collect()),
        4 => Followed::Channel(place(draw)),
        _ => Followed::Stream(place(draw), place(draw)),
    };
    let window = draw.pick(&[None, Some(1), Some(7), Some(100)]).copied().flatten();
    let ack_every = u32::try_from(draw.between(1, 7)).unwrap_or(1).min(window.unwrap_or(7));
    let from_start = draw.chance(2, 3);
    let ends_after = draw.chance(1, 4).then(|| u32::try_from(draw.below(40)).unwrap_or(0));
    // Pub/sub subscriptions have no window and are not ended early.
    let is_channel = matches!(what, Followed::Channel(_));
    let (window, ends_after) = if is_channel { (None, None) } else { (window, ends_after) };
    Follow { what, from_start, window, ack_every, ends_after, ends_in_quiet: false }
}

fn request(draw: &mut Prng, habits: &Habits) -> Request {
    let kind = draw.below(20);
    if habits.left_out & (1 << kind) != 0 {
        return append(draw, habits);
    }
    let (key, stream) = (place(draw), place(draw));
    let (back, count) = (draw.below(60), draw.between(1, 60));
    let recent = usize::try_from(draw.below(6)).unwrap_or(0);
    match kind {
        0 => Request::Repeat { back: recent },
        1 => Request::Conflict { back: recent },
        2 | 3 => Request::Get { back: usize::try_from(draw.below(40)).unwrap_or(0) },
        4 | 5 => Request::ScanStream { key, stream, back, count },
        6 | 7 => Request::ScanPartition { key, back, count },
        8 => Request::StreamVersion { key, stream },
        9 => Request::PartitionSequence { key },
        10 => Request::Ping,
        11 => Request::EventPage { count },
        12 => Request::StreamPage { count: count % 8 + 1 },
        13 => Request::Seek { key, stream: (back % 2 == 0).then_some(stream), back: recent * 7 },
        14 => Request::Describe { key, stream },
        _ => append(draw, habits),
    }
}

fn append(draw: &mut Prng, habits: &Habits) -> Request {
    let key = place(draw) % 16;
    let is_large = draw.chance(1, 60);
    let count = if is_large { 1 } else { draw.between(1, habits.events) };
    let event = |draw: &mut Prng| EventPlan {
        stream: place(draw) % 8,
        expect: match draw.below(10) {
            0..6 => Expect::Any,
            6..8 => Expect::Last(0),
            8 => Expect::Last(i64::try_from(draw.below(3)).unwrap_or(0) - 1),
            _ => Expect::Exists,
        },
        len: usize::try_from(if is_large { habits.largest_bytes } else { payload(draw, habits) })
            .unwrap_or(0),
    };
    let events: Vec<_> = (0..count).map(|_| event(draw)).collect();
    // Send a third of multi-event appends with `MULTI`. Derive the choice from the payload lengths, so that no extra
    // random number is needed.
    let is_queued = count > 1 && events.iter().map(|event| event.len).sum::<usize>() % 3 == 1;
    Request::Append { key, events, is_queued, more: 0 }
}

fn payload(draw: &mut Prng, habits: &Habits) -> u64 {
    match draw.below(8) {
        0 => 0,
        1 => 1,
        2 => draw.between(370, 380),
        3 if habits.payload_bytes > 512 => draw.between(511, 513),
        _ => draw.below(habits.payload_bytes + 1),
    }
}

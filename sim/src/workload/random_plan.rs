//! Generates the clients' plans from a seed.

use sierradb_io::Prng;

use super::plan::{
    ClientPlan, EventPlan, RelativeVersion, Request, Step, SubscriptionPlan, SubscriptionTarget,
};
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
const MAX_PADDING_EVENTS: u64 = 4_000;

/// The number of steps of all steady clients together.
const STEADY_STEPS: u32 = 150;

/// Workload parameters shared by all clients of a run.
#[derive(Debug, Clone, Copy)]
struct WorkloadParams {
    events: u64,
    payload_bytes: u64,
    largest_bytes: u64,
    /// A bit mask of the request kinds that this run omits.
    left_out: u64,
}

/// Generates plans for `count` clients, each lasting about as long as the fault phase.
pub fn client_plans(seed: u64, count: u64, settings: &Settings) -> Vec<ClientPlan> {
    let mut rng = Prng::new(seed ^ 0x0063_6c69_656e_7473);
    let (events, payload_bytes) = rng.pick(&LOADS).copied().unwrap_or((1, 16));
    let habits = WorkloadParams {
        events,
        payload_bytes,
        largest_bytes: settings.segment_size_bytes / 4 - OVERHEAD_BYTES,
        left_out: rng.next_u64() & rng.next_u64(),
    };
    let mut clients: Vec<_> =
        (0..count).map(|number| client_plan(seed, number, &habits, settings.faults_ms)).collect();
    if has_huge_transactions(seed) {
        pad_appends(seed, &mut clients, habits.largest_bytes);
    }
    clients
}

/// Returns whether the simulation for `seed` includes transactions with thousands of events.
pub fn has_huge_transactions(seed: u64) -> bool {
    Prng::new(seed ^ 0x0063_726f_7764_6564).chance(1, 12)
}

/// Pads some appends with small events, up to the transaction size limit.
fn pad_appends(seed: u64, clients: &mut [ClientPlan], largest_bytes: u64) {
    let mut rng = Prng::new(seed ^ 0x6372_6f77);
    let fitting = (largest_bytes / SMALL_EVENT_BYTES).min(MAX_PADDING_EVENTS);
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
            *more = u32::try_from(rng.between(fitting / 2, fitting)).unwrap_or(0);
        }
    }
}

fn client_plan(seed: u64, number: u64, habits: &WorkloadParams, busy_ms: u64) -> ClientPlan {
    let mut rng = Prng::new(seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut follows: Vec<SubscriptionPlan> = match rng.below(4) {
        0 => Vec::new(),
        1 => vec![random_subscription(&mut rng), random_subscription(&mut rng)],
        _ => vec![random_subscription(&mut rng)],
    };
    let is_channel =
        |follow: &SubscriptionPlan| matches!(follow.what, SubscriptionTarget::Channel(_));
    if follows.iter().all(is_channel) {
        follows.truncate(1); // the server would merge two subscriptions to the same channel
    }
    if let [first, _] = follows.as_mut_slice()
        && !is_channel(first)
    {
        first.ends_in_quiet = first.ack_every % 2 == 1;
    }
    let steps = rng.pick(&[0, 20, 40, 80]).copied().unwrap_or(20);
    let steps = if number == 0 { steps.max(20) } else { steps };
    let pause_ms = busy_ms / steps.max(1);
    let step = |at: u32, rng: &mut Prng| {
        let pipeline = if rng.chance(1, 5) { rng.between(2, 20) } else { 1 };
        Step {
            number: at,
            wait_ms: rng.below(2 * pause_ms + 1),
            requests: (0..pipeline).map(|_| random_request(rng, habits)).collect(),
            hangs_up: rng.chance(1, 30),
        }
    };
    let steps = (0..u32::try_from(steps).unwrap_or(0)).map(|at| step(at, &mut rng)).collect();
    let is_resp2 = follows.is_empty() && rng.chance(1, 2);
    ClientPlan { follows, is_resp2, is_steady: false, steps }
}

/// Generates a client that keeps small appends in flight, and one subscription open, throughout the faults.
pub fn steady_plan(rng: &mut Prng, settings: &Settings) -> ClientPlan {
    let follow = SubscriptionPlan {
        from_start: true,
        window: None,
        ends_after: None,
        ..random_subscription(rng)
    };
    let habits = WorkloadParams { events: 1, payload_bytes: 40, largest_bytes: 40, left_out: 0 };
    let count = STEADY_STEPS / u32::from(settings.nodes);
    let step = |number| Step {
        number,
        wait_ms: rng.below(2 * settings.faults_ms / u64::from(count)),
        requests: (0..rng.between(1, 2)).map(|_| random_append(rng, &habits)).collect(),
        hangs_up: false,
    };
    ClientPlan {
        follows: vec![follow],
        is_resp2: false,
        is_steady: true,
        steps: (0..count).map(step).collect(),
    }
}

fn random_index(rng: &mut Prng) -> u32 {
    u32::try_from(rng.below(1 << 16)).unwrap_or(0)
}

fn random_subscription(rng: &mut Prng) -> SubscriptionPlan {
    let what = match rng.below(8) {
        0 | 1 => SubscriptionTarget::All,
        2 => SubscriptionTarget::Partitions(
            (0..rng.between(1, 3)).map(|_| random_index(rng)).collect(),
        ),
        3 => SubscriptionTarget::Streams(
            (0..4).map(|_| (random_index(rng), random_index(rng))).collect(),
        ),
        4 => SubscriptionTarget::Channel(random_index(rng)),
        _ => SubscriptionTarget::Stream(random_index(rng), random_index(rng)),
    };
    let window = rng.pick(&[None, Some(1), Some(7), Some(100)]).copied().flatten();
    let ack_every = u32::try_from(rng.between(1, 7)).unwrap_or(1).min(window.unwrap_or(7));
    let from_start = rng.chance(2, 3);
    let ends_after = rng.chance(1, 4).then(|| u32::try_from(rng.below(40)).unwrap_or(0));
    // Pub/sub subscriptions have no window and are not ended early.
    let is_channel = matches!(what, SubscriptionTarget::Channel(_));
    let (window, ends_after) = if is_channel { (None, None) } else { (window, ends_after) };
    SubscriptionPlan { what, from_start, window, ack_every, ends_after, ends_in_quiet: false }
}

fn random_request(rng: &mut Prng, habits: &WorkloadParams) -> Request {
    let kind = rng.below(20);
    if habits.left_out & (1 << kind) != 0 {
        return random_append(rng, habits);
    }
    let (key, stream) = (random_index(rng), random_index(rng));
    let (back, count) = (rng.below(60), rng.between(1, 60));
    let recent = usize::try_from(rng.below(6)).unwrap_or(0);
    match kind {
        0 => Request::Repeat { back: recent },
        1 => Request::Conflict { back: recent },
        2 | 3 => Request::Get { back: usize::try_from(rng.below(40)).unwrap_or(0) },
        4 | 5 => Request::ScanStream { key, stream, back, count },
        6 | 7 => Request::ScanPartition { key, back, count },
        8 => Request::StreamVersion { key, stream },
        9 => Request::PartitionSequence { key },
        10 => Request::Ping,
        11 => Request::EventPage { count },
        12 => Request::StreamPage { count: count % 8 + 1 },
        13 => Request::Seek { key, stream: (back % 2 == 0).then_some(stream), back: recent * 7 },
        14 => Request::Describe { key, stream },
        _ => random_append(rng, habits),
    }
}

fn random_append(rng: &mut Prng, habits: &WorkloadParams) -> Request {
    let key = random_index(rng) % 16;
    let is_large = rng.chance(1, 60);
    let count = if is_large { 1 } else { rng.between(1, habits.events) };
    let event = |rng: &mut Prng| {
        let stream = random_index(rng) % 8;
        let expect = match rng.below(10) {
            0..6 => RelativeVersion::Any,
            6..8 => RelativeVersion::Last(0),
            8 => RelativeVersion::Last(i64::try_from(rng.below(3)).unwrap_or(0) - 1),
            _ => RelativeVersion::Exists,
        };
        let len = if is_large { habits.largest_bytes } else { random_payload_len(rng, habits) };
        EventPlan { stream, expect, len: usize::try_from(len).unwrap_or(0) }
    };
    let events: Vec<_> = (0..count).map(|_| event(rng)).collect();
    // Send a third of multi-event appends with `MULTI`. Derive the choice from the payload lengths, so that no extra
    // random number is needed.
    let is_queued = count > 1 && events.iter().map(|event| event.len).sum::<usize>() % 3 == 1;
    Request::Append { key, events, is_queued, more: 0 }
}

fn random_payload_len(rng: &mut Prng, habits: &WorkloadParams) -> u64 {
    match rng.below(8) {
        0 => 0,
        1 => 1,
        2 => rng.between(370, 380),
        3 if habits.payload_bytes > 512 => rng.between(511, 513),
        _ => rng.below(habits.payload_bytes + 1),
    }
}

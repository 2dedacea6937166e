//! Drives a group with random failures, parks, retries, revisits, skips and seeks, at the smallest limits.
//!
//! Whenever the handler recovers, the group must handle every event that is not poisoned or behind a poisoned event of
//! its stream. The only excuse is a poisoned event that holds up its lane, which `EGROUP INFO` must then report.

use std::time::Duration;

use proptest::prelude::*;
use sierradb_io::sim::{Knobs, search_size};
use sierradb_protocol::reply::{GroupBatch, ParkedStream, SeekPreview};
use sierradb_protocol::{ErrorCode, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::info;
use crate::simulated::{SimClient, SimServer, simulate};

/// The least limit of parked streams in a lane.
const PARKED_MAX: usize = 2;
const LEASE: Duration = Duration::from_millis(500);
/// The reads after which a group that has not recovered counts as stuck.
const RECOVERY_READS: usize = 400;

#[derive(Debug, Clone, Copy)]
struct Settings {
    tries: Option<u32>,
    has_revisit: bool,
    lanes: u64,
    count: u8,
}

/// What the worker does with an event that it cannot handle.
#[derive(Debug, Clone, Copy)]
enum Failure {
    Fail { delay_ms: u64 },
    FailBatch,
    Park,
    Hang,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Append {
        stream: u8,
        poison: Option<Failure>,
    },
    AppendFiltered {
        stream: u8,
    },
    /// Handles one batch. During an outage, its first event fails.
    Work {
        outage: Option<Failure>,
    },
    Retry,
    AwaitRevisit,
    /// Skips one of the first waiting events.
    Skip(usize),
    Seek(usize),
    Recover,
}

#[derive(Debug)]
struct Event {
    stream: String,
    poison: Option<Failure>,
    is_wanted: bool,
    is_waiting: bool,
}

struct Run<'a> {
    server: &'a SimServer,
    client: SimClient,
    settings: Settings,
    /// The events by sequence, which is also their timestamp.
    events: Vec<Event>,
}

impl Run<'_> {
    async fn step(&mut self, step: Step) {
        match step {
            Step::Append { stream, poison } => self.append(stream, "Wanted", poison).await,
            Step::AppendFiltered { stream } => self.append(stream, "Other", None).await,
            Step::Work { outage } => self.work(outage).await,
            Step::Retry => drop(self.client.succeed("EGROUP RETRY g").await),
            Step::AwaitRevisit => self.server.io.sleep(Duration::from_secs(3)).await,
            Step::Skip(nth) => self.skip(nth).await,
            Step::Seek(start) => self.seek(start % (self.events.len() + 1)).await,
            Step::Recover => self.recover().await,
        }
    }

    async fn append(&mut self, stream: u8, name: &str, poison: Option<Failure>) {
        let (stream, is_wanted) = (format!("s{stream}"), name == "Wanted");
        self.client
            .succeed(&format!("EAPPEND {stream} {name} TIMESTAMP {}", self.events.len()))
            .await;
        self.events.push(Event { stream, poison, is_wanted, is_waiting: is_wanted });
    }

    async fn work(&mut self, outage: Option<Failure>) {
        let read = format!("EGROUP READ g w COUNT {} BLOCK 500", self.settings.count);
        let Some(batch) = GroupBatch::read(&self.client.call(&read).await).unwrap() else { return };
        let delivery = format!("g 0 {}", batch.delivery.number);
        for event in &batch.events {
            let sequence = usize::try_from(event.partition_sequence).unwrap();
            let next = self.waiting().find(|(_, it)| event.stream_id == it.stream);
            assert_eq!(next.map(|it| it.0), Some(sequence), "out of order");
            if let Some(failure) = outage.or(self.events[sequence].poison) {
                return self.fail(&delivery, sequence, failure).await;
            }
            self.events[sequence].is_waiting = false;
            self.client.succeed(&format!("EGROUP ACK {delivery} {}", sequence + 1)).await;
        }
        self.client.succeed(&format!("EGROUP ACK {delivery} {}", batch.next)).await;
    }

    async fn fail(&mut self, delivery: &str, sequence: usize, failure: Failure) {
        let request = match failure {
            Failure::Fail { delay_ms } => format!("EGROUP FAIL {delivery} {sequence} {delay_ms}"),
            Failure::FailBatch => format!("EGROUP FAIL {delivery} * 100"),
            Failure::Park => format!("EGROUP PARK {delivery} {sequence} why"),
            Failure::Hang => return self.server.io.sleep(LEASE).await,
        };
        if let Value::Error { code, text } = self.client.call(&request).await {
            assert_eq!(code, ErrorCode::TryAgain, "{request}: {text}");
            self.client.succeed(&format!("EGROUP RELEASE {delivery} {sequence}")).await;
        }
    }

    async fn skip(&mut self, nth: usize) {
        let (parked, reached) =
            (self.parked().await, info(&mut self.client).await.partitions[0].next);
        let Some((sequence, event)) = self.waiting().nth(nth) else { return };
        let is_next = self.head_of_track(event, &parked) == sequence;
        let may_be_ahead = parked.contains(&event.stream) && sequence as u64 >= reached;
        let reply = self.client.call(&format!("EGROUP SKIP g 0 {sequence}")).await;
        let is_skipped = reply == Value::Integer(1);
        assert!(
            if is_skipped { is_next } else { !is_next || may_be_ahead },
            "{sequence}: {reply:?}"
        );
        self.events[sequence].is_waiting = !is_skipped;
    }

    async fn seek(&mut self, start: usize) {
        let seek = format!("EGROUP SEEK g FROM TIME {start}");
        let preview =
            SeekPreview::read(&self.client.call(&format!("{seek} DRYRUN")).await).unwrap();
        self.client.succeed(&seek).await;
        let (mut dropped, mut repeated) = (0, 0);
        for (sequence, event) in self.events.iter_mut().enumerate().filter(|it| it.1.is_wanted) {
            dropped += u64::from(event.is_waiting && sequence < start);
            repeated += u64::from(!event.is_waiting && sequence >= start);
            event.is_waiting = sequence >= start;
        }
        assert_eq!(
            (preview.dropped, preview.repeated, preview.is_exact),
            (dropped, repeated, true)
        );
    }

    async fn recover(&mut self) {
        for nth in 0..RECOVERY_READS {
            if nth % 20 == 0 && !self.settings.has_revisit {
                self.client.succeed("EGROUP RETRY g").await;
            }
            self.work(None).await;
            self.server.io.sleep(Duration::from_millis(100)).await;
            if self.has_recovered().await {
                return;
            }
        }
        let (info, parked) = (info(&mut self.client).await, self.parked().await);
        panic!("stuck at {:?}: {info:?} {parked:?}", Vec::from_iter(self.waiting()));
    }

    async fn has_recovered(&mut self) -> bool {
        let (row, parked) =
            (info(&mut self.client).await.partitions.remove(0), self.parked().await);
        let is_poisoned = |stream: &str| {
            self.waiting()
                .find(|(_, it)| it.stream == stream)
                .is_some_and(|it| it.1.poison.is_some())
        };
        let names_poison = row.failing.is_some_and(|it| {
            self.events[usize::try_from(it.partition_sequence).unwrap()].poison.is_some()
        });
        let reports_no_room = row.last_error.is_some_and(|it| it.contains("no room"));
        self.waiting().filter(|(_, it)| !is_poisoned(&it.stream)).all(|(_, event)| {
            let in_lane = parked.iter().filter(|it| self.lane(it) == self.lane(&event.stream));
            let is_full = in_lane.filter(|it| is_poisoned(it)).count() == PARKED_MAX;
            match self.events[self.head_of_track(event, &parked)].poison {
                None => false,
                Some(Failure::Park) => is_full && reports_no_room,
                Some(_) if self.settings.tries.is_some() => is_full && reports_no_room,
                Some(_) => names_poison,
            }
        })
    }

    /// Returns the sequence of the first waiting event in the parked stream of `event`, or otherwise in its lane.
    fn head_of_track(&self, event: &Event, parked: &[String]) -> usize {
        let track =
            |it: &Event| (self.lane(&it.stream), parked.iter().position(|own| *own == it.stream));
        self.waiting().find(|(_, it)| track(it) == track(event)).unwrap().0
    }

    fn lane(&self, stream: &str) -> u64 {
        xxh3_64(stream.as_bytes()) % self.settings.lanes
    }

    fn waiting(&self) -> impl Iterator<Item = (usize, &Event)> {
        self.events.iter().enumerate().filter(|(_, it)| it.is_waiting)
    }

    async fn parked(&mut self) -> Vec<String> {
        let rows = ParkedStream::read_all(&self.client.call("EGROUP PARKED g").await).unwrap();
        rows.iter().map(|it| String::from_utf8_lossy(&it.stream_id).into_owned()).collect()
    }
}

fn check(settings: Settings, steps: &[Step]) {
    let mut create = format!(
        "EGROUP CREATE g FROM 0 NAME Wanted LEASE {} LANES {}",
        LEASE.as_millis(),
        settings.lanes
    );
    create.extend(settings.tries.map(|it| format!(" TRIES {it}")));
    create.extend(settings.has_revisit.then_some(" REVISIT 1000"));
    Knobs::Least.apply_during(|| {
        simulate("bucket.count = 1\npartition.count = 1", async |server, mut client| {
            client.succeed(&create).await;
            let mut run = Run { server, client, settings, events: Vec::new() };
            for step in steps {
                run.step(*step).await;
            }
            run.recover().await;
        });
    });
}

fn failure() -> impl Strategy<Value = Failure> {
    let fail = |delay_ms| Failure::Fail { delay_ms };
    prop::sample::select(vec![
        fail(0),
        fail(2_000),
        Failure::FailBatch,
        Failure::Park,
        Failure::Hang,
    ])
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        14 => (0..7_u8, prop::option::weighted(0.2, failure()))
            .prop_map(|(stream, poison)| Step::Append { stream, poison }),
        2 => (0..7_u8).prop_map(|stream| Step::AppendFiltered { stream }),
        16 => prop::option::weighted(0.7, failure()).prop_map(|outage| Step::Work { outage }),
        2 => Just(Step::Retry),
        2 => Just(Step::AwaitRevisit),
        2 => (0..4_usize).prop_map(Step::Skip),
        1 => (0..40_usize).prop_map(Step::Seek),
        1 => Just(Step::Recover),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(32, 1_000)))]

    #[test]
    fn a_group_handles_every_healthy_event_after_an_outage_or_reports_why_it_cannot(
        tries in prop::option::weighted(0.7, 1..3_u32),
        has_revisit in any::<bool>(),
        lanes in 1..3_u64,
        count in 1..4_u8,
        steps in prop::collection::vec(step(), 1..80),
    ) {
        check(Settings { tries, has_revisit, lanes, count }, &steps);
    }
}

#[test]
fn revisits_make_room_for_a_poison_event_in_a_full_lane() {
    let fail = Some(Failure::Fail { delay_ms: 0 });
    let append = |stream| Step::Append { stream, poison: fail.filter(|_| stream == 2) };
    let (mut steps, outage) = (Vec::from_iter((0..4).map(append)), Step::Work { outage: fail });
    steps.extend([outage, outage, outage, Step::AwaitRevisit, outage]);
    check(Settings { tries: Some(1), has_revisit: true, lanes: 1, count: 1 }, &steps);
}

//! Sends `EALL … ORDERED`, and checks each page and each error. [`crate::oracle::order`] checks the order across pages.

use sierradb_io::Prng;
use sierradb_protocol::reply::EventPage;
use sierradb_protocol::{Cursor, ErrorCode, Value};

use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::oracle::{notes, order};
use crate::roles::{ActorEnv, Link, pick};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::replies;

/// The timeout for `EALL … ORDERED`. It is long because the read needs several round trips and may wait for leader
/// elections.
const TIMEOUT_MS: u64 = 6_000;

/// The maximum number of pages read in one step.
const MAX_PAGES: u64 = 10;

pub(super) struct Reader<'a> {
    pub(super) env: &'a ActorEnv,
    link: Option<Link>,
    /// Whether `link` is known to be connected to a cluster node instead of a single server.
    is_cluster: bool,
    /// The era (number of restores and recoveries) in which the current full replay began, and the cursor at which it
    /// continues.
    replayed: (usize, Cursor),
}

/// The state of the model when a request was sent.
struct SentRequest {
    /// The number of events that clients had seen in each partition.
    floors: Vec<u64>,
    /// The start of the fault-free period, or `None` if a fault could excuse an error.
    healthy_since_ms: Option<u64>,
    /// Whether the node should already know that all nodes have enabled ordered reads.
    is_enabled: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self { env, link: None, is_cluster: false, replayed: (0, Cursor::default()) }
    }

    /// Whether an ordered read has succeeded in the present cluster.
    pub(super) fn is_enabled(&self) -> bool {
        self.env.ctx.world.order.borrow().is_enabled
    }

    pub(super) fn disconnect(&mut self) {
        self.link = None;
    }

    /// Connects to a machine unless already connected to it. Returns whether the reader is connected.
    pub(super) async fn connect(&mut self, machine: usize) -> bool {
        if !self.link.as_ref().is_some_and(|it| it.is_open() && it.machine == machine) {
            let host = &self.env.fleet().machine(machine).host;
            self.is_cluster = host.read_durable(format!("{DIR}/cluster"), 0, &mut []).is_some();
            self.link = self.env.connect(machine).await;
        }
        self.link.is_some()
    }

    /// Returns a cursor that is, in each partition, just before or just after the newest event that clients have seen.
    pub(super) fn cursor_near_end(&self, rng: &mut Prng) -> Cursor {
        let next =
            self.env.observed_ends().into_iter().map(|floor| floor.saturating_sub(rng.below(2)));
        Cursor { turn: 0, next: next.collect() }
    }

    pub(super) async fn follow(&mut self, rng: &mut Prng) -> CheckResult {
        if !self.connect(self.env.fleet().member(rng.next_u64())).await {
            return Ok(());
        }
        let mut cursor = self.cursor_near_end(rng);
        for _ in 0..rng.between(1, MAX_PAGES) {
            let Some(page) = self.read(&cursor, rng).await? else { break };
            if self.env.ctx.faults_ended() {
                break;
            }
            cursor = if rng.chance(1, 2) { page.cursor } else { self.cursor_near_end(rng) };
            sleep_ms(rng.below(60)).await;
        }
        Ok(())
    }

    pub(super) async fn replay(&mut self, rng: &mut Prng) -> CheckResult {
        let machine = self.env.fleet().member(rng.next_u64());
        self.replay_through(machine, rng).await
    }

    /// Reads the next pages of the full replay from `machine`. After reaching the end, the next replay starts from the
    /// beginning.
    pub(super) async fn replay_through(&mut self, machine: usize, rng: &mut Prng) -> CheckResult {
        if !self.connect(machine).await {
            return Ok(());
        }
        let (era, cursor) = std::mem::take(&mut self.replayed);
        let mut cursor = if era == self.env.ctx.era() { cursor } else { Cursor::default() };
        let era = self.env.ctx.era();
        for _ in 0..rng.between(1, MAX_PAGES / 2) {
            let Some(page) = self.read(&cursor, rng).await? else { break };
            if !page.has_more {
                self.env.ctx.count("order: replays");
                return Ok(());
            }
            cursor = page.cursor;
        }
        self.replayed = (era, cursor);
        Ok(())
    }

    /// Returns the start of the current fault-free period, or `None` if a fault could excuse an error.
    pub(super) fn healthy_since_ms(&self) -> Option<u64> {
        let (env, fleet) = (self.env, self.env.fleet());
        let is_slow = env.spec().settings.latency_max_ms > 50 && !env.ctx.faults_ended();
        fleet.stable_since_ms().filter(|_| env.is_stable() && !is_slow && !env.may_lack_majority())
    }

    /// Reads one page with a random `COUNT`. Returns `None` if no reply arrives, or if the reply is an error that a
    /// fault explains.
    pub(super) async fn read(
        &mut self,
        cursor: &Cursor,
        rng: &mut Prng,
    ) -> CheckResult<Option<EventPage>> {
        let Some(mut link) = self.link.take().filter(Link::is_open) else { return Ok(None) };
        let host = &self.env.fleet().machine(link.machine).host;
        let sent = SentRequest {
            floors: self.env.observed_ends(),
            healthy_since_ms: self.healthy_since_ms(),
            is_enabled: self.is_enabled() && notes::manifest_flags(host, DIR).contains("order"),
        };
        let count = pick(rng, &[1, 2, 7, 40, 300]);
        let (request, sent_ms) = (format!("EALL {cursor} ORDERED COUNT {count}"), now_ms());
        let Some(reply) = link.request_within(&request, TIMEOUT_MS).await else { return Ok(None) };
        let machine = link.machine;
        self.link = Some(link);
        let judged = match &reply {
            Value::Error { code, text } => self.check_error(&sent, *code, text).map(|()| None),
            page => self.check_page(&sent, cursor, count, page).map(Some),
        };
        judged
            .map_err(|it| it.with_context(format!("{request} to n{} at {sent_ms} ms", machine + 1)))
    }

    fn check_error(&self, sent: &SentRequest, code: ErrorCode, text: &str) -> CheckResult {
        let (ctx, detail) = (&self.env.ctx, || format!("{code} {text}"));
        ctx.count("order: errors");
        let is_unconfirmed = text.contains("did not confirm");
        require(!(is_unconfirmed && sent.is_enabled), "notes", "enabled-again", detail)?;
        let has_stayed_calm =
            sent.healthy_since_ms.is_some_and(|it| self.healthy_since_ms() == Some(it));
        let is_explained = self.env.allows_read_error(code, text, has_stayed_calm)?;
        require(is_explained, "order", "refused", detail)
    }

    fn check_page(
        &self,
        sent: &SentRequest,
        cursor: &Cursor,
        count: usize,
        reply: &Value,
    ) -> CheckResult<EventPage> {
        let (ctx, world) = (&self.env.ctx, &self.env.ctx.world);
        let page = EventPage::read(reply)
            .map_err(|error| Violation::new("wire", "reply", error.to_string()))?;
        let events: Vec<SeenEvent> = page.events.iter().map(replies::to_seen_event).collect();
        let mut next = cursor.next.clone();
        next.resize(world.partitions.into(), 0);
        for event in &events {
            world.check_event(event)?;
            let position = next.get_mut(usize::from(event.partition));
            let expected = position.map(|it| std::mem::replace(it, event.sequence + 1));
            let skip_trimmed = |from| world.skip_trimmed(event.partition, from, event.sequence);
            let expected = expected.map(skip_trimmed).transpose()?;
            require(expected == Some(event.sequence), "order", "gap", || {
                format!("partition {} has {}, not {expected:?}", event.partition, event.sequence)
            })?;
        }
        for ((partition, next), told) in (0..).zip(&mut next).zip(&page.cursor.next) {
            *next = world.skip_trimmed(partition, *next, *told)?;
        }
        let is_valid = events.len() <= count && page.cursor.next.starts_with(&next);
        require(is_valid, "order", "page", || {
            format!("{} events up to {next:?} came with {:?}", events.len(), page.cursor)
        })?;
        // Treat an empty page as the end of the log even if it sets `has_more`, which then only means that events were
        // committed during the read.
        let is_end = !page.has_more || events.is_empty();
        let has_all = next.iter().zip(&sent.floors).all(|(next, floor)| next >= floor);
        require(has_all || !is_end, "order", "stale", || {
            format!("the read ends at {next:?}, but clients had seen {:?}", sent.floors)
        })?;
        world.check_ordered_page(&events, &next)?;
        ctx.count("order: pages");
        notes::check_manifests(ctx, false)?;
        if self.is_cluster {
            let disk_log = world.disk_log.borrow();
            let flags = notes::needed_flags(disk_log.notes().iter());
            require(flags.contains("order"), "notes", "not-recorded", || {
                "the logs have no note that enables the feature".to_owned()
            })?;
            world.order.borrow_mut().is_enabled = true;
            events.last().map_or(Ok(()), |it| order::check_leases(&disk_log, world.buckets, it))?;
        }
        Ok(page)
    }
}

//! Sends `EALL … ORDERED`, and checks each page and each error. [`crate::oracle::order`] checks the order across pages.

use sierradb_io::Prng;
use sierradb_protocol::reply::FoundPage;
use sierradb_protocol::{Cursor, ErrorCode, Value};

use crate::disks::DIR;
use crate::history::Seen;
use crate::oracle::{notes, order};
use crate::roles::{Link, Seat, pick};
use crate::violation::{Checked, Violation, require};
use crate::workload::answer;
use crate::workload::stage::{now_ms, sleep_ms};

/// The timeout for `EALL … ORDERED`. It is long because the read needs several round trips and may wait for leader
/// elections.
const PATIENCE_MS: u64 = 6_000;

/// The maximum number of pages read in one step.
const MAX_PAGES: u64 = 10;

pub(super) struct Reader<'a> {
    pub(super) seat: &'a Seat,
    link: Option<Link>,
    /// Whether `link` is known to be connected to a cluster node instead of a single server.
    is_cluster: bool,
    /// The era (number of restores and recoveries) in which the current full replay began, and the cursor at which it
    /// continues.
    replayed: (usize, Cursor),
}

/// The state of the model when a request was sent.
struct Sent {
    /// The number of events that clients had seen in each partition.
    floors: Vec<u64>,
    /// The start of the fault-free period, or `None` if a fault could excuse an error.
    calm_since_ms: Option<u64>,
    /// Whether the node should already know that all nodes have enabled ordered reads.
    is_enabled: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self { seat, link: None, is_cluster: false, replayed: (0, Cursor::default()) }
    }

    /// Whether an ordered read has succeeded in the present cluster.
    pub(super) fn is_enabled(&self) -> bool {
        self.seat.stage.world.order.borrow().is_enabled
    }

    pub(super) fn disconnect(&mut self) {
        self.link = None;
    }

    /// Connects to a machine unless already connected to it. Returns whether the reader is connected.
    pub(super) async fn connect(&mut self, machine: usize) -> bool {
        if !self.link.as_ref().is_some_and(|it| it.is_open() && it.machine == machine) {
            let host = &self.seat.fleet().machine(machine).host;
            self.is_cluster = host.read_durable(format!("{DIR}/cluster"), 0, &mut []).is_some();
            self.link = self.seat.connect(machine).await;
        }
        self.link.is_some()
    }

    /// Returns a cursor that is, in each partition, just before or just after the newest event that clients have seen.
    pub(super) fn near_end(&self, draw: &mut Prng) -> Cursor {
        let next = self.seat.floors().into_iter().map(|floor| floor.saturating_sub(draw.below(2)));
        Cursor { turn: 0, next: next.collect() }
    }

    pub(super) async fn follow(&mut self, draw: &mut Prng) -> Checked {
        if !self.connect(self.seat.fleet().member(draw.next_u64())).await {
            return Ok(());
        }
        let mut cursor = self.near_end(draw);
        for _ in 0..draw.between(1, MAX_PAGES) {
            let Some(page) = self.read(&cursor, draw).await? else { break };
            if self.seat.stage.is_quiet() {
                break;
            }
            cursor = if draw.chance(1, 2) { page.cursor } else { self.near_end(draw) };
            sleep_ms(draw.below(60)).await;
        }
        Ok(())
    }

    pub(super) async fn replay(&mut self, draw: &mut Prng) -> Checked {
        let machine = self.seat.fleet().member(draw.next_u64());
        self.replay_through(machine, draw).await
    }

    /// Reads the next pages of the full replay from `machine`. After reaching the end, the next replay starts from the
    /// beginning.
    pub(super) async fn replay_through(&mut self, machine: usize, draw: &mut Prng) -> Checked {
        if !self.connect(machine).await {
            return Ok(());
        }
        let (era, cursor) = std::mem::take(&mut self.replayed);
        let mut cursor = if era == self.seat.stage.era() { cursor } else { Cursor::default() };
        let era = self.seat.stage.era();
        for _ in 0..draw.between(1, MAX_PAGES / 2) {
            let Some(page) = self.read(&cursor, draw).await? else { break };
            if !page.has_more {
                self.seat.stage.count("order: replays");
                return Ok(());
            }
            cursor = page.cursor;
        }
        self.replayed = (era, cursor);
        Ok(())
    }

    /// Returns the start of the current fault-free period, or `None` if a fault could excuse an error.
    pub(super) fn calm_since_ms(&self) -> Option<u64> {
        let (seat, fleet) = (self.seat, self.seat.fleet());
        let is_slow = seat.spec().settings.latency_max_ms > 50 && !seat.stage.is_quiet();
        fleet
            .calm_since_ms()
            .filter(|_| seat.is_calm() && !is_slow && !self.seat.may_lack_majority())
    }

    /// Reads one page with a random `COUNT`. Returns `None` if no reply arrives, or if the reply is an error that a
    /// fault explains.
    pub(super) async fn read(
        &mut self,
        cursor: &Cursor,
        draw: &mut Prng,
    ) -> Checked<Option<FoundPage>> {
        let Some(mut link) = self.link.take().filter(Link::is_open) else { return Ok(None) };
        let host = &self.seat.fleet().machine(link.machine).host;
        let sent = Sent {
            floors: self.seat.floors(),
            calm_since_ms: self.calm_since_ms(),
            is_enabled: self.is_enabled() && notes::required_flags(host, DIR).contains("order"),
        };
        let count = pick(draw, &[1, 2, 7, 40, 300]);
        let (request, sent_ms) = (format!("EALL {cursor} ORDERED COUNT {count}"), now_ms());
        let Some(reply) = link.ask_within(&request, PATIENCE_MS).await else { return Ok(None) };
        let machine = link.machine;
        self.link = Some(link);
        let judged = match &reply {
            Value::Error { code, text } => self.judge_error(&sent, *code, text).map(|()| None),
            page => self.judge_page(&sent, cursor, count, page).map(Some),
        };
        judged.map_err(|it| it.during(format!("{request} to n{} at {sent_ms} ms", machine + 1)))
    }

    fn judge_error(&self, sent: &Sent, code: ErrorCode, text: &str) -> Checked {
        let (stage, detail) = (&self.seat.stage, || format!("{code} {text}"));
        stage.count("order: errors");
        let is_unconfirmed = text.contains("did not confirm");
        require(!(is_unconfirmed && sent.is_enabled), "notes", "enabled-again", detail)?;
        let has_stayed_calm = sent.calm_since_ms.is_some_and(|it| self.calm_since_ms() == Some(it));
        let is_explained = self.seat.excuses_read(code, text, has_stayed_calm)?;
        require(is_explained, "order", "refused", detail)
    }

    fn judge_page(
        &self,
        sent: &Sent,
        cursor: &Cursor,
        count: usize,
        reply: &Value,
    ) -> Checked<FoundPage> {
        let (stage, world) = (&self.seat.stage, &self.seat.stage.world);
        let page = FoundPage::read(reply)
            .map_err(|error| Violation::new("wire", "reply", error.to_string()))?;
        let events: Vec<Seen> = page.events.iter().map(answer::seen).collect();
        let mut next = cursor.next.clone();
        next.resize(world.partitions.into(), 0);
        for event in &events {
            world.event(event)?;
            let position = next.get_mut(usize::from(event.partition));
            let expected = position.map(|it| std::mem::replace(it, event.sequence + 1));
            let expected = expected
                .map(|it| world.pass_trimmed(event.partition, it, event.sequence))
                .transpose()?;
            require(expected == Some(event.sequence), "order", "gap", || {
                format!("partition {} has {}, not {expected:?}", event.partition, event.sequence)
            })?;
        }
        for ((partition, next), told) in (0..).zip(&mut next).zip(&page.cursor.next) {
            *next = world.pass_trimmed(partition, *next, *told)?;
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
        world.ordered_page(&events, &next)?;
        stage.count("order: pages");
        notes::check_manifests(stage, false)?;
        if self.is_cluster {
            let ghost = world.ghost.borrow();
            let flags = notes::needed_flags(ghost.notes().iter());
            require(flags.contains("order"), "notes", "not-recorded", || {
                "the logs have no note that enables the feature".to_owned()
            })?;
            world.order.borrow_mut().is_enabled = true;
            events.last().map_or(Ok(()), |it| order::check_leases(&ghost, world.buckets, it))?;
        }
        Ok(page)
    }
}

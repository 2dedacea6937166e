//! Sends `EERASE` and `ETRIM`, and checks that the result in each reply is durably recorded in the log.

use sierradb_io::Prng;
use sierradb_protocol::reply::Erased;
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::client::{Client, Stream, require_reply};
use super::writer::NEIGHBOUR_BYTES;
use super::{Action, pick};
use crate::disks::DIR;
use crate::history::Seen;
use crate::oracle::erased::{self, NOTICE};
use crate::oracle::mandates::{self, Mandate};
use crate::oracle::removals::{EventState, Floors};
use crate::oracle::retention::content_bytes;
use crate::reader::segment_name;
use crate::roles::files::View;
use crate::roles::narrow;
use crate::violation::{Checked, require};
use crate::workload::answer::unreadable;
use crate::workload::stage::{now_ms, sleep_ms};

/// How long the operator waits for a compaction to begin.
const COMPACTION_WAIT_MS: u64 = 3_500;

/// An erasure that is faster than this cannot have had a timeout in its search for streams with the same id.
const PROMPT_MS: u64 = 1_500;

impl Client<'_> {
    /// Removes or restores events, and reads their stream through another connection right after the reply.
    pub(super) async fn remove_and_read(&mut self, action: Action, draw: &mut Prng) -> Checked {
        let stream = if action == Action::Erase {
            self.app.stream(draw)
        } else {
            self.app.plain_stream(draw)
        };
        let (events, mut witness) = (stream.committed(self.world), Client::new(self.app));
        let (end, mut details) = (events.len() as u64, Prng::new(draw.next_u64()));
        if events.is_empty() {
            return Ok(());
        }
        let remove = async {
            let draw = &mut details;
            match action {
                Action::Erase if draw.chance(1, 4) => {
                    self.erase(&events, Some(stream), draw).await.map(drop)
                }
                Action::Erase if draw.chance(1, 5) => {
                    let Some(event) = self.take_notice_id(stream, draw).await? else {
                        return Ok(());
                    };
                    self.erase(&[event], None, draw).await.map(drop)
                }
                Action::Erase => {
                    let mut targets = vec![pick(draw, &events), pick(draw, &events)];
                    let others = self.app.stream(draw).committed(self.world);
                    targets.extend(draw.pick(&others).cloned());
                    // Also erase an event whose payload has many consecutive zeros, which makes the store XOR-mask its
                    // frame. This tests that redaction keeps the mask even though the replacement bytes need none.
                    targets.extend(
                        events
                            .iter()
                            .rfind(|it| it.payload.contains(&0))
                            .filter(|_| draw.chance(1, 2))
                            .cloned(),
                    );
                    targets.sort_by_key(|it| it.id);
                    targets.dedup();
                    self.erase(&targets, None, draw).await.map(drop)
                }
                Action::Trim => {
                    self.trim(stream, pick(draw, &[end, end, end - 1, end / 2, 1, 0])).await?;
                    if draw.chance(1, 5) { self.undo(stream).await } else { Ok(()) }
                }
                _ => self.undo(stream).await,
            }
        };
        futures_util::future::join(remove, witness.connect(draw)).await.0?;
        witness.read(stream, draw).await?;
        match action {
            Action::Erase => witness.list_erasures().await,
            _ => witness.find_tag(stream, draw).await,
        }
    }

    pub(super) async fn race_compaction(&mut self, draw: &mut Prng) -> Checked {
        let ([large, _, small, ..], Some(link)) = (self.app.streams.as_slice(), &self.link) else {
            return Ok(());
        };
        let (host, end) = (
            &self.seat.fleet().machine(link.machine).host,
            large.committed(self.world).len() as u64,
        );
        let mut neighbours = small.committed(self.world);
        neighbours.retain(|it| it.payload.len() == NEIGHBOUR_BYTES);
        let [first, rest @ ..] = neighbours.as_slice() else { return Ok(()) };
        // Erase one event before the race. A database's first erasure is slow, because it enables the erasure feature.
        self.erase(std::slice::from_ref(first), None, draw).await?;

        self.trim(large, end).await?;
        let files = View::new(host, DIR).bucket(large.partition % self.world.buckets);
        let has_draft = |segment| files.has(format!("{}.tmp", segment_name(segment)));
        let until_ms = now_ms() + COMPACTION_WAIT_MS;
        while now_ms() < until_ms
            && self.seat.spec().grace_ms() < COMPACTION_WAIT_MS / 2
            && !(1..3).any(has_draft)
        {
            sleep_ms(self.seat.spec().settings.tick_ms).await;
        }
        let targets: Vec<_> = rest.iter().step_by(3).cloned().collect();
        if targets.is_empty() { Ok(()) } else { self.erase(&targets, None, draw).await.map(drop) }
    }

    /// Sends a removal request. Until it is answered, the model permits the changes that `mandate` describes.
    pub(super) async fn order(&mut self, line: &str, mandate: Mandate) -> Checked<Option<Value>> {
        if !self.is_connected() {
            return Ok(None);
        }
        self.seat.note("op.remove", &[]);
        self.seat.stage.mandates.borrow_mut().give(mandate.clone());
        let reply = self.ask(line).await?;
        if reply.is_some() {
            self.seat.stage.mandates.borrow_mut().end(&mandate);
        }
        Ok(reply)
    }

    /// Finds the shortest prefix of the bucket's removal log records, with at least the length in `floors`, after which
    /// all `events` (of one partition) satisfy `is_right`. Marks that prefix as acknowledged, so later reads must
    /// reflect it. Returns false if there is no such prefix.
    pub(super) fn acknowledge(
        &self,
        events: &[Seen],
        floors: &Floors,
        is_right: impl Fn(&Seen, EventState) -> bool,
    ) -> bool {
        let Some(bucket) = events.first().map(|it| it.partition % self.world.buckets) else {
            return true;
        };
        let removals = &mut self.world.ghost.borrow_mut().removals;
        let [least, most] =
            [floors, &removals.counts()].map(|it| it.get(&bucket).copied().unwrap_or(0));
        let found = (least..=most).find(|notes| {
            events.iter().all(|it| is_right(it, removals.state(it.position(), *notes)))
        });
        let floor = removals.acknowledged.entry(bucket).or_default();
        *floor = found.unwrap_or(0).max(*floor);
        found.is_some()
    }

    /// Erases the whole `stream` if given, which must contain `targets`, and otherwise erases `targets` by id. Returns
    /// the number of nodes that have not completed the erasure.
    pub(super) async fn erase(
        &mut self,
        targets: &[Seen],
        stream: Option<&Stream>,
        draw: &mut Prng,
    ) -> Checked<Option<u64>> {
        let ids: Vec<u128> = targets.iter().map(|it| it.id).collect();
        let (mut line, mandate) = match stream {
            Some(it) => (format!("EERASE STREAM {}", it.name), Mandate::EraseStream(it.id.clone())),
            None => {
                let texts: Vec<_> = ids.iter().map(|id| Uuid::from_u128(*id).to_string()).collect();
                (format!("EERASE {}", texts.join(" ")), Mandate::Erase(ids.clone()))
            }
        };
        let key = targets.first().map_or(0, |it| it.partition_key);
        if stream.is_some()
            || (targets.iter().all(|it| it.partition_key == key) && draw.chance(1, 2))
        {
            line += &format!(" PARTITION_KEY {}", Uuid::from_u128(key));
        }
        line += pick(draw, &["", " REASON ticket-17"]);
        self.app.files.borrow_mut().remember_names(self.seat);
        let (sent_ms, healthy_ms) = (now_ms(), self.seat.healthy_since_ms());
        let Some(reply) = self.order(&line, mandate).await? else { return Ok(None) };
        let Erased {
            erased,
            skipped,
            pending,
            unreadable: corrupt,
            other_streams,
            unchecked_partitions,
            ..
        } = Erased::read(&reply).map_err(unreadable(&reply))?;
        let may_miss = stream.is_some() && !self.was_undisturbed(sent_ms, healthy_ms);
        require(unchecked_partitions == 0 || may_miss, "erased", "unchecked", || {
            format!("{line} got {reply:?}")
        })?;
        // `other_streams` must be 0, because this role uses each stream id with only one partition key.
        require_reply(
            other_streams == 0 && (corrupt == 0 || pending > 0),
            "erased",
            &line,
            &reply,
        )?;
        if corrupt > 0 {
            self.last_error = format!("{corrupt} events are unreadable");
            return self.world.read_failed(None, &self.last_error).map(|()| None);
        }
        let mut covered = stream.map_or_else(|| targets.to_vec(), |it| it.stored(self.world));
        let count = narrow(erased + skipped);
        let is_counted = (targets.len()..=covered.len()).contains(&count);
        covered.truncate(count);
        let short =
            covered.iter().filter(|it| it.tags.is_empty() && (1..4).contains(&content_bytes(it)));
        let is_durable = covered
            .chunks(1)
            .all(|it| self.acknowledge(it, &Floors::new(), |_, state| state.is_erased));
        require_reply(
            is_counted && is_durable && skipped <= short.count() as u64,
            "erased",
            &line,
            &reply,
        )?;
        covered.iter().try_for_each(|event| self.require_notice(event))?;
        self.seat.stage.count("forget: erasures");
        if pending == 0 {
            self.seat.stage.count("forget: purges");
            self.app.files.borrow_mut().purged(self.seat, &covered)?;
        }
        Ok(Some(pending))
    }

    /// Returns whether a single server has replied promptly, and within the healthy period that began at `healthy_ms`.
    fn was_undisturbed(&self, sent_ms: u64, healthy_ms: Option<u64>) -> bool {
        self.seat.fleet().machines.len() == 1
            && mandates::is_intact(&self.seat.stage)
            && healthy_ms.is_some_and(|it| self.seat.healthy_since_ms() == Some(it))
            && now_ms() < sent_ms + PROMPT_MS
    }

    fn require_notice(&self, event: &Seen) -> Checked {
        let (ghost, key) = (self.world.ghost.borrow(), Uuid::from_u128(event.partition_key));
        let ids = ghost.ids_of(event.partition, Some(&format!("{NOTICE}.{key}").into()));
        let mut notices = ids.iter().rev().filter_map(|id| ghost.events().get(id));
        let has_notice = notices.any(|it| erased::listed(it).contains(&event.id));
        require(has_notice, "erased", "no-notice", || {
            format!("no event {NOTICE} lists {:?}", event.position())
        })
    }

    async fn trim(&mut self, stream: &Stream, before: u64) -> Checked {
        let line = format!("ETRIM {} BEFORE {before} PARTITION_KEY {}", stream.name, stream.key);
        let floors = self.world.acknowledged_removals();
        let Some(reply) = self.order(&line, Mandate::Trim(stream.id.clone(), before)).await? else {
            return Ok(());
        };
        let (first, events) =
            (reply.number::<u64>().unwrap_or(u64::MAX), stream.stored(self.world));
        let is_right = (before..=events.len() as u64).contains(&first)
            && self.acknowledge(&events, &floors, |it, state| {
                state.is_trimmed() == (it.version < first)
            });
        self.seat.stage.count("forget: trims");
        require_reply(is_right, "trimmed", &line, &reply)
    }

    async fn undo(&mut self, stream: &Stream) -> Checked {
        let line = format!("ETRIM {} UNDO PARTITION_KEY {}", stream.name, stream.key);
        let floors = self.world.acknowledged_removals();
        let Some(reply) = self.order(&line, Mandate::Undo(stream.id.clone())).await? else {
            return Ok(());
        };
        let (first, events) =
            (reply.number::<u64>().unwrap_or(u64::MAX), stream.stored(self.world));
        let is_right = first <= events.len() as u64
            && self.acknowledge(&events, &floors, |it, state| {
                if it.version < first { state.is_final } else { !state.is_trimmed() }
            });
        self.seat.stage.count("forget: undos");
        require_reply(is_right, "trimmed", &line, &reply)
    }

    /// Sends an invalid removal request. The model permits no change for it, so the run fails if it removes anything.
    pub(super) async fn make_mistake(&mut self, stream: &Stream, draw: &mut Prng) -> Checked {
        let Some(id) = stream.committed(self.world).last().map(|it| Uuid::from_u128(it.id)) else {
            return Ok(());
        };
        let (Stream { name, key, .. }, other) = (stream, Uuid::from_u128(stream.key.as_u128() ^ 1));
        let mistakes = [
            (format!("EERASE {id} {other}"), ErrorCode::NotFound),
            (format!("EERASE {id} PARTITION_KEY {other}"), ErrorCode::NotFound),
            (format!("EERASE STREAM {name}x PARTITION_KEY {key}"), ErrorCode::NotFound),
            (format!("EERASE STREAM {name} PARTITION_KEY {other}"), ErrorCode::InvalidArg),
            (format!("ETRIM {name} BEFORE 1000000 PARTITION_KEY {key}"), ErrorCode::InvalidArg),
            (format!("ETRIM {name} BEFORE 1 PARTITION_KEY {other}"), ErrorCode::InvalidArg),
            (format!("ERETAIN DELETE {name} UNDO"), ErrorCode::NotFound),
        ];
        let (line, expected) = pick(draw, &mistakes);
        let Some(reply) = self.ask(&line).await? else { return Ok(()) };
        require_reply(
            matches!(reply, Value::Error { code, .. } if code == expected),
            "erased",
            &line,
            &reply,
        )
    }
}

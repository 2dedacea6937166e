//! Sends `EERASE` and `ETRIM`, and checks that the result in each reply is durably recorded in the log.

use sierradb_io::Prng;
use sierradb_protocol::reply::Erased;
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::client::{Client, Stream, require_reply};
use super::writer::NEIGHBOUR_BYTES;
use super::{Action, pick};
use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::oracle::erased::{self, NOTICE};
use crate::oracle::removal_permits::{self, RemovalPermit};
use crate::oracle::removals::{EventState, RemovalCounts};
use crate::oracle::retention::content_bytes;
use crate::reader::segment_name;
use crate::roles::files::DirView;
use crate::roles::to_usize;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::replies::parse_violation;

const COMPACTION_WAIT_MS: u64 = 3_500;

/// An erasure that is faster than this cannot have had a timeout in its search for streams with the same id.
const PROMPT_MS: u64 = 1_500;

impl Client<'_> {
    /// Removes or restores events, and reads their stream through another connection right after the reply.
    pub(super) async fn remove_and_read(&mut self, action: Action, rng: &mut Prng) -> CheckResult {
        let stream = if action == Action::Erase {
            self.state.random_stream(rng)
        } else {
            self.state.stream_without_rule(rng)
        };
        let (events, mut witness) = (stream.committed_events(self.world), Client::new(self.state));
        let (end, mut details) = (events.len() as u64, Prng::new(rng.next_u64()));
        if events.is_empty() {
            return Ok(());
        }
        let remove = async {
            let rng = &mut details;
            match action {
                Action::Erase if rng.chance(1, 4) => {
                    self.erase(&events, Some(stream), rng).await.map(drop)
                }
                Action::Erase if rng.chance(1, 5) => {
                    let Some(event) = self.provoke_id_collision(stream, rng).await? else {
                        return Ok(());
                    };
                    self.erase(&[event], None, rng).await.map(drop)
                }
                Action::Erase => {
                    let mut targets = vec![pick(rng, &events), pick(rng, &events)];
                    let others = self.state.random_stream(rng).committed_events(self.world);
                    targets.extend(rng.pick(&others).cloned());
                    // Also erase an event whose payload has many consecutive zeros, which makes the store XOR-mask its
                    // frame. This tests that redaction keeps the mask even though the replacement bytes need none.
                    let masked = events.iter().rfind(|it| it.payload.contains(&0));
                    targets.extend(masked.filter(|_| rng.chance(1, 2)).cloned());
                    targets.sort_by_key(|it| it.id);
                    targets.dedup();
                    self.erase(&targets, None, rng).await.map(drop)
                }
                Action::Trim => {
                    self.trim(stream, pick(rng, &[end, end, end - 1, end / 2, 1, 0])).await?;
                    if rng.chance(1, 5) { self.undo_trim(stream).await } else { Ok(()) }
                }
                _ => self.undo_trim(stream).await,
            }
        };
        futures_util::future::join(remove, witness.connect(rng)).await.0?;
        witness.read(stream, rng).await?;
        match action {
            Action::Erase => witness.list_erasures().await,
            _ => witness.find_tag(stream, rng).await,
        }
    }

    pub(super) async fn race_compaction(&mut self, rng: &mut Prng) -> CheckResult {
        let ([large, _, small, ..], Some(link)) = (self.state.streams.as_slice(), &self.link)
        else {
            return Ok(());
        };
        let host = &self.env.fleet().machine(link.machine).host;
        let end = large.committed_events(self.world).len() as u64;
        let mut neighbours = small.committed_events(self.world);
        neighbours.retain(|it| it.payload.len() == NEIGHBOUR_BYTES);
        let [first, rest @ ..] = neighbours.as_slice() else { return Ok(()) };
        // Erase one event before the race. A database's first erasure is slow, because it enables the erasure feature.
        self.erase(std::slice::from_ref(first), None, rng).await?;

        self.trim(large, end).await?;
        let files = DirView::new(host, DIR).bucket(large.partition % self.world.buckets);
        let has_draft = |segment| files.has_file(format!("{}.tmp", segment_name(segment)));
        let until_ms = now_ms() + COMPACTION_WAIT_MS;
        while now_ms() < until_ms
            && self.env.spec().grace_ms() < COMPACTION_WAIT_MS / 2
            && !(1..3).any(has_draft)
        {
            sleep_ms(self.env.spec().settings.tick_ms).await;
        }
        let targets: Vec<_> = rest.iter().step_by(3).cloned().collect();
        if targets.is_empty() { Ok(()) } else { self.erase(&targets, None, rng).await.map(drop) }
    }

    /// Sends a removal request. Until it is answered, the model permits the changes that `permit` describes.
    pub(super) async fn send_removal(
        &mut self,
        line: &str,
        permit: RemovalPermit,
    ) -> CheckResult<Option<Value>> {
        if !self.is_connected() {
            return Ok(None);
        }
        self.env.trace_event("op.remove", &[]);
        self.env.ctx.permits.borrow_mut().grant(permit.clone());
        let reply = self.request(line).await?;
        if reply.is_some() {
            self.env.ctx.permits.borrow_mut().revoke(&permit);
        }
        Ok(reply)
    }

    /// Finds the shortest prefix of the bucket's removal log records, with at least the length in `floors`, after which
    /// all `events` (of one partition) satisfy `is_right`. Marks that prefix as acknowledged, so later reads must
    /// reflect it. Returns false if there is no such prefix.
    pub(super) fn record_removal_ack(
        &self,
        events: &[SeenEvent],
        floors: &RemovalCounts,
        is_right: impl Fn(&SeenEvent, EventState) -> bool,
    ) -> bool {
        let Some(bucket) = events.first().map(|it| it.partition % self.world.buckets) else {
            return true;
        };
        let removals = &mut self.world.disk_log.borrow_mut().removals;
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
        targets: &[SeenEvent],
        stream: Option<&Stream>,
        rng: &mut Prng,
    ) -> CheckResult<Option<u64>> {
        let ids: Vec<u128> = targets.iter().map(|it| it.id).collect();
        let (mut line, permit) = match stream {
            Some(it) => {
                (format!("EERASE STREAM {}", it.name), RemovalPermit::EraseStream(it.id.clone()))
            }
            None => {
                let texts: Vec<_> = ids.iter().map(|id| Uuid::from_u128(*id).to_string()).collect();
                (format!("EERASE {}", texts.join(" ")), RemovalPermit::Erase(ids.clone()))
            }
        };
        let key = targets.first().map_or(0, |it| it.partition_key);
        if stream.is_some()
            || (targets.iter().all(|it| it.partition_key == key) && rng.chance(1, 2))
        {
            line += &format!(" PARTITION_KEY {}", Uuid::from_u128(key));
        }
        line += pick(rng, &["", " REASON ticket-17"]);
        self.state.files.borrow_mut().remember_names(self.env);
        let (sent_ms, healthy_ms) = (now_ms(), self.env.healthy_since_ms());
        let Some(reply) = self.send_removal(&line, permit).await? else { return Ok(None) };
        let outcome = Erased::read(&reply).map_err(parse_violation(&reply))?;
        let Erased { erased, skipped, pending, unreadable: corrupt, .. } = outcome;
        let may_miss = stream.is_some() && !self.was_fault_free(sent_ms, healthy_ms);
        let is_checked = outcome.unchecked_partitions == 0 || may_miss;
        require(is_checked, "erased", "unchecked", || format!("{line} got {reply:?}"))?;
        // `other_streams` must be 0, because this role uses each stream id with only one partition key.
        let is_right = outcome.other_streams == 0 && (corrupt == 0 || pending > 0);
        require_reply(is_right, "erased", &line, &reply)?;
        if corrupt > 0 {
            self.last_error = format!("{corrupt} events are unreadable");
            return self.world.check_read_error(None, &self.last_error).map(|()| None);
        }
        let mut covered =
            stream.map_or_else(|| targets.to_vec(), |it| it.stored_events(self.world));
        let count = to_usize(erased + skipped);
        let is_counted = (targets.len()..=covered.len()).contains(&count);
        covered.truncate(count);
        let short =
            covered.iter().filter(|it| it.tags.is_empty() && (1..4).contains(&content_bytes(it)));
        let is_durable = covered.chunks(1).all(|it| {
            self.record_removal_ack(it, &RemovalCounts::new(), |_, state| state.is_erased)
        });
        let is_right = is_counted && is_durable && skipped <= short.count() as u64;
        require_reply(is_right, "erased", &line, &reply)?;
        covered.iter().try_for_each(|event| self.require_notice(event))?;
        self.env.ctx.count("forget: erasures");
        if pending == 0 {
            self.env.ctx.count("forget: purges");
            self.state.files.borrow_mut().check_purged(self.env, &covered)?;
        }
        Ok(Some(pending))
    }

    /// Returns whether a single server has replied promptly, and within the healthy period that began at `healthy_ms`.
    fn was_fault_free(&self, sent_ms: u64, healthy_ms: Option<u64>) -> bool {
        self.env.fleet().machines.len() == 1
            && removal_permits::is_intact(&self.env.ctx)
            && healthy_ms.is_some_and(|it| self.env.healthy_since_ms() == Some(it))
            && now_ms() < sent_ms + PROMPT_MS
    }

    fn require_notice(&self, event: &SeenEvent) -> CheckResult {
        let (disk_log, key) = (self.world.disk_log.borrow(), Uuid::from_u128(event.partition_key));
        let ids = disk_log.event_ids(event.partition, Some(&format!("{NOTICE}.{key}").into()));
        let mut notices = ids.iter().rev().filter_map(|id| disk_log.events().get(id));
        let has_notice = notices.any(|it| erased::listed_ids(it).contains(&event.id));
        require(has_notice, "erased", "no-notice", || {
            format!("no event {NOTICE} lists {:?}", event.position())
        })
    }

    async fn trim(&mut self, stream: &Stream, before: u64) -> CheckResult {
        let line = format!("ETRIM {} BEFORE {before} PARTITION_KEY {}", stream.name, stream.key);
        let floors = self.world.acknowledged_removals();
        let permit = RemovalPermit::Trim(stream.id.clone(), before);
        let mut reply = self.send_removal(&line, permit.clone()).await?;
        // The groups of other roles may not have reached these events, and some have tags.
        if matches!(&reply, Some(Value::Error { text, .. }) if text.contains("or add FORCE")) {
            self.env.ctx.count("forget: trims that need FORCE");
            let forced =
                format!("ETRIM {} BEFORE {before} FORCE PARTITION_KEY {}", stream.name, stream.key);
            reply = self.send_removal(&forced, permit).await?;
        }
        let Some(reply) = reply else { return Ok(()) };
        let (first, events) =
            (reply.number::<u64>().unwrap_or(u64::MAX), stream.stored_events(self.world));
        let is_right = (before..=events.len() as u64).contains(&first)
            && self.record_removal_ack(&events, &floors, |it, state| {
                state.is_trimmed() == (it.version < first)
            });
        self.env.ctx.count("forget: trims");
        require_reply(is_right, "trimmed", &line, &reply)
    }

    async fn undo_trim(&mut self, stream: &Stream) -> CheckResult {
        let line = format!("ETRIM {} UNDO PARTITION_KEY {}", stream.name, stream.key);
        let floors = self.world.acknowledged_removals();
        let permit = RemovalPermit::Undo(stream.id.clone());
        let Some(reply) = self.send_removal(&line, permit).await? else { return Ok(()) };
        let (first, events) =
            (reply.number::<u64>().unwrap_or(u64::MAX), stream.stored_events(self.world));
        let is_right = first <= events.len() as u64
            && self.record_removal_ack(&events, &floors, |it, state| {
                if it.version < first { state.is_final } else { !state.is_trimmed() }
            });
        self.env.ctx.count("forget: undos");
        require_reply(is_right, "trimmed", &line, &reply)
    }

    /// Sends an invalid removal request. The model permits no change for it, so the run fails if it removes anything.
    pub(super) async fn send_invalid_removal(
        &mut self,
        stream: &Stream,
        rng: &mut Prng,
    ) -> CheckResult {
        let last = stream.committed_events(self.world).last().map(|it| Uuid::from_u128(it.id));
        let Some(id) = last else { return Ok(()) };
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
        let (line, expected) = pick(rng, &mistakes);
        let Some(reply) = self.request(&line).await? else { return Ok(()) };
        let is_refused = matches!(reply, Value::Error { code, .. } if code == expected);
        require_reply(is_refused, "erased", &line, &reply)
    }
}

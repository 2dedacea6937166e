//! The operator changes the group while its workers run: `UPDATE` and `SEEK`.

use sierradb_io::Prng;
use sierradb_protocol::command::{Command, EGroup, GroupStart};
use sierradb_protocol::reply::SeekPreview;
use sierradb_protocol::{ErrorCode, PartitionId, Position, Value};

use super::client::{Client, unexpected_reply};
use super::pick;
use crate::roles::split_args;
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;
use crate::workload::replies::parse_violation;

/// The state of the one `SEEK` that an actor can send.
#[derive(Debug)]
pub(super) enum SeekState {
    /// The request is in flight, or its outcome is unknown.
    Sent,
    /// The request has succeeded in this era. `FROM CURRENT` has neither `starts` nor `after`.
    Done { starts: Option<Vec<u64>>, after: Option<Position>, lanes: u8, era: usize },
}

impl Client<'_> {
    /// Sends `EGROUP UPDATE`, and returns whether it has succeeded.
    pub(super) async fn update(&mut self, settings: &str) -> CheckResult<bool> {
        match Command::from_args(&split_args(&format!("EGROUP UPDATE g {settings}"))) {
            Ok(Command::EGroup(EGroup::Update(update))) => {
                self.group.model.borrow_mut().on_update_sent(&update)
            }
            other => unreachable!("{settings} is {other:?}"),
        }
        match self.request("UPDATE", settings).await? {
            Some(Value::Simple(_)) => {
                self.env.ctx.count("groups: updates");
                Ok(true)
            }
            Some(reply) => unexpected_reply("UPDATE", &reply).map(|()| false),
            None => {
                self.group.has_lost_update.set(true);
                Ok(false)
            }
        }
    }

    /// Previews a seek, changes the lease, or pauses the group for one read.
    pub(super) async fn change_group(&mut self, rng: &mut Prng) -> CheckResult {
        if rng.chance(1, 3) {
            return self.preview_seek(rng).await;
        }
        if rng.chance(1, 2) {
            let lease = pick(rng, &["LEASE 400", "LEASE 1500", "LEASE 2500"]);
            return self.update(lease).await.map(drop);
        }
        // A node of a cluster can be cut off from the change, and a failed read can delay it anywhere.
        let is_certain = self.link.as_ref().is_some_and(|it| self.env.is_standalone(it.machine))
            && self.env.is_stable();
        if self.update("PAUSED yes").await? && is_certain && !self.group.has_lost_update.get() {
            let batch = self.read_batch("").await?.filter(|_| self.env.is_stable());
            require(batch.is_none(), "group", "paused-delivered", || format!("{batch:?}"))?;
        }
        self.update("PAUSED no").await.map(drop)
    }

    /// Sends a dry run of `SEEK`. The model notices if the group moves.
    async fn preview_seek(&mut self, rng: &mut Prng) -> CheckResult {
        let from = pick(rng, &["0", "TIME 0", "LATEST"]);
        let Some(reply) = self.request("SEEK", &format!("FROM {from} DRYRUN")).await? else {
            return Ok(());
        };
        let preview = SeekPreview::read(&reply).map_err(parse_violation(&reply))?;
        let is_right = preview.filter == self.group.model.borrow().filter_args
            && (from == "LATEST" || preview.dropped == 0 || !preview.is_exact);
        require(is_right, "group", "preview", || format!("FROM {from} got {preview:?}"))
    }

    /// Returns the position of the event before `sequence` in partition 0.
    fn position_before(&self, sequence: u64) -> Option<Position> {
        let (disk_log, sequence) = (self.env.ctx.world.disk_log.borrow(), sequence.checked_sub(1)?);
        let time_ns =
            disk_log.append_times().time_of(disk_log.events_from(0, sequence).next()?.id)?;
        Some(Position { time_ns, partition: PartitionId::new(0), sequence })
    }

    /// Moves the group. The model cannot tell whether later batches belong to the old or the new positions, so the workers
    /// drop them until the faults have ended.
    pub(super) async fn seek(&mut self, rng: &mut Prng) -> CheckResult {
        let back = |floor: u64| floor.saturating_sub(rng.below(12));
        let starts: Vec<_> = self.env.observed_ends().into_iter().map(back).collect();
        let entries: Vec<_> =
            starts.iter().enumerate().map(|(nth, it)| format!("{nth}={it}")).collect();
        let (starts, lanes, era) =
            (rng.chance(1, 2).then_some(starts), pick(rng, &[1, 1, 2, 3]), self.env.ctx.era());
        let after = starts.as_ref().filter(|_| rng.chance(1, 2));
        let after = after.and_then(|it| self.position_before(*it.first()?));
        let from = if let Some(position) = after {
            format!("AFTER {position}")
        } else if starts.is_some() {
            format!("MAP {}", entries.join(" "))
        } else {
            "CURRENT".to_owned()
        };
        self.group.seek.replace(Some(SeekState::Sent));
        let outcome = match self.request("SEEK", &format!("FROM {from} LANES {lanes}")).await? {
            Some(Value::Simple(_)) => Some(SeekState::Done { starts, after, lanes, era }),
            Some(Value::Error { code: ErrorCode::InvalidArg, text })
                if starts.is_none() && text.contains("parked") =>
            {
                None
            }
            Some(reply) => return unexpected_reply("SEEK", &reply),
            None => return Ok(()),
        };
        self.group.seek.replace(outcome);
        Ok(())
    }

    /// Brings the model up to date with a `SEEK`, once every node has had time to learn of it.
    pub(super) async fn apply_seek_to_model(&self) {
        let Some(seek) = self.group.seek.take() else { return };
        self.env.wait_until_stable().await;
        sleep_ms(1_500).await;
        match seek {
            SeekState::Done { starts, after, lanes, era } if era == self.env.ctx.era() => {
                self.env.ctx.count("groups: seeks");
                let world = &self.env.ctx.world;
                let starts_after = |position| {
                    let (model, start) = (self.group.model.borrow(), GroupStart::After(position));
                    model.start_sequences(&world.disk_log.borrow(), world.partitions, start)
                };
                let starts = after.map(starts_after).or(starts);
                self.group.model.borrow_mut().on_seek_ok(starts.as_deref(), lanes);
            }
            _ => self.group.switch_to_new_name(),
        }
    }
}

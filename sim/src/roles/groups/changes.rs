//! The operator changes the group while its workers run: `UPDATE` and `SEEK`.

use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, EGroup, GroupStart};
use sierradb_protocol::reply::SeekPreview;
use sierradb_protocol::{ErrorCode, PartitionId, Position, Value};

use super::client::{Client, unexpected};
use super::pick;
use crate::roles::words;
use crate::violation::{Checked, require};
use crate::workload::answer::unreadable;
use crate::workload::stage::sleep_ms;

/// The state of the one `SEEK` that an actor can send.
#[derive(Debug)]
pub(super) enum Seek {
    /// The request is in flight, or its outcome is unknown.
    Sent,
    /// The request has succeeded in this era. `FROM CURRENT` has neither `starts` nor `after`.
    Done { starts: Option<Vec<u64>>, after: Option<Position>, lanes: u8, era: usize },
}

impl Client<'_> {
    /// Sends `EGROUP UPDATE`, and returns whether it has succeeded.
    pub(super) async fn update(&mut self, settings: &str) -> Checked<bool> {
        match AnyCommand::from_args(&words(&format!("EGROUP UPDATE g {settings}"))) {
            Ok(AnyCommand::EGroup(EGroup::Update(update))) => {
                self.group.model.borrow_mut().updating(&update)
            }
            other => unreachable!("{settings} is {other:?}"),
        }
        match self.ask("UPDATE", settings).await? {
            Some(Value::Simple(_)) => {
                self.seat.stage.count("groups: updates");
                Ok(true)
            }
            Some(reply) => unexpected("UPDATE", &reply).map(|()| false),
            None => {
                self.group.has_lost_update.set(true);
                Ok(false)
            }
        }
    }

    /// Previews a seek, changes the lease, or pauses the group for one read.
    pub(super) async fn change(&mut self, draw: &mut Prng) -> Checked {
        if draw.chance(1, 3) {
            return self.preview(draw).await;
        }
        if draw.chance(1, 2) {
            return self
                .update(pick(draw, &["LEASE 400", "LEASE 1500", "LEASE 2500"]))
                .await
                .map(drop);
        }
        // A node of a cluster can be cut off from the change, and a failed read can delay it anywhere.
        let is_certain = self.link.as_ref().is_some_and(|it| self.seat.is_single(it.machine))
            && self.seat.is_calm();
        if self.update("PAUSED yes").await? && is_certain && !self.group.has_lost_update.get() {
            let batch = self.read("").await?.filter(|_| self.seat.is_calm());
            require(batch.is_none(), "group", "paused-delivered", || format!("{batch:?}"))?;
        }
        self.update("PAUSED no").await.map(drop)
    }

    /// Sends a dry run of `SEEK`. The model notices if the group moves.
    async fn preview(&mut self, draw: &mut Prng) -> Checked {
        let from = pick(draw, &["0", "TIME 0", "LATEST"]);
        let Some(reply) = self.ask("SEEK", &format!("FROM {from} DRYRUN")).await? else {
            return Ok(());
        };
        let preview = SeekPreview::read(&reply).map_err(unreadable(&reply))?;
        let is_right = preview.filter == self.group.model.borrow().filter_args
            && (from == "LATEST" || preview.dropped == 0 || !preview.is_exact);
        require(is_right, "group", "preview", || format!("FROM {from} got {preview:?}"))
    }

    /// Returns the position of the event before `sequence` in partition 0.
    fn position_before(&self, sequence: u64) -> Option<Position> {
        let (ghost, sequence) = (self.seat.stage.world.ghost.borrow(), sequence.checked_sub(1)?);
        let time_ns = ghost.timeline().time_of(ghost.events_from(0, sequence).next()?.id)?;
        Some(Position { time_ns, partition: PartitionId::new(0), sequence })
    }

    /// Moves the group. The model cannot tell whether later batches belong to the old or the new positions, so the workers
    /// drop them until the faults have ended.
    pub(super) async fn seek(&mut self, draw: &mut Prng) -> Checked {
        let back = |floor: u64| floor.saturating_sub(draw.below(12));
        let starts: Vec<_> = self.seat.floors().into_iter().map(back).collect();
        let entries: Vec<_> =
            starts.iter().enumerate().map(|(nth, it)| format!("{nth}={it}")).collect();
        let (starts, lanes, era) =
            (draw.chance(1, 2).then_some(starts), pick(draw, &[1, 1, 2, 3]), self.seat.stage.era());
        let after = starts
            .as_ref()
            .filter(|_| draw.chance(1, 2))
            .and_then(|it| self.position_before(*it.first()?));
        let from = if let Some(position) = after {
            format!("AFTER {position}")
        } else if starts.is_some() {
            format!("MAP {}", entries.join(" "))
        } else {
            "CURRENT".to_owned()
        };
        self.group.seek.replace(Some(Seek::Sent));
        let outcome = match self.ask("SEEK", &format!("FROM {from} LANES {lanes}")).await? {
            Some(Value::Simple(_)) => Some(Seek::Done { starts, after, lanes, era }),
            Some(Value::Error { code: ErrorCode::InvalidArg, text })
                if starts.is_none() && text.contains("parked") =>
            {
                None
            }
            Some(reply) => return unexpected("SEEK", &reply),
            None => return Ok(()),
        };
        self.group.seek.replace(outcome);
        Ok(())
    }

    /// Brings the model up to date with a `SEEK`, once every node has had time to learn of it.
    pub(super) async fn settle_seek(&self) {
        let Some(seek) = self.group.seek.take() else { return };
        self.seat.until_calm().await;
        sleep_ms(1_500).await;
        match seek {
            Seek::Done { starts, after, lanes, era } if era == self.seat.stage.era() => {
                self.seat.stage.count("groups: seeks");
                let world = &self.seat.stage.world;
                let starts = after
                    .map(|it| {
                        self.group.model.borrow().starts_of(
                            &world.ghost.borrow(),
                            world.partitions,
                            GroupStart::After(it),
                        )
                    })
                    .or(starts);
                self.group.model.borrow_mut().moved(starts.as_deref(), lanes);
            }
            _ => self.group.abandon(),
        }
    }
}

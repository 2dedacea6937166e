//! Simulates an operator who changes the cluster membership, and injects one machine failure: lost state files, a lost
//! disk, or a permanent shutdown.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use sierradb_cluster::{AmendError, Node, Welcome};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;
use uuid::Uuid;

use super::course::Course;
use super::story::{Blow, Wish};
use crate::lane::group::DIR;
use crate::lane::replica::Seat;
use crate::violation::{Checked, require};

/// How often each node checks for operator commands that are due.
const LOOK: Duration = Duration::from_millis(100);

/// Time after which an unfinished command counts as abandoned and may be retried.
const CLAIM_MS: u64 = 3_000;

/// How long a machine runs on its old disk when that disk is put back after a replacement.
const RETURN_MS: u64 = 3_000;

/// The path and contents of every file on a machine.
type Files = Vec<(PathBuf, Vec<u8>)>;

/// The progress of the simulated operator's commands and of the injected machine failure.
#[derive(Default)]
pub(super) struct Operator {
    /// For each operator command, by index, the time until which a node has reserved it for execution. It is `u64::MAX`
    /// once the command is done.
    claims: BTreeMap<usize, u64>,
    /// For each joining node, the index of its join command and its admission reply.
    pub(super) welcomes: BTreeMap<NodeId, (usize, Welcome)>,
    /// The cluster's admission reply for the empty disk that replaces the lost disk.
    pub(super) stand_in: Option<Welcome>,
    pub(super) fate: Fate,
}

/// The current stage of the machine failure that this simulation injects.
#[derive(Default)]
pub(super) enum Fate {
    /// The failure has not happened yet.
    #[default]
    Spared,
    Dead,
    /// The disk is wiped, and the node awaits admission. The value is the old disk's files, if they will be put back
    /// later.
    Emptied(Option<Files>),
    /// The disk has been replaced. The value is the old disk's files, which will be put back when the machine next
    /// starts.
    Replaced(Files),
    /// The old disk is installed until the given time. The files are those of the new disk, to be restored afterwards.
    Returned(u64, Files),
    Over,
}

impl Operator {
    /// Returns whether all commands are done and no disk replacement is in progress.
    pub(super) fn is_done(&self, wishes: usize) -> bool {
        let done = self.claims.values().filter(|until| **until == u64::MAX).count();
        done == wishes && matches!(self.fate, Fate::Spared | Fate::Dead | Fate::Over)
    }
}

pub(super) fn now_ms(seat: &Seat) -> u64 {
    let time = seat.machines.first().map(SimHost::world_time).unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Course {
    /// Issues operator commands through `node` for as long as it runs.
    pub(super) async fn operate(&self, seat: &Seat, node: &Node) -> Checked {
        loop {
            seat.io.sleep(LOOK).await;
            let due = self.claim(now_ms(seat));
            let works = due.into_iter().map(|(number, wish)| self.fulfil(node, number, wish));
            futures_util::future::try_join_all(works).await?;
            if seat.calm.is_cancelled() && node.is_paused() {
                node.resume_moves().await.unwrap_or_default(); // retried in the next iteration
            }
            self.replace(node).await;
        }
    }

    /// Reserves and returns the operator commands that are due. A join is due at its scheduled time. Any other command
    /// must also wait until all earlier commands have finished.
    fn claim(&self, now_ms: u64) -> Vec<(usize, Wish)> {
        let claims = &mut self.operator.borrow_mut().claims;
        let (mut due, mut is_first) = (Vec::new(), true);
        for (number, (at_ms, wish)) in self.story.wishes.iter().copied().enumerate() {
            let until = claims.entry(number).or_default();
            if *until <= now_ms && at_ms <= now_ms && (is_first || wish == Wish::Join) {
                *until = now_ms + CLAIM_MS;
                due.push((number, wish));
            }
            is_first &= *until == u64::MAX;
        }
        due
    }

    async fn fulfil(&self, node: &Node, number: usize, wish: Wish) -> Checked {
        let done = match wish {
            Wish::Join => match node.admit(Uuid::from_u64_pair(0xd1, number as u64)).await {
                Ok(welcome) => Ok(self.pass_on(number, welcome)?),
                Err(error) => Err(error),
            },
            Wish::Drain(other) => node.drain(other).await,
            Wish::Keep(other) => node.keep(other).await,
            Wish::Remove(other) => node.remove(other).await,
            Wish::Pause => node.pause_moves().await,
        };
        if done != Err(AmendError::NoLeader) {
            self.operator.borrow_mut().claims.insert(number, u64::MAX);
            self.book.borrow_mut().count(if done.is_ok() { "orders" } else { "refused orders" });
        }
        Ok(())
    }

    /// Saves a joining node's admission reply for its machine to start with, and checks that no other join got the same
    /// node number.
    fn pass_on(&self, wish: usize, welcome: Welcome) -> Checked {
        let (node, welcomes) = (welcome.node(), &mut self.operator.borrow_mut().welcomes);
        let (first, _) = *welcomes.entry(node).or_insert((wish, welcome));
        require(first == wish, "members", "number-twice", || {
            format!("newcomers {first} and {wish} both got number {}", node.0)
        })
    }

    /// Asks the cluster, through `node`, to readmit the node whose disk was wiped.
    async fn replace(&self, node: &Node) {
        let is_due = matches!(self.operator.borrow().fate, Fate::Emptied(_));
        let Some(victim) = self.victim().filter(|victim| is_due && *victim != node.id()) else {
            return;
        };
        let told = node.admit_as(victim, Uuid::from_u64_pair(0xd2, 0));
        match told {
            Ok(welcome) => self.operator.borrow_mut().stand_in = Some(welcome),
            // The node whose disk was wiped has been removed from the cluster in the meantime.
            Err(_) if self.is_forgotten(victim) => {
                return self.operator.borrow_mut().fate = Fate::Dead;
            }
            Err(_) => return,
        }
        if node.replace(victim).await.is_ok() {
            self.book.borrow_mut().count("replaced");
        }
    }

    pub(super) fn victim(&self) -> Option<NodeId> {
        self.story.blow.and_then(|(machine, ..)| u32::try_from(machine + 1).ok()).map(NodeId)
    }

    /// Records that a node has started. If its disk was wiped, this completes the disk replacement.
    pub(super) fn started(&self, seat: &Seat) {
        let fate = &mut self.operator.borrow_mut().fate;
        if let (true, Fate::Emptied(old)) = (self.victim() == Some(seat.link.local()), &mut *fate) {
            *fate = old.take().map_or(Fate::Over, Fate::Replaced);
        }
    }

    /// Returns whether this node's machine must restart so that its injected failure can advance to the next stage (see
    /// `Fate`).
    pub(super) fn is_restart_due(&self, seat: &Seat) -> bool {
        self.victim() == Some(seat.link.local())
            && match self.operator.borrow().fate {
                Fate::Spared => self.may_strike(seat),
                Fate::Replaced(_) => true,
                Fate::Returned(until_ms, _) => now_ms(seat) >= until_ms,
                Fate::Dead | Fate::Emptied(_) | Fate::Over => false,
            }
    }

    fn may_strike(&self, seat: &Seat) -> bool {
        let is_time = self.story.blow.is_some_and(|(_, at_ms, _)| now_ms(seat) >= at_ms);
        is_time && !seat.calm.is_cancelled() && self.is_redundant(&seat.machines)
    }

    /// Advances the injected machine failure to its next stage (see `Fate`), if it targets the machine that is booting.
    /// Called before the node starts.
    pub(super) fn strike(&self, seat: &Seat) {
        let Some((number, _, blow)) = self.story.blow else { return };
        let is_victim = self.victim() == Some(seat.link.local());
        let Some(machine) = seat.machines.get(number).filter(|_| is_victim) else { return };
        let is_member = machine.durable_image(format!("{DIR}/cluster")).is_some();
        let fate = std::mem::take(&mut self.operator.borrow_mut().fate);
        let fate = match fate {
            Fate::Spared if is_member && self.may_strike(seat) => {
                self.first_blow(number, machine, blow)
            }
            Fate::Replaced(old) => {
                self.book.borrow_mut().count("returned");
                Fate::Returned(now_ms(seat) + RETURN_MS, self.swap(number, machine, &old))
            }
            Fate::Returned(_, new) => {
                self.swap(number, machine, &new);
                Fate::Over
            }
            fate => fate,
        };
        self.operator.borrow_mut().fate = fate;
    }

    fn first_blow(&self, number: usize, machine: &SimHost, blow: Blow) -> Fate {
        let mut book = self.book.borrow_mut();
        book.members.iter_mut().for_each(|members| members.unsound = Some(number));
        match blow {
            Blow::Death => {
                book.count("died");
                Fate::Dead
            }
            Blow::Votes => {
                book.count("votes lost");
                let states =
                    machine.files().into_iter().filter(|(path, _)| path.ends_with("state"));
                for (nth, (path, _)) in states.enumerate() {
                    let is_lost = match nth % 2 {
                        0 => [100, 4_196].map(|at| machine.flip_bit(&path, at, 1)).contains(&true),
                        _ => machine.remove_file(&path),
                    };
                    book.count(if is_lost { "states lost" } else { "states unwritten" });
                }
                Fate::Over
            }
            Blow::Disk | Blow::DiskReturns => {
                book.count("disks lost");
                drop(book);
                let old = self.swap(number, machine, &Files::new());
                Fate::Emptied((blow == Blow::DiskReturns).then_some(old))
            }
        }
    }

    /// Replaces a machine's disk with `files` and returns the old contents.
    fn swap(&self, number: usize, machine: &SimHost, files: &Files) -> Files {
        let image = |(path, _): (PathBuf, u64)| machine.current_image(&path).map(|it| (path, it));
        let before = machine.files().into_iter().filter_map(image).collect();
        machine.wipe();
        files.iter().for_each(|(path, bytes)| machine.put_file(path, bytes));
        self.book.borrow_mut().lose(number);
        before
    }
}

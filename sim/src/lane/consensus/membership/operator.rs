//! Simulates an operator who changes the cluster membership, and injects one machine failure: lost state files, a lost
//! disk, or a permanent shutdown.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use sierradb_cluster::{JoinInfo, Node, TableError};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;
use uuid::Uuid;

use super::scenario::{MachineFailure, OperatorCommand};
use super::simulation::MembershipRun;
use crate::lane::consensus::DIR;
use crate::lane::replica::NodeEnv;
use crate::violation::{CheckResult, require};

/// How often each node checks for operator commands that are due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which an unfinished command counts as abandoned and may be retried.
const CLAIM_MS: u64 = 3_000;

/// How long a machine runs on its old disk when that disk is put back after a replacement.
const OLD_DISK_MS: u64 = 3_000;

type DiskFiles = Vec<(PathBuf, Vec<u8>)>;

/// The progress of the simulated operator's commands and of the injected machine failure.
#[derive(Default)]
pub(super) struct Operator {
    /// For each operator command, by index, the time until which a node has reserved it for execution. It is `u64::MAX`
    /// once the command is done.
    claims: BTreeMap<usize, u64>,
    /// For each joining node, the index of its join command and its admission reply.
    pub(super) welcomes: BTreeMap<NodeId, (usize, JoinInfo)>,
    /// The cluster's admission reply for the empty disk that replaces the lost disk.
    pub(super) replacement: Option<JoinInfo>,
    pub(super) failure_stage: FailureStage,
}

#[derive(Default)]
pub(super) enum FailureStage {
    /// The failure has not happened yet.
    #[default]
    Spared,
    Dead,
    /// The disk is wiped, and the node awaits admission. The value is the old disk's files, if they will be put back
    /// later.
    Emptied(Option<DiskFiles>),
    /// The disk has been replaced. The value is the old disk's files, which will be put back when the machine next
    /// starts.
    Replaced(DiskFiles),
    /// The old disk is installed until the given time. The files are those of the new disk, to be restored afterwards.
    Returned(u64, DiskFiles),
    Over,
}

impl Operator {
    /// Returns whether all commands are done and no disk replacement is in progress.
    pub(super) fn is_done(&self, wishes: usize) -> bool {
        let done = self.claims.values().filter(|until| **until == u64::MAX).count();
        done == wishes
            && matches!(
                self.failure_stage,
                FailureStage::Spared | FailureStage::Dead | FailureStage::Over
            )
    }
}

pub(super) fn now_ms(env: &NodeEnv) -> u64 {
    let time = env.machines.first().map(SimHost::sim_time).unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl MembershipRun {
    /// Issues operator commands through `node` for as long as it runs.
    pub(super) async fn run_operator(&self, env: &NodeEnv, node: &Node) -> CheckResult {
        loop {
            env.io.sleep(POLL_INTERVAL).await;
            let due = self.claim_due_commands(now_ms(env));
            let works =
                due.into_iter().map(|(number, wish)| self.execute_command(env, node, number, wish));
            futures_util::future::try_join_all(works).await?;
            if env.calm.is_cancelled() && node.are_moves_paused() {
                node.resume_moves().await.unwrap_or_default(); // retried in the next iteration
            }
            self.replace_wiped_node(node).await;
        }
    }

    /// Reserves and returns the operator commands that are due. A join is due at its scheduled time. Any other command
    /// must also wait until all earlier commands have finished.
    fn claim_due_commands(&self, now_ms: u64) -> Vec<(usize, OperatorCommand)> {
        let claims = &mut self.operator.borrow_mut().claims;
        let (mut due, mut is_first) = (Vec::new(), true);
        for (number, (at_ms, wish)) in self.scenario.commands.iter().copied().enumerate() {
            let until = claims.entry(number).or_default();
            if *until <= now_ms && at_ms <= now_ms && (is_first || wish == OperatorCommand::Join) {
                *until = now_ms + CLAIM_MS;
                due.push((number, wish));
            }
            is_first &= *until == u64::MAX;
        }
        due
    }

    async fn execute_command(
        &self,
        env: &NodeEnv,
        node: &Node,
        number: usize,
        wish: OperatorCommand,
    ) -> CheckResult {
        let done = match wish {
            OperatorCommand::Join => {
                match node.admit_node(Uuid::from_u64_pair(0xd1, number as u64)).await {
                    Ok(welcome) => Ok(self.save_join_reply(number, welcome)?),
                    Err(error) => Err(error),
                }
            }
            OperatorCommand::Drain(other) => node.drain(NodeId(other)).await,
            OperatorCommand::Keep(other) => node.cancel_drain(NodeId(other)).await,
            OperatorCommand::Remove(other) => node.remove(NodeId(other)).await,
            OperatorCommand::Pause => node.pause_moves().await,
        };
        if done != Err(TableError::NoLeader) {
            env.trace_client("op.order", || {
                format!("n={} | {wish:?} returns {done:?}", node.id().0)
            });
            self.operator.borrow_mut().claims.insert(number, u64::MAX);
            self.observed.borrow_mut().count(if done.is_ok() {
                "orders"
            } else {
                "refused orders"
            });
        }
        Ok(())
    }

    /// Saves a joining node's admission reply for its machine to start with, and checks that no other join got the same
    /// node number.
    fn save_join_reply(&self, wish: usize, welcome: JoinInfo) -> CheckResult {
        let (node, welcomes) = (welcome.node(), &mut self.operator.borrow_mut().welcomes);
        let (first, _) = *welcomes.entry(node).or_insert((wish, welcome));
        require(first == wish, "members", "number-twice", || {
            format!("newcomers {first} and {wish} both got number {}", node.0)
        })
    }

    /// Asks the cluster, through `node`, to readmit the node whose disk was wiped.
    async fn replace_wiped_node(&self, node: &Node) {
        let is_due = matches!(self.operator.borrow().failure_stage, FailureStage::Emptied(_));
        let Some(victim) = self.victim().filter(|victim| is_due && *victim != node.id()) else {
            return;
        };
        let told = node.admit_replacement(victim, Uuid::from_u64_pair(0xd2, 0));
        match told {
            Ok(welcome) => self.operator.borrow_mut().replacement = Some(welcome),
            // The node whose disk was wiped has been removed from the cluster in the meantime.
            Err(_) if self.has_left_all_views(victim) => {
                return self.operator.borrow_mut().failure_stage = FailureStage::Dead;
            }
            Err(_) => return,
        }
        if node.replace(victim).await.is_ok() {
            self.observed.borrow_mut().count("replaced");
        }
    }

    pub(super) fn victim(&self) -> Option<NodeId> {
        self.scenario.failure.and_then(|(machine, ..)| u32::try_from(machine + 1).ok()).map(NodeId)
    }

    /// Records that a node has started. If its disk was wiped, this completes the disk replacement.
    pub(super) fn record_start(&self, env: &NodeEnv) {
        let fate = &mut self.operator.borrow_mut().failure_stage;
        if let (true, FailureStage::Emptied(old)) =
            (self.victim() == Some(env.link.local()), &mut *fate)
        {
            *fate = old.take().map_or(FailureStage::Over, FailureStage::Replaced);
        }
    }

    /// Returns whether this node's machine must restart so that its injected failure can advance to the next stage (see
    /// `FailureStage`).
    pub(super) fn is_restart_due(&self, env: &NodeEnv) -> bool {
        self.victim() == Some(env.link.local())
            && match self.operator.borrow().failure_stage {
                FailureStage::Spared => self.can_inject_failure(env),
                FailureStage::Replaced(_) => true,
                FailureStage::Returned(until_ms, _) => now_ms(env) >= until_ms,
                FailureStage::Dead | FailureStage::Emptied(_) | FailureStage::Over => false,
            }
    }

    fn can_inject_failure(&self, env: &NodeEnv) -> bool {
        let is_time = self.scenario.failure.is_some_and(|(_, at_ms, _)| now_ms(env) >= at_ms);
        is_time && !env.calm.is_cancelled() && self.is_redundant(&env.machines)
    }

    /// Advances the injected machine failure to its next stage (see `FailureStage`), if it targets the machine that is booting.
    /// Called before the node starts.
    pub(super) fn advance_failure(&self, env: &NodeEnv) {
        let Some((number, _, blow)) = self.scenario.failure else { return };
        let is_victim = self.victim() == Some(env.link.local());
        let Some(machine) = env.machines.get(number).filter(|_| is_victim) else { return };
        let is_member = machine.durable_image(format!("{DIR}/cluster")).is_some();
        let fate = std::mem::take(&mut self.operator.borrow_mut().failure_stage);
        let fate = match fate {
            FailureStage::Spared if is_member && self.can_inject_failure(env) => {
                self.begin_failure(number, machine, blow)
            }
            FailureStage::Replaced(old) => {
                self.observed.borrow_mut().count("returned");
                let until_ms = now_ms(env) + OLD_DISK_MS;
                FailureStage::Returned(until_ms, self.swap_disk(number, machine, &old))
            }
            FailureStage::Returned(_, new) => {
                self.swap_disk(number, machine, &new);
                FailureStage::Over
            }
            fate => fate,
        };
        self.operator.borrow_mut().failure_stage = fate;
    }

    fn begin_failure(
        &self,
        number: usize,
        machine: &SimHost,
        blow: MachineFailure,
    ) -> FailureStage {
        let mut observed = self.observed.borrow_mut();
        observed.members.iter_mut().for_each(|members| members.faulty = Some(number));
        match blow {
            MachineFailure::Death => {
                observed.count("died");
                FailureStage::Dead
            }
            MachineFailure::Votes => {
                observed.count("votes lost");
                let states =
                    machine.files().into_iter().filter(|(path, _)| path.ends_with("state"));
                for (nth, (path, _)) in states.enumerate() {
                    let is_lost = match nth % 2 {
                        0 => [100, 4_196].map(|at| machine.flip_bit(&path, at, 1)).contains(&true),
                        _ => machine.remove_file(&path),
                    };
                    observed.count(if is_lost { "states lost" } else { "states unwritten" });
                }
                FailureStage::Over
            }
            MachineFailure::Disk | MachineFailure::DiskReturns => {
                observed.count("disks lost");
                drop(observed);
                let old = self.swap_disk(number, machine, &DiskFiles::new());
                FailureStage::Emptied((blow == MachineFailure::DiskReturns).then_some(old))
            }
        }
    }

    /// Replaces a machine's disk with `files` and returns the old contents.
    fn swap_disk(&self, number: usize, machine: &SimHost, files: &DiskFiles) -> DiskFiles {
        let image = |(path, _): (PathBuf, u64)| machine.current_image(&path).map(|it| (path, it));
        let before = machine.files().into_iter().filter_map(image).collect();
        machine.wipe();
        files.iter().for_each(|(path, bytes)| machine.put_file(path, bytes));
        self.observed.borrow_mut().record_disk_loss(number);
        before
    }
}

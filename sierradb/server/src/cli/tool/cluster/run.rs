//! Runs one subcommand of `sierradb cluster`.

use std::io::Write;

use sierradb_io::Io;
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, ErrorCode};

use super::args::{ClusterAction, ClusterArgs, NodeArgs};
use super::error::Failure;
use super::goal::Goal;
use super::view::View;
use super::wait::wait;
use super::{can_stop, down_nodes, status};
use crate::cli::tool::console::{Console, Stdio, fail};
use crate::data::peer::{Peer, PeerError};

/// Runs a `cluster` subcommand. Returns the exit code: 0 if the cluster is in the requested state, 4 if `can-stop`
/// could not run its check, and otherwise 3.
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_cluster(io: &Io, args: &ClusterArgs) -> std::io::Result<u8> {
    run_cluster_on(io, args, &Stdio).await
}

/// Like [`run_cluster`], but prints to `console`.
///
/// # Errors
/// If writing to the console fails.
#[doc(hidden)]
pub async fn run_cluster_on(
    io: &Io,
    args: &ClusterArgs,
    console: &dyn Console,
) -> std::io::Result<u8> {
    match act(io, args.action.clone(), console).await {
        Ok(()) => Ok(0),
        Err(Failure::Output(error)) => Err(error),
        Err(refusal @ Failure::Needed { .. }) => fail(console, refusal),
        Err(error) => fail(console, error).map(|_| args.action.error_code()),
    }
}

async fn act(io: &Io, mut action: ClusterAction, console: &dyn Console) -> Result<(), Failure> {
    let flags = action.server().flags();
    let peer = &mut Peer::connect(io, action.server()).await?;
    let (order, goal, args) = match action {
        ClusterAction::Status(_) => {
            let view = View::read(peer, &flags).await?;
            status::print(&view, &mut console.out())?;
            let outages = [view.outages(), view.stuck_replicas()].concat();
            return if outages.is_empty() { Ok(()) } else { Err(Failure::Unavailable(outages)) };
        }
        ClusterAction::CanStop(args) => {
            let mut view = View::read(peer, &flags).await?;
            view.check_voters(peer).await?;
            let subject = match args.node {
                Some(node) => can_stop::judge(&view, node.into())?,
                None => can_stop::judge_zone(&view, &args.zone.unwrap_or_default())?,
            };
            return say(console, &format!("{subject} can be stopped safely"));
        }
        ClusterAction::Wait(args) => return wait(io, peer, Goal::Settled, &args, console).await,
        ClusterAction::Pause(_) => {
            decide(peer, ECluster::MovesPause, |view| view.is_paused).await?;
            return say(console, "OK");
        }
        ClusterAction::Resume(_) => {
            decide(peer, ECluster::MovesResume, |view| !view.is_paused).await?;
            return say(console, "OK");
        }
        ClusterAction::Drain(it) => (ECluster::Drain(it.node), Goal::Drained(it.node.into()), it),
        ClusterAction::Remove(it) => (ECluster::Remove(it.node), Goal::Removed(it.node.into()), it),
        ClusterAction::Keep(it) => (ECluster::Keep(it.node), Goal::Kept(it.node.into()), it),
        ClusterAction::Replace(it) => {
            (ECluster::Replace(it.node), Goal::Replaced(it.node.into()), it)
        }
    };
    change_node(io, peer, order, goal, &args, console).await
}

async fn change_node(
    io: &Io,
    peer: &mut Peer,
    order: ECluster,
    goal: Goal,
    args: &NodeArgs,
    console: &dyn Console,
) -> Result<(), Failure> {
    let flags = args.wait.server.flags();
    let (node, before) = (args.node, View::read(peer, &flags).await?);
    if goal == Goal::Removed(before.own) && !args.no_wait && !before.is_single {
        return Err(Failure::RemovesItself(node));
    }
    // Refuse before changing anything. While replica moves are paused, the change would take effect, but waiting for
    // the moves would fail immediately.
    if before.is_paused && !args.no_wait && goal.would_move_replicas(&before) {
        return Err(Failure::PausedBefore { flags });
    }
    if let Goal::Drained(id) | Goal::Removed(id) = goal
        && let Some(reason) = down_nodes::prevent_draining(&before, id)
    {
        if !args.no_wait && !goal.is_decided(&before) {
            return Err(Failure::TooFewUp(reason));
        }
        writeln!(console.err(), "warning: {reason}")?;
    }
    match (decide(peer, order, |view| goal.is_decided(view)).await?, goal) {
        (Decision::Needless, Goal::Replaced(_)) => {
            say(console, &format!("nothing to replace: node {node} is up"))?
        }
        (Decision::Needless, Goal::Removed(id)) if before.node(id).is_none() => {
            say(console, &format!("nothing to remove: node {node} is not a member"))?;
        }
        _ if args.no_wait => say(console, "OK")?,
        _ => {}
    }
    if args.no_wait {
        return Ok(());
    }
    wait(io, peer, goal, &args.wait, console).await.map_err(|cause| goal.unfinished(cause, &flags))
}

/// The outcome of a command that changes the cluster.
enum Decision {
    Made,
    /// The server rejected the command, but the cluster is already in the requested state.
    Needless,
}

/// Sends a command that changes the cluster. If the server rejects it as invalid, but the predicate `holds` shows that
/// the cluster is already in the requested state, the rejection is not an error.
async fn decide(
    peer: &mut Peer,
    order: ECluster,
    holds: impl Fn(&View) -> bool,
) -> Result<Decision, Failure> {
    match peer.ask(&Command::ECluster(order)).await {
        Ok(_) => Ok(Decision::Made),
        // Check the cluster's state only after `INVALIDARG`. After another error, such as `CLUSTERDOWN`, the node may
        // report an outdated state.
        Err(refusal @ PeerError::Refused { code: ErrorCode::InvalidArg, .. }) => {
            if holds(&View::read(peer, "").await?) {
                Ok(Decision::Needless)
            } else {
                Err(refusal.into())
            }
        }
        Err(error) if error.passes_by_itself() => Err(Failure::Unconfirmed(error)),
        Err(error) => Err(error.into()),
    }
}

fn say(console: &dyn Console, line: &str) -> Result<(), Failure> {
    Ok(writeln!(console.out(), "{line}")?)
}

//! Runs one subcommand of `sierradb cluster`.

use std::io::Write;

use sierradb_io::Io;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, ErrorCode};

use super::args::{ClusterAction, ClusterArgs, NodeArg, NodeArgs};
use super::error::ToolError;
use super::goal::Goal;
use super::view::ClusterView;
use super::wait::wait_for_goal;
use super::{can_stop, down_nodes, status};
use crate::cli::tool::stdio::{Stdio, ToolOutput, fail};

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
pub async fn run_cluster_on(
    io: &Io,
    args: &ClusterArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    match run_action(io, args.action.clone(), console).await {
        Ok(()) => Ok(0),
        Err(ToolError::Output(error)) => Err(error),
        Err(refusal @ ToolError::Unsafe { .. }) => fail(console, refusal),
        Err(error) => fail(console, error).map(|_| args.action.error_code()),
    }
}

async fn run_action(
    io: &Io,
    mut action: ClusterAction,
    console: &dyn ToolOutput,
) -> Result<(), ToolError> {
    let flags = action.server_args().format_flags();
    let peer = &mut action.server_args().connect(io).await?;
    let (change, args): (NodeChange, _) = match action {
        ClusterAction::Status(_) => {
            let view = ClusterView::fetch(peer, &flags).await?;
            status::print(&view, &mut console.stdout())?;
            let outages = [view.outages(), view.stuck_warnings()].concat();
            return if outages.is_empty() { Ok(()) } else { Err(ToolError::Unavailable(outages)) };
        }
        ClusterAction::CanStop(args) => {
            let mut view = ClusterView::fetch(peer, &flags).await?;
            view.fetch_voter_status(peer).await?;
            let subject = match args.node {
                Some(node) => can_stop::check_node(&view, find_node(&view, &node)?.into())?,
                None => can_stop::check_zone(&view, &args.zone.unwrap_or_default())?,
            };
            return print_line(console, &format!("{subject} can be stopped safely"));
        }
        ClusterAction::Wait(args) => {
            return wait_for_goal(io, peer, Goal::Settled, &args, console).await;
        }
        ClusterAction::Pause(_) => {
            send_change(peer, ECluster::MovesPause, |view| view.is_paused).await?;
            return print_line(console, "OK");
        }
        ClusterAction::Resume(_) => {
            send_change(peer, ECluster::MovesResume, |view| !view.is_paused).await?;
            return print_line(console, "OK");
        }
        ClusterAction::Drain(it) => ((ECluster::Drain, Goal::Drained), it),
        ClusterAction::Remove(it) => ((ECluster::Remove, Goal::Removed), it),
        ClusterAction::Keep(it) => ((ECluster::Keep, Goal::Kept), it),
        ClusterAction::Replace(it) => ((ECluster::Replace, Goal::Replaced), it),
    };
    change_node(io, peer, change, &args, console).await
}

/// The command and the goal for a node's number.
type NodeChange = (fn(u16) -> ECluster, fn(u64) -> Goal);

fn find_node(view: &ClusterView, node: &NodeArg) -> Result<u16, ToolError> {
    let name = match node {
        NodeArg::Number(number) => return Ok(*number),
        NodeArg::Name(name) => name.as_str(),
    };
    let found = view.nodes.iter().find(|it| it.name.as_deref() == Some(name));
    // The default name of a founder is not recorded.
    let mut unnamed = view.nodes.iter().filter(|it| it.name.is_none());
    found
        .or_else(|| unnamed.find(|it| format!("node-{}", it.id) == name))
        .and_then(|it| u16::try_from(it.id).ok())
        .ok_or_else(|| ToolError::NoSuchName { name: name.to_owned(), flags: view.flags.clone() })
}

async fn change_node(
    io: &Io,
    peer: &mut RespClient,
    (order, goal): NodeChange,
    args: &NodeArgs,
    console: &dyn ToolOutput,
) -> Result<(), ToolError> {
    let flags = args.wait.server.format_flags();
    let before = ClusterView::fetch(peer, &flags).await?;
    let node = match find_node(&before, &args.node) {
        // Only a complete list of names, from a node that reaches its leaders, shows that the node is not a member.
        Err(ToolError::NoSuchName { name, .. })
            if matches!(goal(0), Goal::Removed(_))
                && before.nodes.iter().all(|it| it.name.is_some())
                && before.outages().is_empty() =>
        {
            return print_line(console, &format!("nothing to remove: no member is named {name}"));
        }
        found => found?,
    };
    let (order, goal) = (order(node), goal(node.into()));
    if goal == Goal::Removed(before.own_id) && !args.no_wait && !before.is_single {
        return Err(ToolError::RemovesItself(node));
    }
    // Refuse before changing anything. While replica moves are paused, the change would take effect, but waiting for
    // the moves would fail immediately.
    if before.is_paused && !args.no_wait && goal.would_move_replicas(&before) {
        return Err(ToolError::PausedBefore { flags });
    }
    if let Goal::Drained(id) | Goal::Removed(id) = goal
        && let Some(reason) = down_nodes::explain_blocked_drain(&before, id)
    {
        if !args.no_wait && !goal.is_in_node_table(&before) {
            return Err(ToolError::TooFewUp(reason));
        }
        writeln!(console.stderr(), "warning: {reason}")?;
    }
    match (send_change(peer, order, |view| goal.is_in_node_table(view)).await?, goal) {
        (ChangeOutcome::NoOp, Goal::Replaced(_)) => {
            print_line(console, &format!("nothing to replace: node {node} is up"))?
        }
        (ChangeOutcome::NoOp, Goal::Removed(id)) if before.node(id).is_none() => {
            print_line(console, &format!("nothing to remove: node {node} is not a member"))?;
        }
        _ if args.no_wait => print_line(console, "OK")?,
        _ => {}
    }
    if args.no_wait {
        return Ok(());
    }
    wait_for_goal(io, peer, goal, &args.wait, console)
        .await
        .map_err(|cause| goal.wrap_wait_error(cause, &flags))
}

enum ChangeOutcome {
    Applied,
    /// The server rejected the command, but the cluster is already in the requested state.
    NoOp,
}

/// Sends a command that changes the cluster. If the server rejects it as invalid, but the predicate `holds` shows that
/// the cluster is already in the requested state, the rejection is not an error.
async fn send_change(
    peer: &mut RespClient,
    order: ECluster,
    holds: impl Fn(&ClusterView) -> bool,
) -> Result<ChangeOutcome, ToolError> {
    match peer.request(&Command::ECluster(order)).await {
        Ok(_) => Ok(ChangeOutcome::Applied),
        // Check the cluster's state only after `INVALIDARG`. After another error, such as `CLUSTERDOWN`, the node may
        // report an outdated state.
        Err(refusal @ RespError::Refused { code: ErrorCode::InvalidArg, .. }) => {
            if holds(&ClusterView::fetch(peer, "").await?) {
                Ok(ChangeOutcome::NoOp)
            } else {
                Err(refusal.into())
            }
        }
        Err(error) if error.is_transient() => Err(ToolError::Unconfirmed(error)),
        Err(error) => Err(error.into()),
    }
}

fn print_line(console: &dyn ToolOutput, line: &str) -> Result<(), ToolError> {
    Ok(writeln!(console.stdout(), "{line}")?)
}

//! `sierradb cluster`: changes the nodes of a running cluster, and shows how far its buckets have moved.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use sierradb_io::Io;
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, Value};

use crate::tool::ServerArgs;
use crate::tool::args::FAILED;
use crate::tool::peer::{Peer, PeerError};

/// Time between two looks at the moves.
const LOOK: Duration = Duration::from_millis(250);

/// A cluster is at rest once it was for so many looks: leaders hear of a change a moment after the node that was told.
const QUIET_LOOKS: u32 = 6;

/// Where no bar can be drawn, a step that goes on is told again after so many looks.
const TOLD_LOOKS: u32 = 40;

/// Length of the bar.
const BAR_STEPS: u64 = 1_000;

/// Arguments of `cluster`.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// What is to be done
    #[command(subcommand)]
    pub action: ClusterAction,
}

/// What `cluster` does.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterAction {
    /// Show the nodes, and the buckets that move
    Status(ServerArgs),
    /// Show the moves until all buckets are where they should be
    Wait(ServerArgs),
    /// Move all replicas away from a node
    Drain(NodeArgs),
    /// Move all replicas away from a node and forget it; it stops then
    Remove(NodeArgs),
    /// Give a node that was drained its share again
    Keep(NodeArgs),
    /// Let the empty directory that waits under a node's number take its place
    Replace(NodeArgs),
    /// Let all replicas stay where they are
    Pause(ServerArgs),
    /// Let replicas move again
    Resume(ServerArgs),
}

/// What is done to one node.
#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    /// Its number, from 0
    #[arg(value_name = "NODE")]
    pub node: u16,
    /// Do not wait until the buckets have moved
    #[arg(long)]
    pub no_wait: bool,
    /// Which server is asked
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Why the tool went no further.
#[derive(Debug, thiserror::Error)]
enum Stopped {
    #[error(transparent)]
    Output(#[from] std::io::Error),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("node {0} stops once it is removed: ask another one, with --server")]
    Itself(u16),
    #[error("moves are paused: `sierradb cluster resume` goes on")]
    Paused,
}

/// A bucket that is under way.
struct Move<'a>(&'a Value);

impl ClusterAction {
    /// Which server is asked.
    pub(crate) fn server(&mut self) -> &mut ServerArgs {
        match self {
            Self::Status(it) | Self::Wait(it) | Self::Pause(it) | Self::Resume(it) => it,
            Self::Drain(it) | Self::Remove(it) | Self::Keep(it) | Self::Replace(it) => {
                &mut it.server
            }
        }
    }
}

/// Returns the exit code: 0 done, 3 refused or not possible.
///
/// # Errors
/// If stdout or stderr takes no more.
pub async fn run_cluster(io: &Io, args: &ClusterArgs) -> std::io::Result<u8> {
    match act(io, args.action.clone()).await {
        Ok(()) => Ok(0),
        Err(Stopped::Output(error)) => Err(error),
        Err(error) => writeln!(std::io::stderr(), "error: {error}").map(|()| FAILED),
    }
}

async fn act(io: &Io, mut action: ClusterAction) -> Result<(), Stopped> {
    let mut peer = Peer::connect(io, action.server()).await?;
    let (order, waits) = match action {
        ClusterAction::Status(_) => return show(&mut peer).await,
        ClusterAction::Wait(_) => return wait(io, &mut peer).await,
        ClusterAction::Drain(it) => (ECluster::Drain(it.node), !it.no_wait),
        ClusterAction::Remove(it) => (ECluster::Remove(it.node), !it.no_wait),
        ClusterAction::Keep(it) => (ECluster::Keep(it.node), !it.no_wait),
        ClusterAction::Replace(it) => (ECluster::Replace(it.node), !it.no_wait),
        ClusterAction::Pause(_) => (ECluster::MovesPause, false),
        ClusterAction::Resume(_) => (ECluster::MovesResume, false),
    };
    if let (ECluster::Remove(node), true) = (order, waits)
        && number(&ask(&mut peer, ECluster::Status).await?, "node_id") == Some(node.into())
    {
        return Err(Stopped::Itself(node));
    }
    ask(&mut peer, order).await?;
    match waits {
        true => wait(io, &mut peer).await,
        false => Ok(writeln!(std::io::stdout(), "OK")?),
    }
}

async fn ask(peer: &mut Peer, query: ECluster) -> Result<Value, PeerError> {
    peer.ask(&Command::ECluster(query)).await
}

async fn show(peer: &mut Peer) -> Result<(), Stopped> {
    let (nodes, moves) = (ask(peer, ECluster::Nodes).await?, ask(peer, ECluster::Moves).await?);
    let mut out = std::io::stdout().lock();
    writeln!(out, "node  status   state     holds  leads  clients")?;
    for node in items(&nodes) {
        let [id, holds, leads] =
            ["node_id", "replicas", "leaders"].map(|name| number(node, name).unwrap_or(0));
        let [status, state, address, reason] =
            ["status", "state", "client_address", "reason"].map(|name| text(node, name));
        let line = format!(
            "{id:>4}  {status:<7}  {state:<8}  {holds:>5}  {leads:>5}  {address}  {reason}"
        );
        writeln!(out, "{}", line.trim_end())?;
    }
    items(&moves).iter().try_for_each(|it| writeln!(out, "{}", Move(it)))?;
    Ok(())
}

/// Shows steps and progress until nothing moves any more.
async fn wait(io: &Io, peer: &mut Peer) -> Result<(), Stopped> {
    let bar = ProgressBar::new(BAR_STEPS);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {percent:>3} % {wide_msg}") {
        bar.set_style(style);
    }
    // Per bucket the most entries that it lacked, and what was told of it last.
    let (mut most, mut told) = (BTreeMap::<u64, u64>::new(), BTreeMap::new());
    let (mut quiet, mut look) = (0, 0);
    while quiet < QUIET_LOOKS {
        let (nodes, moves) = (ask(peer, ECluster::Nodes).await?, ask(peer, ECluster::Moves).await?);
        let moves: Vec<_> = items(&moves).iter().map(Move).filter(Move::goes_on).collect();
        if moves.iter().any(|it| text(it.0, "step") == "paused") {
            bar.finish_and_clear();
            return Err(Stopped::Paused);
        }
        look += 1;
        for it in &moves {
            most.entry(it.bucket())
                .and_modify(|most| *most = it.left().max(*most))
                .or_insert(it.left());
            let is_new = told.insert(it.bucket(), it.stage()) != Some(it.stage());
            if is_new || (bar.is_hidden() && look % TOLD_LOOKS == 0) {
                bar.suspend(|| writeln!(std::io::stderr(), "{it}"))?;
            }
        }
        let (all, left) = (most.values().sum::<u64>(), moves.iter().map(Move::left).sum::<u64>());
        let rate: u64 = moves.iter().filter_map(|it| number(it.0, "bytes_per_second")).sum();
        bar.set_position(all.saturating_sub(left).saturating_mul(BAR_STEPS) / all.max(1));
        let (count, left, rate) = (moves.len(), HumanCount(left), HumanBytes(rate));
        bar.set_message(format!("{count} buckets move, {left} entries left, {rate}/s"));
        let is_at_rest = moves.is_empty() && !items(&nodes).iter().any(is_in_passing);
        quiet = if is_at_rest { quiet + 1 } else { 0 };
        io.sleep(LOOK).await;
    }
    bar.finish_and_clear();
    show(peer).await
}

/// Whether a node is about to be given its share, or to be forgotten.
fn is_in_passing(node: &Value) -> bool {
    match text(node, "state").as_str() {
        "leaving" => true,
        "joining" | "gone" => text(node, "status") == "up",
        _ => false,
    }
}

impl Move<'_> {
    fn bucket(&self) -> u64 {
        number(self.0, "bucket").unwrap_or(0)
    }

    fn left(&self) -> u64 {
        number(self.0, "entries_left").unwrap_or(0)
    }

    fn stage(&self) -> (String, Option<u64>) {
        (text(self.0, "reason"), number(self.0, "node"))
    }

    /// A second node learns for as long as there is no third.
    fn goes_on(&self) -> bool {
        text(self.0, "step") != "learning"
    }
}

impl std::fmt::Display for Move<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (reason, node) = self.stage();
        let reason =
            node.map_or(reason.clone(), |it| reason.replace("the node", &format!("node {it}")));
        write!(f, "bucket {}: {}, {reason}", self.bucket(), text(self.0, "step"))?;
        match self.left() {
            0 => Ok(()),
            left => write!(f, " ({} entries left)", HumanCount(left)),
        }
    }
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

/// A field of a map.
pub(super) fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(entries) = value else { return None };
    let is_it = |key: &Value| matches!(key, Value::Simple(key) if key == name);
    entries.iter().find(|(key, _)| is_it(key)).map(|(_, value)| value)
}

fn number(value: &Value, name: &str) -> Option<u64> {
    let Some(Value::Integer(number)) = field(value, name) else { return None };
    u64::try_from(*number).ok()
}

pub(super) fn text(value: &Value, name: &str) -> String {
    if let Some(Value::Simple(text)) = field(value, name) { text.clone() } else { String::new() }
}

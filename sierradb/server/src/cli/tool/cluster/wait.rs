//! Polls the cluster until it reaches a [goal](super::goal), and shows the progress. Times out if the cluster stops
//! making progress.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use indicatif::ProgressBar;
use sierradb_io::Io;
use sierradb_net::RespClient;

use super::args::WaitArgs;
use super::error::ToolError;
use super::goal::{Goal, Obstacles};
use super::moves::CopyProgress;
use super::status;
use super::view::ClusterView;
use crate::cli::tool::ToolOutput;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The number of consecutive polls that must show the goal as reached. One poll is not enough, because bucket leaders
/// learn of a change slightly later than the node that received the command.
const STABLE_POLLS: u32 = 6;

/// How often progress is printed if there is no progress bar.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);

/// Detects whether the cluster is making progress towards a goal. Switching back and forth between problems that were
/// already seen is not progress.
#[derive(Default)]
pub(super) struct ProgressTracker {
    /// The descriptions of all problems and replica move steps that earlier polls have seen.
    seen: BTreeSet<String>,
    /// The lowest number of obstacles in any poll since a new obstacle last appeared.
    fewest: usize,
    /// For each bucket, the number of log entries that its new replicas still had to copy at the last poll.
    entries_left: BTreeMap<u64, u64>,
    /// The largest total copy size seen for each bucket, in bytes. Entries remain after their moves finish, so that the
    /// overall progress percentage does not drop.
    totals: BTreeMap<u64, u64>,
}

/// The result of comparing the latest poll of the cluster's state with all earlier polls.
pub(super) struct ProgressUpdate {
    pub(super) is_progress: bool,
    /// Descriptions of the problems and replica move steps that no earlier poll has seen.
    pub(super) news: Vec<String>,
    /// The combined progress of all replica copies since the wait began.
    pub(super) copy: Option<CopyProgress>,
}

impl ProgressTracker {
    pub(super) fn observe(&mut self, obstacles: &Obstacles<'_>) -> ProgressUpdate {
        let stages = obstacles.moves.iter().map(|it| it.describe_stage());
        let keys = obstacles.problems.iter().cloned().chain(stages);
        let lines = keys.zip(obstacles.lines());
        let news: Vec<_> =
            lines.filter_map(|(key, line)| self.seen.insert(key).then_some(line)).collect();
        let mut is_progress = !news.is_empty() || obstacles.len() < self.fewest;
        if is_progress {
            self.fewest = obstacles.len();
        }
        for it in &obstacles.moves {
            let before = self.entries_left.insert(it.bucket, it.entries_left);
            is_progress |= before.is_some_and(|before| it.entries_left < before);
            let total = self.totals.entry(it.bucket).or_default();
            *total = it.copy.map_or(0, |copy| copy.total).max(*total);
        }
        let total = self.totals.values().fold(0, |sum, it| it.saturating_add(sum));
        let copy = CopyProgress::sum(obstacles.moves.iter().copied())
            .map(|sum| CopyProgress { total, ..sum });
        ProgressUpdate { is_progress, news, copy }
    }
}

/// Waits until `goal` is reached, then prints the cluster's status.
pub(super) async fn wait_for_goal(
    io: &Io,
    peer: &mut RespClient,
    goal: Goal,
    args: &WaitArgs,
    console: &dyn ToolOutput,
) -> Result<(), ToolError> {
    let bar = console.progress_bar("{bar:30} {wide_msg}");
    let reached = poll_until_reached(io, peer, goal, args, &bar, console).await;
    bar.finish_and_clear();
    Ok(status::print(&reached?, &mut console.stdout())?)
}

async fn poll_until_reached(
    io: &Io,
    peer: &mut RespClient,
    goal: Goal,
    args: &WaitArgs,
    bar: &ProgressBar,
    console: &dyn ToolOutput,
) -> Result<ClusterView, ToolError> {
    let (mut tracker, mut quiet, flags) =
        (ProgressTracker::default(), 0, args.server.format_flags());
    let (mut progressed_at, mut printed_at) = (io.clock().now(), io.clock().now());
    loop {
        let mut view = ClusterView::fetch(peer, &flags).await?;
        if goal.obstacles(&view)?.len() == 0 {
            view.fetch_voter_status(peer).await?;
        }
        let (obstacles, now) = (goal.obstacles(&view)?, io.clock().now());
        quiet = if obstacles.len() == 0 { quiet + 1 } else { 0 };
        if quiet >= STABLE_POLLS || (quiet > 0 && view.is_single) {
            return Ok(view);
        }
        let ProgressUpdate { is_progress, mut news, copy } = tracker.observe(&obstacles);
        if is_progress {
            progressed_at = now;
        } else if quiet == 0 && now.since(progressed_at).as_secs() >= args.timeout {
            let obstacles = obstacles.lines();
            return Err(ToolError::NoProgress { seconds: args.timeout, obstacles });
        }
        if bar.is_hidden() && now.since(printed_at) >= PRINT_INTERVAL {
            printed_at = now;
            news = obstacles.lines();
            news.extend(copy.map(|copy| format!("all moves: {copy}")));
        }
        bar.suspend(|| news.iter().try_for_each(|line| writeln!(console.stderr(), "{line}")))?;
        if let Some(copy) = copy {
            bar.set_position(copy.percent());
        }
        let first = || obstacles.lines().into_iter().next().unwrap_or_default();
        bar.set_message(copy.map_or_else(first, |copy| copy.to_string()));
        io.sleep(POLL_INTERVAL).await;
    }
}

//! `sierradb repair`: reports corruption in a bucket or the manifest, and discards data only if an `--accept` flag allows it.

use std::io::Write;
use std::path::Path;

use sierradb::internal::Engine;
use sierradb::repair::{
    Hole, HoleLoss, Holes, LOST_EVENT_NAME, LostPartition, ManifestPlan, RepairError, TailLoss,
    accept_hole, accept_tail_loss, find_hole_effects, find_holes, find_manifest, find_tail_loss,
    finish_repair, is_sole_voter, rebuild_manifest,
};
use sierradb_cluster::Node;
use sierradb_io::Io;

use crate::cli::flags::RepairArgs;
use crate::cli::output::{
    EXIT_OK, EXIT_REPORT_ONLY, describe_lost_notes, fail, is_notes_partition, stderr, stdout,
    write_removal_loss,
};

const REPAIRED_BY_OTHERS: &str = "other nodes have replicas of this bucket. Start this node, and it repairs the bucket from them. If those nodes are permanently lost, see `sierradb recover`";
const NO_TAIL_LOSS: &str = "the log cannot be truncated while other nodes replicate it. Use --accept-hole, or first convert this node to a single-node server with `sierradb recover`";

/// Reports corruption and, with an `--accept` flag, repairs it. Returns the exit code: 0 repaired or nothing to repair,
/// 1 report only, 3 failed.
///
/// # Errors
/// Fails if stdout cannot be written. Nothing is changed until the whole report has been printed.
pub async fn run_repair(io: &Io, args: &RepairArgs) -> std::io::Result<u8> {
    let dir = Path::new(&args.dir);
    let result = match args.bucket {
        Some(bucket_id) => repair_log(io, dir, args, bucket_id).await,
        None => repair_manifest(io, dir, args.accept).await,
    };
    match result {
        Ok(code) => Ok(code),
        Err(CliRepairError::Output(error)) => Err(error),
        Err(CliRepairError::Repair(
            error @ (RepairError::LogSound { .. } | RepairError::ManifestSound),
        )) => {
            writeln!(stdout(), "{error}")?;
            Ok(EXIT_OK)
        }
        Err(CliRepairError::Clustered(reason)) => {
            fail(format!("data directory {} belongs to a cluster: {reason}", dir.display()))
        }
        Err(CliRepairError::Repair(error)) => fail(error),
    }
}

enum CliRepairError {
    Output(std::io::Error),
    Repair(RepairError),
    /// The repair is refused, for the given reason, because the bucket is replicated in a cluster.
    Clustered(&'static str),
}

impl From<std::io::Error> for CliRepairError {
    fn from(error: std::io::Error) -> Self {
        Self::Output(error)
    }
}

impl From<RepairError> for CliRepairError {
    fn from(error: RepairError) -> Self {
        Self::Repair(error)
    }
}

async fn repair_log(
    io: &Io,
    dir: &Path,
    args: &RepairArgs,
    bucket: u16,
) -> Result<u8, CliRepairError> {
    // Use the data directory's cluster membership to decide whether the bucket is replicated. The bucket's own files
    // are not enough, because a bucket that has lost its state file looks unreplicated.
    let is_replicated =
        Node::stored_membership(io, dir).await.ok().flatten().is_some_and(|known| {
            known.has_peers && known.charter.is_some_and(|charter| charter.factor > 1)
        });
    if is_replicated && !is_sole_voter(io, dir, bucket).await? {
        return Err(CliRepairError::Clustered(REPAIRED_BY_OTHERS));
    }
    if is_replicated && args.accept_tail_loss {
        return Err(CliRepairError::Clustered(NO_TAIL_LOSS));
    }
    if finish_repair(io, dir, bucket).await? {
        writeln!(stdout(), "finished a repair that had been interrupted")?;
    }
    let sizes = Engine::sizes_of(io, dir).await.map_err(RepairError::from)?;
    let visible = sizes.map_or(u16::MAX, |sizes| sizes.partition_count);
    if args.accept_hole {
        let (loss, removals) = find_hole_effects(io, dir, bucket).await?;
        show_hole_loss(&loss, visible)?;
        write_removal_loss(&mut stdout(), &removals)?;
        let holes = find_holes(io, dir, bucket).await?;
        accept_hole(io, dir, &loss).await?;
        writeln!(stdout(), "done; the corrupt segments are in the bucket's damaged/ directory")?;
        warn_remaining_hole(holes.holes.first().filter(|it| it.segment < loss.segment))?;
        return Ok(EXIT_OK);
    }
    let loss = match find_tail_loss(io, dir, bucket).await {
        Err(sound @ RepairError::LogSound { .. }) => {
            // The part of the log that startup reads is intact. Scan the rest of the log, which may still contain
            // corruption.
            let holes = find_holes(io, dir, bucket).await?;
            show_holes(&holes, visible)?;
            if holes.hole_count == 0 {
                return Err(sound.into());
            }
            show_hole_preview(io, dir, bucket, visible).await?;
            writeln!(stdout(), "nothing was changed")?;
            return Ok(EXIT_REPORT_ONLY);
        }
        loss => loss?,
    };
    show_tail_loss(&loss, visible)?;
    let holes = find_holes(io, dir, bucket).await?;
    if !args.accept_tail_loss {
        show_holes(&holes, visible)?;
        let mut out = stdout();
        writeln!(out, "nothing was changed; there are two ways to repair the bucket:")?;
        show_hole_preview(io, dir, bucket, visible).await?;
        match is_replicated {
            true => writeln!(out, "--accept-tail-loss is not possible: {NO_TAIL_LOSS}")?,
            false => writeln!(out, "--accept-tail-loss discards everything listed above")?,
        }
        return Ok(EXIT_REPORT_ONLY);
    }
    accept_tail_loss(io, dir, &loss).await?;
    let is_kept = loss.frame_count + loss.unnamed_bytes > 0 || !loss.later_segments.is_empty();
    let kept = match is_kept {
        true => "a copy of the discarded data is in the bucket's damaged/ directory",
        false => "no copy was saved, because nothing remained of the lost data",
    };
    writeln!(stdout(), "done; {kept}")?;
    warn_remaining_hole(holes.holes.first())?;
    Ok(EXIT_OK)
}

async fn show_hole_preview(io: &Io, dir: &Path, bucket: u16, visible: u16) -> std::io::Result<()> {
    let (effects, mut out) = (find_hole_effects(io, dir, bucket).await, stdout());
    let (HoleLoss { segment, kept_events, partitions, .. }, removals) = match effects {
        Ok(effects) => effects,
        Err(error) => return writeln!(out, "--accept-hole is not possible: {error}"),
    };
    let lost = partitions.iter().filter(|it| !is_notes_partition(it, visible));
    let lost: u64 = lost.map(|it| it.events).sum();
    writeln!(
        out,
        "--accept-hole keeps {kept_events} events from segment {segment} onward, and replaces {lost} lost events with placeholder events",
    )?;
    write_removal_loss(&mut out, &removals)
}

/// Warns if a corrupt range (`hole`) remains earlier in the log than the part that was repaired.
fn warn_remaining_hole(hole: Option<&Hole>) -> std::io::Result<()> {
    let Some(Hole { segment, offset, .. }) = hole else { return Ok(()) };
    writeln!(
        stderr(),
        "warning: the bucket is still corrupt in segment {segment} at offset {offset}; run the repair again, with --accept-hole"
    )
}

fn show_hole_loss(loss: &HoleLoss, partition_count: u16) -> std::io::Result<()> {
    let mut out = stdout();
    let HoleLoss { bucket_id, segment, offset, cause, kept_events, .. } = loss;
    writeln!(out, "bucket {bucket_id} segment {segment} offset {offset}: {cause}")?;
    writeln!(
        out,
        "{kept_events} events from segment {segment} onward are readable and will be kept"
    )?;
    for partition in &loss.partitions {
        if is_notes_partition(partition, partition_count) {
            writeln!(out, "{}", describe_lost_notes(partition))?;
            continue;
        }
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        writeln!(
            out,
            "partition {partition_id} has lost {events} events between sequences {first_sequence} and {last_sequence}; they will be replaced with placeholder events named {LOST_EVENT_NAME}",
        )?;
    }
    let rest = [
        (
            loss.unknown_streams,
            "of the lost events belong to unknown streams; if they were the last events of those streams, their versions will be reused",
        ),
        (
            loss.unnamed_frames,
            "frames are completely unreadable; if they held the last events of a partition or stream, those sequences and versions will be reused",
        ),
        (
            loss.unnamed_bytes,
            "bytes after the last frame belong to no frame; they are an unacknowledged append or the remains of lost frames",
        ),
        (
            loss.refused_frames,
            "frames do not continue the log or were never completely written, and will be discarded",
        ),
    ];
    for (count, text) in rest.iter().filter(|(count, _)| *count > 0) {
        writeln!(out, "{count} {text}")?;
    }
    Ok(())
}

fn show_tail_loss(loss: &TailLoss, partition_count: u16) -> std::io::Result<()> {
    let mut out = stdout();
    let TailLoss { bucket_id, segment, offset, cause, last_index, .. } = loss;
    writeln!(out, "bucket {bucket_id} segment {segment} offset {offset}: {cause}")?;
    let named = if loss.frames.is_empty() {
        "none of the lost frames can be identified"
    } else {
        "these frames would be lost:"
    };
    writeln!(out, "the log would end with index {last_index}; {named}")?;
    for frame in &loss.frames {
        let state = if frame.is_readable { "readable" } else { "damaged" };
        if frame.partition_id >= partition_count {
            let (segment, offset, index) = (frame.segment, frame.offset, frame.index);
            writeln!(out, "segment {segment} offset {offset} index {index} internal {state}")?;
            continue;
        }
        writeln!(
            out,
            "segment {} offset {} index {} partition {} sequence {} events {} {state}",
            frame.segment,
            frame.offset,
            frame.index,
            frame.partition_id,
            frame.first_sequence,
            frame.events,
        )?;
    }
    let listed = u64::try_from(loss.frames.len()).unwrap_or(u64::MAX);
    if loss.frame_count > listed {
        writeln!(out, "and {} more frames", loss.frame_count - listed)?;
    }
    for partition in &loss.partitions {
        if is_notes_partition(partition, partition_count) {
            writeln!(out, "{}", describe_lost_notes(partition))?;
            writeln!(
                out,
                "without them, earlier events that they trimmed or erased become visible again, unless their content is already gone from the disk"
            )?;
            continue;
        }
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        let readable = partition.readable_events;
        writeln!(
            out,
            "partition {partition_id} would lose {events} events, sequences {first_sequence} to {last_sequence}, {readable} of them readable",
        )?;
    }
    if !loss.later_segments.is_empty() {
        writeln!(out, "segments that would be discarded entirely: {:?}", loss.later_segments)?;
    }
    writeln!(out, "{} more bytes belong to no identifiable frame", loss.unnamed_bytes)
}

/// Prints the corrupt ranges that the server skips at startup. Reads of these ranges fail.
fn show_holes(holes: &Holes, partition_count: u16) -> std::io::Result<()> {
    if holes.hole_count == 0 {
        return Ok(());
    }
    let bucket_id = holes.bucket_id;
    let mut out = stdout();
    writeln!(out, "these ranges are unreadable, but the server can serve the events after them:")?;
    for hole in &holes.holes {
        writeln!(
            out,
            "bucket {bucket_id} segment {} offset {} index {} to {}: {}",
            hole.segment, hole.offset, hole.first_index, hole.last_index, hole.cause,
        )?;
    }
    let listed = u64::try_from(holes.holes.len()).unwrap_or(u64::MAX);
    if holes.hole_count > listed {
        writeln!(out, "and {} more", holes.hole_count - listed)?;
    }
    for partition in &holes.partitions {
        if is_notes_partition(partition, partition_count) {
            writeln!(out, "{}", describe_lost_notes(partition))?;
            continue;
        }
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        writeln!(
            out,
            "partition {partition_id}: {events} events between sequences {first_sequence} and {last_sequence}",
        )?;
    }
    writeln!(
        out,
        "a backup can restore these events. Otherwise, --accept-hole corrects single flipped bits and replaces the other events with placeholder events, so that subscriptions can continue past them"
    )
}

async fn repair_manifest(io: &Io, dir: &Path, is_accepted: bool) -> Result<u8, CliRepairError> {
    let plan = find_manifest(io, dir).await?;
    show_manifest_plan(&plan)?;
    if !is_accepted {
        let mut out = stdout();
        writeln!(out, "nothing was changed; add --accept to write this manifest")?;
        return Ok(EXIT_REPORT_ONLY);
    }
    rebuild_manifest(io, dir, &plan).await?;
    writeln!(stdout(), "done; the old manifest, if there was one, is kept next to the new one")?;
    Ok(EXIT_OK)
}

fn show_manifest_plan(plan: &ManifestPlan) -> std::io::Result<()> {
    let mut out = stdout();
    writeln!(out, "settings found in {} segment headers:", plan.headers)?;
    writeln!(out, "partitions {}", plan.partition_count)?;
    writeln!(out, "buckets {}", plan.bucket_count)?;
    writeln!(out, "segment size {}", plan.segment_size_bytes)?;
    match plan.hash_seed {
        Some(_) => writeln!(out, "index files can be kept"),
        None => writeln!(out, "index files will be rebuilt at the next startup"),
    }
}

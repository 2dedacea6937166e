//! `sierradb repair`: shows what is damaged and, only if told so by name, gives it up.

use std::io::Write;
use std::path::Path;

use sierradb::repair::{
    HoleLoss, Holes, LOST_EVENT_NAME, LostPartition, ManifestPlan, RepairError, TailLoss,
    accept_hole, accept_tail_loss, find_hole_loss, find_holes, find_manifest, find_tail_loss,
    finish_repair, is_sole_voter, rebuild_manifest,
};
use sierradb_cluster::Node;
use sierradb_io::Io;

use crate::cli::flags::RepairArgs;

/// Nothing is wrong, or it is repaired.
const DONE: u8 = 0;
/// Something is wrong and was only shown.
const SHOWN: u8 = 1;
/// It could not be looked at or repaired.
const CANNOT_RUN: u8 = 3;

const REPAIRED_BY_OTHERS: &str = "other nodes vote in this bucket, and repair it while this node runs. If they are gone, see `sierradb recover`";
const NO_TAIL_LOSS: &str = "its log cannot be cut while other nodes copy it. Use --accept-hole, or make a single server of it with `sierradb recover` first";

/// Shows, and with the flag that says so repairs; returns the exit code: 0 nothing to do or done, 1 shown only,
/// 3 not possible.
///
/// # Errors
/// If stdout takes no more; nothing is changed before everything was shown.
pub async fn run_repair(io: &Io, args: &RepairArgs) -> std::io::Result<u8> {
    let dir = Path::new(&args.dir);
    let result = match args.bucket {
        Some(bucket_id) => repair_log(io, dir, args, bucket_id).await,
        None => repair_manifest(io, dir, args.accept).await,
    };
    match result {
        Ok(code) => Ok(code),
        Err(Stopped::Output(error)) => Err(error),
        Err(Stopped::Repair(
            error @ (RepairError::LogSound { .. } | RepairError::ManifestSound),
        )) => {
            writeln!(std::io::stdout(), "{error}")?;
            Ok(DONE)
        }
        Err(Stopped::Clustered(reason)) => {
            writeln!(
                std::io::stderr(),
                "error: data directory {} belongs to a cluster: {reason}",
                dir.display()
            )?;
            Ok(CANNOT_RUN)
        }
        Err(Stopped::Repair(error)) => {
            writeln!(std::io::stderr(), "error: {error}")?;
            Ok(CANNOT_RUN)
        }
    }
}

/// Why a repair went no further.
enum Stopped {
    Output(std::io::Error),
    Repair(RepairError),
    /// Other nodes depend on this copy of the bucket.
    Clustered(&'static str),
}

impl From<std::io::Error> for Stopped {
    fn from(error: std::io::Error) -> Self {
        Self::Output(error)
    }
}

impl From<RepairError> for Stopped {
    fn from(error: RepairError) -> Self {
        Self::Repair(error)
    }
}

async fn repair_log(io: &Io, dir: &Path, args: &RepairArgs, bucket: u16) -> Result<u8, Stopped> {
    // A bucket that has lost its state does not say whose it is, so the directory is asked first.
    let is_replicated = Node::belonging(io, dir).await.ok().flatten().is_some_and(|known| {
        known.has_peers && known.charter.is_some_and(|charter| charter.factor > 1)
    });
    if is_replicated && !is_sole_voter(io, dir, bucket).await? {
        return Err(Stopped::Clustered(REPAIRED_BY_OTHERS));
    }
    if is_replicated && args.accept_tail_loss {
        return Err(Stopped::Clustered(NO_TAIL_LOSS));
    }
    if finish_repair(io, dir, bucket).await? {
        writeln!(std::io::stdout(), "a repair that was interrupted is finished now")?;
    }
    if args.accept_hole {
        let loss = find_hole_loss(io, dir, bucket).await?;
        show_hole_loss(&loss)?;
        accept_hole(io, dir, &loss).await?;
        writeln!(std::io::stdout(), "done; the old segments are in damaged/ of the bucket")?;
        return Ok(DONE);
    }
    let loss = match find_tail_loss(io, dir, bucket).await {
        Err(sound @ RepairError::LogSound { .. }) => {
            // A start reads the log to its end, but not all of it: the rest is read here.
            let holes = find_holes(io, dir, bucket).await?;
            show_holes(&holes)?;
            return if holes.hole_count > 0 { Ok(SHOWN) } else { Err(sound.into()) };
        }
        loss => loss?,
    };
    show_loss(&loss)?;
    if !args.accept_tail_loss {
        show_holes(&find_holes(io, dir, bucket).await?)?;
        let mut out = std::io::stdout();
        writeln!(out, "nothing was changed; there are two ways on:")?;
        match find_hole_loss(io, dir, bucket).await {
            Ok(loss) => {
                let HoleLoss { kept_events, partitions, .. } = loss;
                let lost: u64 = partitions.iter().map(|partition| partition.events).sum();
                writeln!(
                    out,
                    "--accept-hole keeps {kept_events} events from segment {} on, with {lost} stand-ins for lost ones",
                    loss.segment
                )?;
            }
            Err(error) => writeln!(out, "--accept-hole is not possible: {error}")?,
        }
        match is_replicated {
            true => writeln!(out, "--accept-tail-loss is not possible: {NO_TAIL_LOSS}")?,
            false => writeln!(out, "--accept-tail-loss gives up all that is listed above")?,
        }
        return Ok(SHOWN);
    }
    accept_tail_loss(io, dir, &loss).await?;
    let is_kept = loss.frame_count + loss.unnamed_bytes > 0 || !loss.later_segments.is_empty();
    let kept = match is_kept {
        true => "a copy of what was given up is in damaged/ of the bucket",
        false => "of what was lost there was nothing left to copy",
    };
    writeln!(std::io::stdout(), "done; {kept}")?;
    Ok(DONE)
}

/// What is lost although all that is readable stays.
fn show_hole_loss(loss: &HoleLoss) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let HoleLoss { bucket_id, segment, offset, cause, kept_events, .. } = loss;
    writeln!(out, "bucket {bucket_id} segment {segment} offset {offset}: {cause}")?;
    writeln!(out, "{kept_events} events from segment {segment} on are readable and stay")?;
    for partition in &loss.partitions {
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        writeln!(
            out,
            "partition {partition_id} has lost {events} events between sequences {first_sequence} and {last_sequence}: they get stand-ins named {LOST_EVENT_NAME}",
        )?;
    }
    let rest = [
        (
            loss.unknown_streams,
            "of these belonged to streams that are not known: if they were the last ones there, their versions are given again",
        ),
        (
            loss.unnamed_frames,
            "frames are lost with all they say: if the last events of a partition or stream were there, their numbers are given again",
        ),
        (
            loss.unnamed_bytes,
            "bytes behind the last frame belong to none: an append that was never answered, or lost frames",
        ),
        (
            loss.refused_frames,
            "frames do not continue the log, or were never stored as a whole, and are left out",
        ),
    ];
    for (count, text) in rest.iter().filter(|(count, _)| *count > 0) {
        writeln!(out, "{count} {text}")?;
    }
    Ok(())
}

fn show_loss(loss: &TailLoss) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let TailLoss { bucket_id, segment, offset, cause, last_index, .. } = loss;
    writeln!(out, "bucket {bucket_id} segment {segment} offset {offset}: {cause}")?;
    let named = if loss.frames.is_empty() {
        "no frame of what is lost can be named"
    } else {
        "these frames would be lost:"
    };
    writeln!(out, "the log would end with index {last_index}; {named}")?;
    for frame in &loss.frames {
        let state = if frame.is_readable { "readable" } else { "damaged" };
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
        writeln!(out, "and {} frames more", loss.frame_count - listed)?;
    }
    for partition in &loss.partitions {
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        let readable = partition.readable_events;
        writeln!(
            out,
            "partition {partition_id} would lose {events} events, sequences {first_sequence} to {last_sequence}, {readable} of them readable",
        )?;
    }
    if !loss.later_segments.is_empty() {
        writeln!(out, "segments given up as a whole: {:?}", loss.later_segments)?;
    }
    writeln!(out, "{} bytes more belong to no frame that can be named", loss.unnamed_bytes)
}

/// What a start passes and reads are refused.
fn show_holes(holes: &Holes) -> std::io::Result<()> {
    if holes.hole_count == 0 {
        return Ok(());
    }
    let bucket_id = holes.bucket_id;
    let mut out = std::io::stdout().lock();
    writeln!(out, "unreadable, while what lies behind is served:")?;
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
        let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = partition;
        writeln!(
            out,
            "partition {partition_id}: {events} events between sequences {first_sequence} and {last_sequence}",
        )?;
    }
    writeln!(
        out,
        "a copy can bring these back; --accept-hole puts single flipped bits right, and stand-ins in the place of the rest, so that subscriptions pass"
    )
}

async fn repair_manifest(io: &Io, dir: &Path, is_accepted: bool) -> Result<u8, Stopped> {
    let plan = find_manifest(io, dir).await?;
    show_plan(&plan)?;
    if !is_accepted {
        let mut out = std::io::stdout();
        writeln!(out, "nothing was changed; add --accept to write this manifest")?;
        return Ok(SHOWN);
    }
    rebuild_manifest(io, dir, &plan).await?;
    writeln!(std::io::stdout(), "done; the damaged manifest is kept beside the new one")?;
    Ok(DONE)
}

fn show_plan(plan: &ManifestPlan) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{} segment headers say:", plan.headers)?;
    writeln!(out, "partitions {}", plan.partition_count)?;
    writeln!(out, "buckets {}", plan.bucket_count)?;
    writeln!(out, "segment size {}", plan.segment_size_bytes)?;
    match plan.hash_seed {
        Some(_) => writeln!(out, "index files can be kept"),
        None => writeln!(out, "index files are built anew at the next start"),
    }
}

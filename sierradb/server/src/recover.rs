//! `sierradb recover`: shows what is left of a cluster that has lost its majority and, only if told so, serves that again.

use std::io::Write;
use std::path::{Path, PathBuf};

use sierradb_cluster::{Recovery, Salvage};
use sierradb_io::Io;

use crate::flags::RecoverArgs;

/// It is recovered.
const DONE: u8 = 0;
/// It was only shown.
const SHOWN: u8 = 1;
/// It could not be looked at or recovered.
const CANNOT_RUN: u8 = 3;

/// Shows, and with `--new-quorum` recovers; returns the exit code: 0 done, 1 shown only, 3 not possible.
///
/// # Errors
/// If stdout takes no more; nothing is changed before everything was shown.
pub async fn run_recover(io: &Io, args: &RecoverArgs) -> std::io::Result<u8> {
    let (dir, others): (_, Vec<_>) = (&args.dir, args.with.iter().map(PathBuf::from).collect());
    let recovery = match Recovery::open(io, Path::new(dir), &others).await {
        Ok(recovery) => recovery,
        Err(error) => return refuse(&error.to_string()),
    };
    let salvage = recovery.salvage();
    let shown = salvage.iter().try_for_each(|it| writeln!(std::io::stdout(), "{}", told(it)));
    let lost: Vec<u16> = salvage
        .iter()
        .filter(|it| it.source.is_none() || it.reached.is_some())
        .map(|it| it.bucket)
        .collect();
    let is_refused = !lost.is_empty() && !args.accept_lost_buckets;
    if shown.is_err() || !args.new_quorum || is_refused {
        recovery.close().await;
        shown?;
        if args.new_quorum {
            return refuse(&format!(
                "no whole copy of buckets {lost:?} is here: name the directories of other nodes with --with, or give up what is missing with --accept-lost-buckets"
            ));
        }
        writeln!(
            std::io::stdout(),
            "Appends that only the lost nodes had stored are not in this, answered or not.\n\
             Nothing was changed. With --new-quorum {dir} leaves its cluster for good, and holds this."
        )?;
        return Ok(SHOWN);
    }
    if let Err(error) = recovery.carry_out().await {
        return refuse(&format!("{error}; run the same command again"));
    }
    writeln!(
        std::io::stdout(),
        "{dir} is now the directory of one server. Start it with --cluster-address and --allow-join, without --node-count, \
         --node-index or --join; then let empty directories join it."
    )?;
    Ok(DONE)
}

fn refuse(cause: &str) -> std::io::Result<u8> {
    writeln!(std::io::stderr(), "error: {cause}").map(|()| CANNOT_RUN)
}

fn told(
    Salvage { bucket, source, last, committed, reached, is_bystander, damage }: &Salvage,
) -> String {
    let Some(source) = source else { return format!("bucket {bucket}: no copy is left") };
    let mut line = format!("bucket {bucket}: entries up to {last}, from {}", source.display());
    if committed < last {
        let first = committed + 1;
        line +=
            &format!("; nobody can prove that {first} to {last} were committed, and they are kept");
    }
    if let Some(reached) = reached {
        line += &format!("; NOT WHOLE: it went up to entry {reached} at least");
    } else if *is_bystander {
        line += "; this copy did not vote, and may be far behind";
    }
    if let Some(damage) = damage {
        line += &format!("; its log may have gone on behind damage: {damage}");
    }
    line
}

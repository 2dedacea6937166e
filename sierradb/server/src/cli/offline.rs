//! `sierradb verify`, and `sierradb dump` of a segment file. Both read files directly and need no server.

use std::io::{ErrorKind, IsTerminal, Write};
use std::path::Path;

use serde_json::{Value as Json, json};
use sierradb::{
    DumpItem, LogEnding, Soundness, VerifyDepth, VerifyOptions, VerifyProgress, VerifyReport,
    dump_segment, verify,
};
use sierradb_io::{DiskError, Io};
use sierradb_protocol::escape_controls;

use crate::cli::flags::{DumpArgs, VerifyArgs};
use crate::cli::output::{EXIT_FAILED, fail, stdout};
use crate::cli::tool::run_dump_events;

/// Checks a data directory and prints the findings. Returns the exit code: 0 sound, 1 repairable at startup without
/// loss, 2 corrupt, 3 the check could not run.
///
/// # Errors
/// Fails if stdout cannot be written.
pub async fn run_verify(io: &Io, args: &VerifyArgs) -> std::io::Result<u8> {
    let depth = if args.quick { VerifyDepth::Quick } else { VerifyDepth::Full };
    let options = VerifyOptions { bucket_id: args.bucket, depth };
    let mut progress = ProgressLine::new();
    let result = verify(io, Path::new(&args.dir), options, &mut |at| progress.show(at)).await;
    progress.clear();
    let mut out = stdout();
    match (&result, args.json) {
        (Ok(report), true) => writeln!(out, "{:#}", as_json(report))?,
        (Ok(report), false) => print_report(&mut out, report)?,
        (Err(error), true) => writeln!(out, "{:#}", json!({ "error": error.to_string() }))?,
        (Err(error), false) => return fail(error),
    }
    Ok(result.map_or(EXIT_FAILED, |report| exit_code(report.soundness)))
}

/// Prints the events of a server, or the frames and events of one segment file. Returns the exit code: 0 success, 2
/// some data is corrupt, 3 failed.
///
/// # Errors
/// Fails if stderr cannot be written.
pub async fn run_dump(io: &Io, args: &DumpArgs) -> std::io::Result<u8> {
    let Some(segment) = &args.segment else {
        return run_dump_events(io, &args.server, &args.filter).await;
    };
    let mut out = std::io::BufWriter::new(std::io::stdout());
    let (mut written, mut code) = (Ok(()), 0);
    let result: Result<(), DiskError> = dump_segment(io, Path::new(segment), &mut |item| {
        if matches!(item, DumpItem::Bad { .. }) {
            code = exit_code(Soundness::Damaged);
        }
        if written.is_ok() {
            written = writeln!(out, "{}", escape_controls(&item.to_string()));
        }
    })
    .await;
    match written.and_then(|()| out.flush()) {
        Ok(()) => result.map_or_else(fail, |()| Ok(code)),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(EXIT_FAILED),
        Err(error) => fail(format!("failed to write to stdout: {error}")),
    }
}

fn exit_code(soundness: Soundness) -> u8 {
    match soundness {
        Soundness::Sound => 0,
        Soundness::Repairable => 1,
        Soundness::Damaged => 2,
    }
}

fn print_report(out: &mut impl Write, report: &VerifyReport) -> std::io::Result<()> {
    for bucket in &report.buckets {
        writeln!(
            out,
            "bucket {}: {} segments, {} frames, {} events, {} bytes, last index {}, end {}",
            bucket.bucket_id,
            bucket.segments,
            bucket.frames,
            bucket.events,
            bucket.frame_bytes,
            bucket.last_index,
            log_ending_name(bucket.ending),
        )?;
    }
    for partition in &report.partitions {
        writeln!(
            out,
            "partition {}: {} events, sequences {} to {}",
            partition.partition_id,
            partition.events,
            partition.first_sequence,
            partition.last_sequence,
        )?;
    }
    for finding in &report.findings {
        writeln!(out, "{}: {finding}", soundness_name(finding.soundness))?;
    }
    if report.unlisted_findings > 0 {
        writeln!(out, "and {} more findings", report.unlisted_findings)?;
    }
    writeln!(out, "{}", soundness_name(report.soundness))
}

pub(crate) fn as_json(report: &VerifyReport) -> Json {
    let buckets = report.buckets.iter().map(|bucket| {
        json!({
            "bucket": bucket.bucket_id,
            "segments": bucket.segments,
            "frames": bucket.frames,
            "events": bucket.events,
            "frame_bytes": bucket.frame_bytes,
            "last_index": bucket.last_index,
            "ending": log_ending_name(bucket.ending),
        })
    });
    let partitions = report.partitions.iter().map(|partition| {
        json!({
            "partition": partition.partition_id,
            "events": partition.events,
            "first_sequence": partition.first_sequence,
            "last_sequence": partition.last_sequence,
        })
    });
    let findings = report.findings.iter().map(|finding| {
        json!({
            "soundness": soundness_name(finding.soundness),
            "bucket": finding.bucket_id,
            "segment": finding.segment,
            "offset": finding.offset,
            "problem": finding.problem.to_string(),
        })
    });
    json!({
        "soundness": soundness_name(report.soundness),
        "buckets": buckets.collect::<Vec<_>>(),
        "partitions": partitions.collect::<Vec<_>>(),
        "findings": findings.collect::<Vec<_>>(),
        "unlisted_findings": report.unlisted_findings,
    })
}

fn soundness_name(soundness: Soundness) -> &'static str {
    match soundness {
        Soundness::Sound => "sound",
        Soundness::Repairable => "repairable",
        Soundness::Damaged => "damaged",
    }
}

fn log_ending_name(ending: LogEnding) -> &'static str {
    match ending {
        LogEnding::Clean => "clean",
        LogEnding::Torn => "torn",
        LogEnding::Holed => "holed",
        LogEnding::Damaged => "damaged",
    }
}

/// A progress line that is updated in place. It is shown only if stderr is a terminal.
pub(crate) struct ProgressLine {
    is_terminal: bool,
}

impl ProgressLine {
    pub(crate) fn new() -> Self {
        Self { is_terminal: std::io::stderr().is_terminal() }
    }

    pub(crate) fn show(&mut self, at: VerifyProgress) {
        let VerifyProgress { bucket_id, segment, offset, pass } = at;
        self.redraw(&format!(
            "bucket {bucket_id} segment {segment}: {} MiB, pass {pass}",
            offset >> 20
        ));
    }

    pub(crate) fn clear(&mut self) {
        self.redraw("");
    }

    pub(crate) fn redraw(&mut self, text: &str) {
        if self.is_terminal {
            // If the write fails because the terminal was closed, stop showing progress instead of failing the command.
            self.is_terminal = write!(std::io::stderr(), "\r\x1b[K{text}").is_ok();
        }
    }
}

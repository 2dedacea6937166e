//! The tables that `sierradb group` prints.

use std::io::Write;

use bytes::Bytes;
use sierradb_protocol::limits::GROUP_TRIES_WARNED;
use sierradb_protocol::reply::{GroupInfo, ParkedStream, SeekPreview};
use sierradb_protocol::{Syntax, escape_controls, quote_word};

use crate::base::messages;
use crate::cli::tool::ServerArgs;

pub(super) fn group_list(groups: &[GroupInfo], out: &mut impl Write) -> std::io::Result<()> {
    let row = |it: &GroupInfo| [it.name.clone(), it.lag().to_string(), it.parked().to_string()];
    print_table(["group", "lag", "parked"], groups.iter().map(row), out)
}

pub(super) fn group_info(group: &GroupInfo, out: &mut impl Write) -> std::io::Result<()> {
    let summary = [
        ("group", group.name.clone()),
        ("id", group.id.to_string()),
        ("filter", format_filter(&group.filter)),
        ("lease", format!("{} ms", group.lease_ms)),
        ("max tries", group.max_tries.map_or("unlimited".to_owned(), |it| it.to_string())),
        ("lag", group.lag().to_string()),
        ("parked", group.parked().to_string()),
        ("delay", format!("{} ms", group.delay_ms)),
        ("revisit", group.revisit_ms.map_or("never".to_owned(), |it| format!("{it} ms"))),
        ("lanes", group.lanes.to_string()),
        ("paused", if group.is_paused { "yes" } else { "no" }.to_owned()),
    ];
    for (name, value) in summary {
        writeln!(out, "{name:<9}  {}", escape_controls(&value))?;
    }
    writeln!(out)?;
    let rows = group.partitions.iter().map(|it| {
        [
            it.partition.to_string(),
            it.next.to_string(),
            it.lag.to_string(),
            it.tries.to_string(),
            it.parked.to_string(),
            it.consumer.clone().unwrap_or_default(),
        ]
    });
    print_table(["partition", "next", "lag", "tries", "parked", "consumer"], rows, out)?;
    let partitions = group.partitions.iter();
    let mut waiting =
        partitions.filter(|it| it.resumes_in_ms > 0 || it.last_error.is_some()).peekable();
    if waiting.peek().is_none() {
        return Ok(());
    }
    writeln!(out)?;
    let rows = waiting.map(|it| {
        let last_error = it.last_error.clone().unwrap_or_default();
        [it.partition.to_string(), format!("{} ms", it.resumes_in_ms), last_error]
    });
    print_table(["partition", "resumes in", "last error"], rows, out)
}

pub(super) fn seek_preview(preview: &SeekPreview, out: &mut impl Write) -> std::io::Result<()> {
    let bound = if preview.is_exact { "" } else { "at most " };
    writeln!(out, "filter            {}", format_filter(&preview.filter))?;
    writeln!(out, "dropped events    {bound}{}", preview.dropped)?;
    writeln!(out, "repeated events   {bound}{}", preview.repeated)?;
    writeln!(out, "unparked streams  {}", preview.unparked)
}

fn format_filter(words: &[Bytes]) -> String {
    match words {
        [] => "none".to_owned(),
        _ => Vec::from_iter(words.iter().map(|it| quote_word(it, Syntax::Redis))).join(" "),
    }
}

/// Warns if a group is paused, if an event keeps failing, or if its filter is probably a mistake.
pub(super) fn group_warnings(
    group: &GroupInfo,
    server: &ServerArgs,
    out: &mut impl Write,
) -> std::io::Result<()> {
    if group.is_paused {
        writeln!(out, "warning: group '{}' is paused", escape_controls(&group.name))?;
    }
    let name = escape_controls(&group.name);
    for row in group.partitions.iter().filter(|it| it.tries >= GROUP_TRIES_WARNED) {
        let (partition, tries) = (row.partition, row.tries);
        write!(out, "warning: group '{name}': partition {partition} waits for ")?;
        match &row.failing {
            Some(event) => writeln!(
                out,
                "version {} of stream '{}', which has failed {tries} times; fix the worker, or run `sierradb group skip {} {partition} {}{}`",
                event.stream_version,
                escape_controls(&String::from_utf8_lossy(&event.stream_id)),
                quote_word(&group.name, Syntax::Shell),
                event.partition_sequence,
                server.format_flags()
            )?,
            None => writeln!(out, "an event that has failed {tries} times")?,
        }
    }
    if let Some(problem) = messages::seconds_warning("SINCE", group.since_ms()) {
        writeln!(out, "warning: group '{name}': {problem}")?;
    }
    // Option names never contain `*`, so the first argument that contains it is a value, and the previous argument is
    // its option name.
    let mut pairs = group.filter.iter().zip(group.filter.iter().skip(1));
    let Some((option, _)) =
        pairs.find(|(option, value)| messages::has_wildcard(value, *option == "PREFIX"))
    else {
        return Ok(());
    };
    let problem = messages::wildcard_warning(&String::from_utf8_lossy(option));
    let line = format!("warning: group '{}': {problem}, with EGROUP SEEK", group.name);
    writeln!(out, "{}", escape_controls(&line))
}

pub(super) fn parked_streams(
    streams: &[ParkedStream],
    out: &mut impl Write,
) -> std::io::Result<()> {
    let rows = streams.iter().map(|it| {
        [
            it.partition.to_string(),
            String::from_utf8_lossy(&it.stream_id).into_owned(),
            it.stream_version.to_string(),
            it.partition_sequence.to_string(),
            if it.is_retrying { "retrying" } else { "parked" }.to_owned(),
            it.reason.clone(),
        ]
    });
    print_table(["partition", "stream", "version", "sequence", "state", "reason"], rows, out)
}

fn print_table<const COLUMNS: usize>(
    head: [&str; COLUMNS],
    rows: impl Iterator<Item = [String; COLUMNS]>,
    out: &mut impl Write,
) -> std::io::Result<()> {
    let mut lines = vec![head.map(str::to_owned)];
    lines.extend(rows.map(|row| row.map(|cell| escape_controls(&cell).into_owned())));
    let mut widths = [0; COLUMNS];
    for line in &lines {
        for (cell, width) in line.iter().zip(&mut widths) {
            *width = cell.chars().count().max(*width);
        }
    }
    for line in &lines {
        let cells = line.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}  "));
        writeln!(out, "{}", cells.collect::<String>().trim_end())?;
    }
    Ok(())
}

//! `sierradb dump`: exports the events of a running server as JSON, one event per line.
//!
//! The server applies the name, prefix and tag filters, so that it can use its indexes. If it refuses a filtered read,
//! for example because it has found corruption, `dump` fetches that page unfiltered and filters
//! it locally.
//!
//! `exact` adds the lines for trimmed streams, and `predecessor` links a continued dump to the previous one.

mod coverage;
#[cfg(feature = "console")]
pub(super) mod download;
mod exact;
mod ordered;
mod predecessor;
mod printer;
mod trims;
mod warnings;

use std::fmt;
use std::io::ErrorKind;
use std::ops::RangeInclusive;

use bytes::Bytes;
use indicatif::ProgressBar;
use sierradb_io::{Io, site};
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{
    EPScan, EPSeek, EPSeq, ERead, ESVer, EScan, ESeek, FollowFrom, ReadSources,
};
use sierradb_protocol::reply::{Event, EventBatch, PulledEvents, ReplyError, read_position};
use sierradb_protocol::{
    Command, ErrorCode, PartitionId, PartitionItem, PartitionSelector, PartitionSet, Position,
    Range, RangeEnd, RangeStart, Selector, StreamId, escape_controls,
};

use uuid::Uuid;

use crate::cli::output::{EXIT_CORRUPT, EXIT_FAILED};
use crate::cli::tool::dump::coverage::Coverage;
use crate::cli::tool::dump::printer::Printer;
use crate::cli::tool::server_info::ServerInfo;
use crate::cli::tool::stdio::{Stdio, ToolOutput, fail, print_above_bar};
use crate::cli::tool::{DumpFilter, ServerArgs};
use crate::serve::pubsub::json;

pub(super) use exact::TRIMMED_FROM_FIELD;
pub(super) use predecessor::{AFTER_FIELD, Predecessor};
pub(super) use printer::{END_FIELD, FAILURE_FIELD, KEY_RULE_FIELD, NUMBER_FIELD};

const PAGE_EVENTS: u64 = 500;

#[derive(Clone)]
enum Source {
    /// A stream, with its partition key if that is not the default for its id.
    Stream(StreamId, Option<Uuid>),
    Partition(PartitionSelector),
}

/// A stream or partition, with the position of its last event when the dump began.
struct BoundedSource {
    source: Source,
    /// The position at which to begin, which is 0 in the first round.
    first: u64,
    last: u64,
}

struct Page {
    events: Vec<Event>,
    /// The version or sequence at which the next page starts, or `None` at the end of the stream or partition.
    next: Option<u64>,
    /// The number of trimmed events that the read skipped, whether or not they match the filter.
    trimmed: u64,
}

#[derive(Debug, thiserror::Error)]
enum DumpError {
    #[error(transparent)]
    Peer(#[from] RespError),
    #[error("{0}; use --skip-damaged to skip unreadable events")]
    Corrupt(RespError),
    #[error("{0}")]
    Argument(String),
    #[error("the server sent an unexpected reply to a read: {0}")]
    Reply(#[from] ReplyError),
    #[error(
        "the dump is no exact copy, because events were trimmed or restored while it ran; dump again, or add --no-trims to get the events that are left. If nothing was trimmed, a stream has a gap from a restore: dump with --no-trims, and import with --renumber"
    )]
    TrimsChanged,
    #[error(
        "events are trimmed faster than the dump reads them; delete the retention rules and dump again, or add --no-trims to get the events that are left"
    )]
    TrimsTooFast,
    #[error("{0}; limit the dump with --prefix or --stream to streams that the user may read")]
    StreamsNotPermitted(RespError),
    #[error("{0}; grant that permission, or add {1}")]
    NotPermitted(RespError, &'static str),
    #[error("failed to write to stdout: {0}")]
    Out(#[from] std::io::Error),
}

impl DumpError {
    /// Explains a `NOPERM`. With `flags`, the dump does not need the refused command.
    fn not_permitted(error: RespError, flags: &'static str) -> Self {
        match error.to_string().contains("no permissions to run") {
            true => Self::NotPermitted(error, flags),
            false => Self::StreamsNotPermitted(error),
        }
    }
}

/// Prints a server's events. Returns the exit code: 0 success, 2 unreadable events were skipped, 3 failed.
///
/// # Errors
/// Fails if stderr cannot be written.
pub async fn run_dump_events(
    io: &Io,
    server: &ServerArgs,
    filter: &DumpFilter,
) -> std::io::Result<u8> {
    run(io, server, filter, &Stdio, Printer::new()).await
}

/// Like [`run_dump_events`], but prints to `console`.
///
/// # Errors
/// Fails if stderr cannot be written.
pub async fn run_dump_events_on(
    io: &Io,
    server: &ServerArgs,
    filter: &DumpFilter,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    run(io, server, filter, console, Printer::captured(console)).await
}

async fn run(
    io: &Io,
    server: &ServerArgs,
    filter: &DumpFilter,
    console: &dyn ToolOutput,
    mut out: Printer<'_>,
) -> std::io::Result<u8> {
    match dump(io, server, filter, console, &mut out).await {
        Ok(0) => Ok(0),
        Ok(skipped) => {
            fail(console, format!("{skipped} unreadable events were skipped")).map(|_| EXIT_CORRUPT)
        }
        // The process reading stdout, such as `head`, has closed the pipe, so exit without an error message.
        Err(DumpError::Out(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(EXIT_FAILED),
        Err(error) => {
            // If this line cannot be written either, the output ends with an unclosed one.
            out.fail(&error.to_string()).ok();
            fail(console, escape_controls(&error.to_string()))
        }
    }
}

/// Runs the dump, and returns the number of unreadable events that were skipped.
async fn dump(
    io: &Io,
    server: &ServerArgs,
    filter: &DumpFilter,
    console: &dyn ToolOutput,
    out: &mut Printer<'_>,
) -> Result<u64, DumpError> {
    if let Some(prefix) = filter.prefix.iter().find(|it| it.ends_with('*')) {
        return Err(DumpError::Argument(warnings::explain_wildcard("prefix", prefix)));
    }
    let selector = filter.selector()?;
    let bar = new_progress_bar(console, 0, "events");
    let only = selected_source(filter)?;
    let mut peer = server.connect(io).await?;
    let info = ServerInfo::fetch(&mut peer).await?;
    out.key_rule = info.field("key_rule").ok().flatten().map(str::to_owned);
    if let Some(problem) = warnings::missing_slash(&mut peer, filter).await? {
        return Err(DumpError::Argument(problem));
    }
    let mut remarks = Vec::new();
    if only.is_none() && selector.is_empty() && filter.has_whole_streams() {
        remarks.extend(warnings::left_out_note(&mut peer, &info).await?);
    }
    let mut reader = Dumper {
        io,
        console,
        page_events: io.knob(site!("dump.page_events"), PAGE_EVENTS, 16),
        peer,
        info,
        filter,
        selector,
        bar,
        out,
        skipped: 0,
        has_trimmed: false,
        remarks,
        last_position: None,
        coverage: None,
        transaction: Vec::new(),
    };
    if filter.has_trims() {
        reader.read_with_trims(only.as_ref()).await?;
    } else {
        reader.read_all(only.as_ref()).await?;
    }
    if reader.out.is_empty()
        && filter.after.is_none()
        && let Some(problem) = warnings::unknown_tenant(&mut reader.peer, filter).await?
    {
        return Err(DumpError::Argument(problem));
    }
    for wildcard in warnings::wildcards(filter) {
        if reader.out.is_empty() && filter.after.is_none() {
            return Err(DumpError::Argument(format!("no event matches: {wildcard}")));
        }
        reader.remarks.push(format!("warning: {wildcard}"));
    }
    if reader.skipped > 0 {
        reader.out.mark_gap();
    }
    reader.out.finish()?;
    if reader.has_trimmed && !filter.has_trims() {
        reader.remarks.push(warnings::trimmed_warning(filter));
    }
    reader.remarks.dedup();
    reader.remarks.extend(reader.last_position.map(|it| format!("last position: {it}")));
    reader.remarks.iter().for_each(|line| print_above_bar(console, &reader.bar, line));
    reader.bar.finish_and_clear();
    Ok(reader.skipped)
}

/// Returns the non-empty streams or partitions to dump, each with its last position. All positions are fetched up
/// front, so that events appended during the dump are excluded from every partition.
async fn list_sources(
    peer: &mut RespClient,
    only: Option<&Source>,
) -> Result<Vec<BoundedSource>, DumpError> {
    let sources: Vec<_> = match only {
        Some(source) => vec![source.clone()],
        None => {
            (0..peer.partitions).map(|id| Source::Partition(PartitionId::new(id).into())).collect()
        }
    };
    let questions: Vec<_> = sources.iter().map(Source::end_command).collect();
    let ends = peer.request_all(&questions).await?;
    let mut parts = Vec::new();
    for (source, end) in sources.into_iter().zip(ends) {
        match (read_position(&end)?, &source) {
            (Some(last), _) => parts.push(BoundedSource { source, first: 0, last }),
            (None, Source::Stream(id, _)) if id.as_str().contains('*') => {
                return Err(DumpError::Argument(warnings::explain_wildcard("stream", id.as_str())));
            }
            (None, Source::Stream(id, None)) => {
                return Err(DumpError::Argument(format!(
                    "stream {id} has no events; if it was appended with a partition key, specify that key with --partition-key"
                )));
            }
            (None, Source::Stream(id, Some(key))) => {
                return Err(DumpError::Argument(format!(
                    "stream {id} has no events with the partition key {key}; ESTREAMS lists the streams with their keys"
                )));
            }
            (None, Source::Partition(_)) => {}
        }
    }
    Ok(parts)
}

/// Reads events from the server and writes them to stdout.
struct Dumper<'a, 'o> {
    io: &'a Io,
    console: &'a dyn ToolOutput,
    page_events: u64,
    peer: RespClient,
    info: ServerInfo,
    filter: &'a DumpFilter,
    selector: Selector,
    bar: ProgressBar,
    out: &'a mut Printer<'o>,
    skipped: u64,
    has_trimmed: bool,
    /// The lines for stderr that follow a successful dump.
    remarks: Vec<String>,
    /// The position at which `--after` continues an ordered dump.
    last_position: Option<Position>,
    /// Set if the dump has trims.
    coverage: Option<Coverage>,
    /// The events of the current transaction. They are printed at its end, because a trim line may have to precede them.
    transaction: Vec<Event>,
}

impl Dumper<'_, '_> {
    async fn read_all(&mut self, only: Option<&Source>) -> Result<(), DumpError> {
        let mut parts = list_sources(&mut self.peer, only).await?;
        if let Some(coverage) = &mut self.coverage {
            coverage.begin_round(&mut parts, self.peer.partitions);
        }
        self.bar.set_length(parts.iter().map(|part| part.last + 1).sum());
        // A single stream or partition is already in order.
        if self.filter.is_ordered() && only.is_none() {
            self.read_ordered(&parts).await?;
        } else {
            self.read_sources(&parts).await?;
        }
        Ok(self.end_transaction()?)
    }

    async fn read_sources(&mut self, parts: &[BoundedSource]) -> Result<(), DumpError> {
        for part in parts {
            self.read_source(part).await?;
        }
        Ok(())
    }

    async fn read_source(&mut self, part: &BoundedSource) -> Result<(), DumpError> {
        let BoundedSource { source, last, .. } = part;
        let mut next = self.start_position(part).await?;
        let mut gap: Option<(u64, RespError)> = None;
        while next <= *last {
            let page = match self.fetch_page(source, next..=*last).await {
                Err(DumpError::Corrupt(error)) if self.filter.skip_damaged => {
                    gap.get_or_insert((next, error));
                    next += 1;
                    continue;
                }
                page => page?,
            };
            self.report_gap(source, gap.take(), next);
            let is_wanted =
                |event: &Event| source.event_position(event) <= *last && source.has_key_of(event);
            for event in page.events.into_iter().filter(is_wanted) {
                self.print(event).await?;
            }
            self.has_trimmed |= page.trimmed > 0;
            let after = page.next.unwrap_or(u64::MAX).min(last + 1);
            self.bar.inc(after.saturating_sub(next));
            next = after;
        }
        self.report_gap(source, gap.take(), next);
        Ok(())
    }

    /// Prints `event` if it passes the filters.
    async fn print(&mut self, event: Event) -> Result<(), DumpError> {
        if self.filter.is_in_time_range(&event) && self.matches_filter(&event) {
            if self.transaction.last().is_some_and(|it| it.transaction_id != event.transaction_id) {
                self.end_transaction()?;
            }
            self.cover(&event).await?;
            self.transaction.push(event);
        }
        Ok(())
    }

    fn end_transaction(&mut self) -> std::io::Result<()> {
        for event in self.transaction.drain(..) {
            let mut line = json::encode_event(event.view(), None);
            if self.filter.is_ordered() {
                line.boolean("ordered", true);
            }
            self.out.print(line, Some(event.transaction_id))?;
        }
        Ok(())
    }

    fn matches_filter(&self, event: &Event) -> bool {
        let has_tag = |tag: &[u8]| event.tags.iter().any(|it| it == tag);
        self.selector.matches(&event.stream_id, &event.event_name, has_tag)
    }

    /// Returns the start position for `--since`, which is past the end if all events are older. Returns 0 if corruption
    /// prevents the seek.
    async fn start_position(
        &mut self,
        BoundedSource { source, first, last }: &BoundedSource,
    ) -> Result<u64, DumpError> {
        let Some(since) = self.filter.since else { return Ok(*first) };
        let start = match self.peer.request(&source.seek_command(since)).await {
            Ok(found) => read_position(&found)?.unwrap_or(last + 1),
            Err(RespError::Refused { code: ErrorCode::ReadErr, .. }) => 0,
            Err(error) => return Err(error.into()),
        };
        // Check whether trimmed events directly precede `start`, so that the dump can warn about them. The timestamp
        // seek skips trimmed events, even if they are recent enough for `--since`.
        if start > 0 && !self.has_trimmed {
            match self.peer.request(&source.scan_command(0..=start - 1, true, 1)).await {
                Ok(reply) => self.has_trimmed = EventBatch::read(&reply)?.trimmed > 0,
                Err(RespError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(start)
    }

    async fn fetch_page(
        &mut self,
        source: &Source,
        range: RangeInclusive<u64>,
    ) -> Result<Page, DumpError> {
        if let Source::Partition(partition) = source
            && !self.selector.is_empty()
        {
            match self.search_page(*partition, *range.start()).await {
                Err(DumpError::Peer(RespError::Refused { .. })) => {}
                page => return page,
            }
        }
        self.scan_page(source, range).await
    }

    /// Reads the next page of a partition, letting the server apply the filter. The page may include events appended
    /// after the dump began.
    async fn search_page(
        &mut self,
        partition: PartitionSelector,
        from: u64,
    ) -> Result<Page, DumpError> {
        let sources = ReadSources::Partitions {
            partitions: PartitionSet::Some(vec![PartitionItem::One(partition)]),
            from: FollowFrom::At(from),
        };
        let (filter, count) = (self.selector.clone().into(), Some(self.page_events));
        self.peer.queue(&Command::ERead(ERead { filter, count, ..ERead::new(sources) }));
        let found = PulledEvents::read(&self.peer.next_reply().await?)?;
        let next = found.next.first().filter(|_| found.has_more).map(|(_, next)| *next);
        Ok(Page { events: found.events, next, trimmed: found.trimmed })
    }

    async fn scan_page(
        &mut self,
        source: &Source,
        range: RangeInclusive<u64>,
    ) -> Result<Page, DumpError> {
        let question = source.scan_command(range, false, self.page_events);
        let is_corrupt = |error: &RespError| {
            matches!(error, RespError::Refused { code: ErrorCode::ReadErr, .. })
        };
        let reply = match self.peer.request(&question).await {
            // Retry once, in case the disk error was transient.
            Err(error) if is_corrupt(&error) => self.peer.request(&question).await,
            reply => reply,
        };
        let reply = reply.map_err(|error| match is_corrupt(&error) {
            true => DumpError::Corrupt(error),
            false => error.into(),
        })?;
        let EventBatch { events, has_more, trimmed, .. } = EventBatch::read(&reply)?;
        let next = events.last().filter(|_| has_more).map(|event| source.event_position(event) + 1);
        Ok(Page { events, next, trimmed })
    }

    /// If `gap` is set, prints the range of unreadable events from its start up to `next` (exclusive), and adds them to
    /// the count of skipped events.
    fn report_gap(&mut self, source: &Source, gap: Option<(u64, RespError)>, next: u64) {
        let Some((first, error)) = gap else { return };
        self.skipped += next - first;
        print_above_bar(
            self.console,
            &self.bar,
            &format!("skipped {source} {first} to {}: {error}", next - 1),
        );
    }
}

/// Returns the stream or partition that `--stream` or `--partition` selects, or `None` if neither flag was given.
fn selected_source(filter: &DumpFilter) -> Result<Option<Source>, DumpError> {
    if let Some(id) = &filter.stream {
        let id = StreamId::new(id.clone());
        let id = id.map_err(|error| DumpError::Argument(error.to_string()))?;
        return Ok(Some(Source::Stream(id, filter.partition_key)));
    }
    if let Some(word) = &filter.partition {
        let partition = PartitionSelector::from_word(word.as_bytes()).ok_or_else(|| {
            DumpError::Argument(format!("invalid partition '{word}': expected a number or a UUID"))
        })?;
        return Ok(Some(Source::Partition(partition)));
    }
    Ok(None)
}

impl DumpFilter {
    /// Returns whether the events are printed in the order of `EALL ORDERED`, which cannot pass corruption.
    pub fn is_ordered(&self) -> bool {
        !self.unordered && !self.skip_damaged
    }

    /// Returns whether the dump has a line for each trimmed stream. By default, the dump of one stream has none, so that
    /// successive archives of it can be imported into one database.
    pub fn has_trims(&self) -> bool {
        self.trimmed || self.has_whole_streams() && self.stream.is_none() && !self.no_trims
    }

    fn has_whole_streams(&self) -> bool {
        let has_bounds = self.since.is_some() || self.until.is_some() || self.after.is_some();
        self.name.is_empty() && self.tag.is_empty() && !has_bounds && !self.skip_damaged
    }

    fn selector(&self) -> Result<Selector, DumpError> {
        let values = |flag: &[String]| flag.iter().cloned().map(Bytes::from).collect();
        let mut selector = Selector::new();
        selector.names = values(&self.name);
        selector.prefixes = values(&self.prefix);
        selector.tags = values(&self.tag);
        selector.check().map_err(|error| DumpError::Argument(error.to_string()))?;
        Ok(selector)
    }

    fn is_in_time_range(&self, event: &Event) -> bool {
        self.since.is_none_or(|since| event.timestamp_ms >= since)
            && self.until.is_none_or(|until| event.timestamp_ms < until)
    }
}

impl Source {
    fn end_command(&self) -> Command {
        match self {
            Self::Stream(id, key) => {
                Command::ESVer(ESVer { stream_id: id.clone(), partition_key: *key })
            }
            Self::Partition(partition) => Command::EPSeq(EPSeq { partition: *partition }),
        }
    }

    fn seek_command(&self, timestamp_ms: u64) -> Command {
        match self {
            Self::Stream(id, key) => {
                let (stream_id, partition_key) = (id.clone(), *key);
                Command::ESeek(ESeek { stream_id, timestamp_ms, partition_key })
            }
            Self::Partition(partition) => {
                Command::EPSeek(EPSeek { partition: *partition, timestamp_ms })
            }
        }
    }

    fn scan_command(&self, range: RangeInclusive<u64>, is_reversed: bool, count: u64) -> Command {
        let range =
            Range { start: RangeStart::At(*range.start()), end: RangeEnd::At(*range.end()) };
        let count = Some(count);
        match self {
            Self::Stream(id, key) => {
                let (stream_id, partition_key) = (id.clone(), *key);
                Command::EScan(EScan {
                    range,
                    is_reversed,
                    partition_key,
                    count,
                    ..EScan::new(stream_id)
                })
            }
            Self::Partition(partition) => {
                Command::EPScan(EPScan { range, is_reversed, count, ..EPScan::new(*partition) })
            }
        }
    }

    /// Returns false for an event that shares only the partition with the key of `--partition`.
    fn has_key_of(&self, event: &Event) -> bool {
        !matches!(self, Self::Partition(PartitionSelector::Key(key)) if *key != event.partition_key)
    }

    fn event_position(&self, event: &Event) -> u64 {
        match self {
            Self::Stream(..) => event.stream_version,
            Self::Partition(_) => event.partition_sequence,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream(id, _) => write!(f, "stream {id}, versions"),
            Self::Partition(PartitionSelector::Id(id)) => write!(f, "partition {id}, sequences"),
            Self::Partition(PartitionSelector::Key(key)) => {
                write!(f, "partition of {key}, sequences")
            }
        }
    }
}

/// Creates a progress bar, which is shown only if stderr is a terminal.
pub(super) fn new_progress_bar(console: &dyn ToolOutput, total: u64, what: &str) -> ProgressBar {
    let template = format!("{{wide_bar}} {{human_pos}} of {{human_len}} {what}, {{eta}} left");
    let bar = console.progress_bar(&template);
    bar.set_length(total);
    bar
}

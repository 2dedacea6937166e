//! The dump of whole streams with their trims, which stays a consistent copy while events are trimmed.
//!
//! It begins with a line for each trimmed stream. If events are trimmed before the dump reaches them, a further line
//! stands in for them. Such a trim can rely on events beyond the dump's end, such as a snapshot. So the dump then reads on
//! to the current end in another *round*, until one has missed nothing. `coverage` checks each round.

use std::ops::Range;

use sierradb::internal::Feature;
use sierradb_protocol::reply::{Event, StreamInfo};
use uuid::Uuid;

use super::coverage::Coverage;
use super::trims::{StreamLister, esinfo_command, format_trim_line, parse_stream_id};
use super::{DumpError, Dumper, Source};
use crate::cli::tool::server_info::ServerInfo;

/// The field of a later trim line that has the first version which the dump lacks.
pub(in crate::cli::tool) const TRIMMED_FROM_FIELD: &str = "trimmed_from";

const MAX_ROUNDS: usize = 10;

impl Dumper<'_, '_> {
    pub(super) async fn read_with_trims(&mut self, only: Option<&Source>) -> Result<(), DumpError> {
        let prefixes = self.selector.prefixes.clone();
        let is_possible = |info: &ServerInfo| info.has_feature(Feature::Trim) != Some(false);
        let mut coverage = Coverage::new(is_possible(&self.info));
        // Listing streams scans the whole log, so skip it if nothing was ever trimmed.
        if is_possible(&self.info) {
            let mut streams = StreamLister::new(only, &prefixes);
            while let Some(page) = streams.next_page(&mut self.peer).await? {
                for stream in page.into_iter().filter(|it| it.first_version > 0) {
                    let first_version = stream.first_version;
                    coverage.add_trimmed(&stream, first_version);
                    self.out.print(format_trim_line(&stream, first_version), None)?;
                }
            }
        }
        self.coverage = Some(coverage);
        for _ in 0..MAX_ROUNDS {
            self.read_all(only).await?;
            if !is_possible(&ServerInfo::fetch(&mut self.peer).await?) {
                return Ok(());
            }
            let mut streams = StreamLister::new(only, &prefixes);
            while let Some(page) = streams.next_page(&mut self.peer).await? {
                for stream in page {
                    self.check_end(&stream, stream.first_version).await?;
                }
            }
            if !self.coverage.as_mut().map_or(Ok(false), Coverage::end_round)? {
                return Ok(());
            }
        }
        Err(DumpError::TrimsTooFast)
    }

    /// Accounts for `event`, and prints a trim line if the preceding events of its stream were missed.
    pub(super) async fn cover(&mut self, event: &Event) -> Result<(), DumpError> {
        let Some(coverage) = &mut self.coverage else { return Ok(()) };
        let missed =
            coverage.missed_before(event.partition_id, &event.stream_id, event.stream_version);
        coverage.add_printed(event);
        self.print_missed(&event.stream_id, event.partition_key, missed).await
    }

    /// Prints a trim line if the last events of `stream` in this round were missed.
    async fn check_end(
        &mut self,
        stream: &StreamInfo,
        first_version: u64,
    ) -> Result<(), DumpError> {
        let Some(coverage) = &mut self.coverage else { return Ok(()) };
        let next = coverage.add_expected(&mut self.peer, stream, first_version).await?;
        let missed = coverage.missed_before(stream.partition_id, &stream.stream_id, next);
        self.print_missed(&stream.stream_id, stream.partition_key, missed).await
    }

    /// Prints the line for the `missed` versions of a stream. Fails if they are not trimmed.
    async fn print_missed(
        &mut self,
        stream_id: &[u8],
        key: Uuid,
        missed: Range<u64>,
    ) -> Result<(), DumpError> {
        let Some(coverage) = self.coverage.as_mut().filter(|_| !missed.is_empty()) else {
            return Ok(());
        };
        let id = parse_stream_id(stream_id.to_vec().into())?;
        let reply = self.peer.request(&esinfo_command(id, Some(key))).await?;
        let stream = StreamInfo::read(&reply)?.filter(|it| it.first_version >= missed.end);
        let stream = stream.ok_or(DumpError::TrimsChanged)?;
        coverage.add_missed(&stream, missed.clone());
        // The line precedes the current transaction, which must not keep earlier events of the stream.
        let dropped = self.transaction.extract_if(.., |it| {
            it.stream_id == stream_id && it.partition_id == stream.partition_id
        });
        let from = dropped.map(|it| it.stream_version).fold(missed.start, u64::min);
        let mut line = format_trim_line(&stream, missed.end);
        if from > 0 {
            line.number(TRIMMED_FROM_FIELD, from);
        }
        Ok(self.out.print(line, None)?)
    }
}

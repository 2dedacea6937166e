//! Finds the streams whose first events are trimmed, and describes each in one line for `import`.

use bytes::Bytes;
use sierradb::Feature;
use sierradb_protocol::command::{ESInfo, EStreams};
use sierradb_protocol::reply::{StreamInfo, StreamPage, read_first_version};
use sierradb_protocol::{Command, Cursor, PartitionId, PartitionSelector, StreamId};
use uuid::Uuid;

use super::coverage::Coverage;
use super::{DumpError, Source};
use crate::base::debug::json_line::JsonLine;
use crate::cli::tool::server_info::ServerInfo;
use crate::data::resp_client::RespClient;

const PAGE_STREAMS: u64 = 1_000;

/// Calls `emit` with one JSON line per trimmed stream, and returns a checksum of all lines.
///
/// `only` is the stream or partition that the dump is limited to. If `prefixes` is not empty, only streams whose id
/// starts with one of the prefixes are listed. With `coverage`, fails unless the dump has the untrimmed events of each.
pub(super) async fn list(
    peer: &mut RespClient,
    only: Option<&Source>,
    prefixes: &[Bytes],
    coverage: Option<Coverage>,
    emit: impl FnMut(&str) -> std::io::Result<()>,
) -> Result<u64, DumpError> {
    // Listing streams scans the whole log, so skip it if nothing was ever trimmed.
    if ServerInfo::fetch(peer).await?.has_feature(Feature::Trim) == Some(false) {
        return Ok(0);
    }
    let mut listing = Listing { checksum: 0, coverage, emit };
    let prefixes = disjoint_prefixes(prefixes);
    let count = peer.partitions;
    let partition = match only {
        Some(Source::Stream(id, key)) => {
            if prefixes.iter().any(|prefix| id.as_bytes().starts_with(prefix)) {
                listing.add(peer, &[esinfo_command(id.clone(), *key)]).await?;
            }
            return listing.finish();
        }
        Some(Source::Partition(PartitionSelector::Id(id))) => Some(*id),
        Some(Source::Partition(PartitionSelector::Key(key))) => {
            Some(PartitionId::of_key(*key, count))
        }
        None => None,
    };
    for prefix in prefixes {
        let prefix = (!prefix.is_empty()).then_some(prefix);
        let mut page =
            StreamPage { cursor: Cursor::default(), has_more: true, streams: Vec::new() };
        while page.has_more {
            let (cursor, prefix) = (page.cursor, prefix.clone());
            let next = Command::EStreams(EStreams { cursor, prefix, count: Some(PAGE_STREAMS) });
            page = StreamPage::read(&peer.request(&next).await?)?;
            let mut questions = Vec::new();
            for stream in &page.streams {
                if partition.is_none_or(|it| it == PartitionId::of_key(stream.partition_key, count))
                {
                    let id = StreamId::from_bytes(stream.stream_id.clone());
                    let id = id.map_err(|error| DumpError::Argument(error.to_string()))?;
                    questions.push(esinfo_command(id, Some(stream.partition_key)));
                }
            }
            listing.add(peer, &questions).await?;
        }
    }
    listing.finish()
}

struct Listing<F> {
    checksum: u64,
    coverage: Option<Coverage>,
    emit: F,
}

impl<F: FnMut(&str) -> std::io::Result<()>> Listing<F> {
    /// Adds the streams that the `ESINFO` commands in `questions` name.
    async fn add(&mut self, peer: &mut RespClient, questions: &[Command]) -> Result<(), DumpError> {
        for reply in peer.request_all(questions).await? {
            let first_version = read_first_version(&reply)?;
            let Some(stream) = StreamInfo::read(&reply)? else { continue };
            if first_version > 0 {
                let line = format_trim_line(&stream, first_version);
                let hash = xxhash_rust::xxh3::xxh3_64(line.as_bytes());
                self.checksum = self.checksum.wrapping_add(hash);
                (self.emit)(&line)?;
            }
            if let Some(coverage) = &mut self.coverage {
                coverage.subtract_expected(peer, &stream, first_version).await?;
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<u64, DumpError> {
        let is_exact = self.coverage.is_none_or(|it| it.is_exact());
        if is_exact { Ok(self.checksum) } else { Err(DumpError::TrimsChanged) }
    }
}

/// Removes every prefix that starts with another prefix in the list, so that no stream matches twice. For an empty
/// list, returns the empty prefix, which matches all streams.
fn disjoint_prefixes(prefixes: &[Bytes]) -> Vec<Bytes> {
    let mut sorted = if prefixes.is_empty() { vec![Bytes::new()] } else { prefixes.to_vec() };
    sorted.sort_unstable();
    sorted.dedup_by(|longer, shorter| longer.starts_with(shorter));
    sorted
}

fn esinfo_command(stream_id: StreamId, partition_key: Option<Uuid>) -> Command {
    Command::ESInfo(ESInfo { stream_id, partition_key })
}

fn format_trim_line(stream: &StreamInfo, first_version: u64) -> String {
    let mut line = JsonLine::new();
    line.id("partition_key", Some(stream.partition_key));
    line.number("timestamp", stream.first_timestamp_ms);
    line.text("stream_id", &String::from_utf8_lossy(&stream.stream_id));
    line.number("trimmed_before", first_version);
    line.finish()
}

//! Lists the streams of a dump with their first visible versions, and describes a trimmed one in a line for `import`.

use bytes::Bytes;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{ESInfo, EStreams};
use sierradb_protocol::reply::{StreamInfo, StreamPage};
use sierradb_protocol::{
    Command, Cursor, ErrorCode, PartitionId, PartitionSelector, StreamId, prefix,
};
use uuid::Uuid;

use super::{DumpError, Source};
use crate::base::debug::json_line::JsonLine;

const PAGE_STREAMS: u64 = 1_000;

/// Pages through the streams that a dump selects.
pub(super) struct StreamLister<'a> {
    /// The stream or partition that the dump is limited to.
    only: Option<&'a Source>,
    /// The prefixes that are left. `cursor` belongs to the last one.
    prefixes: Vec<Bytes>,
    cursor: Cursor,
}

impl<'a> StreamLister<'a> {
    pub(super) fn new(only: Option<&'a Source>, prefixes: &[Bytes]) -> Self {
        let prefixes = if prefixes.is_empty() { vec![Bytes::new()] } else { prefixes.to_vec() };
        Self { only, prefixes, cursor: Cursor::default() }
    }

    /// Returns the next streams, or `None` at the end.
    pub(super) async fn next_page(
        &mut self,
        peer: &mut RespClient,
    ) -> Result<Option<Vec<StreamInfo>>, DumpError> {
        let Some(prefix) = self.prefixes.pop() else { return Ok(None) };
        let questions = self.list(peer, prefix).await?;
        let mut streams = Vec::new();
        for reply in peer.request_all(&questions).await.map_err(explain_refusal)? {
            streams.extend(StreamInfo::read(&reply)?);
        }
        Ok(Some(streams))
    }

    /// Returns an `ESINFO` command for each of the next streams with `prefix`, and puts the prefix back if it has more.
    async fn list(
        &mut self,
        peer: &mut RespClient,
        prefix: Bytes,
    ) -> Result<Vec<Command>, DumpError> {
        // A stream that several prefixes match is listed with the last of them.
        let is_due = |id: &[u8]| !self.prefixes.iter().any(|it| prefix::matches(it, id));
        if let Some(Source::Stream(id, key)) = self.only {
            let is_selected = prefix::matches(&prefix, id.as_bytes()) && is_due(id.as_bytes());
            return Ok(Vec::from_iter(is_selected.then(|| esinfo_command(id.clone(), *key))));
        }
        let next = Command::EStreams(EStreams {
            cursor: std::mem::take(&mut self.cursor),
            prefix: (!prefix.is_empty()).then(|| prefix.clone()),
            count: Some(PAGE_STREAMS),
        });
        let page = StreamPage::read(&peer.request(&next).await.map_err(explain_refusal)?)?;
        let mut questions = Vec::new();
        for stream in page.streams {
            let is_selected = match self.only {
                Some(Source::Partition(PartitionSelector::Id(id))) => {
                    *id == PartitionId::of_key(stream.partition_key, peer.partitions)
                }
                Some(Source::Partition(PartitionSelector::Key(key))) => {
                    *key == stream.partition_key
                }
                Some(Source::Stream(..)) | None => true,
            };
            if is_selected && is_due(&stream.stream_id) {
                let id = parse_stream_id(stream.stream_id)?;
                questions.push(esinfo_command(id, Some(stream.partition_key)));
            }
        }
        if page.has_more {
            self.prefixes.push(prefix);
            self.cursor = page.cursor;
        }
        Ok(questions)
    }
}

fn explain_refusal(error: RespError) -> DumpError {
    match error {
        RespError::Refused { code: ErrorCode::NoPerm, .. } => DumpError::not_permitted(
            error,
            "--no-trims, and also --unordered if the user may not run EALL",
        ),
        RespError::Refused { code: ErrorCode::ReadErr, .. } => DumpError::Corrupt(error),
        error => error.into(),
    }
}

pub(super) fn parse_stream_id(id: Bytes) -> Result<StreamId, DumpError> {
    StreamId::from_bytes(id).map_err(|error| DumpError::Argument(error.to_string()))
}

pub(super) fn esinfo_command(stream_id: StreamId, partition_key: Option<Uuid>) -> Command {
    Command::ESInfo(ESInfo { stream_id, partition_key })
}

pub(super) fn format_trim_line(stream: &StreamInfo, first_version: u64) -> JsonLine {
    let mut line = JsonLine::new();
    line.id("partition_key", Some(stream.partition_key));
    line.number("timestamp", stream.first_timestamp_ms);
    line.text("stream_id", &String::from_utf8_lossy(&stream.stream_id));
    line.number("trimmed_before", first_version);
    line
}

//! The checks of the first pass over the input, after which an import has stored nothing.
//!
//! They need little memory, and few requests unless event ids are derived. `dry_run` adds the expensive ones.

use sierradb_io::Io;
use sierradb_protocol::command::{EGet, EPSeq};
use sierradb_protocol::{Command, PartitionId, Syntax, Value, quote_word};
use uuid::Uuid;

use crate::base::limits::IMPORT_WINDOW;
use crate::cli::tool::ImportArgs;
use crate::cli::tool::import::ImportError;
use crate::cli::tool::import::batcher::Batch;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::stream_check::StreamCheck;
use crate::cli::tool::import_policy::{AppendFailure, VersionRanges};
use crate::data::resp_client::{RespClient, RespError};

pub(super) struct Preflight<'a> {
    args: &'a ImportArgs,
    max_transaction_bytes: Option<usize>,
    streams: StreamCheck,
    /// Whether the database is known to have no events.
    pub(super) is_empty: bool,
    pub(super) has_derived_ids: bool,
    has_lines: bool,
}

impl<'a> Preflight<'a> {
    pub(super) async fn new(
        io: &Io,
        args: &'a ImportArgs,
        peer: &mut RespClient,
        max_transaction_bytes: Option<usize>,
    ) -> Result<Self, RespError> {
        let is_empty = is_database_empty(peer).await?;
        // A dry run finds gaps itself, and allows for invalid lines.
        let streams =
            StreamCheck::new(io, args.versions(), peer.partitions, is_empty && !args.dry_run);
        Ok(Self {
            args,
            max_transaction_bytes,
            streams,
            is_empty,
            has_derived_ids: false,
            has_lines: false,
        })
    }

    /// Returns the faults that the reader cannot find.
    pub(super) async fn check(
        &mut self,
        peer: &mut RespClient,
        batch: &Batch,
    ) -> Result<Vec<LineError>, ImportError> {
        let mut faults = Vec::new();
        for append in &batch.appends {
            if let Some(limit) = self.max_transaction_bytes.filter(|limit| append.bytes > *limit) {
                let cause = format!(
                    "the transaction is larger than {limit} bytes; raise append.max_transaction_bytes"
                );
                faults.push(LineError { line: append.line_number(), cause });
            }
            for line in &append.lines {
                faults.extend(self.streams.add(line).await?);
            }
        }
        if let Some((line, former_id)) = batch.first_derived {
            self.has_derived_ids = true;
            faults.extend(
                self.check_source(peer, former_id).await?.map(|cause| LineError { line, cause }),
            );
        }
        if !self.is_empty && self.args.source.is_some() && !self.args.dry_run {
            faults.extend(self.compare_derived_ids(peer, batch).await?);
        }
        self.has_lines |=
            !(batch.appends.is_empty() && batch.faults.is_empty() && batch.notices == 0);
        if batch.is_last {
            faults.extend(self.streams.finish().await?);
            // A dump that is cut before its first line looks like that of an empty database.
            if !self.has_lines && self.is_empty && !self.args.partial {
                return Err(ImportError::Empty);
            }
        }
        Ok(faults)
    }

    /// Returns the reason why no ids can be derived from the name of the input, if there is one.
    async fn check_source(
        &self,
        peer: &mut RespClient,
        former_id: Uuid,
    ) -> Result<Option<String>, RespError> {
        if self.is_empty {
            return Ok(None);
        }
        if self.args.source.is_none() {
            return Ok(Some(format!(
                "the event has no event_id, and the database is not empty, so name the input with --source. Each line of a \
                 name is stored once, so give a new input a new name. To continue an import of this input that began in an \
                 empty database without a name, use --source={}",
                quote_word(self.args.source_name(), Syntax::Shell)
            )));
        }
        let stored = peer.request(&Command::EGet(EGet { event_id: former_id })).await?;
        Ok((stored != Value::Null).then(|| {
            "release 0.8.0 or earlier has imported this line under another event id, so it would be stored twice. Import only \
             the lines that are not stored yet, with a new --source name"
                .to_owned()
        }))
    }

    /// Finds the lines that differ from what an earlier import of this name has stored for them. The server would store
    /// such a line again if it is in another partition.
    async fn compare_derived_ids(
        &self,
        peer: &mut RespClient,
        batch: &Batch,
    ) -> Result<Vec<LineError>, RespError> {
        let lines = batch.appends.iter().flat_map(|append| &append.lines);
        let lines = Vec::from_iter(lines.filter(|it| it.has_derived_id && !it.is_placeholder()));
        let ids = lines.iter().filter_map(|line| line.event.event_id);
        let stored = peer
            .request_all(&Vec::from_iter(ids.map(|event_id| Command::EGet(EGet { event_id }))))
            .await?;
        let (versions, ranges) = (self.args.versions(), VersionRanges::new());
        let fault = |pair| match versions.check_presence(pair, &AppendFailure::NoReply, &ranges) {
            Err(AppendFailure::Conflict { line, cause }) => Some(LineError { line, cause }),
            _ => None,
        };
        Ok(lines.into_iter().zip(&stored).filter_map(fault).collect())
    }
}

async fn is_database_empty(peer: &mut RespClient) -> Result<bool, RespError> {
    let mut is_empty = true;
    for ids in Vec::from_iter(0..peer.partitions).chunks(IMPORT_WINDOW) {
        for id in ids {
            peer.queue(&Command::EPSeq(EPSeq { partition: PartitionId::new(*id).into() }));
        }
        for _ in ids {
            match peer.next_reply().await {
                Ok(last) => is_empty &= last == Value::Null,
                Err(RespError::Refused { .. }) => is_empty = false,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(is_empty)
}

//! The checks of the first pass over the input, after which an import has stored nothing.
//!
//! They need little memory, and few requests unless event ids are derived. `dry_run` adds the expensive ones.

use sierradb_io::Io;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::EPSeq;
use sierradb_protocol::{Command, PartitionId, Value};

use crate::base::limits::IMPORT_WINDOW;
use crate::cli::tool::ImportArgs;
use crate::cli::tool::dump::Predecessor;
use crate::cli::tool::import::ImportError;
use crate::cli::tool::import::batcher::Batch;
use crate::cli::tool::import::derived_ids::DerivedIds;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::probe::has_event;
use crate::cli::tool::import::stream_check::StreamCheck;
use crate::cli::tool::import::time_order::TimeOrder;

pub(super) struct Preflight<'a> {
    args: &'a ImportArgs,
    max_transaction_bytes: Option<usize>,
    streams: StreamCheck,
    times: TimeOrder,
    derived_ids: DerivedIds<'a>,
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
            times: TimeOrder::default(),
            derived_ids: DerivedIds::new(args, is_empty),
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
        let (mut faults, mut stream_faults) = (Vec::new(), Vec::new());
        for append in &batch.appends {
            if let Some(limit) = self.max_transaction_bytes.filter(|limit| append.bytes > *limit) {
                let cause = format!(
                    "the transaction is larger than {limit} bytes; raise append.max_transaction_bytes"
                );
                faults.push(LineError { line: append.line_number(), cause });
            }
            for line in &append.lines {
                self.times.add(line);
                stream_faults.extend(self.streams.add(line).await?);
            }
        }
        for (line, Predecessor { event_id, partition_key, .. }) in &batch.continued {
            // With --rekey, the event can have the converted key of this line.
            if !has_event(peer, *event_id, &[*partition_key, line.partition_key], line).await? {
                let cause = format!(
                    "this dump continues an earlier one, whose last event {event_id} is not in the database. Import the earlier \
                     dumps first and in order, or add --partial if you want only the later events"
                );
                faults.push(LineError { line: line.number, cause });
            }
        }
        // A missing dump also causes gaps in versions, so its fault goes first.
        faults.append(&mut stream_faults);
        self.has_derived_ids |= batch.first_derived.is_some();
        faults.extend(self.derived_ids.check(peer, batch).await?);
        self.has_lines |=
            !(batch.appends.is_empty() && batch.faults.is_empty() && batch.notices == 0);
        if batch.is_last {
            faults.extend(self.streams.finish().await?);
            faults.extend(self.times.check_end().filter(|_| !self.args.unordered));
            // A dump that is cut before its first line looks like that of an empty database.
            if !self.has_lines && self.is_empty && !self.args.partial {
                return Err(ImportError::Empty);
            }
        }
        Ok(faults)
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

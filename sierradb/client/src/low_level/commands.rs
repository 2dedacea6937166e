//! Typed methods for the event commands.

use sierradb_protocol::command::{
    EAll, EGet, EMAppend, EPSeek, EPSeq, ESInfo, ESVer, ESeek, EStreams,
};
use sierradb_protocol::reply::{
    Appended, Event, EventBatch, EventPage, MultiAppended, StreamInfo, StreamPage, read_event,
    read_position,
};
use sierradb_protocol::{Command, Cursor, PartitionSelector, PartitionSet, StreamId, Value};
use uuid::Uuid;

use crate::base::error::ClientError;
use crate::low_level::append::{EAppendOptions, EMAppendEvent};
use crate::low_level::eread::EReadRequest;
use crate::low_level::escan::{EPScanRequest, EScanRequest, ScanStart};

/// Typed methods to append and read events. An implementation provides only [`run`](Self::run).
///
/// Each method fails if an argument is invalid, the server rejects the request, or the connection fails. A failed
/// append may have been stored anyway; see [`ClientError::is_outcome_unknown`].
pub trait SierraAsyncClientExt: Sync {
    /// Sends one command and returns its reply.
    fn run(&self, command: Command) -> impl Future<Output = Result<Value, ClientError>> + Send;

    /// Appends an event to a stream (`EAPPEND`). When this returns `Ok`, the event is on disk; in a cluster, on a
    /// quorum of the replicas.
    fn eappend(
        &self,
        stream_id: &str,
        event_name: &str,
        options: EAppendOptions,
    ) -> impl Future<Output = Result<Appended, ClientError>> + Send {
        async move {
            let reply = self.run(options.into_command(stream_id, event_name)?).await?;
            Ok(Appended::read(&reply)?)
        }
    }

    /// Appends events to one or more streams atomically (`EMAPPEND`). All the streams must use `partition_key`.
    fn emappend(
        &self,
        partition_key: Uuid,
        events: Vec<EMAppendEvent>,
    ) -> impl Future<Output = Result<MultiAppended, ClientError>> + Send {
        async move {
            let events = events.into_iter().map(EMAppendEvent::into_event);
            let events = events.collect::<Result<_, _>>()?;
            let reply = self.run(Command::EMAppend(EMAppend { partition_key, events })).await?;
            Ok(MultiAppended::read(&reply)?)
        }
    }

    /// Returns the event with this id, or `None` if there is none (`EGET`).
    fn eget(
        &self,
        event_id: Uuid,
    ) -> impl Future<Output = Result<Option<Event>, ClientError>> + Send {
        async move { Ok(read_event(&self.run(Command::EGet(EGet::new(event_id))).await?)?) }
    }

    /// Builds a scan of a stream (`ESCAN`). Call [`EScanRequest::execute`] to send it.
    ///
    /// `start` is a version, or `"-"` for the first event. `end` is inclusive, and `None` means the last event. The
    /// reply has at most `count` events. With `None`, it has the whole range, unless that exceeds the server's
    /// `network.reply_max_bytes`. `has_more` is then true.
    fn escan(
        &self,
        stream_id: &str,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> EScanRequest<'_, Self> {
        EScanRequest::new(self, stream_id, start.into()).end(end).count(count)
    }

    /// Builds a scan of a partition (`EPSCAN`). Call [`EPScanRequest::execute`] to send it.
    ///
    /// `start` is a sequence, or `"-"` for the first event. `end` is inclusive, and `None` means the last event. The
    /// reply has at most `count` events. With `None`, it has the whole range, unless that exceeds the server's
    /// `network.reply_max_bytes`. `has_more` is then true.
    fn epscan(
        &self,
        partition: impl Into<PartitionSelector>,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> EPScanRequest<'_, Self> {
        EPScanRequest::new(self, partition.into(), start.into()).end(end).count(count)
    }

    /// Returns the version of the last event of a stream, or `None` if it has no events (`ESVER`).
    fn esver(
        &self,
        stream_id: &str,
        partition_key: Option<Uuid>,
    ) -> impl Future<Output = Result<Option<u64>, ClientError>> + Send {
        async move {
            let stream_id = StreamId::new(stream_id)?;
            let reply = self.run(Command::ESVer(ESVer { stream_id, partition_key })).await?;
            Ok(read_position(&reply)?)
        }
    }

    /// Returns the sequence of the last event of a partition, or `None` if it has no events (`EPSEQ`).
    fn epseq(
        &self,
        partition: impl Into<PartitionSelector> + Send,
    ) -> impl Future<Output = Result<Option<u64>, ClientError>> + Send {
        async move {
            let partition = partition.into();
            Ok(read_position(&self.run(Command::EPSeq(EPSeq { partition })).await?)?)
        }
    }

    /// Builds a read of several streams that have their default partition keys (`EREAD STREAMS`). It starts at version
    /// 0 unless you set positions. Call [`EReadRequest::execute`] to send it.
    fn eread_streams(&self, stream_ids: &[&str]) -> EReadRequest<'_, Self> {
        EReadRequest::for_streams(self, stream_ids)
    }

    /// Builds a read of several partitions (`EREAD PARTITIONS`). It starts at sequence 0 unless you set positions. Call
    /// [`EReadRequest::execute`] to send it.
    fn eread_partitions(&self, partitions: PartitionSet) -> EReadRequest<'_, Self> {
        EReadRequest::for_partitions(self, partitions)
    }

    /// Returns a page of up to `count` events from all partitions, or as many as fit into a reply (`EALL`).
    ///
    /// Start with [`Cursor::default`], and pass the cursor of each page to the next call. The last cursor stays valid,
    /// and later returns the events that were appended since.
    fn eall(
        &self,
        cursor: Cursor,
        count: Option<u64>,
    ) -> impl Future<Output = Result<EventPage, ClientError>> + Send {
        async move {
            Ok(EventPage::read(
                &self.run(Command::EAll(EAll { cursor, count, ..EAll::default() })).await?,
            )?)
        }
    }

    /// Returns a page of up to `count` streams whose ids start with `prefix`, or a full reply (`ESTREAMS`).
    ///
    /// Start with [`Cursor::default`], and pass the cursor of each page to the next call. Continue while `has_more` is
    /// true, even if a page is empty.
    fn estreams(
        &self,
        cursor: Cursor,
        prefix: &str,
        count: Option<u64>,
    ) -> impl Future<Output = Result<StreamPage, ClientError>> + Send {
        async move {
            let prefix = (!prefix.is_empty()).then(|| prefix.to_owned().into());
            let list = Command::EStreams(EStreams { cursor, prefix, count });
            Ok(StreamPage::read(&self.run(list).await?)?)
        }
    }

    /// Returns a summary of a stream, or `None` if it has no events (`ESINFO`).
    fn esinfo(
        &self,
        stream_id: &str,
        partition_key: Option<Uuid>,
    ) -> impl Future<Output = Result<Option<StreamInfo>, ClientError>> + Send {
        async move {
            let stream_id = StreamId::new(stream_id)?;
            let reply = self.run(Command::ESInfo(ESInfo { stream_id, partition_key })).await?;
            Ok(StreamInfo::read(&reply)?)
        }
    }

    /// Returns the version of the first event in a stream whose timestamp is at or after `timestamp_ms`, or `None` if
    /// there is none (`ESEEK`). The time is in milliseconds since the Unix epoch.
    fn eseek(
        &self,
        stream_id: &str,
        timestamp_ms: u64,
        partition_key: Option<Uuid>,
    ) -> impl Future<Output = Result<Option<u64>, ClientError>> + Send {
        async move {
            let stream_id = StreamId::new(stream_id)?;
            let seek = Command::ESeek(ESeek { stream_id, timestamp_ms, partition_key });
            Ok(read_position(&self.run(seek).await?)?)
        }
    }

    /// Returns the sequence of the first event in a partition whose timestamp is at or after `timestamp_ms`, or `None`
    /// if there is none (`EPSEEK`). The time is in milliseconds since the Unix epoch.
    fn epseek(
        &self,
        partition: impl Into<PartitionSelector> + Send,
        timestamp_ms: u64,
    ) -> impl Future<Output = Result<Option<u64>, ClientError>> + Send {
        async move {
            let partition = partition.into();
            let seek = Command::EPSeek(EPSeek { partition, timestamp_ms });
            Ok(read_position(&self.run(seek).await?)?)
        }
    }

    /// Checks that the server responds (`PING`).
    fn ping(&self) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move {
            let reply = self.run(Command::Ping(None)).await?;
            match reply.text()? {
                "PONG" => Ok(()),
                _ => Err(reply.unexpected("PONG").into()),
            }
        }
    }

    /// Reads all events of a stream from version `start` (inclusive) into memory, with as many scans as it takes.
    /// It leaves out trimmed events, and returns erased ones with an empty payload.
    ///
    /// The stream must have the default partition key. For another key, use [`escan`](Self::escan) with
    /// [`EScanRequest::partition_key`]. If you need only versions, names and payloads,
    /// [`load_stream`](crate::SierraAnyCommandExt::load_stream) is faster.
    fn read_stream(
        &self,
        stream_id: &str,
        start: u64,
    ) -> impl Future<Output = Result<Vec<Event>, ClientError>> + Send {
        async move {
            let (mut events, mut next) = (Vec::new(), start);
            loop {
                let page = self.escan(stream_id, next, None, None).execute().await?;
                let EventBatch { has_more, events: mut page } = page;
                let last = page.last().map(|event| event.stream_version);
                events.append(&mut page);
                match last {
                    Some(last) if has_more => next = last + 1,
                    _ => return Ok(events),
                }
            }
        }
    }
}

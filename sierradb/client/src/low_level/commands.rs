//! Typed methods for the event commands.

use sierradb_protocol::command::{
    EAll, EGet, EMAppend, EPSeek, EPSeq, ERead, ESInfo, ESVer, ESeek, EStreams, EWrite, Hello,
};
use sierradb_protocol::reply::{
    Appended, Event, EventBatch, EventPage, HelloReply, MultiAppended, PulledEvents, StreamInfo,
    StreamPage, Written, read_event, read_position,
};
use sierradb_protocol::{Command, Cursor, PartitionSelector, PartitionSet, StreamId, Value};
use uuid::Uuid;

use super::append::{EAppendOptions, EMAppendEvent};
use super::eread::EReadRequest;
use super::escan::{EPScanRequest, EScanRequest, ScanStart};
use crate::base::error::ClientError;

/// Typed methods to append and read events. An implementation provides only [`run`](Self::run).
///
/// Each method fails if an argument is invalid, the server rejects the request, or the connection fails. A failed
/// append may have been stored anyway; see [`ClientError::is_outcome_unknown`].
pub trait SierraAsyncClientExt: Sync {
    /// Sends any command, and returns its plain reply. [`Command::from_args`] builds one from its words.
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

    /// Stores events with tags atomically, if all conditions are satisfied (`EWRITE`). Otherwise it stores nothing and
    /// fails with [`ErrorCode::WrongVer`](crate::ErrorCode::WrongVer).
    ///
    /// If the same write is stored already, the call returns the original reply with `repeated` set, and the conditions
    /// are not checked again. `repeated` can also be set because the client retried automatically.
    fn ewrite(&self, write: EWrite) -> impl Future<Output = Result<Written, ClientError>> + Send {
        async move { Ok(Written::read(&self.run(Command::EWrite(write)).await?)?) }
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

    /// Returns a page of the events of streams, partitions or one key, which a filter can select (`EREAD`).
    ///
    /// Continue from `next` while `has_more` is true, even if the page is empty. Fails with [`ClientError::Ahead`] if a
    /// position is past the end of its stream or partition.
    fn eread(&self, read: ERead) -> impl Future<Output = Result<PulledEvents, ClientError>> + Send {
        async move {
            read.filter.check()?;
            let is_search = read.is_search();
            let mut pulled = PulledEvents::read(&self.run(Command::ERead(read)).await?)?;
            // Positions come from earlier replies, so this happens only if the database was restored or replaced.
            if let Some((name, end)) = pulled.ahead.first() {
                let next = pulled.next.iter().find(|(it, _)| it == name).map_or(*end, |it| it.1);
                let name = String::from_utf8_lossy(name).into_owned();
                return Err(ClientError::Ahead { name, next, end: *end });
            }
            // Only a search reports `has_more`. Any other read ends with an empty page.
            pulled.has_more |= !is_search && !pulled.events.is_empty();
            Ok(pulled)
        }
    }

    /// Returns a page of the events of all partitions, which can be filtered or in one order (`EALL`).
    ///
    /// Start with [`EAll::default`], and pass the cursor of each page to the next call. Continue while `has_more` is
    /// true, even if a page is empty. The last cursor stays valid, and later returns the events that were appended since.
    fn eall(&self, read: EAll) -> impl Future<Output = Result<EventPage, ClientError>> + Send {
        async move {
            read.filter.check()?;
            Ok(EventPage::read(&self.run(Command::EAll(read)).await?)?)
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

    /// Returns the server's version and the number of partitions (`HELLO`).
    fn hello(&self) -> impl Future<Output = Result<HelloReply, ClientError>> + Send {
        async move { Ok(HelloReply::read(&self.run(Command::Hello(Hello::default())).await?)?) }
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
    /// Erased events have an empty payload.
    ///
    /// It fails with [`ClientError::Trimmed`] if an event from `start` on is trimmed. The stream must have the default
    /// partition key. For another key, or for the events that a trim has left, use [`escan`](Self::escan).
    fn load_stream(
        &self,
        stream_id: &str,
        start: u64,
    ) -> impl Future<Output = Result<Vec<Event>, ClientError>> + Send {
        async move {
            let (mut events, mut next) = (Vec::new(), start);
            loop {
                let page = self.escan(stream_id, next, None, None).execute().await?;
                let EventBatch { has_more, events: mut page, trimmed, .. } = page;
                if trimmed > 0 {
                    let (stream_id, first_version) = (stream_id.to_owned(), next + trimmed);
                    return Err(ClientError::Trimmed { stream_id, first_version });
                }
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

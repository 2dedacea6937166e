//! Typed methods for requests that [`Command`](crate::Command) cannot express.

use std::time::Duration;

use sierradb_protocol::command::{
    Acl, EAll, EErase, EErasure, EGet, EGroup, ERetain, ETrim, ErasureCursor, RetentionRule,
    RetryStream, SecretArgs,
};
use sierradb_protocol::limits::PASSWORD_DEFAULT_BITS;
use sierradb_protocol::reply::{
    Erased, ErasurePage, EventPage, FoundEvents, FoundPage, GroupBatch, GroupInfo, ListedRule,
    ParkedStream, RetentionEstimate, TagPage, TaggedEvent, Written, read_each,
};
use sierradb_protocol::{Command, Cursor, Delivery, PartitionId, StreamId, Value};
use uuid::Uuid;

use crate::low_level::commands::SierraAsyncClientExt;
use crate::base::error::ClientError;
use crate::low_level::group::{self, GroupDefinition, GroupQuery, parse_group_name};
use crate::low_level::load::LoadedEvent;
use crate::low_level::query::{AllQuery, KeyEvents, KeyQuery, PartitionQuery};
use crate::store::snapshot_format::{self, LastEvent, Loaded};
use crate::low_level::write::EWriteRequest;

/// Sends any request, including those that [`Command`](crate::Command) has no variant for.
///
/// Later versions may add methods, always with default implementations. Each method fails if the server rejects the
/// request or the connection fails. A server rejects requests that were introduced after its release.
pub trait SierraAnyCommandExt: SierraAsyncClientExt {
    /// Sends one request and returns its reply.
    fn run_any(&self, command: Command) -> impl Future<Output = Result<Value, ClientError>> + Send;

    /// Reads the version, name and payload of all events of a stream from version `start` (inclusive), with as many
    /// scans as it takes (`ESCAN … FIELDS`). This is faster than [`read_stream`](SierraAsyncClientExt::read_stream),
    /// which transfers all fields.
    ///
    /// The stream must have the default partition key. For another key or other fields, use
    /// [`EScanRequest::execute_fields`](crate::EScanRequest::execute_fields). Both methods also work with servers
    /// before 0.6.0.
    ///
    /// It fails with [`ClientError::Trimmed`] if an event from `start` on is trimmed.
    fn load_stream(
        &self,
        stream_id: &str,
        start: u64,
    ) -> impl Future<Output = Result<Vec<LoadedEvent>, ClientError>> + Send {
        async move {
            let (mut events, mut next) = (Vec::new(), start);
            loop {
                let scan = self.escan(stream_id, next, None, None);
                let page = scan.execute_fields(LoadedEvent::FIELDS).await?;
                if page.trimmed > 0 {
                    let (stream_id, first_version) = (stream_id.to_owned(), next + page.trimmed);
                    return Err(ClientError::Trimmed { stream_id, first_version });
                }
                let last = page.rows.last().and_then(|row| row.stream_version);
                events.reserve(page.rows.len());
                for row in page.rows {
                    events.push(LoadedEvent::from_row(row)?);
                }
                match last {
                    Some(last) if page.has_more => next = last + 1,
                    _ => return Ok(events),
                }
            }
        }
    }

    /// Returns a page of up to `count` events from all partitions, or a full reply, in a global order that is the same
    /// in every replay (`EALL … ORDERED`). Cursors work as in [`eall`](SierraAsyncClientExt::eall).
    ///
    /// If a node acknowledged or returned event A before it began to append event B, A is ordered before B. Across
    /// different nodes, this guarantee is only as accurate as their clocks. Unlike `eall`, this read makes no progress
    /// while any bucket is unavailable.
    ///
    /// In a cluster, the first `EALL … ORDERED` requires all nodes to be up. Afterwards, the nodes cannot be downgraded
    /// below 0.6.0.
    fn eall_ordered(
        &self,
        cursor: Cursor,
        count: Option<u64>,
    ) -> impl Future<Output = Result<EventPage, ClientError>> + Send {
        let command = Command::EAll(EAll { cursor, count, is_ordered: true, ..EAll::default() });
        async move { Ok(EventPage::read(&self.run_any(command).await?)?) }
    }

    /// Returns a page of the matching events of all partitions (`EALL` with a filter).
    ///
    /// The server searches for a limited time. Continue from the page's cursor while `has_more` is true, even if the
    /// page is empty.
    fn eall_filtered(
        &self,
        query: AllQuery,
    ) -> impl Future<Output = Result<FoundPage, ClientError>> + Send {
        async move { Ok(FoundPage::read(&self.run_any(query.into_command()?).await?)?) }
    }

    /// Returns a page of the matching events of some partitions (`EREAD PARTITIONS` with a filter).
    ///
    /// Continue from `next` while `has_more` is true, even if the page is empty. Fails with [`ClientError::Ahead`] if a
    /// position is past the end of its partition.
    fn eread_filtered(
        &self,
        query: PartitionQuery,
    ) -> impl Future<Output = Result<FoundEvents, ClientError>> + Send {
        query.read_page(self)
    }

    /// Returns a page of the matching events of one partition key (`EREAD KEY`). Pages work as in
    /// [`eread_filtered`](Self::eread_filtered).
    fn eread_key(
        &self,
        query: KeyQuery,
    ) -> impl Future<Output = Result<KeyEvents, ClientError>> + Send {
        query.read_page(self)
    }

    /// Reads all matching events of one partition key into memory, sending as many requests as necessary. Use it to
    /// load the state on which a conditional [`ewrite`](Self::ewrite) is based.
    ///
    /// The query's limits apply to each request. This method never waits for new events.
    fn read_key(
        &self,
        query: KeyQuery,
    ) -> impl Future<Output = Result<KeyEvents, ClientError>> + Send {
        query.read_all_pages(self)
    }

    /// Returns the event with this id together with its tags, or `None` if the event does not exist (`EGET`).
    fn eget_tagged(
        &self,
        event_id: Uuid,
    ) -> impl Future<Output = Result<Option<TaggedEvent>, ClientError>> + Send {
        async move {
            let reply = self.run(Command::EGet(EGet::new(event_id))).await?;
            Ok((reply != Value::Null).then(|| TaggedEvent::read(&reply)).transpose()?)
        }
    }

    /// Stores events atomically if all conditions are satisfied (`EWRITE`). Otherwise it stores nothing and fails with
    /// [`ErrorCode::WrongVer`](crate::ErrorCode::WrongVer).
    ///
    /// If the same write is stored already, the call returns the original reply with `repeated` set, and the conditions
    /// are not checked again. `repeated` can also be set because the client retried automatically.
    fn ewrite(
        &self,
        write: EWriteRequest,
    ) -> impl Future<Output = Result<Written, ClientError>> + Send {
        async move { Ok(Written::read(&self.run_any(write.into_command()?).await?)?) }
    }

    /// Saves the state of an aggregate as an event in the stream `snapshot-<stream_id>`, for [`load`](Self::load).
    ///
    /// `state` must include exactly the events up to `last`. `schema` names its format; change it whenever the format
    /// or the way of applying events changes. Returns false, and stores nothing, if another client saved a snapshot
    /// of this stream during the call.
    fn save_snapshot(
        &self,
        stream_id: &str,
        schema: &str,
        last: LastEvent,
        state: impl Into<Vec<u8>>,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        snapshot::save(self, stream_id, schema, last, state.into())
    }

    /// Returns the newest snapshot of a stream and the events after it. If that snapshot has a different schema, or its
    /// last event is no longer in the stream, this returns no state and all events.
    ///
    /// Fails with [`ClientError::Trimmed`] if an event that must be returned has been trimmed. Events that the snapshot
    /// already covers may be trimmed.
    ///
    /// `interval` is the number of events after which the application saves a snapshot. It affects only speed: every
    /// load reads the last `interval + 1` events, and takes one round trip if the snapshot's last event is among them.
    ///
    /// The stream must have the default partition key, and an id of at most 246 bytes.
    fn load(
        &self,
        stream_id: &str,
        schema: &str,
        interval: u64,
    ) -> impl Future<Output = Result<Loaded, ClientError>> + Send {
        snapshot::load(self, stream_id, schema, interval)
    }

    /// Creates a consumer group (`EGROUP CREATE`). It also succeeds if the group exists with the same definition, so every
    /// worker can call it at startup.
    fn egroup_create(
        &self,
        definition: GroupDefinition,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move { group::run_expecting_ok(self, definition.into_command()?).await }
    }

    /// Deletes a consumer group with its positions and parked streams (`EGROUP DELETE`). Returns false if the group
    /// does not exist, which also happens if the client retries automatically after a lost reply.
    fn egroup_delete(&self, group: &str) -> impl Future<Output = Result<bool, ClientError>> + Send {
        async move {
            let command = EGroup::Delete(parse_group_name(group)?);
            Ok(self.run_any(command.into()).await?.number::<u64>()? > 0)
        }
    }

    /// Returns the sorted names of the groups that the user may read (`EGROUP LIST`).
    fn egroup_list(&self) -> impl Future<Output = Result<Vec<String>, ClientError>> + Send {
        async move {
            let reply = self.run_any(EGroup::List.into()).await?;
            Ok(read_each(&reply, |name| name.text().map(str::to_owned))?)
        }
    }

    /// Returns the definition of a group and its progress in each partition (`EGROUP INFO`).
    fn egroup_info(
        &self,
        group: &str,
    ) -> impl Future<Output = Result<GroupInfo, ClientError>> + Send {
        async move {
            let command = EGroup::Info(parse_group_name(group)?);
            Ok(GroupInfo::read(&self.run_any(command.into()).await?)?)
        }
    }

    /// Fetches and leases the next batch of events for a consumer group (`EGROUP READ`). The server searches for a
    /// limited time, so `None` does not prove that all events have been processed.
    ///
    /// [`SierraClient::run_worker`](crate::SierraClient::run_worker) reads batches, acknowledges events and parks
    /// streams for you.
    fn egroup_read(
        &self,
        query: GroupQuery,
    ) -> impl Future<Output = Result<Option<GroupBatch>, ClientError>> + Send {
        async move { Ok(GroupBatch::read(&self.run_any(query.into_command()?.into()).await?)?) }
    }

    /// Acknowledges the events of a batch before the sequence `next` (`EGROUP ACK`). Passing [`GroupBatch::next`]
    /// completes the batch, and passing a lower sequence renews the lease on the remaining events.
    ///
    /// Fails with [`ErrorCode::NotFound`](crate::ErrorCode::NotFound) if the lease has been lost. In that case, stop
    /// processing the batch.
    fn egroup_ack(
        &self,
        group: &str,
        delivery: Delivery,
        next: u64,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move {
            let command = EGroup::Ack { group: parse_group_name(group)?, delivery, next };
            group::run_expecting_ok(self, command).await
        }
    }

    /// Acknowledges the events before `next`, and releases the rest of the batch for redelivery (`EGROUP RELEASE`).
    /// This does not count as a failed delivery attempt.
    fn egroup_release(
        &self,
        group: &str,
        delivery: Delivery,
        next: u64,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move {
            let command = EGroup::Release { group: parse_group_name(group)?, delivery, next };
            group::run_expecting_ok(self, command).await
        }
    }

    /// Parks the stream that contains the event at `sequence`, and ends the batch (`EGROUP PARK`). The group delivers
    /// no events from a parked stream until `EGROUP RETRY`. Earlier events in the batch are acknowledged, and later
    /// events of other streams are redelivered.
    fn egroup_park(
        &self,
        group: &str,
        delivery: Delivery,
        sequence: u64,
        reason: &str,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move {
            let (group, reason) = (parse_group_name(group)?, reason.to_owned().into());
            group::run_expecting_ok(self, EGroup::Park { group, delivery, sequence, reason }).await
        }
    }

    /// Returns up to 10,000 streams whose delivery the consumer group has suspended after a failure, sorted by
    /// partition and stream id (`EGROUP PARKED`).
    fn egroup_parked(
        &self,
        group: &str,
    ) -> impl Future<Output = Result<Vec<ParkedStream>, ClientError>> + Send {
        async move {
            let command = EGroup::Parked(parse_group_name(group)?);
            Ok(ParkedStream::read_all(&self.run_any(command.into()).await?)?)
        }
    }

    /// Resumes delivery for all parked (suspended) streams of a consumer group (`EGROUP RETRY`). Returns the number of
    /// resumed streams.
    fn egroup_retry(&self, group: &str) -> impl Future<Output = Result<u64, ClientError>> + Send {
        async move {
            let command = EGroup::Retry { group: parse_group_name(group)?, stream: None };
            Ok(self.run_any(command.into()).await?.number()?)
        }
    }

    /// Resumes delivery for one parked stream of a consumer group (`EGROUP RETRY`). `from_version` skips the events
    /// before that version. Returns false if the stream is not parked.
    fn egroup_retry_stream(
        &self,
        group: &str,
        partition: PartitionId,
        stream_id: &str,
        from_version: Option<u64>,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        async move {
            let stream =
                RetryStream { partition, stream_id: StreamId::new(stream_id)?, from_version };
            let command = EGroup::Retry { group: parse_group_name(group)?, stream: Some(stream) };
            Ok(self.run_any(command.into()).await?.number::<u64>()? > 0)
        }
    }

    /// Waits until a consumer group has processed an event (`EGROUP WAIT`). Returns false after `timeout`, or
    /// immediately if the event is held back in a parked stream that is not being retried. A zero timeout checks
    /// without waiting.
    fn egroup_wait(
        &self,
        group: &str,
        partition: PartitionId,
        sequence: u64,
        timeout: Duration,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        async move {
            let (group, timeout_ms) = (parse_group_name(group)?, group::milliseconds(timeout));
            let command = EGroup::Wait { group, partition, sequence, timeout_ms };
            Ok(self.run_any(command.into()).await?.number::<u64>()? > 0)
        }
    }

    /// Permanently erases the content of events (`EERASE`).
    ///
    /// Repeat the call until [`Erased::pending`] is 0, and after an error that may have interrupted it.
    fn eerase(&self, request: EErase) -> impl Future<Output = Result<Erased, ClientError>> + Send {
        async move { Ok(Erased::read(&self.run_any(Command::EErase(request)).await?)?) }
    }

    /// Returns a page of the events tagged with `tag`, including trimmed events (`EERASURE FIND`).
    fn eerasure_find(
        &self,
        tag: &str,
        cursor: ErasureCursor,
    ) -> impl Future<Output = Result<TagPage, ClientError>> + Send {
        let command = EErasure::Find { tag: tag.to_owned(), cursor };
        async move { Ok(TagPage::read(&self.run_any(command.into()).await?)?) }
    }

    /// Returns a page of the erasure history (`EERASURE LIST`).
    fn eerasure_list(
        &self,
        cursor: ErasureCursor,
    ) -> impl Future<Output = Result<ErasurePage, ClientError>> + Send {
        async move { Ok(ErasurePage::read(&self.run_any(EErasure::List(cursor).into()).await?)?) }
    }

    /// Trims a stream or undoes a trim, and returns the stream's first untrimmed version (`ETRIM`).
    fn etrim(&self, request: ETrim) -> impl Future<Output = Result<u64, ClientError>> + Send {
        async move { Ok(self.run_any(Command::ETrim(request)).await?.number()?) }
    }

    /// Creates or replaces the retention rule for a stream id prefix (`ERETAIN SET`).
    fn eretain_set(
        &self,
        rule: RetentionRule,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move { group::expect_ok(&self.run_any(ERetain::Set(rule).into()).await?) }
    }

    /// Counts the events that a retention rule would trim, without saving the rule (`ERETAIN SET … DRYRUN`).
    fn eretain_dry_run(
        &self,
        rule: RetentionRule,
    ) -> impl Future<Output = Result<RetentionEstimate, ClientError>> + Send {
        async move { Ok(RetentionEstimate::read(&self.run_any(ERetain::DryRun(rule).into()).await?)?) }
    }

    /// Returns the retention rules, sorted by prefix (`ERETAIN LIST`).
    fn eretain_list(&self) -> impl Future<Output = Result<Vec<ListedRule>, ClientError>> + Send {
        async move { Ok(ListedRule::read_all(&self.run_any(ERetain::List.into()).await?)?) }
    }

    /// Deletes a retention rule (`ERETAIN DELETE`).
    ///
    /// Fails with `NOTFOUND` if the rule does not exist. This also happens if the deletion succeeded, but its reply was
    /// lost and the request was retried.
    fn eretain_delete(&self, prefix: &str) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move { group::expect_ok(&self.run_any(ERetain::Delete(prefix.to_owned()).into()).await?) }
    }

    /// Deletes a retention rule, and undoes any trims of its streams that are still reversible (`ERETAIN DELETE …
    /// UNDO`).
    fn eretain_undo(&self, prefix: &str) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move { group::expect_ok(&self.run_any(ERetain::Undo(prefix.to_owned()).into()).await?) }
    }

    /// Returns a random 256-bit password in hexadecimal (`ACL GENPASS`).
    fn acl_genpass(&self) -> impl Future<Output = Result<String, ClientError>> + Send {
        async move {
            let reply =
                self.run_any(Command::Acl(Acl::GenPass { bits: PASSWORD_DEFAULT_BITS })).await?;
            Ok(reply.text()?.to_owned())
        }
    }

    /// Replaces the users of all cluster nodes with the stored users of the connected node (`ACL SHARE`).
    fn acl_share(&self) -> impl Future<Output = Result<(), ClientError>> + Send {
        async move { self.run_any(Command::Acl(Acl::Share)).await.map(drop) }
    }

    /// Checks whether `user` may send `request`, without running it (`ACL DRYRUN`). Returns `None` if so, and otherwise
    /// the reason for the denial.
    fn acl_dryrun(
        &self,
        user: &str,
        request: &Command,
    ) -> impl Future<Output = Result<Option<String>, ClientError>> + Send {
        let command = Command::Acl(Acl::DryRun {
            user: user.to_owned().into(),
            request: SecretArgs(request.to_args()),
        });
        async move {
            let reply = self.run_any(command).await?;
            Ok(Some(reply.text()?).filter(|text| *text != "OK").map(str::to_owned))
        }
    }
}

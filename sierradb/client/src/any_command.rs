//! Typed methods for requests that [`Command`](crate::Command) cannot express.

use sierradb_protocol::command::{AclDryRun, AclGenPass, EAll, EAllOrdered};
use sierradb_protocol::reply::EventPage;
use sierradb_protocol::{AnyCommand, Cursor, Value};

use crate::commands::SierraAsyncClientExt;
use crate::error::ClientError;
use crate::load::LoadedEvent;

/// Sends any request, including those that [`Command`](crate::Command) has no variant for.
///
/// Later versions may add methods, always with default implementations. Each method fails if the server rejects the
/// request or the connection fails. A server rejects requests that were introduced after its release.
pub trait SierraAnyCommandExt: SierraAsyncClientExt {
    /// Sends one request and returns its reply.
    fn run_any(
        &self,
        command: AnyCommand,
    ) -> impl Future<Output = Result<Value, ClientError>> + Send;

    /// Reads the version, name and payload of all events of a stream from version `start` (inclusive), with as many
    /// scans as it takes (`ESCAN … FIELDS`). This is faster than [`read_stream`](SierraAsyncClientExt::read_stream),
    /// which transfers all fields.
    ///
    /// The stream must have the default partition key. For another key or other fields, use
    /// [`EScanRequest::execute_fields`](crate::EScanRequest::execute_fields). Both methods also work with servers
    /// before 0.6.0.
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

    /// Returns a page of up to `count` events from all partitions, 100 by default, in one order that is the same in
    /// every replay (`EALL … ORDERED`). Cursors work as in [`eall`](SierraAsyncClientExt::eall).
    ///
    /// An event follows all events that its node had acknowledged or returned before the append began. Between nodes,
    /// this holds only as far as their clocks agree. Unlike `eall`, the read stops while any bucket is unavailable.
    ///
    /// In a cluster, the first such read needs all nodes to be up. After it, they cannot be downgraded below 0.6.0.
    fn eall_ordered(
        &self,
        cursor: Cursor,
        count: Option<u64>,
    ) -> impl Future<Output = Result<EventPage, ClientError>> + Send {
        let command = AnyCommand::EAllOrdered(EAllOrdered::new(EAll { cursor, count }));
        async move { Ok(EventPage::read(&self.run_any(command).await?)?) }
    }

    /// Returns a random 256-bit password in hexadecimal (`ACL GENPASS`).
    fn acl_genpass(&self) -> impl Future<Output = Result<String, ClientError>> + Send {
        async move {
            let reply = self.run_any(AnyCommand::AclGenPass(AclGenPass::default())).await?;
            Ok(reply.text()?.to_owned())
        }
    }

    /// Checks whether `user` may send `request`, without running it (`ACL DRYRUN`). Returns `None` if so, and otherwise
    /// the reason for the denial.
    fn acl_dryrun(
        &self,
        user: &str,
        request: &AnyCommand,
    ) -> impl Future<Output = Result<Option<String>, ClientError>> + Send {
        let command = AnyCommand::AclDryRun(AclDryRun::new(user.to_owned(), request));
        async move {
            let reply = self.run_any(command).await?;
            Ok(Some(reply.text()?).filter(|text| *text != "OK").map(str::to_owned))
        }
    }
}

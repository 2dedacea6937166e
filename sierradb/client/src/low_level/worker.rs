//! The worker loop of a consumer group: reads batches, calls the application's handler, and reports the results.
//!
//! It cannot use the consumer of `Store`, which needs a newer server, retries a failed event instead of parking its
//! stream, and runs the handler on another task.
//!
//! Invariants:
//!
//! - The worker acknowledges an event only after the handler has succeeded for it. It can therefore abandon a batch
//!   after any error, and the server delivers the rest again.
//! - A request for a batch is never cancelled. The server might have sent one, and its lease would expire as a failed try.

use std::any::type_name;
use std::fmt::Display;
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::time::Duration;

use sierradb_protocol::command::EGroup;
use sierradb_protocol::limits::LEASE_MIN_MS;
use sierradb_protocol::reply::{GroupBatch, TaggedEvent};
use sierradb_protocol::{Command, Delivery, ErrorCode};

use crate::low_level::any_command::SierraAnyCommandExt;
use crate::low_level::client::SierraClient;
use crate::base::error::ClientError;
use crate::low_level::group::{self, GroupQuery};
use crate::base::system::{Backoff, Stopwatch};

/// How long a read waits for a batch. An idle worker notices a request to stop within this time.
const READ_WAIT: Duration = Duration::from_secs(1);

/// The time after which the worker renews its lease before handling the next event. It is a quarter of the shortest
/// allowed lease, so the worker does not need to know its group's lease duration.
const RENEW_AFTER: Duration = Duration::from_millis(LEASE_MIN_MS / 4);

/// An event that [`SierraClient::run_worker`] passes to its handler.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupEvent {
    /// The event and its tags.
    pub event: TaggedEvent,
    /// Identifies the delivery of the batch that contains this event. Delivery numbers increase within a partition, so
    /// an external system can use them as fencing tokens to reject a worker that has lost its lease.
    pub delivery: Delivery,
    /// The attempt number: 1 plus the number of times that the event's lease has expired. A redelivered event can still
    /// have the value 1, for example after a server crash.
    pub tries: u32,
}

impl Deref for GroupEvent {
    type Target = TaggedEvent;

    fn deref(&self) -> &TaggedEvent {
        &self.event
    }
}

impl SierraClient {
    /// Works for a consumer group until `stop` completes. It calls `handler` for one event at a time, in the order of
    /// each partition. No other worker of the group may use the name `consumer` at the same time.
    ///
    /// - If the handler succeeds, the event is acknowledged. Events can still be repeated, so the handler must be
    ///   idempotent.
    /// - If the handler fails, the event's stream is parked. Retry temporary failures inside the handler. If the server
    ///   cannot park the stream, the event is delivered again after a pause.
    /// - The reason for parking is the name of the error's type, because a message can quote the payload, and erasure does
    ///   not remove reasons. Log the error in the handler. To choose the reason, fail with a fixed `&str`.
    /// - The lease is renewed between events, so each call of the handler must finish well within the group's lease. If the
    ///   lease is lost, the worker abandons the batch, and its unacknowledged events are delivered again.
    /// - The handler also gets [erased](TaggedEvent::is_erased) events, whose payload is empty. It gets no trimmed ones.
    /// - While the server is unavailable, the worker retries without a time limit, with pauses of up to a second.
    ///
    /// When `stop` completes, the worker lets the handler finish its event, releases the rest of the batch, and returns.
    /// An idle worker returns within about a second. If the server is unavailable, the release is retried for
    /// [`ClientOptions::retry_for`](crate::ClientOptions::retry_for), and then the lease is left to expire.
    ///
    /// ```no_run
    /// use sierradb_client::{
    ///     ClientError, FollowFrom, GroupDefinition, GroupEvent, Selector, SierraAnyCommandExt, SierraClient,
    /// };
    ///
    /// async fn send_mail(order: GroupEvent) -> std::io::Result<()> {
    ///     println!("mail for {:?}, try {}", order.stream_id, order.tries);
    ///     Ok(())
    /// }
    ///
    /// async fn mailer(client: &SierraClient, stop: impl Future<Output = ()>) -> Result<(), ClientError> {
    ///     let orders = Selector::new().name("OrderPlaced");
    ///     client.egroup_create(GroupDefinition::new("mailer", FollowFrom::At(0)).filter(orders)).await?;
    ///     client.run_worker("mailer", "worker-1", stop, send_mail).await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid, the group does not exist ([`ErrorCode::NotFound`]), the user lacks a permission, or
    /// the database has changed.
    pub async fn run_worker<F, E>(
        &self,
        group: &str,
        consumer: &str,
        stop: impl Future<Output = ()>,
        handler: impl FnMut(GroupEvent) -> F,
    ) -> Result<(), ClientError>
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let read = GroupQuery::new(group, consumer).wait(READ_WAIT).into_command()?.into();
        let (client, stop) = (self.with_own_blocking_connection(), pin!(stop));
        let mut worker = Worker { client, group, read, stop: StopSignal(Some(stop)), handler };
        let mut backoff = Backoff::new(Duration::MAX);
        while !worker.stop.is_requested().await {
            match worker.next_batch().await {
                Ok(()) => backoff = Backoff::new(Duration::MAX),
                Err(error) if is_temporary(&error) => {
                    backoff.wait_for_retry().await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

struct Worker<'a, S, H> {
    client: SierraClient,
    group: &'a str,
    read: Command,
    stop: StopSignal<'a, S>,
    handler: H,
}

impl<S, H, F, E> Worker<'_, S, H>
where
    S: Future<Output = ()>,
    H: FnMut(GroupEvent) -> F,
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    async fn next_batch(&mut self) -> Result<(), ClientError> {
        // Make a single attempt, because the client's retries would delay a request to stop.
        let reply = self.client.send_once(&self.read).await?;
        let Some(batch) = GroupBatch::read(&reply)? else { return Ok(()) };
        match self.process(batch).await {
            // The lease is lost. If the whole group is gone, the next read reports that.
            Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(()),
            outcome => outcome,
        }
    }

    async fn process(&mut self, batch: GroupBatch) -> Result<(), ClientError> {
        let GroupBatch { delivery, next, tries, events, .. } = batch;
        let mut renewed = Stopwatch::start();
        for event in events {
            let sequence = event.partition_sequence;
            if renewed.elapsed() >= RENEW_AFTER {
                self.client.egroup_ack(self.group, delivery, sequence).await?;
                renewed = Stopwatch::start();
            }
            if self.stop.is_requested().await {
                return self.client.egroup_release(self.group, delivery, sequence).await;
            }
            let handled = (self.handler)(GroupEvent { event, delivery, tries });
            let failure = handled.await.err().map(|error| park_reason(&error));
            if let Some(reason) = failure {
                return park(&self.client, self.group, delivery, sequence, reason).await;
            }
        }
        self.client.egroup_ack(self.group, delivery, next).await
    }
}

/// Returns the reason to store when a handler error parks a stream: the name of the error's type, or the text of a
/// `&str` error. A `&str` cannot borrow from the event, which the handler owns, so storing it leaks no payload data.
fn park_reason<E: Display>(error: &E) -> String {
    match type_name::<E>() {
        name if name == type_name::<&str>() => error.to_string(),
        name => name.to_owned(),
    }
}

/// Parks the stream of an event whose handler failed. If parking fails, releases the event for redelivery.
///
/// Parking is not retried. A partition that has reached its limit of parked streams refuses to park more until an
/// operator intervenes, and the worker must serve the other partitions meanwhile.
async fn park(
    client: &SierraClient,
    group: &str,
    delivery: Delivery,
    sequence: u64,
    reason: String,
) -> Result<(), ClientError> {
    let name = group::parse_group_name(group)?;
    let park = EGroup::Park { group: name, delivery, sequence, reason: reason.into() };
    let error = match client.send_once(&park.into()).await {
        Ok(reply) => return group::expect_ok(&reply),
        Err(error) => error,
    };
    // Ignore a failed release, because the event is redelivered anyway. The caller acts on the error from parking.
    drop(client.egroup_release(group, delivery, sequence).await);
    Err(error)
}

/// Returns true if the worker should retry. That includes `WRITEERR`, which a leader change or a server restart clears.
fn is_temporary(error: &ClientError) -> bool {
    error.is_retryable() || error.code() == Some(ErrorCode::WriteErr)
}

/// The application's future that completes when the worker should stop, or `None` once that future has completed.
struct StopSignal<'a, S>(Option<Pin<&'a mut S>>);

impl<S: Future<Output = ()>> StopSignal<'_, S> {
    /// Returns true if the application has asked the worker to stop. Polls the stop future once, without waiting.
    async fn is_requested(&mut self) -> bool {
        std::future::poll_fn(|context| {
            self.0.take_if(|stop| stop.as_mut().poll(context).is_ready());
            self.0.is_none().into()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_park_reason_omits_error_messages_that_could_contain_payload_data() {
        let payload = "Ada Lovelace";
        assert_eq!(park_reason(&format!("invalid name {payload}")), type_name::<String>());
        assert_eq!(park_reason(&std::io::Error::other(payload)), type_name::<std::io::Error>());
        assert_eq!(park_reason(&"no mail"), "no mail");
    }
}

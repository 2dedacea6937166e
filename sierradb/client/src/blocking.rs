//! The synchronous API. Each call blocks until its reply arrives.
//!
//! Start with [`Store`]. [`SierraClient`] has one method for each command:
//!
//! ```no_run
//! use sierradb_client::EAppendOptions;
//! use sierradb_client::blocking::SierraClient;
//! use uuid::Uuid;
//!
//! # fn example() -> Result<(), sierradb_client::ClientError> {
//! let client = SierraClient::connect("redis://localhost:9090")?;
//! let options = EAppendOptions::new().event_id(Uuid::new_v4()).payload("{}");
//! client.eappend("user-123", "UserCreated", options)?;
//! for message in client.follow_stream("user-123", 0)? {
//!     println!("{:?}", message?.event);
//! }
//! # Ok(())
//! # }
//! ```
#![expect(clippy::disallowed_types, reason = "the blocking API blocks the application's threads")]

mod commands;
mod filtered;
mod store;

use std::sync::Arc;

use sierradb_protocol::PartitionSelector;
use sierradb_protocol::reply::{EventBatch, PulledEvents};
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

use crate::low_level::client::ClientOptions;
use crate::low_level::commands::SierraAsyncClientExt;
use crate::base::error::ClientError;
use crate::low_level::escan::ScanStart;
use crate::low_level::subscription::{SierraMessage, Subscription};

pub use filtered::Events;
pub use store::{Admin, Group, Projection, Reader, Store, Transaction, Worker};

/// A blocking wrapper around [`crate::SierraClient`], with the same retries and guarantees.
///
/// Clones share one connection, and several threads may use the client at once.
///
/// # Panics
///
/// Methods that block panic if they are called from async code on a Tokio runtime. Use [`crate::SierraClient`] there.
#[derive(Debug, Clone)]
pub struct SierraClient {
    client: crate::SierraClient,
    runtime: Arc<OwnedRuntime>,
}

/// A blocking iterator over the events of a subscription. It waits for new events, and ends only after it has returned
/// an error.
#[derive(Debug)]
pub struct Messages {
    subscription: Subscription,
    runtime: Arc<OwnedRuntime>,
    has_failed: bool,
}

/// A Tokio runtime that is safe to drop anywhere, even inside a task of another runtime.
#[derive(Debug)]
pub(crate) struct OwnedRuntime(Option<Runtime>);

impl OwnedRuntime {
    fn start() -> Result<Arc<Self>, ClientError> {
        // A dedicated worker thread keeps driving the connection between calls.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Ok(Arc::new(Self(Some(runtime.map_err(redis::RedisError::from)?))))
    }

    pub(crate) fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("only `drop` takes the runtime").block_on(call)
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl SierraClient {
    /// Connects to the node at `url` with the default settings.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`SierraClient::connect_with`].
    pub fn connect(url: &str) -> Result<Self, ClientError> {
        Self::connect_with(ClientOptions::new(url))
    }

    /// Connects with the given options, and starts a background thread that drives the connection.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`ClientOptions::connect`], or if the runtime cannot be started.
    pub fn connect_with(options: ClientOptions) -> Result<Self, ClientError> {
        let runtime = OwnedRuntime::start()?;
        let client = runtime.block_on(options.connect())?;
        Ok(Self { client, runtime })
    }

    fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// Returns the id of the database that this client is bound to. See [`crate::SierraClient::database_id`].
    pub fn database_id(&self) -> Option<Uuid> {
        self.client.database_id()
    }

    /// Reads one page of a stream. See [`SierraAsyncClientExt::escan`].
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn escan(
        &self,
        stream_id: &str,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> Result<EventBatch, ClientError> {
        self.block_on(self.client.escan(stream_id, start, end, count).execute())
    }

    /// Reads one page of a partition. See [`SierraAsyncClientExt::epscan`].
    ///
    /// # Errors
    ///
    /// Fails if an argument is invalid, the server rejects the request, or the connection fails.
    pub fn epscan(
        &self,
        partition: impl Into<PartitionSelector>,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> Result<EventBatch, ClientError> {
        self.block_on(self.client.epscan(partition, start, end, count).execute())
    }

    /// Reads events of several streams without waiting for new events. Continues after the previous result `earlier`,
    /// or starts at version 0 if it is `None`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`EReadRequest::execute`](crate::EReadRequest::execute).
    pub fn eread_streams(
        &self,
        stream_ids: &[&str],
        earlier: Option<&PulledEvents>,
    ) -> Result<PulledEvents, ClientError> {
        let request = self.client.eread_streams(stream_ids);
        let request = match earlier {
            Some(earlier) => request.behind(earlier),
            None => request,
        };
        self.block_on(request.execute())
    }

    /// Runs an async closure with the underlying [`crate::SierraClient`] and blocks until it finishes. Use it for
    /// methods that have no blocking version:
    ///
    /// ```no_run
    /// use sierradb_client::{SierraOperatorExt, blocking::SierraClient};
    ///
    /// # fn example(client: &SierraClient) -> Result<(), sierradb_client::ClientError> {
    /// let nodes = client.call(async |client| client.ecluster_nodes().await)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn call<T>(&self, call: impl AsyncFnOnce(&crate::SierraClient) -> T) -> T {
        self.block_on(call(&self.client))
    }

    /// Subscribes to a stream that has the default partition key, starting at `version` (inclusive).
    ///
    /// # Errors
    ///
    /// Fails if the stream id is invalid, the server rejects the request, or the connection fails.
    pub fn follow_stream(&self, stream_id: &str, version: u64) -> Result<Messages, ClientError> {
        self.open_subscription(async {
            let mut manager = self.client.subscription_manager().await?;
            manager.subscribe_to_stream_from_version(stream_id, version).await
        })
    }

    /// Subscribes to all partitions, starting at `sequence` (inclusive) in each. `Some(0)` delivers all events, and
    /// `None` only new ones.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub fn follow_all(&self, sequence: Option<u64>) -> Result<Messages, ClientError> {
        self.open_subscription(async {
            let mut manager = self.client.subscription_manager().await?;
            manager.subscribe_to_all_partitions(sequence).await
        })
    }

    fn open_subscription(
        &self,
        subscribe: impl Future<Output = Result<Subscription, ClientError>>,
    ) -> Result<Messages, ClientError> {
        let subscription = self.block_on(subscribe)?;
        Ok(Messages { subscription, runtime: Arc::clone(&self.runtime), has_failed: false })
    }
}

impl Iterator for Messages {
    type Item = Result<SierraMessage, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let next = self.runtime.block_on(self.subscription.next_message());
        self.has_failed = next.is_err();
        next.transpose()
    }
}

//! The client without `async`: each call waits for its answer.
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
#![expect(
    clippy::disallowed_types,
    reason = "a client runs in an application, whose threads wait here"
)]

use std::sync::Arc;

use sierradb_protocol::reply::{
    Appended, Event, EventBatch, EventPage, MultiAppended, PulledEvents, StreamInfo, StreamPage,
};
use sierradb_protocol::{AnyCommand, Command, Cursor, PartitionSelector, Value};
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;

use crate::any_command::SierraAnyCommandExt;
use crate::client::ClientOptions;
use crate::commands::SierraAsyncClientExt;
use crate::error::ClientError;
use crate::options::{EAppendOptions, EMAppendEvent};
use crate::request::ScanStart;
use crate::subscription::{SierraMessage, Subscription};

/// As [`crate::SierraClient`]. Clones share its connection, and threads may call it at the same time.
///
/// # Panics
///
/// Tokio allows no thread of a runtime to wait: called by a task, every method panics. Tasks use
/// [`crate::SierraClient`].
#[derive(Debug, Clone)]
pub struct SierraClient {
    client: crate::SierraClient,
    runtime: Arc<OwnRuntime>,
}

/// Events of some streams or partitions, from a point of the past into the present; waits for each. Ends only behind an
/// error.
#[derive(Debug)]
pub struct Messages {
    subscription: Subscription,
    runtime: Arc<OwnRuntime>,
    has_failed: bool,
}

/// A runtime that may be dropped anywhere, also by a task of another.
#[derive(Debug)]
struct OwnRuntime(Option<Runtime>);

impl OwnRuntime {
    fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("it is there until it is dropped").block_on(call)
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl SierraClient {
    /// Connects to one node.
    ///
    /// # Errors
    ///
    /// As [`ClientOptions::connect`].
    pub fn connect(url: &str) -> Result<Self, ClientError> {
        Self::connect_with(ClientOptions::new(url))
    }

    /// Connects with options.
    ///
    /// # Errors
    ///
    /// As [`ClientOptions::connect`]; or if the system gives no thread.
    pub fn connect_with(options: ClientOptions) -> Result<Self, ClientError> {
        // One thread of its own serves the connection also while nobody waits here.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = Arc::new(OwnRuntime(Some(runtime.map_err(redis::RedisError::from)?)));
        let client = runtime.block_on(options.connect())?;
        Ok(Self { client, runtime })
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// Sends one command and returns its reply.
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
    pub fn run(&self, command: Command) -> Result<Value, ClientError> {
        self.wait(self.client.run(command))
    }

    /// As [`SierraAnyCommandExt::run_any`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn run_any(&self, command: AnyCommand) -> Result<Value, ClientError> {
        self.wait(self.client.run_any(command))
    }

    /// As [`crate::SierraClient::database_id`].
    pub fn database_id(&self) -> Option<Uuid> {
        self.client.database_id()
    }

    /// As [`SierraAsyncClientExt::eappend`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn eappend(
        &self,
        stream_id: &str,
        event_name: &str,
        options: EAppendOptions,
    ) -> Result<Appended, ClientError> {
        self.wait(self.client.eappend(stream_id, event_name, options))
    }

    /// As [`SierraAsyncClientExt::emappend`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn emappend(
        &self,
        partition_key: Uuid,
        events: Vec<EMAppendEvent>,
    ) -> Result<MultiAppended, ClientError> {
        self.wait(self.client.emappend(partition_key, events))
    }

    /// As [`SierraAsyncClientExt::eget`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn eget(&self, event_id: Uuid) -> Result<Option<Event>, ClientError> {
        self.wait(self.client.eget(event_id))
    }

    /// As [`SierraAsyncClientExt::escan`], executed.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn escan(
        &self,
        stream_id: &str,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> Result<EventBatch, ClientError> {
        self.wait(self.client.escan(stream_id, start, end, count).execute())
    }

    /// As [`SierraAsyncClientExt::epscan`], executed.
    ///
    /// # Errors
    ///
    /// As there.
    pub fn epscan(
        &self,
        partition: impl Into<PartitionSelector>,
        start: impl Into<ScanStart>,
        end: Option<u64>,
        count: Option<u64>,
    ) -> Result<EventBatch, ClientError> {
        self.wait(self.client.epscan(partition, start, end, count).execute())
    }

    /// As [`SierraAsyncClientExt::read_stream`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn read_stream(&self, stream_id: &str, start: u64) -> Result<Vec<Event>, ClientError> {
        self.wait(self.client.read_stream(stream_id, start))
    }

    /// Events of streams, on from an earlier read if there was one.
    ///
    /// # Errors
    ///
    /// As [`EReadRequest::execute`](crate::EReadRequest::execute).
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
        self.wait(request.execute())
    }

    /// As [`SierraAsyncClientExt::eall`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn eall(&self, cursor: Cursor, count: Option<u64>) -> Result<EventPage, ClientError> {
        self.wait(self.client.eall(cursor, count))
    }

    /// As [`SierraAsyncClientExt::estreams`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn estreams(
        &self,
        cursor: Cursor,
        prefix: &str,
        count: Option<u64>,
    ) -> Result<StreamPage, ClientError> {
        self.wait(self.client.estreams(cursor, prefix, count))
    }

    /// As [`SierraAsyncClientExt::esinfo`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn esinfo(
        &self,
        stream_id: &str,
        partition_key: Option<Uuid>,
    ) -> Result<Option<StreamInfo>, ClientError> {
        self.wait(self.client.esinfo(stream_id, partition_key))
    }

    /// As [`SierraAsyncClientExt::esver`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn esver(
        &self,
        stream_id: &str,
        partition_key: Option<Uuid>,
    ) -> Result<Option<u64>, ClientError> {
        self.wait(self.client.esver(stream_id, partition_key))
    }

    /// As [`SierraAsyncClientExt::epseq`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn epseq(
        &self,
        partition: impl Into<PartitionSelector> + Send,
    ) -> Result<Option<u64>, ClientError> {
        self.wait(self.client.epseq(partition))
    }

    /// As [`SierraAsyncClientExt::eseek`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn eseek(
        &self,
        stream_id: &str,
        timestamp_ms: u64,
        partition_key: Option<Uuid>,
    ) -> Result<Option<u64>, ClientError> {
        self.wait(self.client.eseek(stream_id, timestamp_ms, partition_key))
    }

    /// As [`SierraAsyncClientExt::epseek`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn epseek(
        &self,
        partition: impl Into<PartitionSelector> + Send,
        timestamp_ms: u64,
    ) -> Result<Option<u64>, ClientError> {
        self.wait(self.client.epseek(partition, timestamp_ms))
    }

    /// Waits for anything that [`crate::SierraClient`] can do and this one has no method for:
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
        self.wait(call(&self.client))
    }

    /// As [`SierraAsyncClientExt::ping`].
    ///
    /// # Errors
    ///
    /// As there.
    pub fn ping(&self) -> Result<(), ClientError> {
        self.wait(self.client.ping())
    }

    /// Events of a stream from `version` on, inclusive, then each as it comes.
    ///
    /// # Errors
    ///
    /// If the name is none, the server refuses, or the connection fails.
    pub fn follow_stream(&self, stream_id: &str, version: u64) -> Result<Messages, ClientError> {
        self.follow(async {
            let mut manager = self.client.subscription_manager().await?;
            manager.subscribe_to_stream_from_version(stream_id, version).await
        })
    }

    /// Events of all partitions from `sequence` of each on, inclusive, then each as it comes; without it, only those that
    /// come.
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
    pub fn follow_all(&self, sequence: Option<u64>) -> Result<Messages, ClientError> {
        self.follow(async {
            let mut manager = self.client.subscription_manager().await?;
            manager.subscribe_to_all_partitions(sequence).await
        })
    }

    fn follow(
        &self,
        subscribe: impl Future<Output = Result<Subscription, ClientError>>,
    ) -> Result<Messages, ClientError> {
        let subscription = self.wait(subscribe)?;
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

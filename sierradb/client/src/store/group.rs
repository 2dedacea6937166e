//! Creates, inspects and changes consumer groups.
#![expect(
    clippy::disallowed_types,
    reason = "the caller gives the time of a start, so no clock is read"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use redis::ToRedisArgs;
use sierradb_protocol::reply::{GroupInfo, ParkedStream};
use sierradb_protocol::{Filter, PartitionId, Position, Value};

use super::Store;
use super::error::Error;
use super::event::{self, Event};
use super::filter;
use super::limits::{ACK_INTERVAL, READ_BLOCK_TIME};
use super::router::Target;
use super::session::{BoxFuture, SendOptions, words};
use super::worker::{Handler, HandlerError, HandlerInput, Worker, WorkerOptions};
use super::write::Receipt;
use crate::group::milliseconds;
use crate::system::{self, Stopwatch};

/// A consumer group, which delivers each event at least once to one of its workers.
///
/// Its calls fail with [`Error::NotFound`] once the group is deleted.
#[derive(Debug)]
pub struct Group<E> {
    store: Store<E>,
    name: String,
}

impl<E> Group<E> {
    pub(super) async fn open(
        store: &Store<E>,
        name: &str,
        options: GroupOptions,
    ) -> Result<Self, Error> {
        let group = Self { store: store.clone(), name: name.to_owned() };
        let GroupOptions { filter, start, settings } = options;
        if filter.is_none() && start.is_none() && settings.0.is_empty() {
            match group.info().await {
                Err(Error::NotFound { .. }) => {}
                info => return info.map(|_| group),
            }
        }
        let filter = filter::into_arguments(&filter.unwrap_or_default())?;
        let start = start.unwrap_or(Start::Earliest).into_arguments();
        match group.send("CREATE", (start, settings.0, filter)).await {
            Err(Error::Denied { message, code }) => Err(Error::Denied {
                message: message + "; to open an existing group, pass no options",
                code,
            }),
            Err(Error::Invalid { message, code })
                if message.contains("exists with other arguments") =>
            {
                let message = format!(
                    "{message}. In this package, call group.update for settings, or group.seek for the filter, start or lanes"
                );
                Err(Error::Invalid { message, code })
            }
            reply => reply.map(|_| group),
        }
    }

    /// Starts a worker that passes single events to `handler`, in the order of each stream.
    ///
    /// **A handler can get an event more than once.** If it fails or panics, the event is delivered again after a delay
    /// that doubles from 100 ms to 30 s. Nothing is parked without [`GroupOptions::tries`] or [`HandlerError::park`].
    ///
    /// # Errors
    ///
    /// Fails if an option is invalid or the store is closed.
    pub fn start<F>(
        &self,
        options: WorkerOptions,
        handler: impl Fn(Event<E>) -> F + Send + Sync + 'static,
    ) -> Result<Worker, Error>
    where
        E: 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.spawn(options, HandlerInput::Event, move |mut events| handler(events.remove(0)))
    }

    /// Starts a worker that passes lists of events, which end at transaction boundaries. A failure repeats the whole list.
    ///
    /// # Errors
    ///
    /// Fails like [`start`](Self::start). If the group has `tries` or lanes, the worker stops with an error.
    pub fn start_batches<F>(
        &self,
        options: WorkerOptions,
        handler: impl Fn(Vec<Event<E>>) -> F + Send + Sync + 'static,
    ) -> Result<Worker, Error>
    where
        E: 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        self.spawn(options, HandlerInput::Batch, handler)
    }

    fn spawn<F>(
        &self,
        options: WorkerOptions,
        portion: HandlerInput,
        handler: impl Fn(Vec<Event<E>>) -> F + Send + Sync + 'static,
    ) -> Result<Worker, Error>
    where
        E: 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let codec = Arc::clone(&self.store.codec);
        let handler: Handler =
            Box::new(move |events| Ok(Box::pin(handler(event::decode(&*codec, events)?))));
        Worker::start(&self.store.scope.session, &self.name, options, portion, handler)
    }

    /// Waits until the group has handled the last event of each stream of a write.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::WaitTimeout`] or [`Error::Parked`].
    pub async fn wait(&self, receipt: &Receipt, timeout: Duration) -> Result<(), Error> {
        let Some(partition) = receipt.partition else { return Ok(()) };
        let (name, started) = (&self.name, Stopwatch::start());
        for (stream, &sequence) in &receipt.sequences {
            loop {
                let left = timeout.saturating_sub(started.elapsed());
                let how = SendOptions {
                    target: Target::Partition(partition),
                    timeout: Some(left),
                    ..SendOptions::blocking(left.min(READ_BLOCK_TIME))
                };
                let block_ms = milliseconds(how.block);
                let words = words!["EGROUP", "WAIT", name, partition.get(), sequence, block_ms];
                if self.store.scope.session.send(words, how).await?.boolean()? {
                    break;
                }
                let holds = |it: &ParkedStream| {
                    it.partition == partition
                        && it.stream_id == *stream
                        && it.partition_sequence <= sequence
                        && !it.is_retrying
                };
                if let Some(ParkedStream { reason, .. }) =
                    self.parked().await?.into_iter().find(holds)
                {
                    let message = format!(
                        "group {name:?} has parked stream {stream:?} ({reason}): fix the cause, and then call retry unless the group has revisit"
                    );
                    return Err(Error::Parked { message, stream: stream.clone() });
                }
                if started.elapsed() >= timeout {
                    let message = format!(
                        "group {name:?} has not handled the write to stream {stream:?} in time: check that its workers run, and see info() for their last error"
                    );
                    return Err(Error::WaitTimeout { message, stream: stream.clone() });
                }
                system::sleep(ACK_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the settings of the group, and its progress in each partition.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn info(&self) -> Result<GroupInfo, Error> {
        Ok(GroupInfo::read(&self.send("INFO", None::<&str>).await?)?)
    }

    /// Changes settings, and keeps the positions.
    ///
    /// # Errors
    ///
    /// Fails if a setting is out of range.
    pub async fn update(&self, update: GroupUpdate) -> Result<(), Error> {
        self.send("UPDATE", update.0).await.map(drop)
    }

    /// Moves the group, and drops its parked streams. A filter replaces the old one, and an empty filter removes it.
    ///
    /// # Errors
    ///
    /// Fails if a sequence is beyond the end of its partition, or a partition with parked streams would keep its position.
    pub async fn seek(
        &self,
        to: Start,
        filter: Option<Filter>,
        lanes: Option<u32>,
    ) -> Result<(), Error> {
        let filter = filter.as_ref().map(filter::into_arguments).transpose()?;
        let all = filter.as_ref().is_some_and(Vec::is_empty).then_some("ALL");
        self.send("SEEK", (to.into_arguments(), lanes.map(|it| ("LANES", it)), all, filter))
            .await
            .map(drop)
    }

    /// Lists up to 10,000 parked streams.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn parked(&self) -> Result<Vec<ParkedStream>, Error> {
        Ok(ParkedStream::read_all(&self.send("PARKED", None::<&str>).await?)?)
    }

    /// Retries all parked streams or one, optionally from the later version `start`, and returns their number.
    ///
    /// # Errors
    ///
    /// Fails if `start` is given, and `stream` is missing or parked under several keys.
    pub async fn retry(&self, stream: Option<&str>, start: Option<u64>) -> Result<u64, Error> {
        let Some(stream) = stream else {
            if start.is_some() {
                return Err(Error::invalid(
                    "start is a version of one stream: name that stream too",
                ));
            }
            return Ok(self.send("RETRY", None::<&str>).await?.number()?);
        };
        let mut parked = self.parked().await?;
        parked.retain(|it| it.stream_id == stream);
        if start.is_some() && parked.len() > 1 {
            return Err(Error::invalid(format!(
                "{stream:?} is parked in several partitions: use EGROUP RETRY"
            )));
        }
        let mut count = 0;
        for it in parked {
            let start = start.map(|it| ("FROM", it));
            let words = words!["EGROUP", "RETRY", &self.name, it.partition.get(), stream, start];
            let reply = self.store.scope.session.request(words, Target::Partition(it.partition));
            count += reply.await?.number::<u64>()?;
        }
        Ok(count)
    }

    fn send(
        &self,
        subcommand: &str,
        arguments: impl ToRedisArgs,
    ) -> BoxFuture<'_, Result<Value, Error>> {
        let words = words!["EGROUP", subcommand, &self.name, arguments];
        self.store.scope.session.request(words, Target::Database)
    }
}

impl<E> Clone for Group<E> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), name: self.name.clone() }
    }
}

/// Where a group starts, or where [`Group::seek`] moves it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// At the first event.
    Earliest,
    /// After the events that exist now.
    Latest,
    /// At these sequences, inclusive.
    Sequences(BTreeMap<PartitionId, u64>),
    /// Where it is. Only a seek accepts this.
    Current,
    /// At the first event of each partition with this time or a later one. It needs SierraDB 0.8.0.
    Time(SystemTime),
    /// After the event with this position. It needs SierraDB 0.8.0.
    After(Position),
}

impl Start {
    fn into_arguments(self) -> (&'static str, &'static str, Vec<String>) {
        match self {
            Self::Earliest => ("FROM", "0", Vec::new()),
            Self::Latest => ("FROM", "LATEST", Vec::new()),
            Self::Current => ("FROM", "CURRENT", Vec::new()),
            Self::Time(time) => {
                let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                ("FROM", "TIME", vec![since_epoch.as_millis().to_string()])
            }
            Self::After(position) => ("FROM", "AFTER", vec![position.to_string()]),
            Self::Sequences(map) => (
                "FROM",
                "MAP",
                map.iter().map(|(it, next)| format!("{}={next}", it.get())).collect(),
            ),
        }
    }
}

/// The options of [`Store::group`].
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct GroupOptions {
    filter: Option<Filter>,
    start: Option<Start>,
    settings: GroupUpdate,
}

impl GroupOptions {
    /// Sets no option.
    pub fn new() -> Self {
        Self::default()
    }

    /// Delivers only the events that match a [`Filter`] or a single [`Selector`](super::Selector).
    pub fn filter(self, filter: impl Into<Filter>) -> Self {
        Self { filter: Some(filter.into()), ..self }
    }

    /// Sets where a new group starts, by default at the first event.
    pub fn start(self, start: Start) -> Self {
        Self { start: Some(start), ..self }
    }

    /// Sets how long the events of a silent worker wait, from 100 ms to 1 hour. The default is 10 seconds.
    pub fn lease(self, lease: Duration) -> Self {
        Self { settings: self.settings.lease(lease), ..self }
    }

    /// Parks a stream after this many failed deliveries of an event.
    pub fn tries(self, tries: u32) -> Self {
        Self { settings: self.settings.tries(Some(tries)), ..self }
    }

    /// Sets the least time from the append of an event to its delivery, up to 366 days.
    pub fn delay(self, delay: Duration) -> Self {
        Self { settings: self.settings.delay(delay), ..self }
    }

    /// Retries parked streams in this interval, from 1 second to 1 day.
    pub fn revisit(self, interval: Duration) -> Self {
        Self { settings: self.settings.revisit(Some(interval)), ..self }
    }

    /// Lets this many consumers share a partition, up to 32.
    pub fn lanes(self, lanes: u32) -> Self {
        Self { settings: self.settings.set("LANES", Some(lanes)), ..self }
    }
}

/// The settings that [`Group::update`] changes.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct GroupUpdate(BTreeMap<&'static str, String>);

impl GroupUpdate {
    /// Changes nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Changes [`GroupOptions::lease`].
    pub fn lease(self, lease: Duration) -> Self {
        self.set("LEASE", Some(milliseconds(lease)))
    }

    /// Changes [`GroupOptions::tries`], or turns it off.
    pub fn tries(self, tries: Option<u32>) -> Self {
        self.set("TRIES", tries)
    }

    /// Changes [`GroupOptions::delay`].
    pub fn delay(self, delay: Duration) -> Self {
        self.set("DELAY", Some(milliseconds(delay)))
    }

    /// Changes [`GroupOptions::revisit`], or turns it off.
    pub fn revisit(self, interval: Option<Duration>) -> Self {
        self.set("REVISIT", interval.map(milliseconds))
    }

    /// Stops new deliveries.
    pub fn pause(self) -> Self {
        self.set("PAUSED", Some("YES"))
    }

    /// Ends a pause.
    pub fn unpause(self) -> Self {
        self.set("PAUSED", Some("NO"))
    }

    fn set(mut self, keyword: &'static str, value: Option<impl ToString>) -> Self {
        self.0.insert(keyword, value.map_or_else(|| "NONE".to_owned(), |it| it.to_string()));
        self
    }
}

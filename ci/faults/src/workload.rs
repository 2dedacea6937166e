//! Clients that race on a few streams through all nodes, and record what they see.
//!
//! They pause between requests to save CPU time, except in a burst before each power cut.

use crate::client::Client;
use crate::history::{History, Op, Outcome, Record, Stream};
use crate::node::NODE_COUNT;
use anyhow::{Context, Result, ensure};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The run fails if a cluster without faults does not work within this time. It allows for an overloaded machine.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Each node has a client that gives up early, and one that waits for the server's own timeouts.
const CLIENT_TIMEOUTS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(20)];
/// The number of partition keys. Each of the four buckets has at least one of them.
const KEY_COUNT: usize = 8;
/// The keys get new streams after this many requests, which bounds the checker's work for each stream.
const REQUESTS_PER_GENERATION: u64 = 2_000;
/// The appends that each node must acknowledge after each power cut.
const MIN_APPENDS_PER_NODE: usize = 5;
const MAX_PAUSE_MS: u64 = 200;
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct Workload {
    start: Instant,
    state: Mutex<State>,
    burst_began: Condvar,
}

#[derive(Default)]
struct State {
    history: History,
    next_id: u64,
    /// The acknowledged appends since `reset_progress`.
    appends_by_node: [usize; NODE_COUNT],
    appends_by_key: [usize; KEY_COUNT],
    is_in_burst: bool,
    is_stopped: bool,
    /// The first unexpected reply.
    error: Option<anyhow::Error>,
}

/// Stops the clients when it is dropped, so that a panic does not wait for them forever.
struct StopGuard<'a>(&'a Workload);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.state().is_stopped = true;
    }
}

impl Workload {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), state: Mutex::default(), burst_began: Condvar::new() }
    }

    /// Returns the time on the clock of the history.
    pub(crate) fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Runs the clients until `faults` returns.
    pub(crate) fn run_during<T>(&self, faults: impl FnOnce() -> Result<T>) -> Result<T> {
        let value = std::thread::scope(|scope| {
            let _guard = StopGuard(self);
            for node in 0..NODE_COUNT {
                for timeout in CLIENT_TIMEOUTS {
                    scope.spawn(move || {
                        if let Err(error) = self.run_client(node, timeout) {
                            self.state().error.get_or_insert(error);
                        }
                    });
                }
            }
            faults()
        })?;
        self.state().error.take().map_or(Ok(value), Err)
    }

    /// Calls `fault` while every connected client has a request in flight.
    pub(crate) fn during_burst<T>(&self, fault: impl FnOnce() -> T) -> T {
        self.state().is_in_burst = true;
        self.burst_began.notify_all();
        sleep(BURST);
        let value = fault();
        self.state().is_in_burst = false;
        value
    }

    pub(crate) fn reset_progress(&self) {
        let mut state = self.state();
        state.appends_by_node.fill(0);
        state.appends_by_key.fill(0);
    }

    /// Names a node or bucket with too few appends since `reset_progress`. Fails if a client has failed.
    pub(crate) fn find_stalled(&self) -> Result<Option<String>> {
        let mut state = self.state();
        state.error.take().map_or(Ok(()), Err)?;
        let node = state.appends_by_node.iter().position(|count| *count < MIN_APPENDS_PER_NODE);
        let key = state.appends_by_key.iter().position(|count| *count == 0);
        let bucket = key.map(|key| format!("the bucket of key {key}"));
        Ok(node.map(|node| format!("node {node}")).or(bucket))
    }

    /// Scans every stream through every node.
    pub(crate) fn read_back(&self) -> Result<()> {
        let streams = self.state().history.streams();
        for node in 0..NODE_COUNT {
            for &stream in &streams {
                let start = Instant::now();
                let scan = || Client::connect(node, RECOVERY_TIMEOUT)?.scan(stream);
                while self.record(node, stream, scan)?.len().is_none() {
                    ensure!(
                        start.elapsed() < RECOVERY_TIMEOUT,
                        "node {node} failed to read {stream}"
                    );
                    sleep(Duration::from_millis(MAX_PAUSE_MS));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn into_history(self) -> History {
        std::mem::take(&mut self.state().history)
    }

    fn run_client(&self, node: usize, timeout: Duration) -> Result<()> {
        while !self.state().is_stopped {
            sleep(Duration::from_millis(MAX_PAUSE_MS));
            let Ok(mut client) = Client::connect(node, timeout) else { continue };
            while let Some(id) = self.wait_for_turn() {
                let generation = id / REQUESTS_PER_GENERATION;
                let stream = Stream { generation, key: fastrand::usize(..KEY_COUNT) };
                let len = self.state().history.last_len(stream);
                let op = self.record(node, stream, || match fastrand::u8(..10) {
                    0..3 => client.read_len(stream),
                    3..6 => client.append(stream, id, None),
                    6 => client.append(stream, id, Some(len.saturating_sub(1))),
                    _ => client.append(stream, id, Some(len)),
                })?;
                if op.len().is_none() {
                    // On this connection, a late reply could be mistaken for that of the next request.
                    break;
                }
            }
        }
        Ok(())
    }

    /// Pauses, and returns the id of the next request, or `None` at the end of the run.
    fn wait_for_turn(&self) -> Option<u64> {
        let pause = Duration::from_millis(fastrand::u64(..MAX_PAUSE_MS));
        let waited = self.burst_began.wait_timeout_while(self.state(), pause, |it| !it.is_in_burst);
        let (mut state, _) = waited.expect("no thread panics while it holds the lock");
        state.next_id += 1;
        (!state.is_stopped).then_some(state.next_id)
    }

    fn record(&self, node: usize, stream: Stream, send: impl FnOnce() -> Result<Op>) -> Result<Op> {
        let sent = self.start.elapsed();
        let op = send().with_context(|| format!("{stream} on node {node}"))?;
        let ended = self.start.elapsed();
        let state = &mut *self.state();
        if let Op::Append { outcome: Outcome::Stored { .. }, .. } = op {
            let counts =
                [state.appends_by_node.get_mut(node), state.appends_by_key.get_mut(stream.key)];
            counts.into_iter().flatten().for_each(|count| *count += 1);
        }
        state.history.push(stream, Record { node, sent, ended, op: op.clone() });
        Ok(op)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics while it holds the lock")
    }
}

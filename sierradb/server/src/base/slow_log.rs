//! Records the most recent slow requests for `SLOWLOG`, and the highest latency of each second for `LATENCY`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;

use sierradb_protocol::{ErrorCode, StreamId};

use crate::base::clients::Client;
use crate::base::mutex::lock;

/// Maximum latency spikes in the history, which has at most one per second.
const MAX_SPIKES: usize = 160;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlowRequest {
    /// The sequential id of the entry.
    pub(crate) id: u64,
    /// The time of the reply, in nanoseconds since the Unix epoch.
    pub(crate) at_ns: u64,
    pub(crate) micros: u64,
    pub(crate) command: &'static str,
    /// The stream that the request accessed, or empty if there was none.
    pub(crate) stream_id: Vec<u8>,
    pub(crate) error: Option<ErrorCode>,
    pub(crate) addr: SocketAddr,
    /// The client's connection name.
    pub(crate) name: String,
}

impl SlowRequest {
    fn blank(addr: SocketAddr) -> Self {
        let (stream_id, name) = (Vec::new(), String::new());
        Self { id: 0, at_ns: 0, micros: 0, command: "", stream_id, error: None, addr, name }
    }
}

/// The highest request latency within one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LatencySpike {
    /// Seconds since 1970.
    pub(crate) at_secs: u64,
    pub(crate) millis: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    inner: Mutex<SlowLogState>,
}

#[derive(Debug, Default)]
struct SlowLogState {
    next_id: u64,
    /// The entries of the slow log, newest first.
    requests: VecDeque<SlowRequest>,
    /// The latency spikes, oldest first.
    spikes: VecDeque<LatencySpike>,
    worst_millis: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct RequestSummary<'a> {
    pub(crate) command: &'static str,
    pub(crate) stream_id: Option<&'a StreamId>,
    pub(crate) error: Option<ErrorCode>,
}

impl SlowLog {
    /// Adds a request to the slow log, which keeps at most `kept` entries. The oldest entry's memory is reused, because
    /// under heavy load every request may be slow and logging must not make that worse.
    pub(crate) fn record(
        &self,
        client: &Client,
        RequestSummary { command, stream_id, error }: RequestSummary<'_>,
        at_ns: u64,
        micros: u64,
        kept: usize,
    ) {
        let name = client.with_attributes(|named| named.name.clone());
        let mut inner = lock(&self.inner);
        let id = inner.next_id;
        inner.next_id += 1;
        if inner.requests.len() < kept {
            inner.requests.push_front(SlowRequest::blank(client.addr));
        } else {
            inner.requests.truncate(kept);
            inner.requests.rotate_right(kept.min(1));
        }
        let Some(request) = inner.requests.front_mut() else { return };
        (request.id, request.at_ns, request.micros) = (id, at_ns, micros);
        (request.command, request.addr, request.name) = (command, client.addr, name);
        request.error = error;
        request.stream_id.clear();
        request.stream_id.extend_from_slice(stream_id.map_or(b"", StreamId::as_bytes));
    }

    /// Records a latency spike, keeping only the highest of each second.
    pub(crate) fn record_spike(&self, at_secs: u64, millis: u64) {
        let mut inner = lock(&self.inner);
        inner.worst_millis = inner.worst_millis.max(millis);
        match inner.spikes.back_mut() {
            Some(last) if last.at_secs == at_secs => last.millis = last.millis.max(millis),
            _ => {
                if inner.spikes.len() == MAX_SPIKES {
                    inner.spikes.pop_front();
                }
                inner.spikes.push_back(LatencySpike { at_secs, millis });
            }
        }
    }

    /// Returns up to `count` of the most recent slow requests, newest first.
    pub(crate) fn requests(&self, count: usize) -> Vec<SlowRequest> {
        lock(&self.inner).requests.iter().take(count).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.inner).requests.len()
    }

    pub(crate) fn clear_requests(&self) {
        lock(&self.inner).requests.clear();
    }

    /// Returns the spikes, oldest first, and the all-time maximum in milliseconds.
    pub(crate) fn spikes(&self) -> (Vec<LatencySpike>, u64) {
        let inner = lock(&self.inner);
        (inner.spikes.iter().copied().collect(), inner.worst_millis)
    }

    /// Clears the spikes, and returns whether there were any.
    pub(crate) fn clear_spikes(&self) -> bool {
        let mut inner = lock(&self.inner);
        inner.worst_millis = 0;
        !std::mem::take(&mut inner.spikes).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_history_keeps_the_highest_spike_of_each_second() {
        let slow = SlowLog::default();
        for (at, millis) in [(1, 5), (1, 9), (1, 7), (3, 2)] {
            slow.record_spike(at, millis);
        }
        let spikes =
            [LatencySpike { at_secs: 1, millis: 9 }, LatencySpike { at_secs: 3, millis: 2 }];
        assert_eq!(slow.spikes(), (spikes.to_vec(), 9));
        (10..500).for_each(|at| slow.record_spike(at, 1));
        assert_eq!(slow.spikes().0.len(), MAX_SPIKES);
        assert!(slow.clear_spikes() && !slow.clear_spikes());
    }
}

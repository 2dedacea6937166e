//! Disconnects clients that hold scarce memory without making progress: those that do not read their output, and those that
//! stall in the middle of a large request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sierradb_io::{Mono, cold_sort_by_key, site};

use crate::base::clients::{Client, ClientSelector};
use crate::base::limits::{OUTPUT_STALL_TIMEOUT, UPLOAD_STALL_TIMEOUT};
use crate::serve::shared::Shared;

/// Tracks the progress of each client's output and upload between checks.
#[derive(Debug, Default)]
pub(crate) struct SlowClients {
    outputs: StallDetector,
    uploads: StallDetector,
}

/// For each connection id, the bytes transferred at the last check and the time when that count last changed.
#[derive(Debug, Default)]
struct StallDetector(BTreeMap<u64, (u64, Mono)>);

impl StallDetector {
    /// Returns the clients whose byte counter, as read by `bytes`, has not changed for the duration `timeout`. Clients
    /// for which `bytes` returns `None` are ignored.
    fn stalled_clients(
        &mut self,
        shared: &Shared,
        timeout: Duration,
        bytes: impl Fn(&Client) -> Option<u64>,
    ) -> Vec<Arc<Client>> {
        let now = shared.io.clock().now();
        let before = std::mem::take(&mut self.0);
        let is_still = |client: &Arc<Client>| {
            let Some(bytes) = bytes(client) else { return false };
            let known = before.get(&client.id).filter(|(known, _)| *known == bytes);
            let since = known.map_or(now, |(_, since)| *since);
            self.0.insert(client.id, (bytes, since));
            now.since(since) >= timeout
        };
        shared.clients.matching(&ClientSelector::default()).into_iter().filter(is_still).collect()
    }
}

impl SlowClients {
    /// Disconnects stalled clients if output memory or upload slots are scarce.
    pub(crate) fn disconnect_stalled(&mut self, shared: &Shared) {
        match shared.output.is_low() {
            true => self.free_output(shared),
            false => self.outputs = StallDetector::default(),
        }
        match shared.uploads.has_waiters() {
            true => self.free_uploads(shared),
            false => self.uploads = StallDetector::default(),
        }
    }

    /// Disconnects stalled readers, largest backlog first, until enough output memory will be free.
    fn free_output(&mut self, shared: &Shared) {
        let sent = |client: &Client| (client.unsent_bytes() > 0).then(|| client.sent_bytes());
        let slow = self.outputs.stalled_clients(shared, OUTPUT_STALL_TIMEOUT, sent).into_iter();
        let mut slow: Vec<_> = slow.map(|client| (client.unsent_bytes(), client)).collect();
        cold_sort_by_key(&mut slow, |(waiting, client)| (std::cmp::Reverse(*waiting), client.id));
        let mut wanted = shared.output.max_bytes() / 4;
        for (waiting, client) in slow {
            if wanted == 0 {
                break;
            }
            wanted = wanted.saturating_sub(waiting);
            self.outputs.0.remove(&client.id);
            shared.io.mark(site!("output.closed_slow"));
            shared.metrics.closed_slow.add(1);
            let secs = OUTPUT_STALL_TIMEOUT.as_secs();
            tracing::warn!(
                target: "sierradb",
                "disconnected slow client id={} addr={}: it has read nothing for {secs} s with {waiting} bytes pending, and output memory is full (network.output_max_bytes)",
                client.id, client.addr
            );
            client.kill.cancel();
        }
    }

    fn free_uploads(&mut self, shared: &Shared) {
        for client in
            self.uploads.stalled_clients(shared, UPLOAD_STALL_TIMEOUT, Client::uploaded_bytes)
        {
            self.uploads.0.remove(&client.id);
            shared.io.mark(site!("uploads.closed_slow"));
            shared.metrics.closed_uploads.add(1);
            let secs = UPLOAD_STALL_TIMEOUT.as_secs();
            tracing::warn!(
                target: "sierradb",
                "disconnected stalled client id={} addr={}: it has sent nothing for {secs} s in the middle of a large request, and other clients are waiting to send theirs",
                client.id, client.addr
            );
            client.kill.cancel();
        }
    }
}

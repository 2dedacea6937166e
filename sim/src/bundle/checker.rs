//! Passes the replies of a replay to the checkers, whose model is the log on the simulated disk.
//!
//! The record plays no part here: a wrong reply is a violation even if the original server gave the same one.

mod appends;
mod groups;
mod reads;
#[cfg(test)]
mod tests;
mod trims;

use std::collections::BTreeMap;
use std::path::Path;

use sierradb::DatabaseOptions;
use sierradb_io::sim::SimHost;
use sierradb_protocol::command::ERetain;
use sierradb_protocol::{Command, KeyRule, PartitionId, StreamId};
use uuid::Uuid;

pub(super) use self::appends::merge_appends;
use super::connection::Exchange;
use super::data::DIR;
use crate::history::SeenEvent;
use crate::oracle::disk_log::DiskLog;
use crate::oracle::removals::{RemovalCounts, RemovalWindow};
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

pub(super) struct ReplayChecker {
    host: SimHost,
    disk_log: DiskLog,
    partitions: u16,
    buckets: u16,
    key_rule: KeyRule,
    groups: BTreeMap<String, groups::Group>,
    /// The prefixes of all retention rules so far. Their streams can be trimmed at any time.
    retained: Vec<String>,
    sent_ms: u64,
    /// The next sequence of each partition when the current request was sent.
    ends: BTreeMap<u16, u64>,
    /// The removal records that the current reply must reflect.
    floors: RemovalCounts,
}

impl ReplayChecker {
    pub(super) fn new(host: SimHost, options: &DatabaseOptions, key_rule: KeyRule) -> Self {
        Self {
            host,
            disk_log: DiskLog::new(Path::new(DIR), options.bucket_count),
            partitions: options.partition_count,
            buckets: options.bucket_count,
            key_rule,
            groups: BTreeMap::new(),
            retained: Vec::new(),
            sent_ms: 0,
            ends: BTreeMap::new(),
            floors: RemovalCounts::new(),
        }
    }

    /// Returns the simulated time since the replay began.
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.host.sim_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// Notes the state that the next request begins in.
    pub(super) async fn before_request(&mut self) -> CheckResult {
        self.disk_log.read_unattributed(&self.host)?;
        let floors = self.disk_log.removals.counts();
        if floors != self.floors && !self.retained.is_empty() {
            // Retention runs in the background, and its last trim may be durable but not yet applied.
            sleep_ms(1).await;
        }
        (self.floors, self.sent_ms) = (floors, self.now_ms());
        self.ends.clone_from(self.disk_log.next_positions().sequences());
        Ok(())
    }

    /// Reads and checks what the request has added to the log.
    pub(super) fn after_reply(&mut self) -> CheckResult {
        self.disk_log.read_unattributed(&self.host)
    }

    /// Checks a reply. Returns `None` if no checker applies to it.
    pub(super) fn check(&mut self, exchange: &Exchange) -> Option<CheckResult> {
        let Exchange { command, queued, reply, .. } = exchange;
        if exchange.outcome() == "queued" {
            return None;
        }
        if let Some(write) = merge_appends(queued.iter().chain([command])) {
            return self.check_append(&write, exchange);
        }
        match command {
            _ if exchange.outcome() != "ok" => None,
            Command::EGroup(command) => self.check_group(command, reply),
            Command::ETrim(trim) => Some(self.check_trim(trim, reply)),
            Command::ERetain(rule @ ERetain::Set(_)) => {
                self.retained.extend(rule.prefix().map(str::to_owned));
                None
            }
            _ => self.check_read(command, reply),
        }
    }

    fn removal_window(&self) -> RemovalWindow<'_> {
        self.disk_log.removals.window_since(&self.floors)
    }

    fn partition_end(&self, partition: u16) -> u64 {
        self.ends.get(&partition).copied().unwrap_or(0)
    }

    fn partition_of(&self, key: Uuid) -> u16 {
        PartitionId::of_key(key, self.partitions).get()
    }

    fn partition_of_stream(&self, stream: &StreamId, key: Option<Uuid>) -> u16 {
        self.partition_of(key.unwrap_or_else(|| self.key_rule.key_of(stream.as_bytes())))
    }

    fn stored_event(&self, id: Uuid) -> Option<&SeenEvent> {
        self.disk_log.events().get(&id.as_u128())
    }
}

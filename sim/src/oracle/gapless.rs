//! P3: sequences and versions have no gaps, and each belongs to one event.

use std::collections::BTreeMap;

use crate::history::{SeenEvent, StreamKey};
use crate::violation::{CheckResult, Violation, require};

/// The next expected sequence of each partition and version of each stream, tracked while the simulator scans the log
/// on disk.
#[derive(Debug, Default)]
pub struct NextPositions {
    sequences: BTreeMap<u16, u64>,
    versions: BTreeMap<StreamKey, u64>,
    /// The partition key of each stream's last event.
    keys: BTreeMap<StreamKey, u128>,
}

impl NextPositions {
    /// Checks and records the next event of the log.
    ///
    /// # Errors
    /// Fails if the event is not next in its partition and stream, or its partition key differs from the stream's.
    pub fn check_next(&mut self, seen: &SeenEvent) -> CheckResult {
        let sequence = self.sequences.entry(seen.partition).or_default();
        require(*sequence == seen.sequence, "gapless", "log/sequence", || {
            format!("partition {}: {} follows {sequence} events", seen.partition, seen.sequence)
        })?;
        *sequence += 1;
        let stream = (seen.partition, String::from_utf8_lossy(&seen.stream).into_owned());
        let version = self.versions.entry(stream.clone()).or_default();
        require(*version == seen.version, "gapless", "log/version", || {
            format!("stream {stream:?}: version {} follows {version} events", seen.version)
        })?;
        *version += 1;
        let before = self.keys.insert(stream.clone(), seen.partition_key);
        let keeps_key = seen.version == 0 || before == Some(seen.partition_key);
        require(keeps_key, "gapless", "log/key", || {
            format!("stream {stream:?}: version {} has a new partition key", seen.version)
        })
    }

    /// Rewinds the expected sequence and version after `seen`, the last event of the log, was rolled back.
    pub fn roll_back(&mut self, seen: &SeenEvent) {
        let stream = (seen.partition, String::from_utf8_lossy(&seen.stream).into_owned());
        self.sequences.insert(seen.partition, seen.sequence);
        self.versions.insert(stream, seen.version);
    }

    /// Returns the next sequence of each partition.
    pub fn sequences(&self) -> &BTreeMap<u16, u64> {
        &self.sequences
    }

    /// Returns the next version of each stream.
    pub fn versions(&self) -> &BTreeMap<StreamKey, u64> {
        &self.versions
    }
}

/// Checks that a scan returned consecutive positions from `start`.
///
/// # Errors
/// Fails at the first unexpected position.
pub fn check_consecutive(
    what: &str,
    start: u64,
    positions: impl Iterator<Item = u64>,
) -> CheckResult {
    for (expected, found) in (start..).zip(positions) {
        if found != expected {
            let detail = format!("{what}: expected position {expected}, got {found}");
            return Err(Violation::new("gapless", "scan", detail));
        }
    }
    Ok(())
}

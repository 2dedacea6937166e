//! The log as the simulator decodes it, which is the source for the checks of `Io::recompute`.

use bytes::Bytes;
use sierradb_io::{Probe, Site};

/// An event that the simulator has read from a disk with its own decoder.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "these are the fields of the file format")]
pub struct LoggedEvent {
    pub segment: u64,
    pub frame_offset: u64,
    pub is_note: bool,
    pub is_redacted: bool,
    pub id: u128,
    pub partition: u16,
    pub partition_key: u128,
    pub sequence: u64,
    pub stream_id: Bytes,
    pub version: u64,
    pub timestamp_ns: u64,
    pub name: Bytes,
    pub metadata: Bytes,
    pub payload: Bytes,
    pub tags: Vec<Bytes>,
}

impl LoggedEvent {
    /// Returns the events in this machine's log of a bucket, up to the first corrupt frame, unless the simulator skips
    /// this check. The last ones may be uncommitted.
    ///
    /// # Panics
    /// Panics if the probe returns another type.
    pub fn read_all(probe: &dyn Probe, site: Site, bucket_id: u16) -> Option<Vec<Self>> {
        let log = probe.log(site, bucket_id)?;
        Some(*log.downcast().expect("the simulator returns a list of events"))
    }
}

//! Enables the product's checks of its derived state (`Io::recompute`), and reads the logs that they compare it with.
//!
//! Those checks are in the files named `recompute.rs`. They require that cached state equals its source, and that
//! replicas, membership plans and group cursors keep their invariants. They are compiled only with the feature
//! `recompute`, run only in simulation, and panic at a difference.

use std::any::Any;

use sierradb::internal::LoggedEvent;
use sierradb_io::sim::SimConfig;

use super::{BucketFiles, LogReader};
use crate::disks::DIR;
use crate::mutants::DERIVED;

/// A call site gets the log at its nth call with a probability of `EFFORT / n`.
const EFFORT: u64 = 2;

type ReadFile<'a> = &'a dyn Fn(&str, u64, &mut [u8]) -> Option<u64>;

struct CallbackFiles<'a> {
    read: ReadFile<'a>,
    dir: String,
}

impl BucketFiles for CallbackFiles<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        (self.read)(&[&self.dir, file].concat(), offset, buf)
    }
}

/// Enables the checks on a machine whose only database is in [`DIR`]. They stay off under the deliberate bugs of other
/// checkers, because each such bug must prove that its own checker works.
pub fn enable(machine: &mut SimConfig) {
    if machine.mutants.iter().all(|name| DERIVED.iter().any(|it| it.name == name)) {
        machine.read_log = Some(read_log);
    }
}

fn read_log(read: ReadFile<'_>, bucket: u16, rng: u64) -> Option<Box<dyn Any>> {
    if rng >= EFFORT {
        return None;
    }
    let files = CallbackFiles { read, dir: format!("{DIR}/buckets/{bucket:05}/") };
    let (mut reader, mut log) = (LogReader::new(bucket), Vec::<LoggedEvent>::new());
    while let Ok(frame) = reader.next_frame(&files) {
        log.extend(frame.events.into_iter().map(|it| LoggedEvent {
            segment: frame.segment,
            frame_offset: frame.offset,
            is_note: frame.is_note,
            is_redacted: it.is_erased,
            id: it.id,
            partition: it.partition,
            partition_key: it.partition_key,
            sequence: it.sequence,
            stream_id: it.stream,
            version: it.version,
            timestamp_ns: it.timestamp_ns,
            name: it.name,
            metadata: it.metadata,
            payload: it.payload,
            tags: it.tags,
        }));
    }
    Some(Box::new(log))
}

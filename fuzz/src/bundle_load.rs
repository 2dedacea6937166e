//! Fuzzes debug bundles. Each input must either be rejected or produce a simulation that terminates.

use sierradb::DatabaseOptions;
use sim::bundle::load::Bundle;
use sim::bundle::record::Recording;
use sim::bundle::variations;
use sim::reader::{BucketFiles, LogReader};

use crate::repro_load::run_small;

/// A disk image that contains a single segment file.
struct OneFile<'a>(&'a [u8]);

impl BucketFiles for OneFile<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let there = self.0.get(start..).unwrap_or_default();
        buf.fill(0);
        buf.iter_mut().zip(there).for_each(|(to, from)| *to = *from);
        (file == "0000000001.seg").then_some(self.0.len() as u64)
    }
}

/// Parses the input as a debug bundle. Most mutated inputs fail the bundle's hash checks, so those inputs go directly
/// to the parsers for the files inside a bundle: once as a log segment, and once as recorded requests and recorded
/// server events, separated by an empty line.
pub fn bundle_load(bytes: &[u8]) {
    let record = match Bundle::read_tar(bytes) {
        Ok(bundle) => Recording::from_bundle(&bundle),
        Err(_) => {
            read_log(bytes);
            let text = String::from_utf8_lossy(bytes);
            let (ops, notes) = text.split_once("\n\n").unwrap_or((&text, ""));
            Recording::parse(ops, notes)
        }
    };
    if let Some(run) = variations::build_spec(&record, &DatabaseOptions::default())
        && run.check().is_ok()
    {
        run_small(&run);
    }
}

fn read_log(bytes: &[u8]) {
    let image = OneFile(bytes);
    let Some(mut reader) = LogReader::at_segment(0, &image, 1) else { return };
    let mut before = 0;
    while let Ok(frame) = reader.next_frame(&image) {
        assert!(frame.offset >= before && frame.len > 0, "a reader goes on: {frame:?}");
        before = frame.offset + frame.len;
    }
}

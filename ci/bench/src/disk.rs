//! Measures the raw write and fsync latency of the disk, the lower bound for a durable append.

use crate::context::Bench;
use crate::load::Sample;
use anyhow::Result;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Instant;

/// Bytes per write: about one event with its frame.
const WRITE_BYTES: usize = 400;
/// The size of the test file. It is filled beforehand, so that the timed syncs allocate no blocks.
const FILE_BYTES: usize = 16 << 20;

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let file = File::create(bench.dir.join("fdatasync"))?;
    file.write_all_at(&vec![0; FILE_BYTES], 0)?;
    file.sync_all()?;
    let (since, mut sample) = (Instant::now(), Sample::default());
    let offsets = (0..FILE_BYTES - WRITE_BYTES).step_by(WRITE_BYTES).cycle();
    for offset in offsets.take_while(|_| since.elapsed() < bench.options.time()) {
        let begun = Instant::now();
        file.write_all_at(&[b'x'; WRITE_BYTES], offset as u64)?;
        file.sync_data()?;
        sample.record(1, begun.elapsed());
    }
    let [p50, p99] = [0.5, 0.99].map(|quantile| sample.micros(quantile).unwrap_or_default());
    let name = format!("raw disk: {WRITE_BYTES} B write and fdatasync");
    bench.figure(name, format!("p50 {p50:.0} µs, p99 {p99:.0} µs"));
    Ok(())
}

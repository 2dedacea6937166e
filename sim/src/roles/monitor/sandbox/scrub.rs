//! Checks the scrubber one read at a time. It must read every frame and index file at the configured rate, report
//! exactly the corrupt frame, spread a periodic pass over its interval, and resume after a restart.

use std::path::{Path, PathBuf};

use serde_json::json;
use sierradb_io::Prng;

use super::clock::SECOND;
use super::{CONTROL, Sandbox};
use crate::disks::DIR;
use crate::roles::monitor::compare::{ensure_eq, ensure_json_eq, field, items, number, pick};
use crate::roles::monitor::disk_contents::Segment;
use crate::violation::CheckResult;

/// The maximum delay between server startup and the periodic scrub's first read.
const FIRST_PAUSE_US: u64 = 600 * SECOND;

impl Sandbox {
    async fn expect_scrub(&mut self, segments_read: usize, is_hurried: bool) -> CheckResult {
        let found = self.request(CONTROL, "ECLUSTER SCRUB").await?;
        let cause = items(field(&found, "damaged")).first().map(|place| field(place, "cause"));
        let place = |(bucket, segment, offset)| json!({ "bucket": bucket, "segment": segment, "offset": offset, "cause": cause });
        let expected = json!({
            "segments": self.contents.segments.len(),
            "segments_read": segments_read,
            "hurried": is_hurried,
            "passes": self.process.scrub_passes,
            "read_bytes": self.process.scrub_bytes,
            "damaged": Vec::from_iter(self.process.corrupt.map(place)),
        });
        ensure_json_eq("scrub/progress", "ECLUSTER SCRUB", &found, &expected)
    }

    /// Advances the clock until the scrubber has read `segment` and its index files. `at` is the segment's index within
    /// the pass, and `rot` is the offset of its corrupt frame, if any.
    async fn advance_past_segment(
        &mut self,
        at: usize,
        segment: &Segment,
        rot: Option<u64>,
        is_hurried: bool,
    ) -> CheckResult {
        if let Some(offset) = rot {
            self.process.corrupt = Some((segment.bucket, segment.number, offset));
        }
        let frames = rot.is_none().then(|| segment.used_bytes());
        for bytes in frames.into_iter().chain(segment.index_bytes) {
            self.advance_past_read(bytes, at, is_hurried).await?;
        }
        let mut last = PathBuf::new();
        while let Some((path, bytes)) = self.next_secondary_index(segment, &last) {
            self.advance_past_read(bytes, at, is_hurried).await?;
            last = path;
        }
        Ok(())
    }

    /// Advances the clock through the scrub's pause after a read of `bytes`, and checks that the pause does not end
    /// early.
    async fn advance_past_read(&mut self, bytes: u64, at: usize, is_hurried: bool) -> CheckResult {
        self.process.scrub_bytes += bytes;
        self.advance_clock(bytes * SECOND / self.settings.number("scrub.bytes_per_second") - 1)
            .await?;
        self.expect_scrub(at, is_hurried).await?;
        // Advancing the clock also lets index merges run, which may have changed the secondary index files.
        self.contents.refresh(&self.host);
        self.advance_clock(1).await
    }

    /// Returns the path and size of the next secondary index file of `segment` that the scrubber reads after the file
    /// `last`.
    fn next_secondary_index(&self, segment: &Segment, last: &Path) -> Option<(PathBuf, u64)> {
        let files = &self.contents.segments.get(&(segment.bucket, segment.number))?.secondary_bytes;
        files.iter().find(|(path, _)| *path > last).map(|(path, bytes)| (path.clone(), *bytes))
    }

    /// Runs and checks a pass started by `ECLUSTER SCRUB NOW`. Half of the time, one bit of a frame is flipped for the
    /// duration of the pass.
    pub(super) async fn scrub(&mut self, rng: &mut Prng) -> CheckResult {
        let segments: Vec<Segment> = self.contents.segments.values().cloned().collect();
        // Corrupt an unsealed segment only if the scrubber reads it last. The scrubber does not pause after a corrupt
        // unsealed segment, so this test could not step through any segments that follow.
        let can_rot =
            |(at, it): &(usize, &Segment)| it.index_bytes.is_some() || at + 1 == segments.len();
        let candidates: Vec<(usize, &Segment)> =
            segments.iter().enumerate().filter(can_rot).collect();
        let rot = rng.pick(&candidates).filter(|_| rng.chance(1, 2)).map(|(at, segment)| {
            let (offset, len) = pick(rng, &segment.frames);
            (*at, &segment.path, offset, offset + rng.below(len))
        });
        let known = match rot {
            Some((_, path, _, byte)) => {
                let known = self.sampled_events("damage").await?.len();
                self.host.flip_bit(path, byte, 3);
                known
            }
            None => 0,
        };
        self.expect_reply(CONTROL, "ECLUSTER SCRUB NOW", json!("OK")).await?;
        for (at, segment) in segments.iter().enumerate() {
            let offset = rot.filter(|it| it.0 == at).map(|it| it.2);
            if at == 1 && offset.is_none() {
                // A second request must not restart the pass or add another one.
                self.expect_reply(CONTROL, "ECLUSTER SCRUB NOW", json!("OK")).await?;
            }
            self.advance_past_segment(at, segment, offset, true).await?;
        }
        self.process.scrub_passes += 1;
        self.expect_scrub(0, false).await?;
        let Some((_, path, _, byte)) = rot else { return Ok(()) };
        self.check_corruption_report(rng, known).await?;
        self.host.flip_bit(path, byte, 3);
        self.advance_clock(6 * SECOND).await?;
        self.process.corrupt = None;
        self.expect_scrub(0, false).await?;
        self.advance_clock(SECOND).await
    }

    /// Checks that `INFO`, the metrics and the journal report the corrupt frame. `known` is the number of earlier
    /// `damage` lines in the journal.
    async fn check_corruption_report(&mut self, rng: &mut Prng, known: usize) -> CheckResult {
        let lines = self.sampled_events("damage").await?;
        let place = |line| ["bucket", "segment", "offset"].map(|name| number(line, name));
        let found: Vec<[u64; 3]> = lines.iter().skip(known).map(place).collect();
        let expected =
            self.process.corrupt.map(|(bucket, segment, offset)| [bucket.into(), segment, offset]);
        ensure_eq("journal/damage", "the list of new findings", found, Vec::from_iter(expected))?;
        self.verify(rng).await
    }

    /// Checks the timing of a periodic scrub over its first few segments, with random restarts in between.
    pub(super) async fn periodic_scrub(&mut self, rng: &mut Prng) -> CheckResult {
        self.stop(true).await?;
        self.host.remove_file(format!("{DIR}/scrub"));
        self.boot().await?;
        let segments: Vec<Segment> = self.contents.segments.values().cloned().collect();
        if !self.settings.has_periodic_scrub() || segments.is_empty() {
            self.advance_clock(if segments.is_empty() { SECOND } else { 1_000_000 * SECOND })
                .await?;
            return self.expect_scrub(0, false).await;
        }
        let interval_us = self.settings.number("scrub.interval_hours") * 3_600 * SECOND;
        let share_us = interval_us.div_ceil(segments.len() as u64);
        let (mut due_us, mut shown) = (self.clock.now_us() + FIRST_PAUSE_US, 0);
        for (at, segment) in segments.iter().enumerate().take(4) {
            self.advance_clock(due_us - self.clock.now_us() - 1).await?;
            self.expect_scrub(shown, false).await?;
            self.advance_clock(1).await?;
            self.advance_past_segment(at, segment, None, false).await?;
            self.process.scrub_passes += u64::from(at + 1 == segments.len());
            (due_us, shown) = (due_us + share_us, (at + 1) % segments.len());
            self.expect_scrub(shown, false).await?;
            if rng.chance(1, 3) {
                self.restart(rng).await?;
                (due_us, shown) = (self.process.started_us + FIRST_PAUSE_US, 0);
            }
        }
        self.restart(rng).await
    }
}

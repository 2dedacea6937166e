//! Re-reads the old segments of a backup in turn, so that corruption is found while the source can still repair it.
//!
//! One round over all segments takes [`BACKUP_REREAD_PERIOD`], however often the backup runs. A segment is due once the
//! elapsed share of the period has reached the share of the bytes up to its end. The catalog has the position of the
//! round and the time at which it began.

use sierradb_io::site;

use super::copy::CopyEnd;
use super::error::BackupError;
use super::files::ExpectedEnd;
use super::origin::{LogPlace, Origin, Snapshot};
use super::ranges::SequenceRanges;
use super::run::BackupRun;
use super::scrub::VerifyJob;
use crate::base::limits::{BACKUP_REREAD_MIN_BYTES, BACKUP_REREAD_PERIOD, OBJECTS_REREAD_BYTES};

/// How far a round has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Round {
    /// The place of the next segment in the list of all segments.
    next: usize,
    since_ms: u64,
}

/// How much a run reads although it is not due.
#[derive(Clone, Copy)]
enum Allowance {
    /// Whole segments, until it has read this many bytes.
    AtLeast(u64),
    /// The segments that fit into this many bytes.
    AtMost(u64),
}

/// A segment in the list of all segments.
#[derive(Clone, Copy)]
struct Segment {
    len: u64,
    /// Whether this run has copied all of it, so that its turn passes without a read.
    is_new: bool,
}

impl Round {
    /// Returns the segments whose turn has come, each with the round after it. No segment has two turns.
    fn plan(mut self, all: &[Segment], now_ms: u64, mut extra: Allowance) -> Vec<(usize, Self)> {
        let total_bytes: u64 = all.iter().map(|it| it.len).sum();
        let mut done_bytes: u64 = all.iter().take(self.next).map(|it| it.len).sum();
        let mut turns = Vec::new();
        while let Some(segment) = all.get(self.next).filter(|_| turns.len() < all.len()) {
            done_bytes += segment.len;
            let is_due = now_ms - self.since_ms >= share_of_period_ms(done_bytes, total_bytes);
            let (is_allowed, left) = match &mut extra {
                Allowance::AtLeast(left) => (*left > 0, left),
                Allowance::AtMost(left) => (*left >= segment.len, left),
            };
            if !is_due && !is_allowed {
                break;
            }
            *left = left.saturating_sub(if segment.is_new { 0 } else { segment.len });
            let place = self.next;
            self.next = (place + 1) % all.len();
            if turns.len() + 1 == all.len() && is_due {
                self = Self { next: 0, since_ms: now_ms }; // this run reads everything
            } else if self.next == 0 {
                let end_ms = self.since_ms.saturating_add(share_of_period_ms(1, 1));
                (done_bytes, self.since_ms) = (0, end_ms.min(now_ms));
            }
            turns.push((place, self));
        }
        turns
    }
}

fn share_of_period_ms(bytes: u64, total_bytes: u64) -> u64 {
    let share =
        (BACKUP_REREAD_PERIOD.as_millis() * u128::from(bytes)).checked_div(total_bytes.into());
    share.and_then(|it| it.try_into().ok()).unwrap_or(0)
}

impl<O: Origin> BackupRun<'_, O> {
    /// Verifies the segments whose turn has come, and those whose length the catalog lacks. Earlier runs have copied the
    /// logs up to `old_ends`, the last one at `previous_ms`.
    pub(super) async fn reverify_old(
        &mut self,
        old_ends: &[CopyEnd],
        now: &Snapshot,
        previous_ms: Option<u64>,
    ) -> Result<(), BackupError> {
        let (mut unknown, mut jobs, mut all) = (Vec::new(), Vec::new(), Vec::new());
        for (old, log) in old_ends.iter().zip(self.catalog.log_ends()) {
            let end = log.position();
            for number in 1..=log.last_segment() {
                let last_len = (number == end.segment).then_some(end.offset);
                match last_len.or(self.catalog.segment_len(end.bucket_id, number)) {
                    Some(len) => {
                        jobs.push(VerifyJob { log, number, len });
                        all.push(Segment { len, is_new: number > old.last_segment() });
                    }
                    None => {
                        let len = log.segment.header().segment_size_bytes;
                        unknown.push(VerifyJob { log, number, len });
                    }
                }
            }
        }
        // Use the later of two clocks, so that one which stands still or is set back cannot stop the verification.
        let now_ms = now.time_ms.max(self.io.clock().wall().0);
        let id = |job: &VerifyJob| (job.log.position().bucket_id, job.number);
        let next = jobs.partition_point(|job| id(job) <= self.catalog.last_reread);
        let next = if next < jobs.len() { next } else { 0 };
        // A round of an earlier release was on schedule at its last run.
        let since_ms = self.catalog.reread_since_ms.unwrap_or_else(|| {
            let bytes = |count| all.iter().take(count).map(|it| it.len).sum();
            let spent_ms = share_of_period_ms(bytes(next), bytes(all.len()));
            previous_ms.unwrap_or(now_ms).saturating_sub(spent_ms)
        });
        let round = Round { next, since_ms: since_ms.min(now_ms) };
        let is_changed =
            self.catalog.reread_since_ms.replace(round.since_ms) != Some(round.since_ms);
        let mut turns: Vec<_> = unknown.into_iter().map(|job| (Some(job), None)).collect();
        for (place, round) in round.plan(&all, now_ms, self.allowance()) {
            let Some((job, segment)) = jobs.get(place).zip(all.get(place)) else { continue };
            let last = if round.next == 0 { (0, 0) } else { id(job) };
            turns.push(((!segment.is_new).then_some(*job), Some((last, round.since_ms))));
        }
        if turns.is_empty() && !is_changed {
            return Ok(());
        }
        let (mut bytes, total_bytes) = (0, turns.iter().filter_map(|it| Some(it.0?.len)).sum());
        for (job, round) in turns {
            if let Some(job) = job {
                if !self.verify_beside_copy(job).await? {
                    self.verify(job, bytes, total_bytes).await?;
                }
                bytes += job.len;
            }
            if let Some((last, since_ms)) = round {
                (self.catalog.last_reread, self.catalog.reread_since_ms) = (last, Some(since_ms));
            }
            if self.is_save_due() {
                self.save_catalog().await?;
            }
            self.erase_and_sweep().await?;
        }
        self.save_catalog().await
    }

    fn allowance(&self) -> Allowance {
        let knob = |usual| self.io.knob(site!("backup.reread_bytes"), usual, 1);
        match self.objects {
            Some(_) if self.is_following() => Allowance::AtMost(0),
            Some(_) => Allowance::AtMost(knob(OBJECTS_REREAD_BYTES)),
            None => Allowance::AtLeast(knob(BACKUP_REREAD_MIN_BYTES)),
        }
    }

    /// Returns true if a continuous backup has found the segment intact. It also saves the segment's sequence ranges.
    async fn verify_beside_copy(&mut self, job: VerifyJob) -> Result<bool, BackupError> {
        if !self.is_following() {
            return Ok(false);
        }
        let (log, mut ranges) = (self.log_files(job.log), SequenceRanges::default());
        let scan = log.scan(job.number, |frame| ranges.add(&frame.header));
        let end = match self.while_following(scan).await? {
            Err(BackupError::NoFrame { .. }) => return Ok(false),
            scanned => scanned?,
        };
        if job.number < job.log.last_segment() {
            self.catalog.set_segment_len(LogPlace::end_of(&end));
            if SequenceRanges::load(&log, job.number).await.is_none() {
                ranges.store(&log, job.number, ExpectedEnd::from_segment(&end)).await?;
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;
    const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
    const SEGMENT: Segment = Segment { len: 256 << 20, is_new: false };

    /// Runs a backup of `segments(day)` segments for six weeks. Returns the longest time for which a segment was not
    /// read, and the number of reads.
    fn run_every(interval_ms: u64, segments: fn(u64) -> u64) -> (u64, u64) {
        let (mut round, mut read_at) = (Round { next: 0, since_ms: 0 }, Vec::new());
        let (mut longest_ms, mut reads) = (0, 0);
        for now_ms in (0..=42 * DAY_MS).step_by(interval_ms.try_into().unwrap()) {
            read_at.resize(segments(now_ms / DAY_MS).try_into().unwrap(), now_ms);
            longest_ms = read_at.iter().map(|it| now_ms - it).fold(longest_ms, u64::max);
            let all = vec![SEGMENT; read_at.len()];
            for (place, after) in round.plan(&all, now_ms, Allowance::AtMost(2 << 20)) {
                (read_at[place], round, reads) = (now_ms, after, reads + 1);
            }
        }
        (longest_ms, reads)
    }

    #[test]
    fn every_segment_is_read_once_a_week_however_often_the_backup_runs() {
        for interval_ms in [5 * MINUTE_MS, 60 * MINUTE_MS, DAY_MS, 7 * DAY_MS] {
            let (longest_ms, reads) = run_every(interval_ms, |_| 20);
            assert!(longest_ms <= 7 * DAY_MS, "{interval_ms}: {longest_ms}");
            assert!(reads <= 7 * 20, "{interval_ms}: {reads}");
            let (longest_ms, _) = run_every(interval_ms, |day| 1 + 3 * day);
            assert!(longest_ms <= 7 * DAY_MS, "{interval_ms}, growing: {longest_ms}");
        }
    }

    #[test]
    fn a_run_right_after_a_long_pause_and_a_full_round_reads_nothing() {
        let (all, extra) = ([SEGMENT; 4], Allowance::AtMost(0));
        let turns = Round { next: 2, since_ms: 0 }.plan(&all, 40 * DAY_MS, extra);
        assert_eq!(turns.iter().map(|it| it.0).collect::<Vec<_>>(), [2, 3, 0, 1]);
        assert_eq!(turns[3].1.plan(&all, 40 * DAY_MS + MINUTE_MS, extra), []);
    }
}

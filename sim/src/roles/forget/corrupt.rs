//! Checks that retention continues past a corrupt transaction, and trims its events only if the rule certainly covers
//! them.
//!
//! The simulation's main servers either repair bit rot from their peers or are not required to make progress. So this
//! step runs a single server on a separate machine and corrupts one frame. At the end it undoes the corruption to see
//! which of the frame's events were trimmed.

use std::collections::BTreeMap;

use sierradb_io::Prng;
use sierradb_io::sim::SimHost;

use super::pick;
use crate::disks::DIR;
use crate::roles::reply::{field, info_value};
use crate::roles::scratch::{POLL_MS, ScratchServer, TIMEOUT_MS, scratch_violation};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::replies::parse_violation;

const KEY: &str = "PARTITION_KEY 550e8400-e29b-41d4-a710-046655440000";

/// Two streams that the retention rule covers (prefix `t`), and one that it does not. None of the names has a category
/// prefix, so the secondary index cannot tell the three streams apart.
const STREAMS: [&str; 3] = ["t1", "t2", "kept"];

/// The payload of the corrupt transaction.
const MARKER: &[u8] = b"rotten";

struct RetentionTest {
    server: ScratchServer,
    /// The number of events in each stream.
    lens: BTreeMap<&'static str, u64>,
}

/// Tests retention with a corrupt transaction on a new machine, which has the same deliberate bugs enabled as the host
/// `like`.
pub(super) async fn check(like: &SimHost, seed: u64) -> CheckResult {
    let mut bench =
        RetentionTest { server: ScratchServer::start(like, seed, 0).await?, lens: BTreeMap::new() };
    let result = bench.run(&mut Prng::new(seed)).await;
    bench.server.finish(result)
}

impl RetentionTest {
    async fn run(&mut self, rng: &mut Prng) -> CheckResult {
        let rotten: Vec<_> = (0..pick(rng, &[1, 1, 2, 3])).map(|_| pick(rng, &STREAMS)).collect();
        for _ in 0..rng.below(4) {
            self.write(&[pick(rng, &STREAMS)], "before").await?;
        }
        let lens_before = self.lens.clone();
        self.write(&rotten, &String::from_utf8_lossy(MARKER)).await?;
        for stream in STREAMS.repeat(2) {
            self.write(&[stream], "after").await?;
        }
        let (path, offset) = self.seal_segment().await?;
        self.server.host.overwrite(&path, offset, b"ROTTEN");

        let (limit, kept) = pick(rng, &[("AGE 1", 0), ("COUNT 1", 1)]);
        self.server.request(&format!("ERETAIN SET t {limit}")).await?;
        // Trimming must stop before a corrupt transaction if that transaction also has an event of the stream `kept`,
        // which the retention rule does not cover.
        let least_first = |(stream, len): (&&'static str, &u64)| match *stream {
            "t1" | "t2" if rotten.contains(stream) && rotten.contains(&"kept") => {
                (*stream, lens_before.get(stream).copied().unwrap_or(0))
            }
            "t1" | "t2" => (*stream, len - kept),
            _ => (*stream, 0),
        };
        let expected: BTreeMap<_, _> = self.lens.iter().map(least_first).collect();
        let (goal, deadline_ms) = (expected.values().sum(), now_ms() + TIMEOUT_MS);
        while self.trimmed_count().await? < goal {
            require(now_ms() < deadline_ms, "retention", "corrupt-stuck", || {
                format!("{limit} has not trimmed {expected:?} around the corrupt {rotten:?}")
            })?;
            sleep_ms(POLL_MS).await;
        }
        sleep_ms(3 * POLL_MS).await;
        self.server.request("ERETAIN DELETE t").await?;

        self.server.host.overwrite(&path, offset, MARKER);
        for stream in STREAMS {
            let reply = self.server.request(&format!("ESCAN {stream} - + {KEY}")).await?;
            let visible =
                field(&reply, "events").items().map_err(parse_violation(&reply))?.len() as u64;
            let wanted = self.lens.get(stream).zip(expected.get(stream)).map(|(len, it)| len - it);
            require(wanted == Some(visible), "retention", "corrupt-trimmed", || {
                format!(
                    "{limit} has left {visible} events of {stream}, not {wanted:?}; {rotten:?} was corrupt"
                )
            })?;
        }
        let trimmed = self.trimmed_count().await?;
        require(trimmed == goal, "retention", "corrupt-trimmed", || {
            format!(
                "{limit} has trimmed {trimmed} events, not {expected:?}; {rotten:?} was corrupt"
            )
        })
    }

    /// Fills and seals the first segment, so that its frames are read from disk instead of memory. Returns the file
    /// path and offset of `MARKER`.
    async fn seal_segment(&mut self) -> CheckResult<(String, u64)> {
        for _ in 0..8 {
            self.write(&["filler"], &"x".repeat(20_000)).await?;
        }
        let (stem, deadline_ms) =
            (format!("{DIR}/buckets/00000/0000000001"), now_ms() + TIMEOUT_MS);
        let index = format!("{stem}.idx");
        while self.server.host.current_image(&index).is_none() && now_ms() < deadline_ms {
            sleep_ms(POLL_MS).await;
        }
        let path = format!("{stem}.seg");
        let image = self.server.host.current_image(&path).unwrap_or_default();
        let offset = image.windows(MARKER.len()).position(|it| it == MARKER);
        let offset =
            offset.ok_or_else(|| scratch_violation("the first segment lacks the marker"))?;
        Ok((path, offset as u64))
    }

    async fn write(&mut self, streams: &[&'static str], payload: &str) -> CheckResult {
        let mut line = format!("EWRITE * {KEY}");
        for stream in streams {
            line += &format!(" EVENT {stream} E PAYLOAD {payload}");
            *self.lens.entry(stream).or_default() += 1;
        }
        self.server.request(&line).await.map(drop)
    }

    async fn trimmed_count(&mut self) -> CheckResult<u64> {
        let reply = self.server.request("INFO persistence").await?;
        info_value(&reply, "trimmed_events:")
            .ok_or_else(|| scratch_violation("INFO lacks trimmed_events"))
    }
}

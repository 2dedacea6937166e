//! Pipelined appends, sent while earlier ones are in flight.

use std::time::Duration;

use sierradb::ExpectedVersion;
use uuid::Uuid;

use super::Client;
use crate::violation::{CheckResult, require};

const PIPELINE_LEN: usize = 6;

/// Maximum pause between two pipelined appends. It is shorter than the 100 ms after which a node retries an append.
const PAUSE_MS: u64 = 80;

impl Client<'_> {
    /// Pipelines appends to one stream, and checks that the successful ones are stored in the order sent.
    pub(super) async fn append_pipelined(&mut self) -> CheckResult {
        self.is_calm = self.env.calm.is_cancelled();
        let number = self.rng.below(self.sizes.streams);
        let (stream_id, key) = self.stream(number);
        let told = self.observed.borrow().versions.get(&stream_id).copied();
        let expected = ExpectedVersion::Any;
        let len = usize::try_from(self.sizes.payload_bytes.0).unwrap_or(0);
        let mut trail = Vec::new();
        for _ in 0..PIPELINE_LEN {
            self.ops += 1;
            let event_id = Uuid::from_u64_pair(self.key, self.ops);
            let reply = self.begin_append(event_id, stream_id.clone(), key, expected, len, false);
            trail.push((event_id, reply));
            let pause = Duration::from_millis(self.rng.below(PAUSE_MS));
            self.env.io.sleep(pause).await;
        }
        let mut last = None;
        for (event_id, answer) in trail {
            let answer = answer.await;
            let sequence = answer.as_ref().ok().map(|appended| appended.first_partition_sequence);
            self.check_append(event_id.as_u128(), expected, stream_id.clone(), told, answer)?;
            let is_behind = sequence.is_none_or(|it| last.is_none_or(|last| last < it));
            require(is_behind, "version-lin", "order", || {
                format!("{event_id} got sequence {sequence:?}, but an earlier append got {last:?}")
            })?;
            last = sequence.or(last);
        }
        Ok(())
    }
}

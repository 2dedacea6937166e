//! The deadline of a request with `BLOCK`.

use std::time::Duration;

use sierradb_io::{Io, Mono};

/// How much longer a request may block, or `None` if it must reply now. `BLOCK 0` has no limit.
pub(crate) fn time_left(io: &Io, block_ms: Option<u64>, received: Mono) -> Option<Duration> {
    let left = match block_ms? {
        0 => Duration::MAX,
        ms => Duration::from_millis(ms).saturating_sub(io.clock().now().since(received)),
    };
    (!left.is_zero()).then_some(left)
}

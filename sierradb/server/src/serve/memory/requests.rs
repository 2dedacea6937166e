//! Refuses a request before it is parsed, if it is too large for the server's memory.
//!
//! A parsed argument can take many times the bytes that were sent, and each stream or channel in a list has state of its
//! own. The limits are therefore small fractions of `memory.limit_bytes`. Payloads are not decoded, so the commands that
//! carry them are limited only by `network.max_request_bytes` and the size of a transaction.

use sierradb_protocol::command::table;
use sierradb_protocol::{Refusal, Request};

/// A lower memory limit counts as this one, which leaves room for the longest cursor and the largest filter.
pub(super) const MEMORY_MIN_BYTES: usize = 256 << 20;

/// One argument may take this fraction of the memory limit.
const ARGUMENT_DIVISOR: usize = 256;

/// A whole request may take this fraction of the memory limit.
const REQUEST_DIVISOR: usize = 64;

/// A request may have one argument for this many bytes of the memory limit.
const MEMORY_PER_ARGUMENT_BYTES: usize = 4 << 10;

/// The same for `COMMAND`, whose reply has kilobytes for each name.
const MEMORY_PER_NAME_BYTES: usize = 512 << 10;

const PAYLOAD_COMMANDS: [&str; 5] = ["EAPPEND", "ECHO", "EMAPPEND", "EWRITE", "PING"];

#[inline]
pub(crate) fn refuse_oversized(
    request: &Request<'_>,
    memory_bytes: Option<u64>,
) -> Option<Refusal> {
    if request.size_bytes() <= MEMORY_MIN_BYTES / ARGUMENT_DIVISOR
        && request.len() <= MEMORY_MIN_BYTES / MEMORY_PER_NAME_BYTES
    {
        return None;
    }
    check_size(request, usize::try_from(memory_bytes?).ok()?.max(MEMORY_MIN_BYTES))
}

#[cold]
fn check_size(request: &Request<'_>, memory_bytes: usize) -> Option<Refusal> {
    let command = table::find(&request.words().next()?)?.name;
    if PAYLOAD_COMMANDS.contains(&command) {
        return None;
    }
    let longest = request.words().map(|word| word.len()).max()?;
    let per_argument =
        if command == "COMMAND" { MEMORY_PER_NAME_BYTES } else { MEMORY_PER_ARGUMENT_BYTES };
    let limits = [
        (longest, memory_bytes / ARGUMENT_DIVISOR, "bytes in one argument"),
        (request.len(), memory_bytes / per_argument, "arguments"),
        (request.size_bytes(), memory_bytes / REQUEST_DIVISOR, "bytes"),
    ];
    let (found, limit, unit) = limits.into_iter().find(|(found, limit, _)| found > limit)?;
    let rule = format!(
        "this {command} request has {found} {unit}, but the limit is {limit}: send a smaller request, or raise memory.limit_bytes"
    );
    Some(Refusal::Invalid { rule })
}

//! Scans of a stream or a partition, forwards or backwards, in bounded batches.
//!
//! # How it works
//! 1. `scan` determines the range to read, and repeats the other steps until the range ends or `sink` reaches the
//!    event or byte limit. It serves events from the stream cache where possible, and caches those that it reads from
//!    the log.
//! 2. `locate` asks the indexes for the frames that contain the next events.
//! 3. `read_ahead` prefetches those frames, and combines neighbouring ones into one read.
//! 4. `select_events` finds the requested events within each frame.
//!
//! `from_cache` is the fast path for a stream whose events are all in the stream cache, and `extend_cache` adds newly
//! committed events to that cache. `filtered_scan` reads only the sequences that `candidates` and `stream_cursor`
//! cannot rule out. `frame_span` uses the indexes to determine which events a corrupt frame contains.
//! `first_events` lets a listing of streams skip the frames in which none begins.
//! `log_reader` reads all partitions of a bucket in the order of its log, for ordered replays.
//!
//! # Invariants
//! - The end of the range is fixed when the scan starts, and never exceeds what is committed at that time.
//! - Every frame is verified before its events are returned.
//! - Events are returned in order and without gaps. A scan that reaches a corrupt frame returns the events before it,
//!   and a scan that starts there fails.
//! - `has_more` is exact, because versions and sequences have no gaps.
//!
//! `cache` does the caching and file I/O, `bucket::find_event` looks up events by id, and `follow` waits for new
//! events. In a cluster, the caller makes sure that this replica is up to date before it reads.

mod candidates;
pub(crate) mod extend_cache;
pub(crate) mod filtered_scan;
mod first_events;
pub(crate) mod frame_span;
pub(crate) mod from_cache;
pub(crate) mod locate;
pub(crate) mod log_reader;
pub(crate) mod read_ahead;
pub(crate) mod scan;
pub(crate) mod select_events;
mod sink;
mod skip_trimmed;
mod stream_cursor;
pub(crate) mod visibility;

//! Integration tests of the store, through its public API.
//!
//! They are modules of one binary, because each further binary must be compiled and linked.

mod burst;
mod cold;
mod corrupt_frames;
mod creation;
mod durable_end;
mod embedded;
mod export;
mod failed_sync;
mod file_corruption;
mod holes;
mod missing;
mod model;
mod notes;
mod removal;
mod runs;
mod scattered_stream;
mod scrub;
mod search;
mod stopped;
mod stream_ids;
mod successor;
mod support;
mod sync_offload;
mod times;

//! Byte-level search for SierraDB: bodies of the fuzz targets and replay of their corpora.
//!
//! A body takes any bytes and panics if a promise is broken. libFuzzer calls it from `fuzz_targets/` (feature
//! `libfuzzer`, `cargo ci fuzz`); on stable, `tests/corpus.rs` calls it with the files of `corpus/<name>/` and with
//! inputs derived from them. Input that broke something becomes a file there and stays.
#![expect(
    clippy::disallowed_macros,
    reason = "what `Arbitrary` derives counts its own recursion in a thread-local, for one call"
)]

mod appends;
mod bundle_load;
mod certificate_parse;
mod checkpoint_decode;
mod command_parse;
mod config_load;
mod disk_ops;
mod frame_decode;
mod input;
mod manifest_decode;
mod message_decode;
mod repro_load;
mod resp_decode;
mod script;
mod sealed_index_decode;

pub use bundle_load::bundle_load;
pub use certificate_parse::certificate_parse;
pub use checkpoint_decode::checkpoint_decode;
pub use command_parse::command_parse;
pub use config_load::config_load;
pub use disk_ops::disk_ops;
pub use frame_decode::frame_decode;
pub use input::{Mutator, TARGETS, Target};
pub use manifest_decode::manifest_decode;
pub use message_decode::message_decode;
pub use repro_load::repro_load;
pub use resp_decode::resp_decode;
pub use sealed_index_decode::{pack_index, sealed_index_decode};

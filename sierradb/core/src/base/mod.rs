//! The types and helpers that all other layers of the store share.
//!
//! # Contents
//! - `transaction` holds what an application appends, and `event` what it gets back from appends and reads. `extension`
//!   encodes the optional fields of an event, and `id` generates identifiers.
//! - `error`, `options` and `stats` are the errors, settings and statistics of the public API.
//! - `limits` names the bounds of this crate, including those that are part of the file format.
//! - `feed` holds the watermark of each partition and wakes the tasks that wait for it.
//! - `order` is the clock for append times, `note` the records that the server writes for itself, and `features` the
//!   flags for data that older releases do not understand.
//! - `pointer` encodes the notes that make stream ids unique, and `removal` those that erase and trim events.
//!   `varint` and `envelope` are parts of binary formats.
//! - `matcher` compares an event with all alternatives of a filter at once.
//! - `membership` encodes the voters and learners of a bucket.
//! - `hash` computes the seeded hashes that indexes use, `text_file` is the checksummed text format of small files, and
//!   `intersection` compares many items in less than quadratic time.
//!
//! # Invariants
//! - This is the lowest layer, so it uses no other module of the crate.
//! - A `Transaction` is validated when it is built. Checks that depend on the database belong to `append`.
//! - A watermark never falls. It rises only after its events are durable and indexed.

pub(crate) mod envelope;
pub(crate) mod error;
pub(crate) mod event;
pub(crate) mod extension;
pub(crate) mod features;
pub(crate) mod feed;
pub(crate) mod hash;
pub mod id;
pub(crate) mod intersection;
pub(crate) mod knobs;
pub mod limits;
pub(crate) mod matcher;
pub(crate) mod membership;
pub mod note;
pub(crate) mod options;
pub(crate) mod order;
pub(crate) mod pointer;
pub(crate) mod recompute;
pub mod removal;
pub(crate) mod search_query;
pub(crate) mod stats;
pub(crate) mod text_file;
pub(crate) mod transaction;
pub(crate) mod varint;

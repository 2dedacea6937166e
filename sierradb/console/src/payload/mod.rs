//! Shows payloads and metadata. `show` chooses a decoding, `binary` turns CBOR and MessagePack into text, and `indent` lays
//! that text and JSON out.

mod binary;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod indent;
pub(crate) mod show;

//! Saves the known corrupt locations of a bucket across restarts, in its file `damage.list`.
//!
//! This keeps known corruption visible to operators after a restart. The list is only advisory: if it is missing or
//! corrupt, each location is rediscovered when it is next read.
//!
//! The file is written when the list changes, and around the last writes of a repair in place. A replica syncs the
//! listed segments at startup.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, Io, cold_sort_by_key};

use crate::base::limits::{MAX_CAUSE_CHARS, MAX_DAMAGES_NOTED, MAX_SMALL_FILE_BYTES};
use crate::base::stats::DamagedPlace;
use crate::base::text_file;

pub(crate) const CORRUPTION_FILE_NAME: &str = "damage.list";
const FORMAT: &str = "1";

/// Loads the saved corrupt locations of the bucket in `dir`. Returns an empty list if the file is missing, unreadable
/// or corrupt.
pub(crate) async fn load(io: &Io, dir: &Path) -> Vec<DamagedPlace> {
    let cause = match text_file::read(io, dir, CORRUPTION_FILE_NAME, MAX_SMALL_FILE_BYTES).await {
        Ok(None) => return Vec::new(),
        Ok(Some(bytes)) => match decode(&bytes) {
            Some(places) => return places,
            None => "the file is corrupt".to_owned(),
        },
        Err(error) => error.to_string(),
    };
    tracing::warn!(dir = %dir.display(), cause, "failed to read file `{CORRUPTION_FILE_NAME}`; corruption found earlier is reported again when a read or the scrub reaches it");
    Vec::new()
}

/// Saves `places` as the corrupt locations of the bucket in `dir`, or deletes the file if there are none. Durable on
/// return.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn store(io: &Io, dir: &Path, places: &[DamagedPlace]) -> Result<(), DiskError> {
    if !places.is_empty() {
        return io.replace_file(dir, CORRUPTION_FILE_NAME, encode(places)).await;
    }
    match io.disk().remove(&dir.join(CORRUPTION_FILE_NAME)).await {
        Ok(()) => io.disk().sync_dir(dir).await,
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes the saved corrupt locations at or after `place` (segment, offset), because that part of the log was
/// replaced.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn remove_from(io: &Io, dir: &Path, place: (u64, u64)) -> Result<(), DiskError> {
    let known = load(io, dir).await;
    let is_kept = |known: &&DamagedPlace| (known.segment, known.offset) < place;
    let kept: Vec<DamagedPlace> = known.iter().filter(is_kept).cloned().collect();
    store(io, dir, &kept).await
}

fn encode(places: &[DamagedPlace]) -> Bytes {
    let line = |DamagedPlace { segment, offset, cause }: &DamagedPlace| {
        let printed = |letter: char| if letter.is_control() { ' ' } else { letter };
        let cause: String = cause.chars().map(printed).take(MAX_CAUSE_CHARS).collect();
        format!("{segment} {offset} = {cause}\n")
    };
    let lines: String = places.iter().take(MAX_DAMAGES_NOTED).map(line).collect();
    text_file::encode(&format!("format = {FORMAT}\n{lines}"))
}

fn decode(bytes: &[u8]) -> Option<Vec<DamagedPlace>> {
    let mut fields = text_file::decode(bytes).ok()?;
    if fields.remove("format")? != FORMAT {
        return None;
    }
    let place = |(key, cause): (&str, &str)| {
        let (segment, offset) = key.split_once(' ')?;
        let (segment, offset) = (segment.parse().ok()?, offset.parse().ok()?);
        Some(DamagedPlace { segment, offset, cause: cause.to_owned() })
    };
    let mut places = fields.into_iter().map(place).collect::<Option<Vec<_>>>()?;
    cold_sort_by_key(&mut places, |place| (place.segment, place.offset));
    Some(places)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn place(segment: u64, offset: u64, cause: &str) -> DamagedPlace {
        DamagedPlace { segment, offset, cause: cause.to_owned() }
    }

    fn sample() -> Vec<DamagedPlace> {
        vec![place(2, 4_096, "a = b"), place(2, 12_000, "crc32c = 0"), place(11, 0, "")]
    }

    #[test]
    fn the_damage_list_encoding_is_stable() {
        let expected = "format = 1\n2 4096 = a = b\n2 12000 = crc32c = 0\n11 0 = \ncrc32c = ";
        let encoded = encode(&sample());
        assert!(encoded.starts_with(expected.as_bytes()), "{encoded:?}");
        assert_eq!(decode(&encoded), Some(sample()));
    }

    #[test]
    fn corruption_description_is_stored_as_one_line_of_limited_length() {
        let long = "x".repeat(1_000);
        let read = decode(&encode(&[place(1, 2, "one\ntwo"), place(1, 3, &long)])).unwrap();
        assert_eq!(read[0], place(1, 2, "one two"));
        assert_eq!(read[1].cause.len(), MAX_CAUSE_CHARS);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn damage_list_with_any_flipped_bit_is_rejected(bit in 0usize..encode(&sample()).len() * 8) {
            let mut bytes = encode(&sample()).to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode(&bytes), None);
        }

        #[test]
        fn decoding_a_damage_list_with_arbitrary_lines_never_panics(lines in "(format = 1\n)?[0-9 ]{0,9} = [a-z]{0,9}\n") {
            drop(decode(&text_file::encode(&lines)));
        }
    }

    #[test]
    fn corrupt_damage_list_file_loads_as_an_empty_list() {
        sierradb_io::sim::run(0, |host| async move {
            let (io, dir) = (host.boot(), Path::new("/bucket"));
            host.make_dir(dir);
            store(&io, dir, &sample()).await.unwrap();
            assert_eq!(load(&io, dir).await, sample());
            host.put_file(dir.join(CORRUPTION_FILE_NAME), b"format = 1\n2 4096 = a\n");
            assert!(load(&io, dir).await.is_empty());
        });
    }
}

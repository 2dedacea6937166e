//! P37: no file contains erased content, and the event `sierradb.erased` lists only erased events.
//!
//! In an event that may be erased, the payload, the metadata and one tag repeat an eight-byte marker string (a "word").
//! The masks that the store applies to frames also repeat every eight bytes. So wherever 23 bytes of such content
//! remain, two adjacent aligned `u64`s are equal, and one pass over a file finds every marker under every mask.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use sierradb_io::sim::SimHost;
use uuid::Uuid;

use super::disk_log::DiskLog;
use super::removals::{self, Effect, Position};
use crate::history::SeenEvent;
use crate::reader::{compacted, unmask};
use crate::violation::{CheckResult, require};

/// The name of the event that announces an erasure.
pub const NOTICE: &str = "sierradb.erased";

/// A set of eight-byte marker strings. Each is embedded in one event's content, so that files can be searched for that
/// content.
pub type Markers = BTreeSet<String>;

/// Returns the marker string embedded in the content of event `id`: `#` followed by the last seven hex digits of the
/// id.
#[must_use]
pub fn marker_of(id: u128) -> String {
    format!("#{:07x}", id & 0xfff_ffff)
}

/// Returns the positions of the events that are erased by the internal log records in `notes`.
pub fn erased_positions<'a>(notes: impl Iterator<Item = &'a SeenEvent>) -> BTreeSet<Position> {
    let tombstones = notes.filter_map(removals::parse).filter(|it| it.effect == Effect::Erase);
    tombstones.flat_map(|it| it.targets).collect()
}

/// Returns the marker strings (see `marker_of`) of the erased events in a log. `events` must include the log's erasure
/// records.
pub fn erased_markers<'a>(events: impl Iterator<Item = &'a SeenEvent>) -> Markers {
    let (notes, events): (Vec<_>, Vec<_>) = events.partition(|it| it.stream == "removals");
    let targets = erased_positions(notes.into_iter());
    let erased = events.into_iter().filter(|it| targets.contains(&it.position()));
    erased.map(|it| marker_of(it.id)).collect()
}

/// Returns the first of the marker `words` found in `file`. Also searches inside compressed blocks.
#[must_use]
pub fn find_marker<'a>(file: &[u8], words: &'a Markers) -> Option<&'a String> {
    let search = |bytes: &[u8]| {
        let (mut previous, mut tried) = (0, 0);
        for chunk in bytes.as_chunks::<8>().0 {
            let number = u64::from_le_bytes(*chunk);
            if number == previous && number != tried {
                tried = number;
                if let Some(word) = (0..8).find_map(|mask| match_marker(*chunk, mask, words)) {
                    return Some(word);
                }
            }
            previous = number;
        }
        None
    };
    search(file).or_else(|| search(&compacted::decompress(file)?))
}

fn match_marker(mut chunk: [u8; 8], mask: u8, words: &Markers) -> Option<&String> {
    unmask(&mut chunk, mask);
    let start = chunk.iter().position(|byte| *byte == b'#')?;
    chunk.rotate_left(start);
    words.get(str::from_utf8(&chunk).ok()?)
}

/// Lists the files below `dir` that are visible to processes on `host`, whether synced or not.
pub fn files_in(host: &SimHost, dir: &Path) -> impl Iterator<Item = PathBuf> {
    host.files().into_iter().map(|it| it.0).filter(move |path| path.starts_with(dir))
}

/// Searches files in the page cache and on the device for erased content.
///
/// # Errors
/// Fails with `code` if any file contains one of `words`.
pub fn require_erased(
    code: &str,
    host: &SimHost,
    paths: impl Iterator<Item = PathBuf>,
    words: &Markers,
) -> CheckResult {
    for path in paths.take_while(|_| !words.is_empty()) {
        let current = host.current_image(&path);
        let durable = host.durable_image(&path).filter(|it| Some(it) != current.as_ref());
        for (bytes, view) in [(current, "cached"), (durable, "durable")] {
            let word = bytes.and_then(|it| find_marker(&it, words));
            require(word.is_none(), "erased", code, || {
                let (path, machine) = (path.display(), host.config().host);
                format!("the {view} bytes of {path} on machine {machine} hold {word:?}")
            })?;
        }
    }
    Ok(())
}

/// Returns the event ids listed in the payload of an erasure notice.
#[must_use]
pub fn listed_ids(notice: &SeenEvent) -> Vec<u128> {
    #[derive(Deserialize)]
    struct Payload {
        event_ids: Vec<String>,
    }
    let ids =
        serde_json::from_slice::<Payload>(&notice.payload).into_iter().flat_map(|it| it.event_ids);
    ids.map(|id| id.parse::<Uuid>().unwrap_or_default().as_u128()).collect()
}

/// Checks a `sierradb.erased` event against the erasures that precede it in the log.
///
/// # Errors
/// Fails if `notice` lists anything but erased events that have the same partition key as `notice`.
pub fn check_notice(disk_log: &DiskLog, notice: &SeenEvent) -> CheckResult {
    let is_erased = |id: &u128| {
        disk_log.events().get(id).is_some_and(|it| {
            it.partition_key == notice.partition_key
                && disk_log.removals.state(it.position(), u64::MAX).is_erased
        })
    };
    let (ids, key) = (listed_ids(notice), Uuid::from_u128(notice.partition_key));
    let is_right =
        !ids.is_empty() && ids.iter().all(is_erased) && notice.stream == format!("{NOTICE}.{key}");
    require(is_right, "erased", "notice", || format!("{notice:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_finds_erased_content_at_any_file_offset_even_in_masked_frames() {
        let (word, other) = (marker_of(0x123_4567), marker_of(0x123_4568));
        for (offset, mask) in (0..8).flat_map(|offset| (0..8).map(move |mask| (offset, mask))) {
            let mut file = [vec![0; offset], word.repeat(3).into_bytes(), vec![0; 8]].concat();
            unmask(&mut file, mask);
            assert_eq!(find_marker(&file, &Markers::from([word.clone()])), Some(&word));
            assert_eq!(find_marker(&file, &Markers::from([other.clone()])), None);
        }
    }
}

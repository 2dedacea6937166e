//! Warns about import lines that are valid but are probably mistakes. Each kind of warning is printed once.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cli::tool::import::format_hints;
use crate::cli::tool::import::keys::KeyPolicy;
use crate::cli::tool::import::line::EventLine;
use crate::cli::tool::import_policy::VersionPolicy;

/// The maximum number of streams tracked for the out-of-order warning. The map is cleared at this limit, so a file with
/// more streams may miss the warning.
const WATCHED_STREAMS: usize = 1 << 20;

const HASHED_IDS_WARNING: &str = "\
an event without event_id gets a hash of its line as its id. EERASE keeps the id, and any reader can test guesses of the erased \
content against it. Give events with personal data a random event_id";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WarningKind {
    Key,
    HashedId,
    OutOfOrder,
    Escapes,
}

/// Tracks which kinds of import warning were already printed, and the most recent input line of each stream.
pub(super) struct Warnings {
    versions: VersionPolicy,
    printed: BTreeSet<WarningKind>,
    /// The version and timestamp of each stream's most recent input line, keyed by a hash of the stream's partition key
    /// and id.
    last: BTreeMap<u64, (Option<u64>, Option<u64>)>,
}

impl Warnings {
    pub(super) fn new(versions: VersionPolicy) -> Self {
        Self { versions, printed: BTreeSet::new(), last: BTreeMap::new() }
    }

    /// Adds warnings about `line` to `out`, except for kinds that were already given. `text` is the line's raw JSON.
    pub(super) fn check(
        &mut self,
        line: &EventLine,
        text: &[u8],
        keys: &KeyPolicy,
        out: &mut Vec<String>,
    ) {
        for subject in
            [WarningKind::Key, WarningKind::HashedId, WarningKind::OutOfOrder, WarningKind::Escapes]
        {
            let warning = match subject {
                _ if self.printed.contains(&subject) => None,
                WarningKind::Key => {
                    keys.mismatch_warning(&line.event.stream_id, line.partition_key)
                }
                WarningKind::HashedId => (line.has_derived_id && line.has_content())
                    .then(|| HASHED_IDS_WARNING.to_owned()),
                WarningKind::OutOfOrder => self.check_time_order(line),
                WarningKind::Escapes if line.position.is_some() => None,
                WarningKind::Escapes => format_hints::escaping_warning(text, &line.event.payload),
            };
            if let Some(warning) = warning {
                self.printed.insert(subject);
                out.push(format!("warning: line {}: {warning}", line.number));
            }
        }
    }

    /// Returns a warning if `line` is older than the previous line of its stream, but will be stored after it.
    fn check_time_order(&mut self, line: &EventLine) -> Option<String> {
        let (version, time) = (line.version, line.event.timestamp_ms);
        if self.versions.required_version(line).is_some()
            || line.is_placeholder()
            || version.or(time).is_none()
        {
            return None;
        }
        if self.last.len() >= WATCHED_STREAMS {
            self.last.clear();
        }
        let stream = line.event.stream_id.as_str();
        let (high, low) = line.partition_key.as_u64_pair();
        let hash = xxh3_64_with_seed(stream.as_bytes(), high ^ low);
        let (last_version, last_time) = self.last.insert(hash, (version, time))?;
        let (field, from, to) = match last_version.zip(version) {
            Some((from, to)) => ("stream_version", from, to),
            None => ("timestamp", last_time?, time?),
        };
        (to < from).then(|| {
            format!(
                "{field} falls from {from} to {to} in stream {stream}, but events are stored in the order of the file. If the \
                 file has the newest events first, its streams are stored backwards: sort it by {field}, and import it into an \
                 empty database"
            )
        })
    }
}

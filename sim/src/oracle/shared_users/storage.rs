//! Reads the shared ACL users from the internal log records and from a node's users file. Shares no code with the
//! server.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::history::SeenEvent;

/// The name of the internal stream that stores the shared ACL users.
pub const STREAM: &[u8] = b"users";

/// Prefix of the comment line in a users file that identifies the last log record applied to the file.
const STAMP: &str = "# Copy of the shared users (do not edit this line):";

/// The ACL line of each user, by user name.
pub type AclLines = BTreeMap<String, String>;

/// Returns the internal log records of the `users` stream, sorted by version.
pub fn user_notes<'a>(notes: impl Iterator<Item = &'a SeenEvent>) -> Vec<&'a SeenEvent> {
    let mut stream: Vec<&SeenEvent> = notes.filter(|note| note.stream == STREAM).collect();
    stream.sort_by_key(|note| note.version);
    stream
}

/// Parses a `replaced` or `changed` log record, whose payload starts with the line `<epoch> <number>`. Returns the
/// number and the text after that line.
pub fn parse_note(note: &SeenEvent) -> Option<(u64, &str)> {
    let (head, text) = str::from_utf8(&note.payload).ok()?.split_once('\n')?;
    let (epoch, number) = head.split_once(' ')?;
    Some((epoch.parse::<u64>().ok().and(number.parse().ok())?, text))
}

/// Replays the log records of the `users` stream and returns the resulting users. Returns `None` if there is no
/// complete snapshot (`replaced` record), or if a record after the last snapshot is lost.
pub fn replay_users(stream: &[&SeenEvent]) -> Option<AclLines> {
    let last = stream.iter().rposition(|note| note.name == "replaced")?;
    let (part_count, rest) = parse_note(stream.get(last)?)?;
    let first = last.checked_sub(usize::try_from(part_count).ok()?)?;
    let mut text = Vec::new();
    for part in stream.get(first..last)? {
        text.extend((part.name == "part").then_some(&part.payload)?);
    }
    text.extend(rest.bytes());
    for note in stream.iter().skip(last + 1).filter(|note| note.name != "part") {
        let is_valid = |(start, _): &(u64, &str)| note.name == "changed" && *start == first as u64;
        text.extend(parse_note(note).filter(is_valid)?.1.bytes());
    }
    let mut lines = AclLines::new();
    for line in str::from_utf8(&text).ok()?.lines() {
        let mut words = line.split(' ');
        match (words.next()?, words.next()?) {
            ("user", name) => lines.insert(name.to_owned(), line.to_owned()),
            ("remove", name) => lines.remove(name),
            _ => return None,
        };
    }
    Some(lines)
}

/// Returns the id of the last log record applied to a users file, or `None` if the file is not a copy of the shared
/// users.
pub fn last_applied_id(file: &str) -> Option<u128> {
    let mut words = file.lines().find_map(|line| line.strip_prefix(STAMP))?.split_whitespace();
    words.find(|word| *word == "note")?;
    Some(words.next()?.parse::<Uuid>().ok()?.as_u128())
}

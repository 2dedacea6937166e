//! Short names (bookmarks) for cursors that are too long for a URL.
//!
//! A cursor has a number for each partition, so no encoding keeps it short in a database with many partitions. The
//! console keeps such a cursor in memory, and the URL has its hash. Live views create new bookmarks every second.
//! Bookmarks that a visitor has opened are kept in a separate cache, so that unopened bookmarks cannot evict them.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use uuid::Uuid;

use crate::error::{PageError, Result};
use crate::limits::{BOOKMARKS_BYTES, URL_CURSOR_MAX_BYTES};

/// The prefix of bookmark names. No cursor starts with it.
const BOOKMARK_PREFIX: &str = "at-";

#[derive(Default)]
pub(crate) struct Bookmarks {
    offered: Mutex<CursorCache>,
    opened: Mutex<CursorCache>,
}

/// An LRU cache of bookmark names and their cursors, with the most recently used last.
#[derive(Default)]
struct CursorCache {
    entries: VecDeque<(String, String)>,
    bytes: usize,
}

impl Bookmarks {
    /// Returns the text that stands for `cursor` in a URL. The same cursor always gets the same text.
    pub(crate) fn shorten(&self, cursor: &str) -> String {
        if cursor.len() <= URL_CURSOR_MAX_BYTES {
            return cursor.to_owned();
        }
        let name =
            format!("{BOOKMARK_PREFIX}{}", Uuid::new_v5(&Uuid::nil(), cursor.as_bytes()).simple());
        lock(&self.offered).insert(&name, cursor);
        name
    }

    /// Returns the cursor that `text` stands for.
    pub(crate) fn expand(&self, text: &str) -> Result<String> {
        if !text.starts_with(BOOKMARK_PREFIX) {
            return Ok(text.to_owned());
        }
        let find = |recent| lock(recent).find(text);
        let cursor = find(&self.opened).or_else(|| find(&self.offered)).ok_or_else(|| {
            let message =
                "The position in this URL has expired. Open the list again from the menu.";
            PageError::NotFound(message.to_owned())
        })?;
        lock(&self.opened).insert(text, &cursor);
        Ok(cursor)
    }
}

impl CursorCache {
    fn find(&self, name: &str) -> Option<String> {
        self.entries.iter().rfind(|(it, _)| it == name).map(|(_, cursor)| cursor.clone())
    }

    fn insert(&mut self, name: &str, cursor: &str) {
        match self.entries.iter().rposition(|(it, _)| it == name) {
            Some(index) => drop(self.entries.remove(index)),
            None => self.bytes += cursor.len(),
        }
        self.entries.push_back((name.to_owned(), cursor.to_owned()));
        while self.bytes > BOOKMARKS_BYTES
            && let Some((_, oldest)) = self.entries.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

fn lock(recent: &Mutex<CursorCache>) -> MutexGuard<'_, CursorCache> {
    recent.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_short_cursor_is_not_replaced_by_a_bookmark() {
        assert_eq!(Bookmarks::default().shorten("1.2.3"), "1.2.3");
        assert_eq!(Bookmarks::default().expand("1.2.3").unwrap(), "1.2.3");
    }

    #[test]
    fn new_bookmarks_evict_only_unopened_bookmarks() {
        let bookmarks = Bookmarks::default();
        let cursor = |digit: &str| digit.repeat(BOOKMARKS_BYTES / 2);
        let [opened, unopened] = ["1", "2"].map(|it| bookmarks.shorten(&cursor(it)));
        assert!(bookmarks.expand(&opened).unwrap() == cursor("1"));
        let newest = ["3", "4"].map(|it| bookmarks.shorten(&cursor(it)));
        assert_matches!(bookmarks.expand(&unopened), Err(PageError::NotFound(_)));
        assert!(bookmarks.expand(&opened).unwrap() == cursor("1"));
        assert!(bookmarks.expand(&newest[0]).unwrap() == cursor("3"));
    }
}

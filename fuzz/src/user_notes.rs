//! Fuzzes the notes that hold the shared users.
//!
//! The input is a series of notes with a `^` between them. Each has an event name, a space and a payload.

use std::path::Path;

use sierradb_io::sim::run;
use sierradb_server::codecs::check_user_notes;

/// The maximum number of notes per input.
const MAX_NOTES: usize = 16;

/// Stores the notes, and reads the users from them.
///
/// # Panics
///
/// If the reader invents a user, skips an unknown note, or does not find a later change or replacement.
pub fn user_notes(bytes: &[u8]) {
    let notes = bytes.splitn(MAX_NOTES, |byte| *byte == b'^').filter_map(|note| {
        let mut pieces = note.splitn(2, |byte| *byte == b' ');
        Some((std::str::from_utf8(pieces.next()?).ok()?, pieces.next().unwrap_or_default()))
    });
    // Event names in the log are 1 to 255 bytes long.
    let notes: Vec<_> = notes.filter(|(name, _)| (1..=255).contains(&name.len())).collect();
    run(0, |host| async move { check_user_notes(&host.boot(), Path::new("/data"), &notes).await });
}

//! Fuzzes the internal log records (notes) that store the users shared by a cluster.
//!
//! The input is a series of notes separated by `^`. Each note is an event name, a space and a payload.

use std::path::Path;

use sierradb_io::sim::run;
use sierradb_server::fuzzing::check_user_notes;

/// The maximum number of internal log records (notes) parsed from one fuzz input.
const MAX_NOTES: usize = 16;

/// Writes the input to the log as internal user records (notes), and loads the users from these records.
///
/// # Panics
///
/// Panics if loading returns a user that no record defines, ignores an unknown record, or misses a later change or
/// replacement of the users.
pub fn user_notes(bytes: &[u8]) {
    let notes = bytes.splitn(MAX_NOTES, |byte| *byte == b'^').filter_map(|note| {
        let mut pieces = note.splitn(2, |byte| *byte == b' ');
        Some((std::str::from_utf8(pieces.next()?).ok()?, pieces.next().unwrap_or_default()))
    });
    // Event names in the log are 1 to 255 bytes long.
    let notes: Vec<_> = notes.filter(|(name, _)| (1..=255).contains(&name.len())).collect();
    run(0, |host| async move { check_user_notes(&host.boot(), Path::new("/data"), &notes).await });
}

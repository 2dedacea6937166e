//! The fuzzing entry point for reading the shared users from their internal log records (notes).

use std::path::Path;

use bytes::Bytes;
use sierradb::internal::{Engine, Feature};
use sierradb::{DatabaseOptions, ExpectedVersion};
use sierradb_io::Io;

use super::{AclLines, CHANGED, PART, REPLACED, Snapshot, StoredUsers, UserNotes};
use crate::data::store::Store;

/// Creates a database in `dir`, appends the `(event name, payload)` pairs in `input` to its internal `users` stream,
/// and reads the users back.
///
/// # Panics
/// Panics if the disk fails, or if the reader invents a user, skips an unknown record, or misses a later change or
/// snapshot.
pub async fn check_user_notes(io: &Io, dir: &Path, input: &[(&str, &[u8])]) {
    let store = open_store(io, dir).await;
    let (notes, mut names) = (UserNotes { io, store: &store }, Vec::new());
    for (name, payload) in input {
        let content = (*name, Bytes::copy_from_slice(payload));
        names.extend(notes.append(content, ExpectedVersion::Any, 0).await.ok().map(|_| *name));
    }
    if let Some(found) = read_users(notes).await {
        let newest = names.iter().rfind(|name| ![PART, CHANGED].contains(name));
        assert_eq!(newest, Some(&REPLACED), "a note was skipped");
        assert!(found.lines.iter().all(|(name, line)| line.starts_with(&format!("user {name}"))));
        let difference = [("new".to_owned(), Some("user new on".to_owned()))].into();
        let changed = notes.append_diff(found, &difference).await.expect("nothing else appends");
        assert_eq!(read_users(notes).await.map(|it| it.lines), Some(changed.lines));
    }
    let emptied = notes.append_snapshot(AclLines::new(), 1, ExpectedVersion::Any).await;
    emptied.expect("no disk faults are injected");
    assert_eq!(read_users(notes).await.map(|it| it.lines), Some(AclLines::new()));
    store.close().await;
}

/// Creates a small database that can hold shared users.
pub(super) async fn open_store(io: &Io, dir: &Path) -> Store {
    let options = DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: 128 << 10,
        min_free_bytes: 0,
        ..DatabaseOptions::default()
    };
    let store = Store::from(
        Engine::open_with(io.clone(), dir, options).await.expect("no disk faults are injected"),
    );
    store.enable_feature(Feature::Users).await.expect("no disk faults are injected");
    store
}

pub(super) async fn read_users(notes: UserNotes<'_>) -> Option<Snapshot> {
    match notes.read().await.expect("no disk faults are injected") {
        StoredUsers::Users(snapshot) => Some(snapshot),
        StoredUsers::Nothing(_) | StoredUsers::Corrupt => None,
    }
}

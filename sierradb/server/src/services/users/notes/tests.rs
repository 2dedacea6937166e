use sierradb_io::Prng;
use sierradb_io::sim::run;

use super::fuzzing::{open_store, read_users};
use super::*;

fn line(name: &str, patterns: u64) -> (String, String) {
    let patterns: Vec<_> = (0..patterns).map(|it| format!(" ~größe-{it}")).collect();
    (name.to_owned(), format!("user {name} on{}", patterns.concat()))
}

#[test]
fn written_users_are_read_back_from_a_bounded_number_of_log_records() {
    run(0, |host| async move {
        let (io, mut random) = (host.boot(), Prng::new(1));
        let notes = UserNotes { io: &io, store: &open_store(&io, "/data".as_ref()).await };
        let mut model = AclLines::new();
        let mut written =
            notes.append_snapshot(model.clone(), 1, expected_version(0)).await.unwrap();
        for round in 0..200 {
            // Round 150 makes a change that is too large for one transaction.
            let (name, text) =
                line(&format!("u{}", random.below(8)), if round == 150 { 4_000 } else { 2 });
            let text = (round == 150 || random.below(3) > 0).then_some(text);
            match &text {
                Some(text) => model.insert(name.clone(), text.clone()),
                None => model.remove(&name),
            };
            written = notes.append_diff(written, &[(name, text)].into()).await.unwrap();
            let read = read_users(notes).await.unwrap();
            assert_eq!((&read.lines, read.position), (&model, written.position));
            assert!(read.position.version - read.start <= USERS_CHANGES_PER_REPLACEMENT.get() + 1);
        }
    });
}

#[test]
fn user_change_based_on_a_stale_snapshot_fails_with_wrong_version() {
    run(0, |host| async move {
        let io = host.boot();
        let notes = UserNotes { io: &io, store: &open_store(&io, "/data".as_ref()).await };
        let base =
            notes.append_snapshot([line("ann", 0)].into(), 1, expected_version(0)).await.unwrap();
        let removal = UsersDiff::from([("ann".to_owned(), None)]);
        notes.append_diff(base.clone(), &removal).await.unwrap();
        let again = notes.append_diff(base, &removal).await;
        assert!(matches!(again, Err(AppendError::WrongVersion { .. })));
    });
}

#[test]
fn partially_written_user_snapshot_is_ignored() {
    run(0, |host| async move {
        let io = host.boot();
        let notes = UserNotes { io: &io, store: &open_store(&io, "/data".as_ref()).await };
        let part = || notes.append((PART, "user eve on\n".into()), ExpectedVersion::Any, 0);
        part().await.unwrap();
        assert!(matches!(notes.read().await, Ok(StoredUsers::Nothing(1))));
        notes.append_snapshot([line("ann", 0)].into(), 1, expected_version(1)).await.unwrap();
        part().await.unwrap();
        let (name, text) = line("bob", 0);
        notes
            .append_diff(read_users(notes).await.unwrap(), &[(name, Some(text))].into())
            .await
            .unwrap();
        assert_eq!(read_users(notes).await.unwrap().lines, [line("ann", 0), line("bob", 0)].into());
    });
}

#[test]
fn malformed_users_log_record_is_reported_as_corruption_until_the_next_snapshot() {
    let strange = [
        (sierradb::repair::LOST_EVENT_NAME, ""),
        (CHANGED, ""),
        (CHANGED, "1 0\nrevoke ann"),
        (CHANGED, "1 18446744073709551615\n"),
        (REPLACED, "1 18446744073709551615\n"),
        (REPLACED, "1 1\n"),
    ];
    for (name, payload) in strange {
        run(0, |host| async move {
            let io = host.boot();
            let notes = UserNotes { io: &io, store: &open_store(&io, "/data".as_ref()).await };
            let append = |content| notes.append(content, ExpectedVersion::Any, 1);
            notes.append_snapshot([line("ann", 0)].into(), 1, expected_version(0)).await.unwrap();
            append((name, payload.into())).await.unwrap();
            assert!(matches!(notes.read().await, Ok(StoredUsers::Corrupt)), "{name} {payload}");
            append((CHANGED, "1 0\nuser bob on".into())).await.unwrap();
            assert!(matches!(notes.read().await, Ok(StoredUsers::Corrupt)), "{name} {payload}");
            notes.append_snapshot(AclLines::new(), 2, ExpectedVersion::Any).await.unwrap();
            assert!(read_users(notes).await.unwrap().lines.is_empty());
        });
    }
}

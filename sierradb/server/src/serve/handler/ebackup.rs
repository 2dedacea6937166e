//! EBACKUP: serves the snapshot and the log frames that `sierradb backup` requests, and records its progress.

use std::sync::Arc;

use bytes::Bytes;
use sierradb::backup::{BackupError, Cut, Frames, LogPlace};
use sierradb::internal::Feature;
use sierradb_cluster::EnableError;
use sierradb_net::Dialect;
use sierradb_protocol::command::EBackup;
use sierradb_protocol::{Refusal, Sink, Value};

use crate::base::compute::offload;
use crate::base::errors;
use crate::data::store::Store;
use crate::read::page::encode_reply;
use crate::read::reply_budget::ReplyBudget;
use crate::serve::handler::Caller;
use crate::serve::handler::budgeted_read::{BudgetedRead, run_within_budget};
use crate::serve::session::{Reply, Work};
use crate::services::users;

pub(crate) fn run(caller: &Caller<'_>, command: EBackup) -> Work {
    let store = caller.shared.database.clone();
    let future: sierradb_io::Fut<'static, Reply> = match command {
        EBackup::Help => return Work::Done(Reply::Help("EBACKUP")),
        EBackup::Moment { no_pause } => return cut(caller, !no_pause),
        EBackup::Done { database, .. } if database != store.database_id() => {
            return Work::Done(
                Refusal::WrongDatabaseId { expected: database, found: store.database_id() }.into(),
            );
        }
        EBackup::Done { time_ms, is_following, .. } => {
            store.local().report_backup(time_ms, is_following);
            return publish_last_backups(caller);
        }
        EBackup::Forget => {
            store.local().forget_backups();
            return publish_last_backups(caller);
        }
        EBackup::Read { bucket, .. } if bucket >= store.bucket_count() => {
            let rule =
                format!("bucket {bucket} does not exist: bucket.count is {}", store.bucket_count());
            return Work::Done(Refusal::Invalid { rule }.into());
        }
        EBackup::Read { bucket: bucket_id, segment, offset, index } => {
            let place = LogPlace { bucket_id, segment, offset, index };
            let read = BackupRead { store, place, dialect: caller.state.dialect };
            let (io, reply) =
                (caller.shared.io.clone(), run_within_budget(caller.shared.output.clone(), read));
            Box::pin(async move { offload(&io, reply).await })
        }
    };
    Work::Read { future, partition: None }
}

/// Runs `EBACKUP MOMENT`, with or without `NOPAUSE`.
fn cut(caller: &Caller<'_>, is_consistent: bool) -> Work {
    let shared = Arc::clone(caller.shared);
    let future = Box::pin(async move {
        users::sync_task::flush_to_log(&shared.user_service).await;
        let cut = shared.database.backup_cut(is_consistent).await;
        let [(_, plain), (_, followed)] = shared.database.local().backup_reports();
        let backups = [("last_backup", plain), ("last_followed_backup", followed)];
        cut.map_or_else(error_reply, |it| cut_reply(&it, backups))
    });
    Work::Read { future, partition: None }
}

fn publish_last_backups(caller: &Caller<'_>) -> Work {
    let store = caller.shared.database.clone();
    let future = Box::pin(async move {
        store.publish_last_backups().await;
        Reply::OK
    });
    Work::Read { future, partition: None }
}

struct BackupRead {
    store: Store,
    place: LogPlace,
    dialect: Dialect,
}

impl BudgetedRead for BackupRead {
    async fn read(&self, meter: &mut ReplyBudget) -> Reply {
        match self.store.clone().frames(self.place).await {
            Ok(Frames { bytes, .. }) if !meter.try_reserve(bytes.len()) => Reply::OK, // placeholder, never sent
            Ok(Frames { segment, bytes }) => Reply::Encoded(encode_reply(self.dialect, |sink| {
                sink.array(2);
                sink.integer(segment);
                sink.bulk(&bytes);
            })),
            Err(error) => error_reply(error),
        }
    }
}

fn cut_reply(
    Cut { snapshot, closed, .. }: &Cut,
    backups: [(&'static str, Option<u64>); 2],
) -> Reply {
    let number = |number: u64| Value::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let entries = [
        ("database", Value::Bulk(snapshot.database.to_string().into())),
        ("partition_count", number(snapshot.partition_count.into())),
        ("segment_size_bytes", number(snapshot.segment_size_bytes)),
        ("max_transaction_bytes", number(snapshot.max_transaction_bytes)),
        ("time", number(snapshot.time_ms)),
        ("events", Value::Array(snapshot.events.iter().copied().map(number).collect())),
    ];
    let closed = closed
        .iter()
        .flat_map(|it| [("closed_ns", number(it.time_ns)), ("closed_wall", number(it.wall_ms))]);
    let backups = backups.into_iter().filter_map(|(key, time_ms)| Some((key, number(time_ms?))));
    let entry =
        |(key, value): (&'static str, _)| (Value::Bulk(Bytes::from_static(key.as_bytes())), value);
    Reply::Value(Value::Map(entries.into_iter().chain(closed).chain(backups).map(entry).collect()))
}

fn error_reply(error: BackupError) -> Reply {
    match error {
        BackupError::Read(error) => errors::read_refusal(error),
        BackupError::NoSnapshot => Refusal::NoSnapshot,
        BackupError::Origin(error) => match error.downcast_ref::<EnableError>() {
            Some(error) => errors::enable_refusal(Feature::Order, *error),
            None => Refusal::Read { cause: error.to_string() },
        },
        other => Refusal::Read { cause: other.to_string() },
    }
    .into()
}

//! `ESTREAMID`, which lists and resolves the ids that name several streams.

use sierradb::internal::AmbiguousId;
use sierradb_protocol::command::EStreamId;
use sierradb_protocol::limits::AMBIGUOUS_IDS_MAX;
use sierradb_protocol::{Quoted, Refusal, Value};

use super::Caller;
use crate::base::errors;
use crate::data::store::Store;
use crate::serve::session::{Reply, Work};

pub(super) fn run(caller: &Caller<'_>, command: EStreamId) -> Work {
    let (io, database) = (caller.shared.io.clone(), caller.shared.database.clone());
    let timeout = caller.shared.config.database.append_timeout;
    let future = async move {
        let reply = match command {
            EStreamId::Help => Ok(Reply::Help("ESTREAMID")),
            EStreamId::List(count) => list(&database, count.unwrap_or(AMBIGUOUS_IDS_MAX)).await,
            EStreamId::Choose(id, key) => {
                match io.timeout(timeout, database.ids_for_writes().choose(&id, key)).await {
                    Some(Ok(true)) => Ok(Reply::OK),
                    Some(Ok(false)) => {
                        Err(Refusal::NoSuchStream { stream_id: Quoted::new(id.as_bytes()) })
                    }
                    Some(Err(error)) => Err(errors::append_refusal(error)),
                    None => Err(Refusal::ChangeUnconfirmed),
                }
            }
        };
        reply.unwrap_or_else(Reply::from)
    };
    Work::Exclusive { future: Box::pin(future) }
}

async fn list(database: &Store, count: u64) -> Result<Reply, Refusal> {
    let is_complete = database.local().has_all_pointers();
    let found =
        database.ids(database.now()).ambiguous(usize::try_from(count).unwrap_or(usize::MAX)).await;
    let field = |name: &'static str, value| (Value::Bulk(name.into()), value);
    let describe = |AmbiguousId { stream_id, keys }| {
        let keys = keys.iter().map(|it| Value::Bulk(it.to_string().into())).collect();
        Value::Map(vec![
            field("stream_id", Value::Bulk(stream_id.to_bytes())),
            field("partition_keys", Value::Array(keys)),
        ])
    };
    let ids = found.map_err(errors::read_refusal)?.into_iter().map(describe).collect();
    let fields =
        vec![field("complete", Value::Boolean(is_complete)), field("ids", Value::Array(ids))];
    Ok(Reply::Value(Value::Map(fields)))
}

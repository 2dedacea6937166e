//! General connection and server commands, such as PING, AUTH, RESET and TIME.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::mutant;
use sierradb_net::Dialect;
use sierradb_protocol::command::{Auth, Hello, RespVersion};
use sierradb_protocol::reply::HelloReply;
use sierradb_protocol::{DEFAULT_USER, Refusal, Value};

use crate::read::plan::ReadContext;
use crate::serve::handler::{Caller, routing};
use crate::serve::session::state::SessionState;
use crate::serve::session::{Reply, Work};
use crate::services::users::{Access, Standing};

/// Runs `PING`. In RESP2 subscriber mode the reply is an array like a pub/sub message, as clients expect.
pub(crate) fn ping(caller: &mut Caller<'_>, message: Option<Bytes>) -> Reply {
    if caller.state.is_subscriber(caller.subscriptions) {
        let pong = Value::Bulk(Bytes::from_static(b"pong"));
        return Reply::Value(Value::Array(vec![pong, Value::Bulk(message.unwrap_or_default())]));
    }
    message.map_or(Reply::Word("PONG"), Reply::bulk)
}

pub(crate) fn time(caller: &Caller<'_>) -> Reply {
    let micros = caller.shared.io.clock().wall_ns() / 1_000;
    let part = |number: u64| Value::Bulk(number.to_string().into());
    Reply::Value(Value::Array(vec![part(micros / 1_000_000), part(micros % 1_000_000)]))
}

pub(crate) fn auth(caller: &mut Caller<'_>, auth: &Auth) -> Work {
    match log_in(caller, "AUTH", auth) {
        Ok(()) => Work::Done(Reply::OK),
        Err(refusal) => refuse_login(caller, refusal),
    }
}

/// Replies to a failed login. The reply to a wrong password is delayed, and the connection runs nothing else until
/// then.
fn refuse_login(caller: &Caller<'_>, refusal: Refusal) -> Work {
    if refusal != Refusal::WrongLogin {
        return Work::Done(refusal.into());
    }
    let delay = caller.shared.logins.on_wrong_password(caller.client.addr, caller.now);
    let io = caller.shared.io.clone();
    let future = async move {
        io.sleep(delay).await;
        refusal.into()
    };
    Work::Read { future: Box::pin(future), partition: None }
}

fn log_in(caller: &mut Caller<'_>, command: &str, auth: &Auth) -> Result<(), Refusal> {
    let shared = caller.shared;
    let generation = shared.users.generation();
    let standing = Standing::of_connection(&shared.config, caller.client);
    let is_default = auth.user.as_deref().is_none_or(|name| name == DEFAULT_USER.as_bytes());
    let user = shared.users.log_in(auth);
    if is_default && !standing.is_served_by(&shared.users) {
        return Err(Refusal::LocalOnly);
    }
    let user = user.inspect_err(|refusal| {
        if *refusal == Refusal::WrongLogin {
            let name = auth.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
            shared.denials.record_login(&shared.io, caller.client, command, name);
        }
    })?;
    caller.client.with_attributes(|named| named.user.clone_from(&user.name));
    caller.state.standing = standing.after_login(&shared.config, &user, &auth.password);
    (caller.state.user, caller.state.generation) = (Some(user), generation);
    Ok(())
}

/// Runs `HELLO`, applying all of its options or none. A client that expects another database is disconnected, so that
/// requests pipelined after `HELLO` do not run.
pub(crate) fn hello(caller: &mut Caller<'_>, hello: &Hello) -> Work {
    if let Some(auth) = &hello.auth
        && let Err(refusal) = log_in(caller, "HELLO", auth)
    {
        return refuse_login(caller, refusal);
    }
    let Some(user) = &caller.state.user else {
        return Work::Done(caller.shared.users.explain(Refusal::HelloNotLoggedIn).into());
    };
    let prefixes: Vec<_> = user.prefixes(Access::Read).map(Bytes::copy_from_slice).collect();
    let found = caller.shared.database.database_id();
    if let Some(expected) = hello.database_id.filter(|expected| *expected != found) {
        caller.must_close = true;
        return Work::Done(Refusal::WrongDatabaseId { expected, found }.into());
    }
    if let Some(version) = hello.version {
        let dialect = match version {
            RespVersion::V2 => Dialect::Resp2,
            RespVersion::V3 => Dialect::Resp3,
        };
        caller.state.dialect = dialect;
        caller.subscriptions.push_context().set_dialect(dialect);
    }
    let proto = match caller.state.dialect {
        Dialect::Resp2 | Dialect::Resp2Unasked => RespVersion::V2,
        Dialect::Resp3 => RespVersion::V3,
    };
    caller.client.with_attributes(|named| {
        named.resp = u64::from(proto.number());
        if let Some(name) = &hello.name {
            named.name = String::from_utf8_lossy(name).into_owned();
        }
    });
    let reply = HelloReply {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        proto,
        id: caller.client.id,
        peer_id: caller.shared.peer_id.clone(),
        num_partitions: caller.shared.database.partition_count(),
        database_id: found,
    };
    let mut reply = Value::collect(|sink| reply.write_to(sink));
    if let Value::Map(entries) = &mut reply {
        if hello.with_layout {
            entries.extend(routing::layout_fields(caller.shared));
        }
        if !prefixes.iter().any(Bytes::is_empty) {
            let prefixes = Value::Array(prefixes.into_iter().map(Value::Bulk).collect());
            entries.push((Value::Bulk("read_prefixes".into()), prefixes));
        }
    }
    Work::Done(Reply::Value(reply))
}

/// Runs `RESET`, which restores the state of a new connection. Subscriptions end without a notification.
pub(crate) fn reset(caller: &mut Caller<'_>) -> Reply {
    caller.subscriptions.end_all();
    *caller.state = SessionState::new(caller.shared, caller.client);
    caller.subscriptions.push_context().set_dialect(caller.state.dialect);
    let resp = caller.state.dialect.version();
    caller.client.with_attributes(|named| {
        named.resp = resp;
        named.name.clear();
        DEFAULT_USER.clone_into(&mut named.user);
    });
    Reply::Word("RESET")
}

/// Runs `READONLY`, after which reads may use this node's replicas without asking their leaders.
pub(crate) fn read_only(caller: &mut Caller<'_>) -> Work {
    let Some(node) = caller.shared.database.node() else { return Work::Done(Reply::OK) };
    let node = node.with_local_reads();
    let database = caller.shared.database.clone().with_node(node.clone());
    let reader = ReadContext { database, ..ReadContext::clone(&caller.shared.reader) };
    caller.state.local_reader = Some(Arc::new(reader));
    let future = async move {
        node.prepare_local_reads().await;
        Reply::OK
    };
    Work::Exclusive { future: Box::pin(future) }
}

/// Runs `READWRITE`, which makes reads linearizable again.
pub(crate) fn read_write(caller: &mut Caller<'_>) -> Reply {
    if !mutant!(caller.shared.io, readwrite_ignored) {
        caller.state.local_reader = None;
    }
    Reply::OK
}

pub(crate) fn quit(caller: &mut Caller<'_>) -> Reply {
    caller.must_close = true;
    Reply::OK
}

/// Replies to `ROLE` like a Redis server without replicas.
pub(crate) fn role() -> Reply {
    let master = Value::Bulk(Bytes::from_static(b"master"));
    Reply::Value(Value::Array(vec![master, Value::Integer(0), Value::Array(vec![])]))
}

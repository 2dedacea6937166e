//! SLOWLOG, LATENCY, MEMORY STATS and CONFIG SET.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_protocol::command::{Latency, SlowLog, table};
use sierradb_protocol::{ErrorCode, Refusal, Value};

use crate::base::runtime_settings::{ConfigSetError, SettingChange};
use crate::base::slow_log::{LatencySpike, SlowRequest};
use crate::base::{errors, process_usage};
use crate::serve::handler::{Caller, config_get};
use crate::serve::session::{Reply, Work};
use crate::services::users::{User, find_category, permissions};

/// The name of the only `LATENCY` event that the server records.
const LATENCY_EVENT: &str = "command";

pub(crate) fn slowlog(caller: &Caller<'_>, query: SlowLog) -> Reply {
    let slow = &caller.shared.slow_log;
    match query {
        SlowLog::Get(count) => {
            let count = usize::try_from(count).unwrap_or(usize::MAX); // −1 means all entries
            let requests = slow.requests(count).into_iter().map(|it| slowlog_entry(caller, it));
            Reply::Value(Value::Array(requests.collect()))
        }
        SlowLog::Len => Reply::Value(number(slow.len())),
        SlowLog::Reset => {
            slow.clear_requests();
            Reply::OK
        }
        SlowLog::Help => Reply::Help("SLOWLOG"),
    }
}

/// Formats a slow log entry as Redis does: id, time, microseconds, arguments, client address and client name. The only
/// argument kept is the stream id, so that payloads are not disclosed.
fn slowlog_entry(caller: &Caller<'_>, request: SlowRequest) -> Value {
    let words = [Some(Value::Bulk(Bytes::from_static(request.command.as_bytes())))];
    let stream_id = Some(request.stream_id).filter(|id| !id.is_empty() && caller.may_read(id));
    let stream_id = stream_id.map(|id| Value::Bulk(id.into()));
    Value::Array(vec![
        number(request.id),
        number(request.at_ns / 1_000_000_000),
        number(request.micros),
        Value::Array(words.into_iter().chain([stream_id]).flatten().collect()),
        Value::Bulk(request.addr.to_string().into()),
        Value::Bulk(request.name.into()),
    ])
}

pub(crate) fn latency(caller: &Caller<'_>, query: &Latency) -> Reply {
    let slow = &caller.shared.slow_log;
    let is_command = |event: &Bytes| event.eq_ignore_ascii_case(LATENCY_EVENT.as_bytes());
    match query {
        Latency::Latest => {
            let (spikes, worst) = slow.spikes();
            let latest = spikes.last().map(|LatencySpike { at_secs, millis }| {
                let name = Value::Bulk(Bytes::from_static(LATENCY_EVENT.as_bytes()));
                Value::Array(vec![name, number(*at_secs), number(*millis), number(worst)])
            });
            Reply::Value(Value::Array(latest.into_iter().collect()))
        }
        Latency::History(event) if is_command(event) => {
            let pair = |spike: LatencySpike| {
                Value::Array(vec![number(spike.at_secs), number(spike.millis)])
            };
            Reply::Value(Value::Array(slow.spikes().0.into_iter().map(pair).collect()))
        }
        Latency::History(_) => Reply::Value(Value::Array(Vec::new())),
        Latency::Reset(events) => {
            let is_meant = events.is_empty() || events.iter().any(is_command);
            Reply::Value(number(usize::from(is_meant && slow.clear_spikes())))
        }
        Latency::Histogram(commands) => latency_histogram(caller, commands),
        Latency::Help => Reply::Help("LATENCY"),
    }
}

fn latency_histogram(caller: &Caller<'_>, commands: &[Bytes]) -> Reply {
    let is_wanted = |name: &str| {
        let is_it = |command: &Bytes| command.eq_ignore_ascii_case(name.as_bytes());
        commands.is_empty() || commands.iter().any(is_it)
    };
    let bulk = |text: &str| Value::Bulk(Bytes::copy_from_slice(text.as_bytes()));
    let called = caller.shared.metrics.commands().filter(|stats| stats.calls.get() > 0);
    let entries = called.filter(|stats| is_wanted(stats.name)).map(|stats| {
        let steps = stats.histogram().into_iter().map(|(top, count)| (number(top), number(count)));
        let about = vec![
            (bulk("calls"), number(stats.calls.get())),
            (bulk("histogram_usec"), Value::Map(steps.collect())),
        ];
        (bulk(&stats.name.to_ascii_lowercase()), Value::Map(about))
    });
    Reply::Value(Value::Map(entries.collect()))
}

pub(crate) fn memory_stats(caller: &Caller<'_>) -> Work {
    let shared = Arc::clone(caller.shared);
    let future = Box::pin(async move {
        let streams = match shared.database.local().stream_count().await {
            Ok(streams) => streams,
            Err(error) => return errors::read_refusal(error).into(),
        };
        let usage = process_usage::read_usage(&shared.io).await;
        let stats = shared.database.local().stats();
        let live: u64 = stats.buckets.iter().map(|bucket| bucket.live_index_bytes).sum();
        let sealed = shared.database.local().index_stats();
        let index = live + sealed.filter_bytes + sealed.head_bytes + sealed.pinned_bytes;
        let log: u64 = stats.buckets.iter().map(|bucket| bucket.log_bytes).sum();
        let entry = |name: &'static str, value: u64| {
            (Value::Bulk(Bytes::from_static(name.as_bytes())), number(value))
        };
        Reply::Value(Value::Map(vec![
            entry("peak.allocated", usage.peak_bytes),
            entry("total.allocated", usage.memory_bytes),
            entry("resident.bytes", usage.resident_bytes),
            entry("cache.bytes", stats.cache.memory_bytes),
            entry("cache.max_bytes", stats.cache.max_bytes),
            entry("index.bytes", index),
            entry("keys.count", streams),
            entry("dataset.bytes", log),
            entry("stream_cache.bytes", shared.database.local().stream_cache_stats().bytes),
        ]))
    });
    Work::Read { future, partition: None }
}

/// Runs `CONFIG SET`. If any setting is refused, none is changed.
pub(crate) fn config_set(caller: &Caller<'_>, settings: &[(Bytes, Bytes)]) -> Reply {
    let is_fixed = |name: &str| config_get::is_known_setting(caller.shared, name);
    let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    let parse =
        |(name, value): &(Bytes, Bytes)| SettingChange::parse(&text(name), &text(value), is_fixed);
    let changes: Result<Vec<_>, _> = settings.iter().map(parse).collect();
    let grace_ms = changes.iter().flatten().rev().find_map(|change| match change {
        SettingChange::TrimGrace(grace_ms) => Some(*grace_ms),
        _ => None,
    });
    let user = caller.state.user.as_deref();
    if grace_ms.is_some()
        && let Err(refusal) = authorize_grace_change(user)
    {
        if let Some(spec) = table::find(b"CONFIG") {
            caller.shared.denials.record_request(&caller.shared.io, caller.client, spec, &refusal);
        }
        return refusal.into();
    }
    let changed = changes.and_then(|changes| {
        // Set the log filter first: it is the only change that can still fail, if logging is disabled.
        for change in &changes {
            if let SettingChange::Log(filter) = change {
                set_log_filter(caller, filter)?;
            }
        }
        changes.into_iter().for_each(|change| caller.shared.settings.apply(change));
        if let Some(grace_ms) = grace_ms {
            tracing::warn!(
                target: "sierradb_server::handler::diagnose",
                user = user.map(|it| it.name.as_str()),
                grace_ms,
                "changed trim.grace_ms on this node until its next restart; trims that are older become final"
            );
        }
        Ok(())
    });
    match changed {
        Ok(()) => Reply::OK,
        Err(refused) => Reply::Failed(ErrorCode::Err, refused.to_string()),
    }
}

/// Checks that `user` may run every command in the `admin` category, which is required to change `trim.grace_ms`.
/// Permission for `CONFIG SET` is not enough, because shortening the grace period can make other users' trims
/// irreversible.
fn authorize_grace_change(user: Option<&User>) -> Result<(), Refusal> {
    let user = user.ok_or(Refusal::NotLoggedIn)?;
    let mut commands = find_category("admin").into_iter().flatten();
    commands.try_for_each(|it| permissions::check_command(user, it))
}

fn set_log_filter(caller: &Caller<'_>, filter: &str) -> Result<(), ConfigSetError> {
    let refused = |why: String| ConfigSetError::Refused { name: "log".to_owned(), why };
    match &caller.shared.config.log_control {
        Some(control) => control.set_filter(filter).map_err(|error| refused(error.to_string())),
        None => Err(refused("logging is not enabled in this process".to_owned())),
    }
}

pub(crate) fn reset_stats(caller: &Caller<'_>) -> Reply {
    caller.shared.metrics.reset();
    Reply::OK
}

pub(super) fn number(value: impl TryInto<i64>) -> Value {
    Value::Integer(value.try_into().unwrap_or(i64::MAX))
}

//! Logs a warning for a request that is valid, but probably does not do what its sender meant.
//!
//! Such a request cannot be refused, because a stream may really be named `TAG`, or have a `*` in its id.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sierradb_io::Mono;
use sierradb_protocol::command::{EMAppend, ESub};
use sierradb_protocol::{Condition, Filter, GroupName, Quoted, Selector};

use super::Caller;
use crate::base::limits::MISTAKE_WARNING_INTERVAL;
use crate::base::messages;

/// The time of the last warning for each kind of likely client mistake, used to rate-limit those warnings.
#[derive(Debug, Default)]
pub(crate) struct UsageWarnings {
    wildcard: WarningThrottle,
    seconds: WarningThrottle,
    tag_as_stream: WarningThrottle,
    filter_as_stream: WarningThrottle,
}

#[derive(Debug, Default)]
struct WarningThrottle(Mutex<Option<Mono>>);

impl WarningThrottle {
    /// If it returns true, it records `now` as the time of the last warning.
    fn should_log(&self, now: Mono) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| now.since(last) >= MISTAKE_WARNING_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// Logs a warning if a new consumer group's filter contains `*`, which is matched literally, or a time in seconds.
pub(super) fn check_group(group: &GroupName, filter: &Filter) {
    if let Some(problem) = messages::seconds_warning("SINCE", filter.since_ms) {
        tracing::warn!(target: "sierradb_server::handler::mistakes", group = group.as_str(), "{problem}");
    }
    let mut values = filter.alternatives.iter().flat_map(selector_values);
    if let Some((option, value)) = values.find(|(_, value)| messages::has_wildcard(value)) {
        let (group, value) = (group.as_str(), Quoted::new(value));
        tracing::warn!(target: "sierradb_server::handler::mistakes", group, ?value, "{}", messages::wildcard_warning(option));
    }
}

/// Like [`check_group`], but also warns if a `SEEK` has removed all names, prefixes and tags without saying `ALL`.
pub(super) fn check_new_filter(group: &GroupName, old: &Filter, new: &Filter) {
    check_group(group, new);
    if !old.alternatives.is_empty() && new.alternatives.is_empty() && *new != Filter::default() {
        tracing::warn!(
            target: "sierradb_server::handler::mistakes",
            group = group.as_str(),
            "SINCE or NOPAYLOAD has replaced the whole filter, so the group now gets the events of all streams; if you did not mean that, repeat EGROUP SEEK with its NAME, PREFIX and TAG, and use FROM TIME to start at a time"
        );
    }
}

pub(super) fn check_time(caller: &Caller<'_>, option: &str, time_ms: Option<u64>) {
    if let Some(problem) = messages::seconds_warning(option, time_ms)
        && caller.shared.usage_warnings.seconds.should_log(caller.now)
    {
        warn(caller, &problem);
    }
}

/// Logs a warning if a `CHECK` condition contains `*`. It is matched literally, so the condition would probably never
/// reject a write.
pub(super) fn check_conditions(caller: &Caller<'_>, conditions: &[Condition]) {
    let selectors = conditions.iter().filter_map(|condition| match condition {
        Condition::Absent { selector, .. } => Some(selector),
        Condition::Stream { .. } => None,
    });
    check_selectors(caller, selectors);
}

/// Logs a warning if a filter value contains `*`, which is matched literally.
pub(super) fn check_selectors<'a>(
    caller: &Caller<'_>,
    selectors: impl Iterator<Item = &'a Selector>,
) {
    check_wildcards(caller, selectors.flat_map(selector_values));
}

/// Logs a warning if an option's value contains `*`. The value itself is not logged, because a tag can be personal
/// data.
pub(super) fn check_wildcards<'a>(
    caller: &Caller<'_>,
    mut values: impl Iterator<Item = (&'static str, &'a Bytes)>,
) {
    if let Some((option, _)) = values.find(|(_, value)| messages::has_wildcard(value))
        && caller.shared.usage_warnings.wildcard.should_log(caller.now)
    {
        warn(caller, &messages::wildcard_warning(option));
    }
}

/// Logs a warning if an `EMAPPEND` contains `TAG <tag>`. The command has no such option, so it stores an extra event in
/// a stream named `TAG`.
pub(super) fn check_emappend(caller: &Caller<'_>, command: &EMAppend) {
    if command.events.iter().skip(1).any(|event| event.stream_id.as_bytes() == b"TAG")
        && caller.shared.usage_warnings.tag_as_stream.should_log(caller.now)
    {
        let problem = "EMAPPEND has no option TAG, so it takes that word for the id of another stream; to store tags, use EWRITE";
        warn(caller, problem);
    }
}

/// Logs a warning if a list of stream ids contains a filter keyword such as `NAME`, which the command treats as another
/// stream id.
pub(super) fn check_streams(caller: &Caller<'_>, command: &str, streams: &ESub) {
    let mut ids = streams.sources.iter().skip(1).map(|it| it.stream_id.as_str());
    if let Some(option) = ids.find(|id| ["NAME", "PREFIX", "TAG", "SINCE"].contains(id))
        && caller.shared.usage_warnings.filter_as_stream.should_log(caller.now)
    {
        let problem = format!(
            "{command} has no option {option}, so it takes that word for the id of another stream; filters need EREAD KEY, EREAD PARTITIONS, EALL or EPSUB"
        );
        warn(caller, &problem);
    }
}

fn selector_values(selector: &Selector) -> impl Iterator<Item = (&'static str, &Bytes)> {
    let lists =
        [("PREFIX", &selector.prefixes), ("NAME", &selector.names), ("TAG", &selector.tags)];
    lists.into_iter().flat_map(|(option, values)| values.iter().map(move |value| (option, value)))
}

fn warn(caller: &Caller<'_>, problem: &str) {
    let user = caller.state.user.as_ref().map(|user| user.name.as_str());
    tracing::warn!(target: "sierradb_server::handler::mistakes", client = caller.client.id, user, "{problem}");
}

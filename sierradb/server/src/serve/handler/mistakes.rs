//! Logs a warning for a request that is valid, but probably does not do what its sender meant.
//!
//! Such a request cannot be refused, because a stream may really be named `TAG`, or have a `*` in its id.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sierradb_io::Mono;
use sierradb_protocol::command::{EMAppend, ESub, GroupCreate};
use sierradb_protocol::{Condition, Quoted, Selector};

use super::Caller;
use crate::base::limits::MISTAKE_WARNING_INTERVAL;
use crate::base::prose;

/// When the log last reported each kind of mistake.
#[derive(Debug, Default)]
pub(crate) struct Mistakes {
    wildcard: Reported,
    tag_as_stream: Reported,
    filter_as_stream: Reported,
}

#[derive(Debug, Default)]
struct Reported(Mutex<Option<Mono>>);

impl Reported {
    /// Whether the mistake is to be reported now. If so, it counts as reported.
    fn is_due(&self, now: Mono) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|last| now.since(last) >= MISTAKE_WARNING_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// Warns of a wildcard in the filter of a group.
pub(super) fn check_group(create: &GroupCreate) {
    let mut values = create.filter.alternatives.iter().flat_map(values_of);
    if let Some((option, value)) = values.find(|(_, value)| prose::has_wildcard(value)) {
        let (group, value) = (create.group.as_str(), Quoted::new(value));
        tracing::warn!(target: "sierradb_server::handler::mistakes", group, ?value, "{}", prose::no_wildcards(option));
    }
}

/// Warns of a wildcard in the conditions of a write, which would then always hold.
pub(super) fn check_conditions(caller: &Caller<'_>, conditions: &[Condition]) {
    let selectors = conditions.iter().filter_map(|condition| match condition {
        Condition::Absent { selector, .. } => Some(selector),
        Condition::Stream { .. } => None,
    });
    check_selectors(caller, selectors);
}

/// Warns of a wildcard in a filter.
pub(super) fn check_selectors<'a>(
    caller: &Caller<'_>,
    selectors: impl Iterator<Item = &'a Selector>,
) {
    check_values(caller, selectors.flat_map(values_of));
}

/// Warns of a wildcard in the value of an option. The value stays out of the log, because a tag can be personal data.
pub(super) fn check_values<'a>(
    caller: &Caller<'_>,
    mut values: impl Iterator<Item = (&'static str, &'a Bytes)>,
) {
    if let Some((option, _)) = values.find(|(_, value)| prose::has_wildcard(value))
        && caller.shared.mistakes.wildcard.is_due(caller.now)
    {
        tracing::warn!(
            target: "sierradb_server::handler::mistakes",
            client = caller.client.id,
            user = user_of(caller),
            "{}",
            prose::no_wildcards(option)
        );
    }
}

/// Warns of `TAG <tag>` after an event of `EMAPPEND`, which is stored as another event.
pub(super) fn check_emappend(caller: &Caller<'_>, command: &EMAppend) {
    if command.events.iter().skip(1).any(|event| event.stream_id.as_bytes() == b"TAG")
        && caller.shared.mistakes.tag_as_stream.is_due(caller.now)
    {
        tracing::warn!(
            target: "sierradb_server::handler::mistakes",
            client = caller.client.id,
            user = user_of(caller),
            "EMAPPEND has no option TAG, so it takes that word for the id of another stream; to store tags, use EWRITE"
        );
    }
}

/// Warns of a filter option in a list of streams, which is read as another stream.
pub(super) fn check_streams(caller: &Caller<'_>, command: &str, streams: &ESub) {
    let mut ids = streams.sources.iter().skip(1).map(|it| it.stream_id.as_str());
    if let Some(option) = ids.find(|id| ["NAME", "PREFIX", "TAG", "SINCE"].contains(id))
        && caller.shared.mistakes.filter_as_stream.is_due(caller.now)
    {
        tracing::warn!(
            target: "sierradb_server::handler::mistakes",
            client = caller.client.id,
            user = user_of(caller),
            "{command} has no option {option}, so it takes that word for the id of another stream; filters need EREAD KEY, EREAD PARTITIONS, EALL or EPSUB"
        );
    }
}

fn values_of(selector: &Selector) -> impl Iterator<Item = (&'static str, &Bytes)> {
    let lists =
        [("PREFIX", &selector.prefixes), ("NAME", &selector.names), ("TAG", &selector.tags)];
    lists.into_iter().flat_map(|(option, values)| values.iter().map(move |value| (option, value)))
}

fn user_of<'a>(caller: &'a Caller<'_>) -> Option<&'a str> {
    caller.state.user.as_ref().map(|user| user.name.as_str())
}

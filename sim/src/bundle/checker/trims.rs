//! Checks that `ETRIM` hides or restores exactly the requested events.

use sierradb_protocol::Value;
use sierradb_protocol::command::{ETrim, TrimAction};

use super::ReplayChecker;
use crate::history::SeenEvent;
use crate::violation::{CheckResult, require};

impl ReplayChecker {
    pub(super) fn check_trim(&self, trim: &ETrim, reply: &Value) -> CheckResult {
        let partition = self.partition_of_stream(&trim.stream_id, trim.partition_key);
        let notes = self.floors.get(&(partition % self.buckets)).copied().unwrap_or(0);
        let has_rule =
            |stream: &[u8]| self.retained.iter().any(|it| stream.starts_with(it.as_bytes()));
        let mut first_version = 0;
        for event @ SeenEvent { stream, version, .. } in self.disk_log.events_from(partition, 0) {
            let [before, after] =
                [notes, u64::MAX].map(|it| self.disk_log.removals.state(event.position(), it));
            let is_own = stream == trim.stream_id.as_bytes();
            let is_due = match trim.action {
                TrimAction::Before(end) if is_own => before.is_trimmed() || *version < end,
                TrimAction::Undo if is_own => after.is_final,
                _ => before.is_trimmed(),
            };
            let detail = || {
                format!("after {:?}, version {version} of {stream:?} has {after:?}", trim.action)
            };
            require(after.is_trimmed() || !is_due, "trimmed", "kept", detail)?;
            let is_requested = is_due || !after.is_trimmed() || has_rule(stream);
            require(is_requested, "trimmed", "unrequested", detail)?;
            if is_own && after.is_trimmed() {
                first_version = version + 1;
            }
        }
        let is_right = reply.number() == Ok(first_version) || has_rule(trim.stream_id.as_bytes());
        require(is_right, "trimmed", "first-version", || {
            format!("the first visible version is {first_version}, but the reply is {reply:?}")
        })
    }
}

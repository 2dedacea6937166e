//! Checks a session's cached user and the counters of its reply queue in simulation.

use std::sync::Arc;

use sierradb_protocol::command::Command;

use super::reply_queue::{ReplyQueue, Work};
use super::state::SessionState;
use crate::serve::shared::Shared;
use crate::services::users::permissions;

impl SessionState {
    /// Checks that the current user table allows `command`, which is about to start.
    pub(super) fn check_invariants(&self, shared: &Shared, command: &Command) {
        let is_allowed = self.user.as_ref().map_or(command.spec().runs_before_login(), |user| {
            let is_current =
                shared.users.get(user.name.as_bytes()).is_some_and(|it| Arc::ptr_eq(&it, user));
            assert!(
                is_current,
                "recomputed permissions: a session has an old copy of {}",
                user.name
            );
            permissions::check(user, command).is_ok()
        });
        assert!(is_allowed, "recomputed permissions: {} is not allowed", command.spec().name);
    }
}

impl ReplyQueue {
    pub(super) fn check_invariants(&self) {
        let (mut reads, mut appends, mut append_bytes, mut held_bytes) = (Vec::new(), 0, 0, 0);
        for (number, work) in (self.first..).zip(self.pending_work()) {
            if let Work::Append { size_bytes, .. } | Work::LargeAppend { size_bytes, .. } = work {
                (appends, append_bytes) = (appends + 1, append_bytes + size_bytes);
            }
            match work {
                Work::Done(reply) => held_bytes += reply.held_bytes(),
                Work::Append { .. } => {}
                Work::LargeAppend { .. } | Work::Read { .. } | Work::Exclusive { .. } => {
                    reads.push(number)
                }
            }
        }
        assert_eq!(
            (&self.reads, self.appends, self.append_bytes(), self.held_bytes),
            (&reads, appends, append_bytes, held_bytes),
            "recomputed counters of a reply queue"
        );
    }
}

//! Checks the reply to `ACL SHARE`. The `users` role checks the command's effect on users.

use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, Pending};
use super::replies::{Reply, ensure, shown};
use crate::config::Trouble;
use crate::violation::Checked;

impl Client<'_> {
    pub(super) fn judge_share(&self, pending: &Pending, reply: Reply<'_>) -> Checked {
        let is_calm = self.is_calm_since(pending.sent_ms);
        let may_fail = !is_calm && self.world.trouble != Trouble::Crashes;
        let is_right = match reply.value {
            Value::Simple(text) => text == "OK",
            _ if self.is_excused(pending, reply)? => true,
            Value::Error { code: ErrorCode::Err, text } => {
                let is_disturbed =
                    text.ends_with("is shutting down") || text.ends_with("the users; retry");
                (is_disturbed && !is_calm) || (text.contains('/') && may_fail)
            }
            Value::Error { code, text } => self.may_fail_to_write(pending, *code, text),
            _ => false,
        };
        ensure(is_right, "share", || shown(reply.value))
    }
}

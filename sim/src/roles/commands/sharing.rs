//! Checks the reply to `ACL SHARE`. The `users` role checks the command's effect on users.

use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, PendingRequest};
use super::replies::{Reply, ensure, short_debug};
use crate::config::FaultClass;
use crate::violation::CheckResult;

impl Client<'_> {
    pub(super) fn check_share(&self, pending: &PendingRequest, reply: Reply<'_>) -> CheckResult {
        let is_calm = self.is_healthy_since(pending.sent_ms);
        let may_fail = !is_calm && self.world.trouble != FaultClass::Crashes;
        let is_right = match reply.value {
            Value::Simple(text) => text == "OK",
            _ if self.is_error_excused(pending, reply)? => true,
            Value::Error { code: ErrorCode::Err, text } => {
                let is_disturbed =
                    text.ends_with("is shutting down") || text.ends_with("the users; retry");
                (is_disturbed && !is_calm) || (text.contains('/') && may_fail)
            }
            Value::Error { code, text } => self.may_fail_to_write(pending, *code, text),
            _ => false,
        };
        ensure(is_right, "share", || short_debug(reply.value))
    }
}

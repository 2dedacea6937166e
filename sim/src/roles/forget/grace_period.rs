//! Sets the trim grace period (how long a trim can be undone) to 0 on one node. [`crate::oracle::removal_permits`] checks that
//! the cluster still honours the other nodes' longer grace period.

use super::client::{Client, require_reply};
use crate::roles::Role;
use crate::violation::CheckResult;

impl Client<'_> {
    /// Sets `trim.grace_ms` to 0 on the connected node. This happens at most once per run, so every majority still
    /// includes a node with the full grace period.
    pub(super) async fn shorten_grace(&mut self) -> CheckResult {
        let spec = self.env.spec();
        let may_shrink = spec.roles.iter().any(|role| matches!(role, Role::Members(_)));
        if spec.settings.factor.min(spec.settings.nodes) < 2 || may_shrink {
            return Ok(());
        }
        let line = "CONFIG SET trim.grace_ms 0";
        let Some(reply) = self.request(line).await? else { return Ok(()) };
        self.env.ctx.count("forget: short grace periods");
        require_reply(reply.text() == Ok("OK"), "trimmed", line, &reply)
    }
}

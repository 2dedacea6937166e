//! Checks replies to randomly generated `EERASE`, `EERASURE`, `ETRIM`, `ERETAIN`, `ESTREAMID` and `ETENANT` requests.
//! They name only nonexistent events, streams and tenants, so they must remove nothing and enable no feature. The `forget` role tests actual
//! removals.

use sierradb_protocol::command::{Command, EErasure, ERetain, EStreamId, ETenant};
use sierradb_protocol::reply::{ErasurePage, ListedRule, TagPage, TenantInfo};
use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, PendingRequest};
use super::replies::{Reply, ensure, map, number, short_debug};
use crate::violation::CheckResult;

impl Client<'_> {
    pub(super) fn check_removal(
        &self,
        pending: &PendingRequest,
        command: &Command,
        reply: Reply<'_>,
    ) -> CheckResult {
        let is_right = match (command, reply.value) {
            (
                Command::ERetain(ERetain::Help)
                | Command::EErasure(EErasure::Help)
                | Command::EStreamId(EStreamId::Help)
                | Command::ETenant(ETenant::Help),
                _,
            ) => {
                return self.check_unmodelled(pending, reply);
            }
            _ if self.is_error_excused(pending, reply)? => true,
            (_, Value::Error { code: ErrorCode::Timeout, .. }) => {
                !self.is_healthy_since(pending.sent_ms)
            }
            // A multi-step command is aborted when its server starts to shut down.
            (_, Value::Error { code: ErrorCode::TryAgain, text })
                if text.ends_with("is shutting down") =>
            {
                !self.is_healthy_since(pending.sent_ms)
            }
            // `ERETAIN DELETE` first waits until the outcome of earlier internal log writes is known. That may require
            // another write, which can fail on a faulty disk.
            (
                Command::ERetain(ERetain::Delete(_)),
                Value::Error { code: ErrorCode::MisConf | ErrorCode::WriteErr, .. },
            ) => {
                self.env.spec().has_removals()
                    && self.world.may_reject_appends(0)
                    && !self.is_healthy_since(pending.sent_ms)
            }
            (Command::ERetain(ERetain::DryRun(_)), _) => {
                return reply
                    .require("removal", map([("events", number(0)), ("bytes", number(0))]));
            }
            (Command::ERetain(ERetain::List), value) => ListedRule::read_all(value)
                .is_ok_and(|it| it.is_empty() || self.env.spec().has_removals()),
            (Command::EStreamId(EStreamId::List(_)), _) => {
                self.world.read_disks()?;
                let disk_log = self.world.disk_log.borrow();
                let is_double = |entry: &Value| {
                    let id = match entry {
                        Value::Map(fields) => fields.first().map(|it| &it.1),
                        flat => flat.items().ok().and_then(|it| it.get(1)),
                    };
                    let id = id.and_then(|it| it.text().ok()).unwrap_or_default();
                    disk_log.stream_ids.holders(id.as_bytes()).count() > 1
                };
                reply.parse_field("ids", Value::items)?.iter().all(is_double)
            }
            (Command::ETenant(ETenant::List { .. }), value) => {
                self.world.read_disks()?;
                let disk_log = self.world.disk_log.borrow();
                let is_stored = |it: &TenantInfo| {
                    let prefix = format!("@{}/", it.name);
                    let own = disk_log
                        .events()
                        .values()
                        .filter(|it| it.stream.starts_with(prefix.as_bytes()));
                    (1..=own.count() as u64).contains(&it.events) && !it.is_closed
                };
                TenantInfo::read_all(value).is_ok_and(|it| it.iter().all(is_stored))
            }
            (Command::EErasure(EErasure::Find { .. }), value) => {
                TagPage::read(value).is_ok_and(|it| it.events.is_empty())
            }
            (Command::EErasure(EErasure::List(_)), value) => ErasurePage::read(value)
                .is_ok_and(|it| it.erasures.is_empty() || self.env.spec().has_removals()),
            (_, value) => matches!(value, Value::Error { code: ErrorCode::NotFound, .. }),
        };
        ensure(is_right, "removal", || short_debug(reply.value))
    }
}

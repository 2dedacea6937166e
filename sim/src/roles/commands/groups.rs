//! Checks the format of replies to `EGROUP`. The `groups` role checks which events consumer groups deliver.

use sierradb_protocol::command::EGroup;
use sierradb_protocol::reply::{GroupBatch, GroupInfo, ParkedStream, SeekPreview};
use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, PendingRequest};
use super::replies::{Reply, ensure, short_debug};
use crate::config::FaultClass;
use crate::violation::CheckResult;

impl Client<'_> {
    pub(super) fn check_group(
        &self,
        pending: &PendingRequest,
        command: &EGroup,
        reply: Reply<'_>,
    ) -> CheckResult {
        let value = reply.value;
        let is_right = match (command, value) {
            (EGroup::Help, _) => return self.check_unmodelled(pending, reply),
            _ if self.is_error_excused(pending, reply)? => true,
            (_, Value::Error { code, text }) => self.may_refuse(pending, command, *code, text),
            (EGroup::List, Value::Array(names)) => {
                names.iter().map(|it| it.text().ok()).is_sorted()
                    && (names.is_empty() || self.env.spec().has_groups())
            }
            (EGroup::Delete(_), Value::Integer(0)) => true,
            _ if !self.env.spec().has_groups() => false,
            (EGroup::Seek(seek), _) if seek.is_dry_run => SeekPreview::read(value).is_ok(),
            (
                EGroup::Create(_) | EGroup::Update(_) | EGroup::Seek(_) | EGroup::Resume(_),
                Value::Simple(text),
            ) => text == "OK",
            (
                EGroup::Delete(_) | EGroup::Wait { .. } | EGroup::Skip { .. },
                Value::Integer(0 | 1),
            ) => true,
            (EGroup::Retry { .. }, Value::Integer(0..)) => true,
            (EGroup::Info(name), _) => {
                GroupInfo::read(value).is_ok_and(|it| it.name == name.as_str())
            }
            (EGroup::Parked(_), _) => ParkedStream::read_all(value).is_ok(),
            (EGroup::Read(read), _) => match read.fields {
                Some(fields) => GroupBatch::read_rows(value, fields).is_ok(),
                None => GroupBatch::read(value).is_ok(),
            },
            // Commands that take a delivery number must fail, because this role never generates a valid one.
            _ => false,
        };
        ensure(is_right, "group", || short_debug(value))
    }

    /// Returns whether an injected fault can explain this error from a command that writes an internal log record.
    pub(super) fn may_fail_to_write(
        &self,
        pending: &PendingRequest,
        code: ErrorCode,
        text: &str,
    ) -> bool {
        let is_calm = self.is_healthy_since(pending.sent_ms);
        match code {
            ErrorCode::TryAgain => self.env.is_flag_error_excused(text),
            ErrorCode::Timeout => !is_calm,
            ErrorCode::MisConf | ErrorCode::WriteErr => {
                !is_calm && self.world.trouble != FaultClass::Crashes
            }
            _ => false,
        }
    }

    fn may_refuse(
        &self,
        pending: &PendingRequest,
        command: &EGroup,
        code: ErrorCode,
        text: &str,
    ) -> bool {
        match code {
            ErrorCode::NotFound => {
                !matches!(command, EGroup::Create(_) | EGroup::Delete(_) | EGroup::List)
            }
            ErrorCode::InvalidArg if matches!(command, EGroup::Read(it) if it.is_whole) => {
                text.starts_with("WHOLE")
            }
            ErrorCode::InvalidArg => {
                use EGroup::{Delete, Info, List, Parked, Read};
                !matches!(command, Delete(_) | List | Info(_) | Parked(_) | Read(_))
            }
            _ => self.may_fail_to_write(pending, code, text),
        }
    }
}

//! Checks each reply against the permissions that may have been in effect while its request was in flight.

use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_protocol::reply::Fields;
use sierradb_protocol::{ErrorCode, Value};

use super::categories::ALWAYS_ALLOWED;
use super::permissions::{Permission, group_permission, required_permissions_of};
use super::user::User;
use super::{Access, AclModel, HistoryCursor};
use crate::violation::{CheckResult, require};
use crate::workload::context::RunContext;

/// An in-flight request from a user with limited permissions.
#[derive(Debug, Clone)]
pub struct PendingAclCheck {
    watch: HistoryCursor,
    user: String,
    request: Vec<Bytes>,
    /// The required permissions, or `None` if the request is invalid.
    needs: Option<Vec<Permission>>,
    /// The permission required by the consumer group's filter. The server checks this permission last, after looking up
    /// the group.
    group_need: Option<Permission>,
}

impl PendingAclCheck {
    fn name(&self) -> &str {
        match self.needs.as_deref() {
            Some([Permission::Command(name), ..]) => name,
            _ => "",
        }
    }

    /// Returns the expected `NOPERM` text if `user` lacks a permission for this request.
    fn expected_denial(&self, user: &User) -> Option<String> {
        let lacked = user.missing_permission(self.needs.as_deref()?);
        let lacked = lacked.or_else(|| user.missing_permission(self.group_need.as_slice()));
        lacked.map(|need| need.denial_text(&self.user))
    }

    fn describe(&self, users: &[&User], reply: &Value) -> String {
        let lines: Vec<String> = users.iter().map(|user| user.acl_line(&self.user)).collect();
        format!("{:.600}", format!("{lines:?} sent {:?} and got {reply:?}", self.request))
    }
}

impl AclModel {
    /// Records that `user` is sending `request` to `machine`. The result lets `check_reply` allow for permission
    /// changes that happen before the reply.
    pub fn begin_request(
        &self,
        ctx: &RunContext,
        machine: usize,
        user: &str,
        request: &[Bytes],
    ) -> PendingAclCheck {
        let watch = self.cursor(ctx, machine);
        let (needs, group_need) =
            (required_permissions_of(user, request), group_permission(request));
        let user = user.to_owned();
        PendingAclCheck { watch, user, request: request.to_vec(), needs, group_need }
    }

    /// Checks that `reply` agrees with the user's permissions. Inside `MULTI`, pass the `QUEUED` reply. For `EXEC`,
    /// `queued` has the tickets of the transaction's requests.
    ///
    /// # Errors
    /// Fails if the request was denied although the user had permission the whole time, or allowed although the user
    /// never had permission.
    pub fn check_reply(
        &self,
        ctx: &RunContext,
        ticket: &PendingAclCheck,
        queued: &[PendingAclCheck],
        reply: &Value,
    ) -> CheckResult {
        let tables = self.possible_tables(ctx, ticket.watch).filter(|_| ticket.needs.is_some());
        let Some(tables) = tables else { return Ok(()) };
        let users: Vec<&User> = tables.iter().filter_map(|it| it.get(&ticket.user)).collect();
        let describe = || ticket.describe(&users, reply);
        if let Value::Error { code, text } = reply {
            if text.starts_with("Protocol error") {
                return Ok(());
            }
            if *code == ErrorCode::NoAuth || text.contains("because of: NOAUTH") {
                return require(users.len() < tables.len(), "rights", "logged-out", describe);
            }
        }
        if let Some(text) = denial_text(reply) {
            ctx.count("users: denied");
            let is_explained =
                users.iter().any(|it| ticket.expected_denial(it).as_deref() == Some(text));
            return require(is_explained, "rights", "denied", describe);
        }
        ctx.count("users: allowed");
        // If a fault prevents the group lookup, the server cannot check the permission for the group's filter.
        let faults = [ErrorCode::TryAgain, ErrorCode::ClusterDown, ErrorCode::ReadErr];
        let is_fault = matches!(reply, Value::Error { code, .. } if faults.contains(code));
        let group_need = ticket.group_need.clone().filter(|_| !is_fault);
        let ticket = &PendingAclCheck { group_need, ..ticket.clone() };
        // A successful `EXEC` implies that all queued requests were allowed, because the server closes a connection
        // with an open transaction when its user loses a permission.
        let executed = if matches!(reply, Value::Array(_)) { queued } else { &[] };
        let allows = |user: &&&User| {
            executed.iter().chain([ticket]).all(|it| it.expected_denial(user).is_none())
        };
        let allowed: Vec<&User> = users.iter().filter(allows).copied().collect();
        let is_allowed = !allowed.is_empty() || ALWAYS_ALLOWED.contains(&ticket.name());
        require(is_allowed, "rights", "allowed", describe)?;
        let is_readable =
            |stream: &&[u8]| users.iter().any(|user| user.may_access(Access::Read, stream));
        let reveals_only_readable = revealed_streams(ticket.name(), reply).iter().all(is_readable);
        require(reveals_only_readable, "rights", "revealed", describe)
    }

    /// Checks the reply to a request on a connection that was opened after `watch` and has not logged in.
    ///
    /// # Errors
    /// Fails if the request was served although a login was required, or the reverse.
    pub fn check_anonymous_reply(
        &self,
        ctx: &RunContext,
        watch: HistoryCursor,
        request: &[Bytes],
        reply: &Value,
    ) -> CheckResult {
        let tables = self.possible_tables(ctx, watch).filter(|_| !is_overload(reply));
        let Some(tables) = tables else { return Ok(()) };
        let (user, needs) = ("default".to_owned(), required_permissions_of("default", request));
        let ticket =
            PendingAclCheck { watch, user, request: request.to_vec(), needs, group_need: None };
        let users: Vec<&User> = tables.iter().filter_map(|it| it.get("default")).collect();
        let describe = || ticket.describe(&users, reply);
        if matches!(reply, Value::Error { code: ErrorCode::NoAuth, .. }) {
            ctx.count("users: strangers refused");
            let needs_login = users.iter().any(|it| !it.is_passwordless());
            return require(needs_login, "rights", "closed", describe);
        }
        require(users.iter().any(|it| it.is_passwordless()), "rights", "open", describe)?;
        self.check_reply(ctx, &ticket, &[], reply)
    }

    /// Checks the reply to a login that was sent after `watch`. `name` is `None` for the short form of `AUTH`.
    ///
    /// # Errors
    /// Fails if a valid login was rejected, or an invalid one accepted.
    pub fn check_login(
        &self,
        ctx: &RunContext,
        watch: HistoryCursor,
        name: Option<&str>,
        password: &str,
        reply: &Value,
    ) -> CheckResult {
        let Some(tables) = self.possible_tables(ctx, watch) else { return Ok(()) };
        let users: Vec<_> = tables.iter().map(|it| it.get(name.unwrap_or("default"))).collect();
        let explains = |user: &Option<&User>| {
            let needs_none = name.is_none() && user.is_some_and(User::is_passwordless);
            let is_right = user.is_some_and(|user| user.accepts_login(password.as_bytes()));
            match reply {
                Value::Error { code: ErrorCode::WrongPass, .. } => !is_right,
                _ if is_overload(reply) => true,
                Value::Error { text, .. } => needs_none && text.contains("without any password"),
                Value::Map(_) => {
                    is_right && user.is_some_and(|it| it.read_prefixes() == read_prefixes(reply))
                }
                _ => is_right && !needs_none,
            }
        };
        ctx.count("users: logins");
        require(users.iter().any(explains), "rights", "login", || {
            format!(
                "the login as {name:?} with {password:.40} got {reply:?}; the user is {users:?}"
            )
        })
    }
}

fn read_prefixes(reply: &Value) -> Option<BTreeSet<Vec<u8>>> {
    let prefixes = Fields::of(reply).ok()?.get("read_prefixes").ok()?.items().ok()?;
    Some(prefixes.iter().flat_map(Value::bytes).map(Vec::from).collect())
}

/// Returns whether the server rejected the connection because it has too many clients.
fn is_overload(reply: &Value) -> bool {
    matches!(reply, Value::Error { text, .. } if text.contains("max number of clients"))
}

/// Returns the `NOPERM` text in `reply`, if any. A denied `EXEC` wraps that text in an `EXECABORT` error.
fn denial_text(reply: &Value) -> Option<&str> {
    match reply {
        Value::Error { code: ErrorCode::NoPerm, text } => Some(text),
        Value::Error { code: ErrorCode::ExecAbort, text } => {
            text.strip_prefix("Transaction discarded because of: NOPERM ")
        }
        _ => None,
    }
}

/// Returns the stream ids that a reply to the command `name` discloses. Returns none for appends, whose replies need no
/// read permission.
fn revealed_streams<'a>(name: &str, reply: &'a Value) -> Vec<&'a [u8]> {
    let mut streams = Vec::new();
    match (name, reply) {
        ("eappend" | "emappend" | "ewrite" | "ewritten" | "exec", _) => {}
        ("slowlog|get", Value::Array(entries)) => {
            for entry in entries {
                if let Value::Array(fields) = entry
                    && let Some(Value::Array(arguments)) = fields.get(3)
                    && let Some(Value::Bulk(stream)) = arguments.get(1)
                    && stream.len() < 64
                {
                    streams.push(stream.as_ref());
                }
            }
        }
        _ if super::categories::contains("read", name) => collect_stream_ids(reply, &mut streams),
        _ => {}
    }
    streams
}

fn collect_stream_ids<'a>(value: &'a Value, streams: &mut Vec<&'a [u8]>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_stream_ids(item, streams)),
        Value::Map(entries) => {
            for entry in entries {
                match entry {
                    (Value::Simple(key), Value::Bulk(id)) if key == "stream_id" => streams.push(id),
                    (Value::Simple(key), Value::Simple(id)) if key == "stream_id" => {
                        streams.push(id.as_bytes());
                    }
                    (_, value) => collect_stream_ids(value, streams),
                }
            }
        }
        _ => {}
    }
}

//! Checks the exact replies to connection commands. For commands that report server state, it only requires that the
//! reply is not an unexpected error, because other roles check the values.

use bytes::Bytes;
use sierradb_protocol::command::{
    ClientCommand, Command, Hello, LibraryAttribute, ModuleQuery, RespVersion,
};
use sierradb_protocol::{ErrorCode, Refusal, Value};
use uuid::Uuid;

use super::client::{Client, PendingRequest};
use super::log;
use super::replies::{Dialect, Reply, bulk, ensure, number, short_debug, simple_string};
use crate::roles::command_table::CommandEntry;
use crate::violation::CheckResult;

impl Client<'_> {
    pub(super) fn check_connection_reply(
        &mut self,
        pending: &PendingRequest,
        command: &Command,
        reply: Reply<'_>,
    ) -> CheckResult {
        let expected = match command {
            Command::Ping(message) if self.session.is_subscriber() => {
                Value::Array(vec![bulk("pong"), bulk(message.clone().unwrap_or_default())])
            }
            Command::Ping(message) => message.as_ref().map_or(simple_string("PONG"), bulk),
            Command::Echo(message) => bulk(message),
            Command::Time => return check_time(reply),
            Command::Hello(hello) => return self.check_hello(hello, reply),
            Command::Client(command) => return self.check_client(pending, command, reply),
            Command::Auth(auth) if auth.user.is_none() => {
                return reply.require_refusal(&Refusal::NoPasswordConfigured);
            }
            Command::Auth(_) | Command::Select(_) | Command::Unwatch => simple_string("OK"),
            Command::Watch(_) => return reply.require_refusal(&Refusal::NoWatch),
            Command::ReadOnly | Command::ReadWrite => simple_string("OK"),
            Command::Cluster(_) => return reply.require_refusal(&Refusal::NoClusterSupport),
            Command::Role => Value::Array(vec![bulk("master"), number(0), Value::Array(vec![])]),
            Command::Module(ModuleQuery::List) => Value::Array(Vec::new()),
            Command::Quit => {
                self.session.is_closing = true;
                simple_string("OK")
            }
            Command::Reset => {
                self.switch_dialect(self.default_dialect())?;
                self.session.subscriptions.clear();
                (self.session.transaction, self.session.name) = (None, Bytes::new());
                simple_string("RESET")
            }
            _ => return self.check_unmodelled(pending, reply),
        };
        reply.require("reply", expected)
    }

    fn switch_dialect(&mut self, dialect: Dialect) -> CheckResult {
        self.world.read_disks()?;
        (self.session.dialect, self.session.switched_at) = (dialect, log::durable_ends(self.world));
        Ok(())
    }

    fn check_hello(&mut self, hello: &Hello, reply: Reply<'_>) -> CheckResult {
        if let (Some(expected), Some(found)) = (hello.database_id, self.args.database_id)
            && expected != found
        {
            self.session.is_closing = true;
            return reply.require_refusal(&Refusal::WrongDatabaseId { expected, found });
        }
        match hello.version {
            Some(RespVersion::V2) => self.switch_dialect(Dialect::Resp2)?,
            Some(RespVersion::V3) => self.switch_dialect(Dialect::Resp3)?,
            None => {}
        }
        if let Some(name) = &hello.name {
            self.session.name = name.clone();
        }
        let dialect = self.session.dialect;
        let database_id =
            *self.args.database_id.get_or_insert(reply.parse_field("database_id", Value::uuid)?);
        let fields = [
            ("server", bulk("sierradb")),
            ("version", bulk(env!("CARGO_PKG_VERSION"))),
            ("proto", number(self.protocol())),
            ("id", number(*self.session.id.get_or_insert(reply.parse_field("id", Value::number)?))),
            ("mode", bulk("standalone")),
            ("role", bulk("master")),
            ("modules", Value::Array(Vec::new())),
            ("peer_id", bulk(reply.parse_field("peer_id", Value::bytes)?)),
            ("num_partitions", number(self.world.partitions.into())),
            ("database_id", bulk(database_id.to_string())),
        ];
        let prefixes = self.check_prefixes(reply)?.map(|it| ("read_prefixes", it.clone()));
        let layout = hello.with_layout.then(|| self.expected_layout(reply)).into_iter().flatten();
        let fields =
            fields.into_iter().chain(layout).chain(prefixes).map(|(key, it)| (bulk(key), it));
        Reply { dialect, ..reply }.require("hello", Value::Map(fields.collect()))
    }

    /// Returns the fields of `LAYOUT`. A cluster's node may list any buckets in ascending order here, because the role
    /// `members` checks which ones it leads.
    fn expected_layout(&self, reply: Reply<'_>) -> [(&'static str, Value); 3] {
        let listed = reply.field("leads").and_then(|it| it.items().ok()).unwrap_or_default();
        let is_single = self.link.as_ref().is_some_and(|it| self.env.is_standalone(it.machine));
        let buckets = (0..self.world.buckets.into()).map(number);
        let leads = buckets.filter(|it| is_single || listed.contains(it));
        [
            ("key_rule", bulk(self.env.spec().key_rule_name())),
            ("num_buckets", number(self.world.buckets.into())),
            ("leads", Value::Array(leads.collect())),
        ]
    }

    /// Checks and returns the `read_prefixes` field that `HELLO` reports to a user with restricted permissions. The
    /// prefixes may come in any order.
    fn check_prefixes<'r>(&self, reply: Reply<'r>) -> CheckResult<Option<&'r Value>> {
        let (Some(user), Some(link)) = (&self.session.user, &self.link) else { return Ok(None) };
        let entry = reply.field("read_prefixes");
        let found = entry.and_then(|it| it.items().ok());
        let found = found.map(|items| items.iter().flat_map(Value::bytes).map(Vec::from).collect());
        let expected = self.env.ctx.acl.read_prefixes(link.machine, user, link.since_ms);
        ensure(expected.as_ref().is_none_or(|it| *it == found), "hello/prefixes", || {
            format!("expected {expected:?}, found {found:?}")
        })?;
        Ok(entry)
    }

    fn protocol(&self) -> u64 {
        if self.session.dialect == Dialect::Resp3 { 3 } else { 2 }
    }

    fn check_client(
        &mut self,
        pending: &PendingRequest,
        command: &ClientCommand,
        reply: Reply<'_>,
    ) -> CheckResult {
        let session = &mut self.session;
        match command {
            ClientCommand::Id => return reply.require("client", number(session.id.unwrap_or(0))),
            ClientCommand::GetName if session.name.is_empty() => {
                return reply.require("client", Value::Null);
            }
            ClientCommand::GetName => return reply.require("client", bulk(&session.name)),
            ClientCommand::Info => return self.check_client_info(reply),
            ClientCommand::SetName(name) => session.name = name.clone(),
            ClientCommand::SetInfo { attribute: LibraryAttribute::Name, value } => {
                session.library.0 = value.clone()
            }
            ClientCommand::SetInfo { attribute: LibraryAttribute::Version, value } => {
                session.library.1 = value.clone()
            }
            ClientCommand::NoEvict(_) | ClientCommand::NoTouch(_) | ClientCommand::Reply(_) => {}
            _ => return self.check_unmodelled(pending, reply),
        }
        reply.require("client", simple_string("OK"))
    }

    fn check_client_info(&self, reply: Reply<'_>) -> CheckResult {
        let (session, text) = (&self.session, |bytes| String::from_utf8_lossy(bytes));
        let (all, channels, patterns) =
            (session.subscriptions.len(), session.channel_count(), session.pattern_count());
        let expected = format!(
            "id={} name={} flags={} sub={} psub={patterns} esub={} multi=-1 resp={} lib-name={} lib-ver={}",
            session.id.unwrap_or(0),
            text(&session.name),
            if all > 0 { 'P' } else { 'N' },
            channels - patterns,
            all - channels,
            self.protocol(),
            text(&session.library.0),
            text(&session.library.1),
        );
        let line = reply.value.text().unwrap_or_default();
        let has_all =
            expected.split(' ').all(|field| line.split_whitespace().any(|it| it == field));
        ensure(has_all, "client", || format!("expected {expected}, got {line}"))
    }

    pub(super) fn check_backup_report(&self, database: Uuid, reply: Reply<'_>) -> CheckResult {
        match self.args.database_id {
            Some(found) if found == database => reply.require("done", simple_string("OK")),
            Some(found) => {
                reply.require_refusal(&Refusal::WrongDatabaseId { expected: database, found })
            }
            // Until a reply to `HELLO` has named the database, only wrong ids are sent.
            None => ensure(
                matches!(reply.value, Value::Error { code: ErrorCode::InvalidArg, .. }),
                "done",
                || short_debug(reply.value),
            ),
        }
    }

    pub(super) fn check_unmodelled(
        &self,
        pending: &PendingRequest,
        reply: Reply<'_>,
    ) -> CheckResult {
        let entry = CommandEntry::from_request(&pending.request);
        let names = entry.map(CommandEntry::names).unwrap_or_default();
        let is_right = match (names, reply.value) {
            (_, Value::Error { text, .. }) if text.starts_with("internal error") => false,
            (("ACL", "CAT" | "DRYRUN"), Value::Error { code, .. }) => {
                matches!(code, ErrorCode::Err | ErrorCode::InvalidArg | ErrorCode::NoProto)
            }
            (
                ("ECLUSTER", "WHERE" | "PARTITIONS") | ("EBACKUP", "READ"),
                Value::Error { code, .. },
            ) => *code == ErrorCode::InvalidArg,
            ((_, "HELP"), value) => value.items().is_ok_and(|lines| lines.len() > 1),
            (_, Value::Error { .. } | Value::Push(_)) => false,
            (_, Value::Map(_) | Value::Boolean(_)) => reply.dialect == Dialect::Resp3,
            _ => true,
        };
        ensure(is_right, "unexpected", || short_debug(reply.value))
    }
}

/// Checks that a reply to `EBACKUP MOMENT NOPAUSE` has a closed time, and counts all events that were seen before.
pub(super) fn check_cut(pending: &PendingRequest, reply: Reply<'_>) -> CheckResult {
    let sum = |counts: &Value| counts.items()?.iter().map(Value::number::<u64>).sum();
    let (counted, seen): (u64, u64) =
        (reply.parse_field("events", sum)?, pending.floors.values().sum());
    let closed_ns: u64 = reply.parse_field("closed_ns", Value::number)?;
    ensure(counted >= seen && (closed_ns > 0 || seen == 0), "cut", || {
        format!("{seen} events were seen before {}", short_debug(reply.value))
    })
}

fn check_time(reply: Reply<'_>) -> CheckResult {
    let part = |it: &Value| it.text().ok()?.parse::<u64>().ok();
    let parts: Vec<_> = reply.value.items().unwrap_or_default().iter().map(part).collect();
    let is_right =
        matches!(parts.as_slice(), [Some(1_000_000_000..3_000_000_000), Some(0..1_000_000)]);
    ensure(is_right, "time", || short_debug(reply.value))
}

//! Checks the exact replies to connection commands. For commands that report server state, it only requires that the
//! reply is not an unexpected error, because other roles check the values.

use bytes::Bytes;
use sierradb_protocol::command::{
    ClientCommand, Command, Hello, LibraryAttribute, ModuleQuery, RespVersion,
};
use sierradb_protocol::{ErrorCode, Refusal, Value};
use uuid::Uuid;

use super::client::{Client, Pending};
use super::log;
use super::replies::{Dialect, Reply, bulk, ensure, number, shown, simple};
use crate::roles::table::Entry;
use crate::violation::Checked;

impl Client<'_> {
    pub(super) fn judge_other(
        &mut self,
        pending: &Pending,
        command: &Command,
        reply: Reply<'_>,
    ) -> Checked {
        let expected = match command {
            Command::Ping(message) if self.session.is_subscriber() => {
                Value::Array(vec![bulk("pong"), bulk(message.clone().unwrap_or_default())])
            }
            Command::Ping(message) => message.as_ref().map_or(simple("PONG"), bulk),
            Command::Echo(message) => bulk(message),
            Command::Time => return check_time(reply),
            Command::Hello(hello) => return self.judge_hello(hello, None, false, reply),
            Command::Client(command) => return self.judge_client(pending, command, reply),
            Command::Auth(auth) if auth.user.is_none() => {
                return reply.is_refusal(&Refusal::NoPasswordConfigured);
            }
            Command::Auth(_) | Command::Select(_) | Command::Unwatch => simple("OK"),
            Command::Watch(_) => return reply.is_refusal(&Refusal::NoWatch),
            Command::ReadOnly | Command::ReadWrite => simple("OK"),
            Command::Cluster(_) => {
                return reply.is_refusal(&Refusal::NoClusterSupport);
            }
            Command::Role => {
                Value::Array(vec![bulk("master"), number(0), Value::Array(Vec::new())])
            }
            Command::Module(ModuleQuery::List) => Value::Array(Vec::new()),
            Command::Quit => {
                self.session.is_closing = true;
                simple("OK")
            }
            Command::Reset => {
                self.switch(self.default_dialect())?;
                self.session.subscriptions.clear();
                (self.session.transaction, self.session.name) = (None, Bytes::new());
                simple("RESET")
            }
            _ => return self.judge_unmodelled(pending, reply),
        };
        reply.is("reply", expected)
    }

    fn switch(&mut self, dialect: Dialect) -> Checked {
        self.world.advance()?;
        (self.session.dialect, self.session.switched_at) = (dialect, log::ceilings(self.world));
        Ok(())
    }

    pub(super) fn judge_hello(
        &mut self,
        hello: &Hello,
        expected: Option<Uuid>,
        with_layout: bool,
        reply: Reply<'_>,
    ) -> Checked {
        if let (Some(expected), Some(found)) = (expected, self.samples.database_id)
            && expected != found
        {
            self.session.is_closing = true;
            return reply.is_refusal(&Refusal::WrongDatabaseId { expected, found });
        }
        match hello.version {
            Some(RespVersion::V2) => self.switch(Dialect::Resp2)?,
            Some(RespVersion::V3) => self.switch(Dialect::Resp3)?,
            None => {}
        }
        if let Some(name) = &hello.name {
            self.session.name = name.clone();
        }
        let dialect = self.session.dialect;
        let database_id =
            *self.samples.database_id.get_or_insert(reply.read("database_id", Value::uuid)?);
        let fields = [
            ("server", bulk("sierradb")),
            ("version", bulk(env!("CARGO_PKG_VERSION"))),
            ("proto", number(self.protocol())),
            ("id", number(*self.session.id.get_or_insert(reply.read("id", Value::number)?))),
            ("mode", bulk("standalone")),
            ("role", bulk("master")),
            ("modules", Value::Array(Vec::new())),
            ("peer_id", bulk(reply.read("peer_id", Value::bytes)?)),
            ("num_partitions", number(self.world.partitions.into())),
            ("database_id", bulk(database_id.to_string())),
        ];
        let prefixes = self.judge_prefixes(reply)?.map(|it| ("read_prefixes", it.clone()));
        let layout = with_layout.then(|| self.expected_layout(reply)).into_iter().flatten();
        let fields =
            fields.into_iter().chain(layout).chain(prefixes).map(|(key, it)| (bulk(key), it));
        Reply { dialect, ..reply }.is("hello", Value::Map(fields.collect()))
    }

    /// Returns the fields of `LAYOUT`. A cluster's node may list any buckets in ascending order here, because the role
    /// `members` checks which ones it leads.
    fn expected_layout(&self, reply: Reply<'_>) -> [(&'static str, Value); 3] {
        let listed = reply.field("leads").and_then(|it| it.items().ok()).unwrap_or_default();
        let is_single = self.link.as_ref().is_some_and(|it| self.seat.is_single(it.machine));
        let buckets = (0..self.world.buckets.into()).map(number);
        let leads = buckets.filter(|it| is_single || listed.contains(it));
        [
            ("key_rule", bulk(self.seat.spec().key_rule_name())),
            ("num_buckets", number(self.world.buckets.into())),
            ("leads", Value::Array(leads.collect())),
        ]
    }

    /// Checks and returns the `read_prefixes` field that `HELLO` reports to a user with restricted permissions. The
    /// prefixes may come in any order.
    fn judge_prefixes<'r>(&self, reply: Reply<'r>) -> Checked<Option<&'r Value>> {
        let (Some(user), Some(link)) = (&self.session.user, &self.link) else { return Ok(None) };
        let entry = reply.field("read_prefixes");
        let found = entry.and_then(|it| it.items().ok());
        let found = found.map(|items| items.iter().flat_map(Value::bytes).map(Vec::from).collect());
        let expected = self.seat.stage.rights.read_prefixes(link.machine, user, link.since_ms);
        ensure(expected.as_ref().is_none_or(|it| *it == found), "hello/prefixes", || {
            format!("expected {expected:?}, found {found:?}")
        })?;
        Ok(entry)
    }

    fn protocol(&self) -> u64 {
        if self.session.dialect == Dialect::Resp3 { 3 } else { 2 }
    }

    fn judge_client(
        &mut self,
        pending: &Pending,
        command: &ClientCommand,
        reply: Reply<'_>,
    ) -> Checked {
        let session = &mut self.session;
        match command {
            ClientCommand::Id => return reply.is("client", number(session.id.unwrap_or(0))),
            ClientCommand::GetName if session.name.is_empty() => {
                return reply.is("client", Value::Null);
            }
            ClientCommand::GetName => return reply.is("client", bulk(&session.name)),
            ClientCommand::Info => return self.check_own_line(reply),
            ClientCommand::SetName(name) => session.name = name.clone(),
            ClientCommand::SetInfo { attribute: LibraryAttribute::Name, value } => {
                session.library.0 = value.clone()
            }
            ClientCommand::SetInfo { attribute: LibraryAttribute::Version, value } => {
                session.library.1 = value.clone()
            }
            ClientCommand::NoEvict(_) | ClientCommand::NoTouch(_) | ClientCommand::Reply(_) => {}
            _ => return self.judge_unmodelled(pending, reply),
        }
        reply.is("client", simple("OK"))
    }

    /// Checks the fields of `CLIENT INFO` that the model knows.
    fn check_own_line(&self, reply: Reply<'_>) -> Checked {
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

    pub(super) fn judge_unmodelled(&self, pending: &Pending, reply: Reply<'_>) -> Checked {
        let names = Entry::of(&pending.request).map(Entry::names).unwrap_or_default();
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
        ensure(is_right, "unexpected", || shown(reply.value))
    }
}

fn check_time(reply: Reply<'_>) -> Checked {
    let part = |it: &Value| it.text().ok()?.parse::<u64>().ok();
    let parts: Vec<_> = reply.value.items().unwrap_or_default().iter().map(part).collect();
    let is_right =
        matches!(parts.as_slice(), [Some(1_000_000_000..3_000_000_000), Some(0..1_000_000)]);
    ensure(is_right, "time", || shown(reply.value))
}

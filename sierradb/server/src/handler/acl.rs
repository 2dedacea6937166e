//! ACL: users are shown and changed.

use sierradb_protocol::command::{Acl, CATEGORIES, Entry};
use sierradb_protocol::{Quoted, Refusal, Value};

use crate::handler::Caller;
use crate::session::{Reply, Work};
use crate::users::denials::Denial;
use crate::users::{Change, User, apply_change, in_category};

/// Runs an ACL subcommand.
pub(crate) fn run(caller: &Caller<'_>, command: Acl) -> Work {
    let shared = caller.shared;
    Work::Done(match command {
        Acl::SetUser { name, rules } => {
            return change(caller, Change::Set { name, rules: rules.0 });
        }
        Acl::DelUser(names) => return change(caller, Change::Remove(names)),
        Acl::Load => return change(caller, Change::Load),
        Acl::Save => Reply::OK,
        Acl::GetUser(name) => {
            Reply::Tree(shared.users.get(&name).map_or(Value::Null, |it| described(&it)))
        }
        Acl::List => Reply::Tree(texts(shared.users.all().values().map(|user| user.line()))),
        Acl::Users => Reply::Tree(texts(shared.users.all().keys())),
        Acl::WhoAmI => Reply::bulk(caller.client.named(|named| named.user.clone())),
        Acl::Cat(None) => Reply::Tree(texts(CATEGORIES.iter())),
        Acl::Cat(Some(name)) => category(&name),
        Acl::Log(count) => {
            let entries = shared.denials.newest(usize::try_from(count).unwrap_or(usize::MAX));
            let now_ms = shared.io.clock().wall().0;
            Reply::Tree(Value::Array(entries.iter().map(|it| logged(it, now_ms)).collect()))
        }
        Acl::LogReset => {
            shared.denials.forget();
            Reply::OK
        }
        Acl::Help => Reply::Help("ACL"),
    })
}

/// Changes users. Nothing else of this connection runs meanwhile.
fn change(caller: &Caller<'_>, change: Change) -> Work {
    let counts = matches!(change, Change::Remove(_));
    let changed = apply_change(caller.shared, change, Some(caller.client));
    let future = async move {
        match changed.await {
            Ok(removed) if counts => Reply::integer(u64::try_from(removed).unwrap_or(u64::MAX)),
            Ok(_) => Reply::OK,
            Err(error) => Refusal::UsersUnchanged { cause: error.to_string() }.into(),
        }
    };
    Work::Alone { future: Box::pin(future) }
}

fn category(name: &[u8]) -> Reply {
    let wanted = name.strip_prefix(b"@").unwrap_or(name);
    match CATEGORIES.iter().find(|it| it.as_bytes().eq_ignore_ascii_case(wanted)) {
        Some(category) => Reply::Tree(texts(in_category(category).map(Entry::name))),
        None => Refusal::NoSuchCategory { category: Quoted::new(name) }.into(),
    }
}

fn described(user: &User) -> Value {
    map([
        ("flags", texts(user.flags())),
        ("passwords", texts(user.hashes())),
        ("commands", text(user.command_rules())),
        ("keys", text(user.stream_rules())),
        ("channels", text("")),
        ("selectors", Value::Array(Vec::new())),
    ])
}

fn logged(denial: &Denial, now_ms: u64) -> Value {
    let number = |number: u64| Value::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let age_ms = now_ms.saturating_sub(denial.times_ms.1);
    map([
        ("count", number(denial.count)),
        ("reason", text(denial.reason)),
        ("context", text("toplevel")),
        ("object", text(&denial.object)),
        ("username", text(&denial.user)),
        ("age-seconds", text(format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000))),
        ("client-info", text(&denial.client)),
        ("entry-id", number(denial.id)),
        ("timestamp-created", number(denial.times_ms.0)),
        ("timestamp-last-updated", number(denial.times_ms.1)),
    ])
}

fn map<const N: usize>(entries: [(&str, Value); N]) -> Value {
    Value::Map(entries.into_iter().map(|(key, value)| (text(key), value)).collect())
}

fn text(text: impl AsRef<str>) -> Value {
    Value::Bulk(text.as_ref().to_owned().into())
}

fn texts(all: impl Iterator<Item = impl AsRef<str>>) -> Value {
    Value::Array(all.map(text).collect())
}

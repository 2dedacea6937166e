//! Handles the `ACL` subcommands, which list and modify users and their permissions.

use bytes::Bytes;
use sierradb_protocol::command::{Acl, CATEGORIES, Command, Entry, Spec, table};
use sierradb_protocol::{ParseError, Quoted, Refusal, Value};

use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};
use crate::services::users::denials::{Denial, DeniedObject};
use crate::services::users::{
    AclChange, FileEdit, Standing, User, apply_change, find_category, permissions, share_users,
};

/// The placeholder that `ACL LOG` shows for a stream that the caller may not read.
const REDACTED: &str = "(redacted)";

pub(crate) fn run(caller: &Caller<'_>, command: Acl) -> Work {
    let shared = caller.shared;
    Work::Done(match command {
        Acl::SetUser { name, rules } => {
            return change_users(caller, AclChange::Write(FileEdit::Set { name, rules: rules.0 }));
        }
        Acl::DelUser(names) => {
            return change_users(caller, AclChange::Write(FileEdit::Remove(names)));
        }
        Acl::Load => return change_users(caller, AclChange::Load),
        Acl::Save => return change_users(caller, AclChange::Write(FileEdit::Save)),
        Acl::Share => return share(caller),
        Acl::DryRun { user, request } => dry_run(caller, &user, &request.0),
        Acl::GenPass { bits } => generate_password(caller, bits),
        Acl::GetUser(name) => {
            Reply::Value(shared.users.get(&name).map_or(Value::Null, |it| describe_user(&it)))
        }
        Acl::List => Reply::Value(texts(shared.users.all().values().map(|user| user.acl_line()))),
        Acl::Users => Reply::Value(texts(shared.users.all().keys())),
        Acl::WhoAmI => Reply::bulk(caller.client.with_attributes(|named| named.user.clone())),
        Acl::Cat(None) => Reply::Value(texts(CATEGORIES.iter())),
        Acl::Cat(Some(name)) => list_category(&name),
        Acl::Log(count) => {
            let entries = shared.denials.newest(usize::try_from(count).unwrap_or(usize::MAX));
            Reply::Value(Value::Array(
                entries.iter().map(|it| describe_denial(caller, it)).collect(),
            ))
        }
        Acl::LogReset => {
            shared.denials.clear();
            Reply::OK
        }
        Acl::Help => Reply::Help("ACL"),
    })
}

/// Applies a change to the users. No other request of this connection runs concurrently.
fn change_users(caller: &Caller<'_>, change: AclChange) -> Work {
    let counts = matches!(change, AclChange::Write(FileEdit::Remove(_)));
    let changed = apply_change(&caller.shared.user_service, change, Some(caller.client));
    let future = async move {
        match changed.await {
            Ok(removed) if counts => Reply::integer(u64::try_from(removed).unwrap_or(u64::MAX)),
            Ok(_) => Reply::OK,
            Err(error) => Refusal::from(error).into(),
        }
    };
    Work::Exclusive { future: Box::pin(future) }
}

/// Runs `ACL SHARE`. No other request of this connection runs concurrently.
fn share(caller: &Caller<'_>) -> Work {
    let shared = share_users(&caller.shared.user_service, caller.client);
    let future = async { shared.await.map_or_else(|it| Refusal::from(it).into(), |()| Reply::OK) };
    Work::Exclusive { future: Box::pin(future) }
}

/// Runs `ACL GENPASS`, which returns random hexadecimal digits.
fn generate_password(caller: &Caller<'_>, bits: u16) -> Reply {
    let mut random = vec![0; usize::from(bits.div_ceil(4))];
    caller.shared.io.entropy().fill_secret(&mut random);
    let digits = random.iter().filter_map(|byte| char::from_digit(u32::from(byte % 16), 16));
    Reply::bulk(digits.collect::<String>())
}

/// Runs `ACL DRYRUN`. As in Redis, a denial is returned as a string, not as an error.
fn dry_run(caller: &Caller<'_>, user_name: &[u8], request: &[Bytes]) -> Reply {
    let own = caller.state.user.clone().filter(|it| user_name == it.name.as_bytes());
    let standing = if own.is_some() { caller.state.standing } else { Standing::Known };
    let Some(user) = own.or_else(|| caller.shared.users.get(user_name)) else {
        return Refusal::NoSuchUser { user: Quoted::new(user_name) }.into();
    };
    let name = request.first().map_or(b"".as_slice(), |name| name);
    let verdict = match Command::from_args(request) {
        Ok(request) => {
            permissions::check(&user, &request).and_then(|()| standing.check(&user, &request))
        }
        Err(ParseError::UnknownCommand { .. } | ParseError::UnknownSubcommand { .. }) => {
            return Refusal::NoSuchCommand { command: Quoted::new(name) }.into();
        }
        Err(error) => {
            // The arguments are invalid, so stream permissions cannot be checked. Report a denial if the user may not
            // run the command at all, and otherwise the parse error.
            let entry = table::find(name).map(|spec| command_entry(spec, request.get(1)));
            let entry = entry.filter(|_| !matches!(error, ParseError::WrongArity { .. }));
            let check = |it| {
                permissions::check_command(&user, it)
                    .and_then(|()| standing.check_command(&user, it))
            };
            match entry.map(check) {
                Some(Err(refusal)) => Err(refusal),
                Some(Ok(())) | None => return Reply::Failed(error.code(), error.to_string()),
            }
        }
    };
    verdict.map_or_else(|refusal| Reply::bulk(refusal.to_string()), |()| Reply::OK)
}

/// Returns the command table entry for `spec`, or for its subcommand if the argument `first` names one.
fn command_entry(spec: &'static Spec, first: Option<&Bytes>) -> Entry {
    match first.and_then(|word| spec.subcommand(&word.to_ascii_uppercase())) {
        Some(subcommand) => Entry { parent: Some(spec), spec: subcommand },
        None => Entry { parent: None, spec },
    }
}

fn list_category(name: &[u8]) -> Reply {
    let wanted = String::from_utf8_lossy(name.strip_prefix(b"@").unwrap_or(name)).to_lowercase();
    match find_category(&wanted) {
        Some(entries) => Reply::Value(texts(entries.map(Entry::name))),
        None => Refusal::NoSuchCategory { category: Quoted::new(name) }.into(),
    }
}

fn describe_user(user: &User) -> Value {
    map([
        ("flags", texts(user.flags())),
        ("passwords", texts(user.password_hashes())),
        ("commands", text(user.command_rules())),
        ("keys", text(user.stream_rules())),
        ("channels", text("")),
        ("selectors", Value::Array(Vec::new())),
    ])
}

fn describe_denial(caller: &Caller<'_>, denial: &Denial) -> Value {
    let number = |number: u64| Value::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let age_ms = caller.shared.io.clock().wall().0.saturating_sub(denial.times_ms.1);
    let object = match &denial.object {
        DeniedObject::Stream(stream_id) if !caller.may_read(stream_id.as_bytes()) => REDACTED,
        DeniedObject::Stream(name) | DeniedObject::Command(name) => name,
    };
    map([
        ("count", number(denial.count)),
        ("reason", text(denial.reason)),
        ("context", text(denial.context)),
        ("object", text(object)),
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

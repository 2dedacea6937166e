//! Queries users with the read-only `ACL` subcommands, and compares the replies with the model.

use std::rc::Rc;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::Command;
use sierradb_protocol::{ErrorCode, ParseError, Quoted, Value};

use super::admin::Admin;
use super::connection::{Connection, StepResult};
use super::rules::{self, OWN_USER, USERS};
use super::setup::VIEWER;
use super::{edits, pick, requests};
use crate::oracle::acl::categories::{self, CATEGORIES, EMPTY_CATEGORIES};
use crate::oracle::acl::passwords::without_salts;
use crate::oracle::acl::permissions::{Permission, command_name, required_permissions_of};
use crate::oracle::acl::user::User;
use crate::oracle::acl::users_file::{AclChange, AnonymousAccess, UserTable, acl_list};
use crate::oracle::shared_users::is_reserved;
use crate::roles::reply::{bulk, field, items, ok, text};
use crate::roles::split_args;
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;

const DRY_RUNS: usize = 12;

/// The time allowed for a node to announce a change to its peers, which it does once a second.
const PUBLISH_MS: u64 = 1_500;

/// Checks `ACL LIST`, `USERS`, `GETUSER`, `WHOAMI` and some `DRYRUN`s.
pub(super) async fn compare_users(
    admin: &Admin<'_>,
    visit: &mut Connection,
    rng: &mut Prng,
) -> StepResult {
    let users = admin.users(visit)?;
    let some_name = |rng: &mut Prng| match rng.chance(1, 5) {
        true => pick(rng, &["default", VIEWER, "nobody"]),
        false => pick(rng, &USERS),
    };
    let name = some_name(rng);
    let user = users.get(name).map_or(Value::Null, expected_getuser);
    let mut checks = vec![
        (split_args("ACL LIST"), string_array(acl_list(&users))),
        (split_args("ACL USERS"), string_array(users.keys())),
        (split_args("ACL WHOAMI"), bulk(&visit.user)),
        (split_args(&format!("ACL GETUSER {name}")), user),
    ];
    for _ in 0..DRY_RUNS {
        let (name, mut request) = (some_name(rng), requests::generate(rng));
        match rng.below(24) {
            0 => {
                request =
                    split_args(pick(rng, &["GET k", "CLIENT NOTHING", "ESVER", "ACL LOG many"]))
            }
            1 => request.push("surplus".into()),
            _ => {}
        }
        let expected = expected_dry_run(&users, name, &request);
        checks.push(([split_args(&format!("ACL DRYRUN {name}")), request].concat(), expected));
    }
    expect_all(visit, checks).await
}

async fn expect_all(visit: &mut Connection, checks: Vec<(Vec<Bytes>, Value)>) -> StepResult {
    let (requests, expected): (Vec<_>, Vec<_>) = checks.into_iter().unzip();
    visit.send(&requests).await;
    for (request, expected) in requests.iter().zip(expected) {
        let reply = strip_unpredictable(visit.reply().await?);
        let code = command_name(request).unwrap_or_default().replace('|', "-");
        require(reply == expected, "rights", &code, || {
            format!("{request:?} got {reply:?}, but the model has {expected:?}")
        })?;
    }
    Ok(())
}

/// Removes what the model cannot predict: salts, and the users that change concurrently.
fn strip_unpredictable(value: Value) -> Value {
    match value {
        Value::Bulk(_) => bulk(without_salts(&text(&value))),
        Value::Array(items) => {
            let own = items.into_iter().filter(|it| !is_reserved(&text(it)));
            Value::Array(own.map(strip_unpredictable).collect())
        }
        Value::Map(all) => {
            Value::Map(all.into_iter().map(|(key, it)| (key, strip_unpredictable(it))).collect())
        }
        other => other,
    }
}

fn string_array(all: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Value {
    Value::Array(all.into_iter().map(bulk).collect())
}

fn error(text: impl Into<String>) -> Value {
    Value::Error { code: ErrorCode::Err, text: text.into() }
}

fn expected_getuser(user: &User) -> Value {
    let fields = [
        ("flags", string_array(user.flags())),
        ("passwords", string_array(&user.hashes)),
        ("commands", bulk(user.commands())),
        ("keys", bulk(user.keys())),
        ("channels", bulk("")),
        ("selectors", Value::Array(Vec::new())),
    ];
    Value::Map(fields.map(|(key, value)| (bulk(key), value)).into())
}

fn expected_dry_run(users: &UserTable, name: &str, request: &[Bytes]) -> Value {
    let Some(user) = users.get(name) else { return error(format!("User '{name}' not found")) };
    let denial = |needs: &[Permission]| {
        user.missing_permission(needs).map(|need| bulk(need.denial_text(name)))
    };
    let invalid = |it: &ParseError| Value::Error { code: it.code(), text: it.to_string() };
    match Command::from_args(request) {
        Ok(_) => {
            denial(&required_permissions_of(name, request).unwrap_or_default()).unwrap_or_else(ok)
        }
        Err(ParseError::UnknownCommand { .. } | ParseError::UnknownSubcommand { .. }) => {
            let command = Quoted::new(request.first().map_or(&[], |it| it));
            error(format!("Command {command} not found"))
        }
        Err(cause @ ParseError::WrongArity { .. }) => invalid(&cause),
        Err(cause) => {
            let command = Permission::Command(command_name(request).unwrap_or_default());
            denial(&[command]).unwrap_or_else(|| invalid(&cause))
        }
    }
}

/// Checks `ACL CAT`, `HELP` and `GENPASS`.
pub(super) async fn check_info_commands(
    admin: &Admin<'_>,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    let mut visit = admin.connect_and_sync(machine).await?;
    let bad_bits = "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
    let unknown = "Unknown category 'nothing': run ACL CAT to list the categories";
    let bad_request = pick(rng, &["ACL GENPASS 0", "ACL GENPASS 4097", "ACL GENPASS -8"]);
    let mut checks = vec![
        (split_args("ACL CAT"), string_array(CATEGORIES)),
        (split_args("ACL CAT nothing"), error(unknown)),
        (split_args(bad_request), error(bad_bits)),
    ];
    for category in CATEGORIES.into_iter().chain([pick(rng, &EMPTY_CATEGORIES)]) {
        let spelled = [category.to_owned(), category.to_ascii_uppercase(), format!("@{category}")];
        let request = format!("ACL CAT {}", pick(rng, &spelled.each_ref()));
        let names = categories::command_names().filter(|name| categories::contains(category, name));
        checks.push((split_args(&request), string_array(names)));
    }
    expect_all(&mut visit, checks).await?;
    let bits = rng.between(1, 300);
    let some = format!("ACL GENPASS {bits}");
    let lines = ["ACL GENPASS", "ACL GENPASS", &some, "ACL GENPASS 4096", "ACL HELP"];
    let [first, second, some, most, help] = visit.request_all(lines).await?;
    let has_digits = |reply: &Value, count: u64| {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        text(reply).len() as u64 == count && text(reply).bytes().all(is_digit)
    };
    let is_random =
        first != second && "0123456789abcdef".chars().all(|it| text(&most).contains(it));
    let has_lengths =
        has_digits(&first, 64) && has_digits(&some, bits.div_ceil(4)) && has_digits(&most, 1_024);
    require(is_random && has_lengths, "rights", "acl-genpass", || {
        format!("the passwords are {first:?}, {second:?}, {some:?} for {bits} bits, and {most:?}")
    })?;
    let has_line = items(&help).iter().any(|line| text(line) == "SETUSER");
    Ok(require(has_line, "rights", "acl-help", || format!("{help:?}"))?)
}

/// After the faults, checks every member's users, and the `anonymous` and `users_digest` fields of `ECLUSTER NODES`.
pub(super) async fn audit(admin: &Admin<'_>, rng: &mut Prng) -> StepResult {
    let mut visits = Vec::new();
    for machine in admin.env.members() {
        let mut visit = admin.connect_and_sync(machine).await?;
        compare_users(admin, &mut visit, rng).await?;
        visits.push(visit);
    }
    let [first, second, ..] = visits.as_mut_slice() else { return Ok(()) };
    if !admin.is_shared {
        test_digest(admin, rng, first, second).await?;
    }
    sleep_ms(PUBLISH_MS).await;
    let nodes = first.request("ECLUSTER NODES").await?;
    let mut rows = Vec::new();
    for visit in &visits {
        let address = admin.env.fleet().machine(visit.client.machine).address();
        let is_it = |row: &&Value| {
            text(field(row, "client_address")) == address && text(field(row, "status")) == "up"
        };
        let users = admin.users(visit)?;
        rows.extend(items(&nodes).iter().find(is_it).map(|row| (row, users)));
    }
    if admin.env.is_stable() {
        admin.env.ctx.count("users: digests compared");
        rows.iter().try_for_each(|(row, users)| check_row(row, users, &rows))?;
    }
    Ok(())
}

/// Tests `users_digest`: gives two machines identical users, then either changes one user slightly or only reorders its
/// rules on the second machine.
async fn test_digest(
    admin: &Admin<'_>,
    rng: &mut Prng,
    first: &mut Connection,
    second: &mut Connection,
) -> StepResult {
    admin.set_user(first, OWN_USER, "reset on nopass ~k1-* %R~k0-* +@read").await?;
    let file = admin.file(first);
    if admin.is_safe_change(second, file.as_deref(), &AclChange::Load) {
        edits::write_users_file(admin, second, &file.unwrap_or_default())?;
        admin.change_users(second, &AclChange::Load).await?;
    }
    let reordered = "reset +@read %R~k0-* ~k1-* nopass on";
    let difference =
        pick(rng, &[reordered, "off", "resetpass", "%W~k0-*", "~shared", "+ping", "-eget"]);
    admin.change_users(second, &rules::set_user(OWN_USER, difference)).await.map(drop)
}

fn check_row(row: &Value, users: &UserTable, rows: &[(&Value, Rc<UserTable>)]) -> CheckResult {
    let anonymous = format!("{:?}", AnonymousAccess::from_users(users)).to_lowercase();
    require(text(field(row, "anonymous")) == anonymous, "rights", "anonymous", || {
        format!("a node with the access {anonymous} is shown as {row:?}")
    })?;
    let summary = |users: &UserTable| -> Vec<String> {
        users.iter().map(|(name, user)| format!("{name} {}", user.digest_input())).collect()
    };
    let (digest, own) = (field(row, "users_digest").number::<i64>().ok(), summary(users));
    rows.iter().try_for_each(|(other_row, other)| {
        let is_right =
            (digest == field(other_row, "users_digest").number().ok()) == (own == summary(other));
        require(digest.is_some() && is_right, "rights", "digest", || {
            format!("{row:?} has {:?}; {other_row:?} has {:?}", acl_list(users), acl_list(other))
        })
    })
}

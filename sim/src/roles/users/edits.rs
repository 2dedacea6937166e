//! Edits, breaks and deletes the users file by hand while its server runs.
//!
//! The next change must keep a valid edit, and must refuse a file with an error. A server does not start with a broken file, so
//! the file is restored after one change, or as soon as the server goes down.

use sierradb_io::Prng;

use super::admin::Admin;
use super::connection::{Connection, StepError, StepResult};
use super::rules::{self, INVALID_RULES, NO_OP_RULES, USERS};
use super::{inspect, pick};
use crate::nemesis::act::Act;
use crate::oracle::acl::passwords::PASSWORDS;
use crate::oracle::acl::users_file::{AclChange, AuthSettings, COPY_COMMENT, MAX_USERS};
use crate::roles::{ActorEnv, to_usize};
use crate::workload::context::{now_ms, sleep_ms, timeout_after};

/// The minimum server downtime that leaves this role enough time to restore the users file before the restart.
const SAFE_DOWN_MS: u64 = 30;

/// Replaces the users file with valid content.
pub(super) fn write_users_file(admin: &Admin<'_>, visit: &Connection, bytes: &[u8]) -> StepResult {
    let (ctx, machine) = (&admin.env.ctx, visit.client.machine);
    admin.users(visit)?;
    ctx.fleet.machine(machine).host.put_file(&admin.settings.path, bytes);
    ctx.acl.record_edit(ctx, machine, false);
    // Only this node can apply the edit.
    admin.via.set(None);
    ctx.count("users: edits");
    Ok(())
}

/// Splits a users file into lines. A missing file yields a single comment line.
pub(super) fn lines_of(file: Option<&[u8]>) -> Vec<String> {
    let text = String::from_utf8_lossy(file.unwrap_or(b"# Users")).replace('\u{feff}', "");
    text.replace("\r\n", "\n").split_terminator(['\n', '\r']).map(str::to_owned).collect()
}

pub(super) fn remove_user(lines: &mut Vec<String>, name: &str) {
    lines.retain(|line| line.starts_with('#') || line.split_whitespace().nth(1) != Some(name));
}

/// Makes a valid edit to the users file. The server applies it at the next ACL change or restart.
pub(super) async fn edit(admin: &Admin<'_>, rng: &mut Prng, machine: usize) -> StepResult {
    let mut visit = admin.connect_and_sync(machine).await?;
    let mut lines = lines_of(admin.file(&visit).as_deref());
    for _ in 0..rng.between(1, 3) {
        edit_line(rng, &admin.settings, &mut lines);
    }
    let (start, separator) =
        (pick(rng, &["", "", "\u{feff}"]), pick(rng, &["\n", "\n", "\r\n", "\r"]));
    let text = format!("{start}{}{}", lines.join(separator), pick(rng, &[separator, ""]));
    let (file, change) = (Some(text.as_bytes()), next_change(rng));
    if admin.settings.load_file(file).is_err()
        || !admin.is_safe_change(&visit, file, &AclChange::Load)
    {
        return Err(StepError::Interrupted);
    }
    write_users_file(admin, &visit, text.as_bytes())?;
    if rng.chance(5, 6) && admin.is_safe_change(&visit, file, &change) {
        admin.change_users(&mut visit, &change).await?;
    }
    if admin.is_shared {
        // The model does not track an edit that waits while other nodes change the users.
        admin.change_users(&mut visit, &AclChange::Save).await?;
    }
    inspect::compare_users(admin, &mut visit, rng).await
}

fn edit_line(rng: &mut Prng, setup: &AuthSettings, lines: &mut Vec<String>) {
    let (name, password) = (pick(rng, &USERS), pick(rng, &PASSWORDS));
    let line = match (rng.below(8), setup.fixed.keys().next_back()) {
        (0, _) => pick(rng, &["# user ann off", "", "  #indented"]).to_owned(),
        (1, _) => return remove_user(lines, name),
        (2, Some(fixed)) => format!("{COPY_COMMENT}\nuser {fixed} off"),
        _ => {
            remove_user(lines, name);
            let clear_text = format!("#{} >{}", password.hash, password.text);
            let idle = pick(rng, &NO_OP_RULES);
            let more = pick(rng, &["", "", idle, "~k0-s0", &clear_text]);
            let rules = rules::random_definition(rng).join(pick(rng, &[" ", "  ", "\t"]));
            format!("{} {name} {rules} {more}", pick(rng, &["user", "USER", " user"]))
        }
    };
    let at = to_usize(rng.below(lines.len() as u64 + 1));
    lines.insert(at, line);
}

fn next_change(rng: &mut Prng) -> AclChange {
    match rng.below(3) {
        0 => AclChange::Load,
        1 => AclChange::Save,
        _ => rules::random_change(rng),
    }
}

/// Returns a randomly corrupted version of a users file, or `None` to have the file deleted.
pub(super) fn corrupt_users_file(
    rng: &mut Prng,
    setup: &AuthSettings,
    file: Option<&[u8]>,
) -> Option<Vec<u8>> {
    let mut lines = lines_of(file);
    match rng.below(24) {
        0..6 => return None,
        6..9 => lines = vec![pick(rng, &["", " \t", "\n"]).to_owned()],
        9..11 => lines = vec!["# No users yet.".to_owned()],
        11..15 => remove_user(&mut lines, "default"),
        15 => {
            return Some([file.unwrap_or_default(), pick(rng, &[b"\n# \xe9", b"\n# \0"])].concat());
        }
        16 => lines.push(pick(rng, &["user", "users eve on", "eve on nopass"]).to_owned()),
        17 => lines.extend(["user eve on".to_owned(), "user eve off".to_owned()]),
        18 | 19 => lines.extend(setup.fixed.keys().take(1).map(|name| format!("user {name} off"))),
        20 if rng.chance(1, 2) => lines.extend((0..=MAX_USERS).map(|it| format!("user u{it}"))),
        _ => lines.push(format!("user eve on {}", pick(rng, &INVALID_RULES))),
    }
    Some(lines.join("\n").into_bytes())
}

/// Corrupts or deletes the users file, sends one ACL change, and restores the file unless the server has rewritten it.
pub(super) async fn test_corrupt_file(
    admin: &Admin<'_>,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    let (ctx, path) = (&admin.env.ctx, &admin.settings.path);
    let mut visit = admin.connect_and_sync(machine).await?;
    // Take the fleet lock, so that no other role copies or restarts the machine while its users file is broken.
    let turn = timeout_after(1, ctx.fleet.lock_servers()).await.ok_or(StepError::Interrupted)?;
    admin.users(&visit)?;
    let old = admin.file(&visit);
    let (new, change) =
        (corrupt_users_file(rng, &admin.settings, old.as_deref()), next_change(rng));
    if restarts_quickly(admin.env) || !admin.is_safe_change(&visit, new.as_deref(), &change) {
        return Err(StepError::Interrupted);
    }
    let server = ctx.fleet.machine(machine);
    let replace = |file: &Option<Vec<u8>>| match file {
        Some(bytes) => server.host.put_file(path, bytes),
        None => drop(server.host.remove_file(path)),
    };
    replace(&new);
    ctx.count("users: broken files");
    let goes_down = async {
        while server.is_serving() {
            sleep_ms(1).await;
        }
    };
    let result = tokio::select! {
        biased; // a reply that has arrived is checked
        result = admin.change_users(&mut visit, &change) => result,
        () = goes_down => Err(StepError::Interrupted),
    };
    let is_rewritten = matches!(result, Ok(true)) && change != AclChange::Load;
    if !is_rewritten {
        replace(&old);
        ctx.acl.record_edit(ctx, machine, result.is_err());
    }
    drop(turn);
    result?;
    inspect::compare_users(admin, &mut visit, rng).await
}

/// Returns whether an upcoming crash may restart a server too quickly for this role to restore its users file.
fn restarts_quickly(env: &ActorEnv) -> bool {
    let soon = now_ms().saturating_sub(SAFE_DOWN_MS)..now_ms() + 2 * super::connection::TIMEOUT_MS;
    env.spec().nemesis.iter().any(|it| {
        let is_crash = matches!(it.act, Act::Kill { .. } | Act::Power { .. });
        is_crash && it.act.duration_ms() < SAFE_DOWN_MS && soon.contains(&it.at_ms)
    })
}

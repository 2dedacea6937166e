//! Edits, breaks and deletes the users file by hand while its server runs.
//!
//! The next change must keep a valid edit, and must refuse a file with an error. A server does not start with a broken file, so
//! the file is restored after one change, or as soon as the server goes down.

use sierradb_io::Prng;

use super::admin::Admin;
use super::connection::{Attempt, Connection, Stop};
use super::rules::{self, IDLE_RULES, INVALID_RULES, USERS};
use super::{inspect, pick};
use crate::nemesis::act::Act;
use crate::oracle::rights::file::{COPY_COMMENT, Change, MAX_USERS, Setup};
use crate::oracle::rights::passwords::PASSWORDS;
use crate::roles::{Seat, narrow};
use crate::workload::stage::{now_ms, sleep_ms, within_ms};

/// The minimum server downtime that leaves this role enough time to restore the users file before the restart.
const SAFE_DOWN_MS: u64 = 30;

/// Replaces the users file with valid content.
pub(super) fn put(admin: &Admin<'_>, visit: &Connection, bytes: &[u8]) -> Attempt {
    let (stage, machine) = (&admin.seat.stage, visit.client.machine);
    admin.users(visit)?;
    stage.fleet.machine(machine).host.put_file(&admin.setup.path, bytes);
    stage.rights.edited(stage, machine, false);
    // Only this node can apply the edit.
    admin.via.set(None);
    stage.count("users: edits");
    Ok(())
}

/// Splits a users file into lines. A missing file yields a single comment line.
pub(super) fn lines_of(file: Option<&[u8]>) -> Vec<String> {
    let text = String::from_utf8_lossy(file.unwrap_or(b"# Users")).replace('\u{feff}', "");
    text.replace("\r\n", "\n").split_terminator(['\n', '\r']).map(str::to_owned).collect()
}

/// Removes the line that defines the user `name` from the lines of a users file.
pub(super) fn remove_user(lines: &mut Vec<String>, name: &str) {
    lines.retain(|line| line.starts_with('#') || line.split_whitespace().nth(1) != Some(name));
}

/// Makes a valid edit to the users file. The server applies it at the next ACL change or restart.
pub(super) async fn edit(admin: &Admin<'_>, draw: &mut Prng, machine: usize) -> Attempt {
    let mut visit = admin.visit(machine).await?;
    let mut lines = lines_of(admin.file(&visit).as_deref());
    for _ in 0..draw.between(1, 3) {
        edit_line(draw, &admin.setup, &mut lines);
    }
    let (start, separator) =
        (pick(draw, &["", "", "\u{feff}"]), pick(draw, &["\n", "\n", "\r\n", "\r"]));
    let text = format!("{start}{}{}", lines.join(separator), pick(draw, &[separator, ""]));
    let (file, change) = (Some(text.as_bytes()), next_change(draw));
    if admin.setup.read(file).is_err() || !admin.is_safe(&visit, file, &Change::Load) {
        return Err(Stop::Interrupted);
    }
    put(admin, &visit, text.as_bytes())?;
    if draw.chance(5, 6) && admin.is_safe(&visit, file, &change) {
        admin.change(&mut visit, &change).await?;
    }
    if admin.is_shared {
        // The model does not track an edit that waits while other nodes change the users.
        admin.change(&mut visit, &Change::Save).await?;
    }
    inspect::compare(admin, &mut visit, draw).await
}

fn edit_line(draw: &mut Prng, setup: &Setup, lines: &mut Vec<String>) {
    let (name, password) = (pick(draw, &USERS), pick(draw, &PASSWORDS));
    let line = match (draw.below(8), setup.fixed.keys().next_back()) {
        (0, _) => pick(draw, &["# user ann off", "", "  #indented"]).to_owned(),
        (1, _) => return remove_user(lines, name),
        (2, Some(fixed)) => format!("{COPY_COMMENT}\nuser {fixed} off"),
        _ => {
            remove_user(lines, name);
            let clear_text = format!("#{} >{}", password.hash, password.text);
            let idle = pick(draw, &IDLE_RULES);
            let more = pick(draw, &["", "", idle, "~k0-s0", &clear_text]);
            let rules = rules::definition(draw).join(pick(draw, &[" ", "  ", "\t"]));
            format!("{} {name} {rules} {more}", pick(draw, &["user", "USER", " user"]))
        }
    };
    let at = narrow(draw.below(lines.len() as u64 + 1));
    lines.insert(at, line);
}

fn next_change(draw: &mut Prng) -> Change {
    match draw.below(3) {
        0 => Change::Load,
        1 => Change::Save,
        _ => rules::change(draw),
    }
}

/// Returns a randomly corrupted version of a users file, or `None` to have the file deleted.
pub(super) fn broken(draw: &mut Prng, setup: &Setup, file: Option<&[u8]>) -> Option<Vec<u8>> {
    let mut lines = lines_of(file);
    match draw.below(24) {
        0..6 => return None,
        6..9 => lines = vec![pick(draw, &["", " \t", "\n"]).to_owned()],
        9..11 => lines = vec!["# No users yet.".to_owned()],
        11..15 => remove_user(&mut lines, "default"),
        15 => {
            return Some(
                [file.unwrap_or_default(), pick(draw, &[b"\n# \xe9", b"\n# \0"])].concat(),
            );
        }
        16 => lines.push(pick(draw, &["user", "users eve on", "eve on nopass"]).to_owned()),
        17 => lines.extend(["user eve on".to_owned(), "user eve off".to_owned()]),
        18 | 19 => lines.extend(setup.fixed.keys().take(1).map(|name| format!("user {name} off"))),
        20 if draw.chance(1, 2) => lines.extend((0..=MAX_USERS).map(|it| format!("user u{it}"))),
        _ => lines.push(format!("user eve on {}", pick(draw, &INVALID_RULES))),
    }
    Some(lines.join("\n").into_bytes())
}

/// Corrupts or deletes the users file, sends one ACL change, and restores the file unless the server has rewritten it.
pub(super) async fn break_briefly(admin: &Admin<'_>, draw: &mut Prng, machine: usize) -> Attempt {
    let (stage, path) = (&admin.seat.stage, &admin.setup.path);
    let mut visit = admin.visit(machine).await?;
    // Take the fleet lock, so that no other role copies or restarts the machine while its users file is broken.
    let turn = within_ms(1, stage.fleet.turn()).await.ok_or(Stop::Interrupted)?;
    admin.users(&visit)?;
    let old = admin.file(&visit);
    let (new, change) = (broken(draw, &admin.setup, old.as_deref()), next_change(draw));
    if restarts_quickly(admin.seat) || !admin.is_safe(&visit, new.as_deref(), &change) {
        return Err(Stop::Interrupted);
    }
    let server = stage.fleet.machine(machine);
    let replace = |file: &Option<Vec<u8>>| match file {
        Some(bytes) => server.host.put_file(path, bytes),
        None => drop(server.host.remove_file(path)),
    };
    replace(&new);
    stage.count("users: broken files");
    let goes_down = async {
        while server.is_serving() {
            sleep_ms(1).await;
        }
    };
    let result = tokio::select! {
        biased; // a reply that has arrived is judged
        result = admin.change(&mut visit, &change) => result,
        () = goes_down => Err(Stop::Interrupted),
    };
    let is_rewritten = matches!(result, Ok(true)) && change != Change::Load;
    if !is_rewritten {
        replace(&old);
        stage.rights.edited(stage, machine, result.is_err());
    }
    drop(turn);
    result?;
    inspect::compare(admin, &mut visit, draw).await
}

/// Returns whether an upcoming crash may restart a server too quickly for this role to restore its users file.
fn restarts_quickly(seat: &Seat) -> bool {
    let soon = now_ms().saturating_sub(SAFE_DOWN_MS)..now_ms() + 2 * super::connection::PATIENCE_MS;
    seat.spec().nemesis.iter().any(|it| {
        let is_crash = matches!(it.act, Act::Kill { .. } | Act::Power { .. });
        is_crash && it.act.lasts_ms() < SAFE_DOWN_MS && soon.contains(&it.at_ms)
    })
}

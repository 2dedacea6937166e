//! Moves money between shared accounts from all drivers at once, under random faults.
//!
//! Only a request with an unknown outcome is repeated. So the final check also proves that the requests which failed
//! with any other error were not stored.

use super::database::{Database, eventually};
use super::pattern::{check, field};
use super::random::Random;
use super::scenario::plain;
use super::session::Session;
use crate::error::Failure;
use serde_json::{Value, json};
use std::thread;
use std::time::Duration;

pub(super) const NAME: &str = "random transfers";
const ACCOUNTS: u8 = 4;
/// Each account starts with this many deposits of 1, so that even a short run saves and shares snapshots.
const OPENING: u8 = 98;
const AMOUNT_MAX: u8 = 60;
/// The number of transfers that each driver makes during one fault.
const TRANSFERS: usize = 6;
/// A fault of a server follows the start of the transfers by less than this.
const DELAY_MAX_MS: u8 = 20;
/// This is so short that some requests run out of retries.
const TIMEOUT_SECONDS: f64 = 1.5;
const FAULTS: [&str; 7] =
    ["drop_request", "drop_reply", "cut", "pause", "stop", "kill", "transfer"];

/// An event that an acknowledged transfer must have stored.
struct Entry {
    account: String,
    version: Option<u64>,
    change: i64,
    request: String,
}

/// Returns the number of acknowledged transfers. The database must have the key rule `single`.
pub(super) fn run(
    sessions: &mut [Session],
    database: &mut Database,
    fault_count: usize,
    seed: u64,
) -> Result<usize, Failure> {
    for session in sessions.iter_mut() {
        session.step(database, &json!({"call": "connect"}))?;
        // All drivers use the same ids, so each account is opened once.
        for name in (0..ACCOUNTS).map(account) {
            let open = json!({"call": "append", "stream": name, "id": name, "events": [1], "repeat": OPENING});
            session.step(database, &open)?;
        }
        let connect = json!({"call": "connect", "timeout": TIMEOUT_SECONDS, "eventually": true});
        session.step(database, &connect)?;
    }
    let mut random = Random::new(seed);
    let (mut entries, mut faults) = (Vec::new(), Vec::new());
    // Every kind of fault occurs before any is repeated.
    while faults.len() < fault_count {
        let mut kinds = FAULTS;
        kinds.sort_by_cached_key(|_| random.next());
        faults.extend(kinds.into_iter().filter(|it| *it != "transfer" || database.nodes.len() > 1));
    }
    for fault in faults.into_iter().take(fault_count) {
        entries.extend(round(sessions, database, fault, &mut random)?);
    }
    for session in sessions.iter_mut() {
        let name = session.program.name;
        if !entries.iter().any(|it| it.request.starts_with(name)) {
            return Err(Failure::Mismatch(format!("{name} completed no transfer")));
        }
        session.step(database, &json!({"call": "connect"}))?;
    }
    entries.sort_by_key(|it| it.version);
    for name in (0..ACCOUNTS).map(account) {
        let balance = audit(database, &name, &entries)?;
        let load = json!({"call": "load", "stream": name, "snapshot": "v1", "returns": {"state": balance}});
        sessions.iter_mut().try_for_each(|it| it.step(database, &load))?;
    }
    Ok(entries.len() / 2)
}

/// Injects one fault while all drivers make transfers.
fn round(
    sessions: &mut [Session],
    database: &mut Database,
    fault: &str,
    random: &mut Random,
) -> Result<Vec<Entry>, Failure> {
    database.start_stopped_nodes()?;
    let is_in_proxy = fault.starts_with("drop_");
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for session in sessions {
            session.proxy.forget_requests();
            if is_in_proxy {
                session.proxy.inject(
                    &json!({"fault": fault, "request": "EWRITE", "times": 1 + random.below(3)}),
                )?;
            }
            let mut own = Random::new(random.next());
            threads.push(scope.spawn(move || {
                (0..TRANSFERS).map(|_| transfer(session, &mut own)).collect::<Result<Vec<_>, _>>()
            }));
        }
        if !is_in_proxy {
            thread::sleep(Duration::from_millis(random.below(DELAY_MAX_MS).into()));
            database.inject_fault(fault, random.below(u8::MAX).into())?;
        }
        let mut entries = Vec::new();
        for thread in threads {
            entries.extend(thread.join().expect("transfers do not panic")?.into_iter().flatten());
        }
        Ok(entries)
    })
}

/// Makes one transfer, and returns its events if it was acknowledged.
fn transfer(session: &mut Session, random: &mut Random) -> Result<Vec<Entry>, Failure> {
    let id = format!("{}-{:x}", session.program.name, random.next());
    let first = random.below(ACCOUNTS);
    let [source, target] =
        [first, (first + 1 + random.below(ACCOUNTS - 1)) % ACCOUNTS].map(account);
    let amount = i64::from(1 + random.below(AMOUNT_MAX));
    let call = json!({"call": "transact", "id": id, "decide": [
        {"do": "load", "stream": source, "snapshot": "v1", "at_least": amount},
        {"do": "append", "stream": source, "events": [{"type": "Withdrawn", "amount": amount, "tags": [id]}]},
        {"do": "append", "stream": target, "events": [{"type": "Deposited", "amount": amount, "tags": [id]}]},
    ]});
    let mut is_unknown = false;
    eventually(|| {
        let reply = session.driver.call(&call)?;
        let entry = |account: &str, change| Entry {
            account: account.to_owned(),
            version: reply.pointer(&format!("/returns/versions/{account}")).and_then(Value::as_u64),
            change,
            request: id.clone(),
        };
        match reply.pointer("/error/kind").and_then(Value::as_str) {
            None => Ok(vec![entry(&source, -amount), entry(&target, amount)]),
            // The source has changed since any earlier attempt, which therefore cannot be stored any more.
            Some("Rejected" | "Conflict") => Ok(Vec::new()),
            Some("Unavailable") if !is_unknown => Ok(Vec::new()),
            Some("Unavailable" | "OutcomeUnknown") => {
                is_unknown = true;
                Err(Failure::Mismatch(format!("the outcome of {id} stays unknown: {reply}")))
            }
            Some(_) => Err(Failure::Scenario(format!("{id} failed: {reply}"))),
        }
    })
}

/// Checks without a driver that an account has exactly its entries and was never overdrawn. Returns its balance.
fn audit(database: &Database, account: &str, entries: &[Entry]) -> Result<i64, Failure> {
    let mut stored = Vec::new();
    loop {
        let start = (usize::from(OPENING) + stored.len()).to_string();
        let page = eventually(|| database.send_command(&["ESCAN", account, &start, "+"]))?;
        stored.extend(field(&page, "events").as_array().into_iter().flatten().cloned());
        if field(&page, "has_more") != true {
            break;
        }
    }
    let (mut stored, mut balance) = (stored.into_iter(), i64::from(OPENING));
    for entry in entries.iter().filter(|it| it.account == account) {
        let expected = json!({
            "stream_version": entry.version,
            "event_name": if entry.change < 0 { "Withdrawn" } else { "Deposited" },
            "payload": plain(&json!({"amount": entry.change.abs()})),
            "tags": [entry.request],
        });
        let place = format!("{} in {account}", entry.request);
        check(&place, &expected, &stored.next().unwrap_or_default())?;
        balance += entry.change;
        check(&format!("the balance after {place}"), &json!({"at_least": 0}), &balance.into())?;
    }
    check(&format!("the unacknowledged rest of {account}"), &json!([]), &stored.collect())?;
    Ok(balance)
}

fn account(number: u8) -> String {
    format!("account-{number}")
}

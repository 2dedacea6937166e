//! Runs all example programs against one server through disconnects, restarts and crashes.
//!
//! Each program appends payments to its own account, and tracks the balances of all accounts. Each round
//! submits a batch of payments and injects a fault while they are processed. Afterwards, every payment must be stored
//! once and counted once by each program, in order.

use super::host::{Fault, Host};
use super::payments::{Payment, balance_mismatch, stream_mismatch};
use super::process::RunningProgram;
use super::programs::PROGRAMS;
use crate::error::Failure;
use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

/// The name and column heading of each fault scenario, in execution order.
pub(super) const ROUNDS: &[(&str, &str)] = &[
    ("work", "append and follow"),
    ("cut", "dropped connections"),
    ("stop", "server restart"),
    ("kill", "server crash"),
    ("pause", "server pauses for 6 s"),
    ("again", "program crash, payments resent"),
];
/// The number of payments submitted to each program per fault scenario. It is large enough that the program is still
/// busy when the fault is injected.
const PAYMENTS: usize = 100;
/// The delay between submitting the payments and injecting the fault.
const FAULT_DELAY: Duration = Duration::from_millis(50);
/// The time that the programs have to catch up after a fault.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maps each program and fault scenario to a failure message, or to `None` on success.
pub(super) type Outcome = BTreeMap<&'static str, BTreeMap<String, Option<String>>>;

/// A running example program, and the payments that the test has submitted to it.
struct TestedProgram {
    running: RunningProgram,
    made: Vec<Payment>,
}

impl TestedProgram {
    fn account(&self) -> &'static str {
        self.running.program.file
    }
}

/// Tests the programs under each fault scenario of `ROUNDS`, and stops after the first scenario with a failure.
pub(super) fn run(host: &mut Host, running: Vec<RunningProgram>) -> Result<Outcome, Failure> {
    let mut members: Vec<_> =
        running.into_iter().map(|running| TestedProgram { running, made: Vec::new() }).collect();
    let mut outcome = Outcome::new();
    for &(round, _) in ROUNDS {
        run_round(host, &mut members, round)?;
        let faults = wait_for_checks(host, &mut members)?;
        for member in &members {
            let fault = faults.get(member.account()).cloned();
            outcome.entry(member.account()).or_default().insert(round.to_owned(), fault);
        }
        println!("{round}: {} of {} programs failed", faults.len(), members.len());
        if !faults.is_empty() {
            break; // later rounds would report the same failure
        }
    }
    Ok(outcome)
}

fn run_round(host: &mut Host, members: &mut [TestedProgram], round: &str) -> Result<(), Failure> {
    for member in members.iter_mut() {
        let before = member.made.len();
        for number in before + 1..=before + PAYMENTS {
            let payment = Payment { id: uuid(member.account(), number), amount: number as u64 };
            member.made.push(payment);
        }
        let lines = member.made.iter().skip(before).map(|payment| line(member.account(), payment));
        let lines: String = lines.collect();
        member.running.write_stdin(&lines);
    }
    thread::sleep(FAULT_DELAY);
    match round {
        "cut" => host.inject_fault(Fault::Cut),
        "stop" => host.inject_fault(Fault::Stop),
        "kill" => host.inject_fault(Fault::Kill),
        "pause" => host.inject_fault(Fault::Pause),
        "again" => members.iter_mut().try_for_each(|member| {
            member.running.restart()?;
            let account = member.account();
            let lines: String = member.made.iter().map(|payment| line(account, payment)).collect();
            member.running.write_stdin(&lines);
            Ok(())
        }),
        _ => Ok(()),
    }
}

/// Waits until all checks pass. After `CATCH_UP_TIMEOUT`, returns the remaining failures by program.
fn wait_for_checks(
    host: &Host,
    members: &mut [TestedProgram],
) -> Result<BTreeMap<&'static str, String>, Failure> {
    let begun = Instant::now();
    loop {
        let faults = find_failures(host, members)?;
        if faults.is_empty() || begun.elapsed() > CATCH_UP_TIMEOUT {
            let explain = |(file, fault): (&'static str, String)| {
                let member = members.iter_mut().find(|member| member.account() == file);
                let complaint = member.map(|member| member.running.failure_details());
                (file, format!("{fault}; {}", complaint.unwrap_or_default()))
            };
            return Ok(faults.into_iter().map(explain).collect());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn find_failures(
    host: &Host,
    members: &[TestedProgram],
) -> Result<BTreeMap<&'static str, String>, Failure> {
    let mut faults = BTreeMap::new();
    let mut streams = BTreeMap::new();
    for member in members {
        let stored = stored_payments(host, member.account())?;
        if let Some(fault) = stream_mismatch(&stored, &member.made) {
            faults.insert(member.account(), fault);
        }
        streams.insert(member.account(), stored);
    }
    for member in members {
        let balances = member.running.balances();
        // Compare with the stored payments, so that this program is not blamed for a payment that another one lost.
        let wrong = streams.iter().find_map(|(account, stored)| {
            let runs = balances.get(*account).map(Vec::as_slice).unwrap_or_default();
            balance_mismatch(runs, stored).map(|fault| format!("{account}: {fault}"))
        });
        if let Some(fault) = wrong {
            faults.entry(member.account()).or_insert(fault);
        }
    }
    Ok(faults)
}

fn stored_payments(host: &Host, account: &str) -> Result<Vec<Payment>, Failure> {
    let page = host.send_command(&["ESCAN", account, "-", "+", "COUNT", "100000"])?;
    let events = page.get("events").and_then(|events| events.as_array());
    let text = |event: &serde_json::Value, name: &str| {
        event.get(name).and_then(|it| it.as_str()).unwrap_or_default().to_owned()
    };
    let payment = |event| Payment {
        id: text(event, "event_id"),
        amount: text(event, "payload").parse().unwrap_or(0),
    };
    Ok(events.into_iter().flatten().map(payment).collect())
}

fn line(account: &str, payment: &Payment) -> String {
    format!("{} {account} {}\n", payment.id, payment.amount)
}

/// Returns a unique, deterministic event id for a payment.
fn uuid(account: &str, number: usize) -> String {
    let place = PROGRAMS.iter().position(|program| program.file == account).unwrap_or_default();
    format!("{:08x}-0000-4000-8000-{number:012x}", place + 1)
}

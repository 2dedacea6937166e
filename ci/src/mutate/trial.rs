//! Runs one seed in a process with limited time and memory.

use crate::error::Failure;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

/// Starts its arguments without core dumps, and with 6 GiB of address space where the system can limit that.
const LIMITED: &str = r#"ulimit -c 0; ulimit -v 6291456; exec "$0" "$@""#;

/// The thread that reads a process sends its whole output at once.
const OUTPUTS: usize = 1;

const PANIC_CODE: i32 = 101;

/// One seed of one of the simulator's lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Seed {
    pub(super) lane: &'static str,
    pub(super) number: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Trial {
    /// The signature of the violation, or `hang` or `crash`.
    pub(super) failure: Option<String>,
    pub(super) trace_hash: String,
    /// How often each mutant differed from the original. The count is 0 if the mutant may have differed, depending on
    /// an operand that was not evaluated. Mutants that certainly did not differ are absent.
    pub(super) differences: BTreeMap<usize, u64>,
    pub(super) time: Duration,
}

impl std::fmt::Display for Seed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "--lane {} --seeds {}..{}", self.lane, self.number, self.number + 1)
    }
}

/// Runs `seed` with at most one mutant switched on, and kills the process after `limit`.
pub(super) fn run(
    simulator: &Path,
    seed: Seed,
    mutant: Option<usize>,
    limit: Duration,
) -> Result<Trial, Failure> {
    let command = format!("{} trial {} {}", simulator.display(), seed.lane, seed.number);
    let failed = |source| Failure::Start { command: command.clone(), source };
    let started = Instant::now();
    let mut child = Command::new("sh")
        .args(["-c", LIMITED])
        .arg(simulator)
        .args(["trial", seed.lane, &seed.number.to_string()])
        .args(mutant.map(|number| format!("--generated={number}")))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(failed)?;
    let ((sender, receiver), stdout) = (sync_channel(OUTPUTS), child.stdout.take());
    std::thread::spawn(move || {
        sender.send(stdout.and_then(|it| std::io::read_to_string(it).ok()).unwrap_or_default())
    });
    let output = receiver.recv_timeout(limit);
    if output.is_err() {
        child.kill().map_err(failed)?;
    }
    let status = child.wait().map_err(failed)?;
    let ended = |how: &str| Trial { failure: Some(how.to_owned()), ..Trial::default() };
    let trial = match (output, status.code()) {
        (Err(_), _) => ended("hang"),
        (Ok(_), None | Some(PANIC_CODE)) => ended("crash"),
        (Ok(what), Some(0)) => parse(&what).ok_or(Failure::Output { command, what })?,
        // A simulator that could not start has noticed nothing.
        (Ok(_), Some(_)) => return Err(Failure::Ended { command, status }),
    };
    Ok(Trial { time: started.elapsed(), ..trial })
}

fn parse(output: &str) -> Option<Trial> {
    let json: Value = serde_json::from_str(output.lines().last()?).ok()?;
    Some(Trial {
        failure: json.get("failure")?.as_str().map(str::to_owned),
        trace_hash: json.get("trace_hash")?.as_str()?.to_owned(),
        differences: serde_json::from_value(json.get("differences")?.clone()).ok()?,
        time: Duration::ZERO,
    })
}

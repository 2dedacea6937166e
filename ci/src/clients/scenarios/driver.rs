//! Exchanges lines of JSON with a running driver.

use super::packages::Program;
use crate::error::Failure;
use ci::process::Process;
use serde_json::Value;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::Duration;

/// A step fails after this time, which exceeds the default timeout of a store.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// A driver that prints further lines has to wait.
const UNREAD_REPLIES_MAX: usize = 1;

/// The process of a driver, which is killed on drop.
pub(super) struct Driver {
    process: Process,
    replies: Receiver<String>,
    log: PathBuf,
}

impl Driver {
    pub(super) fn start(program: &Program, dir: &Path) -> Result<Self, Failure> {
        let log = dir.join(program.name).with_extension("log");
        let file = OpenOptions::new().create(true).append(true).open(&log);
        let mut command = Command::new("env");
        command.args(&program.command).args(program.name.split('-').nth(1));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(command.stderr(file.map_err(Failure::file(&log))?))?;
        let output = BufReader::new(process.child.stdout.take().expect("stdout is piped"));
        let (sender, replies) = sync_channel(UNREAD_REPLIES_MAX);
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        Ok(Self { process, replies, log })
    }

    pub(super) fn call(&mut self, call: &Value) -> Result<Value, Failure> {
        let broken = |why: String| {
            Failure::Scenario(format!(
                "the driver gave no valid reply ({why}); see {}",
                self.log.display()
            ))
        };
        let input = self.process.child.stdin.as_mut().expect("stdin is piped");
        input.write_all(format!("{call}\n").as_bytes()).map_err(|it| broken(it.to_string()))?;
        let line = self.replies.recv_timeout(STEP_TIMEOUT).map_err(|it| broken(it.to_string()))?;
        serde_json::from_str(&line).ok().filter(Value::is_object).ok_or_else(|| broken(line))
    }
}

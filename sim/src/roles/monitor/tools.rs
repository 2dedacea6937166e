//! Runs the real `ping` and `cluster` tools from their command lines, and captures what they print.

use std::io::Write;

use clap::Parser;
use sierradb_io::Io;
use sierradb_server::tool::{ClusterArgs, PingArgs, ToolOutput, run_cluster_on, run_ping_on};

use super::compare::{ensure, ensure_eq};
use super::http::Message;
use crate::roles::console::CapturedText;
use crate::violation::CheckResult;

/// The exit code of a tool that failed.
pub(super) const FAILED: u8 = 3;
/// The exit code of `cluster can-stop` if it could not run its check.
pub(super) const UNCHECKED: u8 = 4;

#[derive(Debug, Parser)]
enum Tool {
    Ping(PingArgs),
    Cluster(ClusterArgs),
}

#[derive(Debug, Clone)]
pub(super) struct ToolRun {
    line: String,
    pub(super) code: u8,
    pub(super) out: String,
    pub(super) err: String,
}

impl ToolRun {
    /// Checks the exit code, and that stderr contains `message`. If `message` is empty, stderr must be empty.
    pub(super) fn expect(&self, code: u8, message: &str) -> CheckResult {
        let has_message = self.err.contains(message) && self.err.is_empty() == message.is_empty();
        self.ensure(self.code == code && has_message, &format!("{code} and {message:?}"))
    }

    pub(super) fn ensure(&self, holds: bool, expected: &str) -> CheckResult {
        let Self { line, code, out, err } = self;
        let name: Vec<&str> =
            line.split(' ').take_while(|it| it.starts_with(char::is_alphabetic)).collect();
        ensure(holds, &format!("tool/{}", name.join("-")), || {
            format!(
                "`{line}` exited with {code}, stdout {out:?}, stderr {err:?}; expected {expected}"
            )
        })
    }
}

#[derive(Default)]
struct OutputBuffers {
    out: CapturedText,
    err: CapturedText,
}

impl ToolOutput for OutputBuffers {
    fn stdout(&self) -> Box<dyn Write + '_> {
        Box::new(&self.out)
    }

    fn stderr(&self) -> Box<dyn Write + '_> {
        Box::new(&self.err)
    }
}

/// Runs a command line such as `cluster status --server n1:9090`. `http_address` stands in for the `http.address` that
/// `ping` would read from the local configuration.
pub(super) async fn run(io: &Io, line: &str, http_address: Option<&str>) -> ToolRun {
    let words = ["sierradb"].into_iter().chain(line.split_whitespace());
    let tool = Tool::try_parse_from(words).expect("the role writes valid command lines");
    let console = OutputBuffers::default();
    let code = match tool {
        Tool::Ping(mut args) => {
            args.server.http_address = http_address.map(str::to_owned);
            run_ping_on(io, &args, &console).await
        }
        Tool::Cluster(args) => run_cluster_on(io, &args, &console).await,
    };
    let [out, err] = [console.out, console.err].map(CapturedText::into_text);
    ToolRun { line: line.to_owned(), code: code.expect("a vector accepts all output"), out, err }
}

/// The expected exit code and message of `ping`. They also determine the expected `/readyz` response.
pub(super) struct Readiness {
    pub(super) code: u8,
    pub(super) message: String,
}

impl Readiness {
    pub(super) fn predict(refusing: usize, buckets: usize, cause: &str) -> Self {
        let (code, message) = match refusing {
            0 => (0, String::new()),
            some if some < buckets => (0, format!("some appends are refused: {cause}")),
            _ => (FAILED, format!("appends are refused: {cause}")),
        };
        Self { code, message }
    }

    pub(super) fn check(&self, response: &Message) -> CheckResult {
        let status = if self.code == 0 { "200" } else { "503" };
        let body = if self.message.is_empty() { "ready" } else { &self.message };
        let found = (response.status(), response.body.trim_end(), response.header("allow"));
        ensure_eq("http/response", "/readyz", found, (status, body, ""))
    }
}

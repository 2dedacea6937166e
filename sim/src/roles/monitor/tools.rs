//! Runs the real `ping` and `cluster` tools from their command lines, and captures what they print.

use clap::Parser;
use sierradb_io::Io;
use sierradb_server::tool::{ClusterArgs, PingArgs, run_cluster_on, run_ping_on};

use super::compare::ensure;
use crate::roles::console::OutputBuffers;
use crate::violation::CheckResult;

/// The exit code of a tool that failed.
pub(super) const FAILED: u8 = 3;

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
    pub(super) fn expect_success(&self, is_expected: bool) -> CheckResult {
        let code = if is_expected { 0 } else { FAILED };
        self.ensure(self.code == code, &format!("the exit code {code}"))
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
    let [out, err] = console.into_texts();
    ToolRun { line: line.to_owned(), code: code.expect("a vector accepts all output"), out, err }
}

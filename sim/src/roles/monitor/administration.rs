//! Sends every administrative command. They go to a scratch server, because some would disturb the other clients.

use sierradb_protocol::command::table::COMMANDS;

use super::compare::{ensure_eq, error_code, to_json};
use crate::roles::scratch::ScratchServer;
use crate::roles::{ActorEnv, command_table, split_args};
use crate::violation::CheckResult;

const REQUESTS: &str = include_str!("administration.txt");

pub(super) async fn run(env: &ActorEnv, seed: u64) -> CheckResult {
    let mut server = ScratchServer::start(&env.host, seed, 0).await?;
    let with_help = COMMANDS.iter().filter(|it| it.subcommand(b"HELP").is_some());
    let helps: String = with_help.map(|it| format!("{} HELP\n", it.name)).collect();
    for line in helps.lines().chain(REQUESTS.lines()) {
        command_table::record_coverage(&mut env.ctx.sent.borrow_mut(), &split_args(line));
        let reply = to_json(&server.client.request(line).await?);
        let expected = (line == "CLUSTER INFO").then_some("ERR");
        ensure_eq("reply/refused", line, error_code(&reply), expected)?;
    }
    server.finish(Ok(()))
}

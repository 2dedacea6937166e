//! Administrative commands, refused connections and failed logins, all of which the journal must record.

use serde_json::{Value as Json, json};
use sierradb_io::Prng;
use sierradb_protocol::command::table::COMMANDS;

use super::clock::SECOND;
use super::connection::read_available;
use super::{PORT, Sandbox, run_until_idle};
use crate::roles::monitor::compare::{ensure_eq, error_code};
use crate::violation::CheckResult;

/// Administrative requests that must succeed, one per line. They run in the sandbox because some would disturb the
/// clients of the main servers.
const ADMINISTRATION: &str = include_str!("administration.txt");

impl Sandbox {
    /// Sends administrative requests, requests with replies turned off, and a request that the user lacks permission
    /// for.
    pub(super) async fn send_admin_requests(&mut self) -> CheckResult {
        let id = self.connect().await?;
        let with_help = COMMANDS.iter().filter(|it| it.subcommand(b"HELP").is_some());
        let helps: String = with_help.map(|it| format!("{} HELP\n", it.name)).collect();
        for line in ADMINISTRATION.lines().chain(helps.lines()) {
            let mut pending = self.send(id, line).await?;
            if line.starts_with("MEMORY USAGE") {
                pending.logged = json!({ "partition": self.partition_of("quiet") });
            }
            let reply = self.finish_request(pending).await?;
            ensure_eq("reply/refused", line, error_code(&reply), None)?;
        }
        for line in ["CLIENT REPLY OFF", "CLIENT REPLY SKIP", "PING"] {
            let pending = self.send(id, line).await?;
            self.predict_log_line(pending, &Json::Null);
        }
        self.expect_reply(id, "CLIENT REPLY ON", json!("OK")).await?;
        for line in ["READONLY", "READWRITE"] {
            self.expect_reply(id, line, json!("OK")).await?;
        }
        for line in ["CLUSTER INFO", "CLIENT KILL 127.0.0.1:1"] {
            self.expect_error(id, line, "ERR").await?;
        }
        self.expect_reply(id, "AUTH mute any", json!("OK")).await?;
        self.expect_error(id, "DBSIZE", "NOPERM").await?;
        self.expect_reply(id, "QUIT", json!("OK")).await?;
        self.check_closed(id).await
    }

    /// Checks that the server has closed this connection and no other, and closes the client's end.
    pub(super) async fn check_closed(&mut self, id: u64) -> CheckResult {
        self.drain_connections().await?;
        let closed = self.connections.extract_if(.., |_, it| it.is_closed).map(|it| it.0).collect();
        run_until_idle().await;
        ensure_eq("clients/closed", "the list of closed connections", closed, vec![id])
    }

    pub(super) async fn test_client_limit(&mut self, rng: &mut Prng) -> CheckResult {
        while (self.connections.len() as u64) < self.settings.max_clients {
            self.connect().await?;
        }
        for _ in 0..rng.between(1, 3) {
            self.connect_over_limit().await?;
        }
        Ok(())
    }

    pub(super) async fn connect_over_limit(&mut self) -> CheckResult {
        let (mut stream, mut input) = (self.dial(PORT).await?, Vec::new());
        run_until_idle().await;
        self.process.refused += 1;
        let found = (read_available(&mut stream, &mut input), String::from_utf8_lossy(&input));
        let expected = (true, "-ERR max number of clients reached\r\n".into());
        ensure_eq("clients/limit", "a refusal", found, expected)
    }

    /// Sends a wrong password, and waits for the delayed reply.
    pub(super) async fn fail_login(&mut self) -> CheckResult {
        let id = self.connect().await?;
        let pending = self.send(id, "AUTH nobody wrong").await?;
        self.drain_connections().await?;
        self.advance_clock(2 * SECOND).await?;
        let reply = self.finish_request(pending).await?;
        ensure_eq("reply/auth", "a login", error_code(&reply), Some("WRONGPASS"))
    }
}

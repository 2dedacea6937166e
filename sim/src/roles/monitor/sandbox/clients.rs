//! Checks `CLIENT` against the model of the connections, and the counters of refused connections and denied requests.

use serde_json::{Value as Json, json};
use sierradb_io::Prng;

use super::clock::{MILLI, SECOND};
use super::connection::{Connection, take_arrived};
use super::{CONTROL, PORT, Sandbox, settle};
use crate::roles::monitor::compare::{error, error_code, pick, same};
use crate::violation::Checked;

const TYPES: [&str; 4] = ["normal", "pubsub", "master", "replica"];

fn has_type(connection: &Connection, kind: &str) -> bool {
    kind == if connection.subscribed() > 0 { "pubsub" } else { "normal" }
}

/// The line of a connection in `CLIENT LIST`.
fn line(id: u64, connection: &Connection, now_us: u64) -> String {
    let shown = &connection.shown;
    let flags = match (connection.subscribed() > 0, shown.queued.is_some()) {
        (false, false) => "N",
        (true, false) => "P",
        (false, true) => "x",
        (true, true) => "Px",
    };
    let [library, version] = &shown.library;
    format!(
        "id={id} addr={} laddr=127.0.0.1:{PORT} name={} age={} idle={} flags={flags} db=0 sub={} psub={} esub={} multi={} \
         qbuf=0 omem=0 cmd={} user={} resp={} lib-name={library} lib-ver={version}\n",
        shown.address,
        shown.name,
        (now_us - shown.opened_us) / SECOND,
        (now_us - shown.active_us) / SECOND,
        shown.channels,
        shown.patterns,
        connection.subscriptions.len(),
        shown.queued.map_or(-1, u64::cast_signed),
        shown.command.as_deref().unwrap_or("NULL"),
        shown.user,
        shown.resp,
    )
}

impl Sandbox {
    /// Changes what the server shows about a connection, and reads it back.
    pub(super) async fn identify(&mut self, draw: &mut Prng) -> Checked {
        let (id, word) = (self.any_connection(draw).await?, format!("w{}", draw.below(100)));
        let default_resp = self.setup.number("network.default_protocol");
        let connection = self.connection(id);
        let (shown, mut reply) = (&mut connection.shown, Some("OK"));
        let [library, version] = &mut shown.library;
        let request = match draw.below(9) {
            0 | 1 => format!("CLIENT SETNAME {}", set(&mut shown.name, &word)),
            2 => format!("CLIENT SETNAME {}", set(&mut shown.name, "")),
            3 => format!("CLIENT SETINFO LIB-NAME {}", set(library, &word)),
            4 => format!("CLIENT SETINFO LIB-VER {}", set(version, &word)),
            5 => format!(
                "CLIENT {} {}",
                pick(draw, &["NO-EVICT", "NO-TOUCH"]),
                pick(draw, &["ON", "OFF"])
            ),
            6 | 7 => {
                // In RESP2, a connection with subscriptions could send nothing else.
                let is_subscribed =
                    !connection.subscriptions.is_empty() || shown.channels + shown.patterns > 0;
                shown.resp = if is_subscribed { 3 } else { draw.between(2, 3) };
                (shown.user, reply) = ("second", None);
                format!(
                    "HELLO {} AUTH second any SETNAME {}",
                    shown.resp,
                    set(&mut shown.name, &word)
                )
            }
            _ => {
                (shown.user, shown.resp, shown.channels, shown.patterns) =
                    ("default", default_resp, 0, 0);
                shown.name.clear();
                connection.subscriptions.clear();
                reply = Some("RESET");
                "RESET".to_owned()
            }
        };
        match reply {
            Some(reply) => self.expect(id, &request, json!(reply)).await?,
            None => drop(self.ask(id, &request).await?),
        }
        let name = Some(self.connection(id).shown.name.clone()).filter(|name| !name.is_empty());
        self.expect(id, "CLIENT GETNAME", json!(name)).await?;
        self.expect(id, "CLIENT ID", json!(id)).await?;
        let now_us = self.clock.now_us();
        let expected = line(id, self.connection(id), now_us);
        self.expect(id, "CLIENT INFO", json!(expected)).await
    }

    /// Lists all connections, or those of a type, or those with some ids.
    pub(super) async fn list_clients(&mut self, draw: &mut Prng) -> Checked {
        let (kind, ids) =
            (pick(draw, &TYPES), [0; 2].map(|_| draw.between(1, self.process.accepted + 1)));
        let (filter, now_us) = (draw.below(4), self.clock.now_us());
        let request = match (filter, ids) {
            (0, _) => format!("CLIENT LIST TYPE {kind}"),
            (1, [first, second]) => format!("CLIENT LIST ID {first} {second}"),
            _ => "CLIENT LIST".to_owned(),
        };
        let shown = &mut self.connection(CONTROL).shown;
        (shown.command, shown.active_us) = (Some("client".to_owned()), now_us);
        let is_listed = |(id, connection): &(&u64, &Connection)| match filter {
            0 => has_type(connection, kind),
            1 => ids.contains(id),
            _ => true,
        };
        let listed = self.connections.iter().filter(is_listed);
        let expected: String = listed.map(|(id, it)| line(*id, it, now_us)).collect();
        self.expect(CONTROL, &request, json!(expected)).await
    }

    /// Kills the connections that match drawn filters. All others must stay open.
    pub(super) async fn kill_clients(&mut self, draw: &mut Prng) -> Checked {
        let (caller, target) = (self.any_connection(draw).await?, self.any_connection(draw).await?);
        let caller = if self.connections.contains_key(&caller) && draw.chance(1, 2) {
            caller
        } else {
            CONTROL
        };
        let address = self.connection(target).shown.address.clone();
        match draw.below(8) {
            0 => {
                return self
                    .expect(caller, "CLIENT KILL 127.0.0.1:1", error("ERR No such client"))
                    .await;
            }
            1 => self.expect(caller, &format!("CLIENT KILL {address}"), json!("OK")).await?,
            2 => self.expect(target, "QUIT", json!("OK")).await?,
            _ => return self.kill_by_filters(draw, caller, target).await,
        }
        self.check_closed(&[target]).await
    }

    async fn kill_by_filters(&mut self, draw: &mut Prng, caller: u64, target: u64) -> Checked {
        let address = self.connection(target).shown.address.clone();
        let (kind, user) = (
            pick(draw, &["normal", "normal", "pubsub", "master"]),
            pick(draw, &["default", "second"]),
        );
        let (port, skip) =
            (pick(draw, &[PORT, PORT, 1]), pick(draw, &["", " SKIPME yes", " SKIPME no"]));
        type Matches<'a> = &'a dyn Fn(u64, &Connection) -> bool;
        let (mut request, mut killed) =
            ("CLIENT KILL".to_owned(), Vec::from_iter(self.connections.keys().copied()));
        let filters: [(String, Matches<'_>); 5] = [
            (format!(" ID {target}"), &|id, _| id == target),
            (format!(" ADDR {address}"), &|id, _| id == target),
            (format!(" LADDR 127.0.0.1:{port}"), &|_, _| port == PORT),
            (format!(" TYPE {kind}"), &|_, it| has_type(it, kind)),
            (format!(" USER {user}"), &|_, it| it.shown.user == user),
        ];
        let first = draw.below(5);
        for (_, (words, matches)) in
            (0..).zip(filters).filter(|(at, _)| *at == first || draw.chance(1, 4))
        {
            request.push_str(&words);
            killed.retain(|id| self.connections.get(id).is_some_and(|it| matches(*id, it)));
        }
        // The control connection must survive, so it sends a request that would match it.
        let (caller, skip) = if killed.contains(&CONTROL) { (CONTROL, "") } else { (caller, skip) };
        killed.retain(|id| *id != caller || skip == " SKIPME no");
        self.expect(caller, &format!("{request}{skip}"), json!(killed.len())).await?;
        self.check_closed(&killed).await
    }

    /// Checks that the server has closed exactly these connections, and closes their other ends.
    pub(super) async fn check_closed(&mut self, expected: &[u64]) -> Checked {
        self.pump().await?;
        let closed: Vec<u64> =
            self.connections.extract_if(.., |_, it| it.is_closed).map(|it| it.0).collect();
        settle().await;
        same("clients/closed", "the list of closed connections", closed.as_slice(), expected)
    }

    /// Switches replies off, or skips one. The muted requests still count.
    pub(super) async fn mute_replies(&mut self, draw: &mut Prng) -> Checked {
        let id = self.any_connection(draw).await?;
        let on = ("CLIENT REPLY ON", "OK");
        let scripts: [(&[&str], _); 4] = [
            (&["CLIENT REPLY OFF", "PING", "PING"], on),
            (&["CLIENT REPLY OFF", "CLIENT REPLY SKIP", "PING", "PING"], on),
            (&["CLIENT REPLY SKIP"], on),
            (&["CLIENT REPLY SKIP", "PING"], ("ECHO heard", "heard")),
        ];
        let (muted, (last, reply)) = pick(draw, &scripts);
        for request in muted {
            let pending = self.send(id, request).await?;
            self.record(pending, &Json::Null);
        }
        self.expect(id, last, json!(reply)).await?;
        same("reply/muted", "the number of further replies", self.connection(id).replies.len(), 0)
    }

    /// Opens connections up to the limit, and then some that must be refused.
    pub(super) async fn crowd(&mut self, draw: &mut Prng) -> Checked {
        while (self.connections.len() as u64) < self.setup.max_clients {
            self.connect().await?;
        }
        for _ in 0..draw.between(1, 3) {
            let (mut stream, mut input) = (self.dial(PORT).await?, Vec::new());
            settle().await;
            let found = (take_arrived(&mut stream, &mut input), String::from_utf8_lossy(&input));
            same(
                "clients/limit",
                "a refusal",
                found,
                (true, "-ERR max number of clients reached\r\n".into()),
            )?;
            self.process.rejected += 1;
        }
        self.list_clients(draw).await
    }

    /// Fails to log in, or logs in as a limited user and sends what it may not.
    pub(super) async fn deny(&mut self, draw: &mut Prng) -> Checked {
        let id = self.connect().await?;
        let [logins, commands, streams] = &mut self.process.denied;
        if *logins < 3 && draw.chance(1, 3) {
            *logins += 1;
            // The delay of the reply ends before the server next samples itself.
            self.advance(self.until_sample_us()).await?;
            let pending = self.send(id, "AUTH nobody wrong").await?;
            self.pump().await?;
            self.advance(400 * MILLI).await?;
            return same(
                "reply/auth",
                "a wrong login",
                error_code(&self.finish(pending).await?),
                Some("WRONGPASS"),
            );
        }
        let (request, counter) =
            if draw.chance(1, 2) { ("DBSIZE", commands) } else { ("ESVER s1", streams) };
        *counter += 1;
        self.expect(id, "AUTH reader any", json!("OK")).await?;
        let mut pending = self.send(id, request).await?;
        pending.is_rejected = true;
        same("reply/denied", request, error_code(&self.finish(pending).await?), Some("NOPERM"))?;
        self.connection(id).shown.user = "reader";
        self.list_clients(draw).await?;
        let expected = self.slow_log(usize::MAX, |stream| stream == "s0");
        self.expect(id, "SLOWLOG GET -1", expected).await?;
        self.close(id).await;
        Ok(())
    }
}

/// Stores a value in the model, and returns it for the request.
fn set<'a>(field: &mut String, value: &'a str) -> &'a str {
    value.clone_into(field);
    value
}

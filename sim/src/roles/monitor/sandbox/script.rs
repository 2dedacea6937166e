//! Runs the scripts of `sim/tests/scripts` against a sandbox server.
//!
//! Each row has the form `step => expected output`, and indented lines continue it. In the output, `…` matches any text, and
//! a new `$name` at the start captures the first word for later rows. A row without `=>` must have an output that is not an error.
//! `$addr2` is the address of connection 2, `$large` a payload of 30,000 bytes, and `$peer` and `$version` describe the server.
//!
//! | Step | Effect | Output |
//! |---|---|---|
//! | `2 PING` | Sends a request on connection 2. Connections open on first use, in order. | All replies and pushes |
//! | `send 2 PING`, `read 2` | Sends without reading; reads without letting the server run. | The same, for `read` |
//! | `refused` | Opens a connection that exceeds the limit. | |
//! | `wait 500` | Advances the clock by 500 microseconds. | |
//! | `stall`, `resume` | Blocks the next fsync; lets it finish. | |
//! | `restart` | Kills the server and starts it again. | |
//! | `scrape`, `info` | Fetches the metrics. `info` also sends `INFO all` on connection 1, which must agree. | |
//! | `get NAME`, `list PREFIX`, `count PREFIX` | Looks up fetched figures. | A value; names and values; their number |
//! | `sum NAME NAME` | Adds up fields of `INFO`. | The sum |
//! | `sections ARGUMENTS` | Sends `INFO` on connection 1. | The section names |
//! | `export 200` | Answers a trace export with this status. | The request without its random ids |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use serde_json::Value as Json;
use sierradb_io::sim::{self, OpFault, SimConfig};
use sierradb_io::{DiskOp, Listener, Prng};
use tokio::io::AsyncWriteExt;

use super::connection::read_available;
use super::lifecycle::SandboxSettings;
use super::{Sandbox, run_until_idle};
use crate::roles::monitor::compare::{ensure, items, text, violation};
use crate::roles::monitor::http::Message;
use crate::roles::monitor::stats::Stats;
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

const COLLECTOR_PORT: u16 = 4_318;

/// How long a script waits after a step, in simulated time. This is enough for the server to finish any work that is
/// not stalled.
const WORK_MS: u64 = 100;
const STALL_MS: u64 = 10_000;

struct Runner {
    sandbox: Sandbox,
    collector: Option<Box<dyn Listener>>,
    variables: BTreeMap<String, String>,
    info: Stats,
    metrics: Stats,
}

/// Runs a script against a simulated server with these settings and a manual clock.
///
/// # Errors
/// Fails with a list of all rows whose output differs, or if a step cannot run.
pub fn run_script(settings: &[(&'static str, &str)], script: &str) -> CheckResult {
    let setup =
        SandboxSettings::from_values(settings.iter().map(|it| (it.0, it.1.to_owned())).collect());
    let config = SimConfig { syncs_share_thread: false, ..SimConfig::default() };
    sim::run_with(1, config, |host| async move {
        let sandbox = Sandbox::start_on(host, setup).await?;
        let collector = sandbox.io.net().bind(([127, 0, 0, 1], COLLECTOR_PORT).into()).await.ok();
        let variables = BTreeMap::from([
            ("$large".to_owned(), "x".repeat(30_000)),
            ("$peer".to_owned(), sandbox.identity[2].clone()),
            ("$version".to_owned(), env!("CARGO_PKG_VERSION").to_owned()),
        ]);
        let (info, metrics) = Default::default();
        Runner { sandbox, collector, variables, info, metrics }.run(script).await
    })
}

impl Runner {
    async fn run(&mut self, script: &str) -> CheckResult {
        let (script, mut failures) = (script.replace("\n    ", " "), String::new());
        for row in script.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
            let (step, expected) = row.split_once(" =>").unzip();
            let output = self.step(&self.expand(step.unwrap_or(row))).await?;
            let is_right = match expected.map(|it| self.expand(it.trim())) {
                Some(pattern) => {
                    if let Some(name) = pattern.split(' ').next().filter(|it| it.starts_with('$')) {
                        let value = output.split(' ').next().unwrap_or_default();
                        self.variables.insert(name.to_owned(), value.to_owned());
                    }
                    matches(&self.expand(&pattern), &output)
                }
                None => !output.is_empty() && !output.starts_with('-'),
            };
            if !is_right {
                failures += &format!("\n{row}\n    got {output}");
            }
        }
        ensure(failures.is_empty(), "script", || failures)
    }

    fn expand(&self, text: &str) -> String {
        let connections = self.sandbox.connections.iter();
        let addresses = connections.map(|(id, it)| (format!("$addr{id}"), it.address()));
        let all = addresses.rev().chain(self.variables.clone());
        all.fold(text.to_owned(), |text, (name, value)| text.replace(&name, &value))
    }

    async fn step(&mut self, step: &str) -> CheckResult<String> {
        let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
        let sandbox = &mut self.sandbox;
        let figures =
            if self.info.with_prefix(rest).is_empty() { &self.metrics } else { &self.info };
        match verb {
            "get" => return Ok(figures.get(rest).unwrap_or_default().to_owned()),
            "sum" => {
                let sum: Result<u64, _> = rest.split(' ').map(|it| self.info.number(it)).sum();
                return Ok(sum?.to_string());
            }
            "count" => return Ok(figures.with_prefix(rest).len().to_string()),
            "list" => {
                let rows =
                    figures.with_prefix(rest).into_iter().map(|(name, it)| format!("{name} {it}"));
                return Ok(rows.collect::<Vec<_>>().join(" "));
            }
            "sections" => return Ok(sandbox.info(rest).await?.sections.join(" ")),
            "export" => return self.receive_trace_export(rest).await,
            "read" => return self.read(parse_number(rest)?),
            "send" => self.send(rest).await?,
            "refused" => sandbox.connect_over_limit().await?,
            "wait" => sandbox.clock.advance(parse_number(rest)?),
            "stall" => {
                sandbox.inject_fault(DiskOp::Sync, OpFault::Stall(Duration::from_millis(STALL_MS)))
            }
            "resume" => sleep_ms(STALL_MS).await,
            "restart" => {
                sandbox.connections.clear();
                sandbox.boot().await?;
            }
            "scrape" => self.metrics = sandbox.scrape(&mut Prng::new(0)).await?,
            "info" => {
                self.metrics = sandbox.scrape(&mut Prng::new(0)).await?;
                self.info = sandbox.info("all").await?;
                self.info.check_info()?;
                self.metrics.check_agreement(&self.info, &[])?;
            }
            id => {
                self.send(step).await?;
                sleep_ms(WORK_MS).await;
                self.sandbox.drain_connections().await?;
                return self.read(parse_number(id)?);
            }
        }
        sleep_ms(WORK_MS).await;
        Ok("done".to_owned())
    }

    async fn send(&mut self, step: &str) -> CheckResult {
        let (id, request) = step.split_once(' ').unwrap_or_default();
        if parse_number(id)? > self.sandbox.process.accepted {
            self.sandbox.connect().await?;
        }
        self.sandbox.send(parse_number(id)?, &request.replace("\"\"", "")).await.map(drop)
    }

    fn read(&mut self, id: u64) -> CheckResult<String> {
        let connection = self.sandbox.connection(id);
        connection.receive()?;
        let mut parts: Vec<_> = connection.replies.drain(..).map(|it| format_reply(it.0)).collect();
        if connection.is_closed {
            parts.push("(closed)".to_owned());
            self.sandbox.connections.remove(&id);
        }
        Ok(parts.join(" "))
    }

    async fn receive_trace_export(&self, status: &str) -> CheckResult<String> {
        let accepted = self.collector.as_ref().and_then(|it| it.accept().now_or_never()?.ok());
        let Some((mut stream, _)) = accepted else { return Ok(String::new()) };
        let (mut bytes, mut ids) = (Vec::new(), BTreeSet::new());
        read_available(&mut stream, &mut bytes);
        let incomplete = || violation("traces/request", "an export is incomplete");
        let request = Message::parse(&bytes, false).ok_or_else(incomplete)?;
        let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap_or_default();
        run_until_idle().await;
        let mut body: Json = serde_json::from_str(&request.body).unwrap_or_default();
        let spans = body.pointer_mut("/resourceSpans/0/scopeSpans/0/spans");
        for span in spans.and_then(Json::as_array_mut).into_iter().flatten() {
            for (name, digits) in [("traceId", 32), ("spanId", 16)] {
                let id = span.as_object_mut().and_then(|it| it.remove(name)).unwrap_or_default();
                let is_new = text(&id).len() == digits && ids.insert(id.to_string());
                ensure(is_new, "traces/id", || format!("a span has the {name} {id}"))?;
            }
        }
        let content_type = request.header("content-type");
        Ok(format!("{} {} {}", request.first_line, content_type, format_reply(body)))
    }
}

fn parse_number(word: &str) -> CheckResult<u64> {
    word.parse().map_err(|_| violation("script", format!("{word:?} is not a step or a number")))
}

/// Formats a reply on one line: an error as `-CODE text`, a pushed event as `event`, text as it is, and the rest as JSON.
fn format_reply(mut reply: Json) -> String {
    reply.sort_all_objects();
    match (&reply, reply.get("error")) {
        (_, Some(error)) => format!("-{}", text(error)),
        (Json::String(text), _) if !text.is_empty() => text.lines().collect::<Vec<_>>().join(" "),
        _ if items(&reply).first().is_some_and(|kind| kind == "event") => "event".to_owned(),
        _ => reply.to_string(),
    }
}

/// Returns whether `output` matches `pattern`. A space after a comma is optional, so that long JSON can be wrapped.
fn matches(pattern: &str, output: &str) -> bool {
    let [pattern, output] = [pattern, output].map(|it| it.replace(", ", ","));
    let mut parts = pattern.split('…');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
        return pattern == output;
    };
    let middle = output.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|it| parts.try_fold(it, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

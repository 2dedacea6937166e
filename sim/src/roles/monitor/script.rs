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
//! | `refused` | Opens a connection that exceeds the limit. | The refusal |
//! | `wait 500` | Advances the clock by 500 microseconds. | |
//! | `stall`, `resume` | Blocks the next fsync; lets it finish. | |
//! | `fail`, `free 500`, `flip FILE 500` | Fails the next fsync; leaves 500 bytes free on the disk; flips a bit of that byte. | |
//! | `http GET /livez`, `sierradb ping` | Sends an HTTP request; runs a tool. | The status or exit code, and the text |
//! | `file FILE` | Reads a file of the data directory. | Its lines |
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
use sierradb_io::sim::{self, Fault, OpFault, SimConfig, Target};
use sierradb_io::{DiskOp, Listener};
use tokio::io::AsyncWriteExt;

use super::clock::ManualClock;
use super::compare::{ensure, field, items, text, violation};
use super::http::{HTTP_PORT, Message, parse_scrape};
use super::sandbox::{Sandbox, WORK_MS, read_available};
use super::stats::Stats;
use super::tools;
use crate::disks::DIR;
use crate::roles::scratch::PORT;
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

const COLLECTOR_PORT: u16 = 4_318;

const STALL_MS: u64 = 10_000;

struct Runner<'a> {
    settings: &'a [(&'static str, &'a str)],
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
    let config = SimConfig { syncs_share_thread: false, ..SimConfig::default() };
    sim::run_with(1, config, |host| async move {
        let sandbox = Sandbox::start(host, ManualClock::new().into(), settings).await?;
        let collector = sandbox.io.net().bind(([127, 0, 0, 1], COLLECTOR_PORT).into()).await.ok();
        let variables = BTreeMap::from([
            ("$large".to_owned(), "x".repeat(30_000)),
            ("$peer".to_owned(), text(field(&sandbox.hello, "peer_id")).to_owned()),
            ("$version".to_owned(), env!("CARGO_PKG_VERSION").to_owned()),
        ]);
        let (info, metrics) = Default::default();
        Runner { settings, sandbox, collector, variables, info, metrics }.run(script).await
    })
}

impl Runner<'_> {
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
        let addresses = connections.map(|(id, it)| (format!("$addr{id}"), it.0.clone()));
        let all = addresses.rev().chain(self.variables.clone());
        all.fold(text.to_owned(), |text, (name, value)| text.replace(&name, &value))
    }

    async fn step(&mut self, step: &str) -> CheckResult<String> {
        let step = step.replace("\"\"", "");
        let (verb, rest) = step.split_once(' ').unwrap_or((&step, ""));
        let (first, second) = rest.split_once(' ').unwrap_or_default();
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
            "sections" => return Ok(self.read_info(rest).await?.sections.join(" ")),
            "export" => return self.receive_trace_export(rest).await,
            "read" => return sandbox.read(parse_number(rest)?).map(format_replies),
            "send" => sandbox.send(parse_number(first)?, second).await?,
            "refused" => {
                let mut bytes = Vec::new();
                let is_closed = read_available(&mut sandbox.dial(PORT).await?, &mut bytes);
                return Ok(one_line(&bytes) + if is_closed { " (closed)" } else { "" });
            }
            "wait" => sandbox.clock.advance(parse_number(rest)?),
            "stall" => {
                sandbox.host.inject(on_sync(OpFault::Stall(Duration::from_millis(STALL_MS))))
            }
            "resume" => sleep_ms(STALL_MS).await,
            "fail" => sandbox.host.inject(on_sync(OpFault::Eio)),
            "free" => {
                sandbox.host.inject(Fault::Free);
                sandbox.host.inject(Fault::Fill { free_bytes: parse_number(rest)? });
            }
            "flip" => {
                sandbox.host.flip_bit(format!("{DIR}/{first}"), parse_number(second)?, 3);
            }
            "file" => {
                let bytes = sandbox.host.current_image(format!("{DIR}/{rest}"));
                return Ok(one_line(&bytes.unwrap_or_default()));
            }
            "http" => {
                let response = sandbox.http(rest).await?;
                return Ok(one_line(
                    format!("{}\n{}", response.status(), response.body).as_bytes(),
                ));
            }
            "sierradb" => {
                let line = format!("{rest} --server 127.0.0.1:{PORT}");
                let http = format!("127.0.0.1:{HTTP_PORT}");
                let exit = Box::pin(tools::run(&sandbox.io, &line, Some(&http))).await;
                sleep_ms(WORK_MS).await;
                return Ok(one_line(format!("{}\n{}{}", exit.code, exit.out, exit.err).as_bytes()));
            }
            "restart" => {
                sandbox.connections.clear();
                let (host, clock) = (sandbox.host.clone(), sandbox.clock.clone());
                *sandbox = Sandbox::start(host, clock, self.settings).await?;
            }
            "scrape" => self.metrics = parse_scrape(&sandbox.http("GET /metrics").await?)?,
            "info" => {
                self.metrics = parse_scrape(&sandbox.http("GET /metrics").await?)?;
                self.info = self.read_info("all").await?;
                self.info.check_info()?;
                self.metrics.check_agreement(&self.info, &[])?;
            }
            id => return sandbox.request(parse_number(id)?, rest).await.map(format_replies),
        }
        sleep_ms(WORK_MS).await;
        Ok("done".to_owned())
    }

    async fn read_info(&mut self, sections: &str) -> CheckResult<Stats> {
        let replies = self.sandbox.request(1, format!("INFO {sections}").trim_end()).await?;
        Stats::parse_info(replies.first().map_or("", text))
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
        sleep_ms(1).await;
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

fn on_sync(fault: OpFault) -> Fault {
    Fault::On { op: DiskOp::Sync, target: Target::Suffix(".seg".to_owned()), after: 0, fault }
}

fn one_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).lines().collect::<Vec<_>>().join(" ")
}

fn format_replies(replies: Vec<Json>) -> String {
    replies.into_iter().map(format_reply).collect::<Vec<_>>().join(" ")
}

fn parse_number(word: &str) -> CheckResult<u64> {
    word.parse().map_err(|_| violation("script", format!("{word:?} is not a step or a number")))
}

/// Formats a reply on one line: an error as `-CODE text`, a pushed event as `event`, text as it is, and the rest as JSON.
fn format_reply(mut reply: Json) -> String {
    reply.sort_all_objects();
    match (&reply, reply.get("error")) {
        (_, Some(error)) => format!("-{}", text(error)),
        (Json::String(text), _) if !text.is_empty() => one_line(text.as_bytes()),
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

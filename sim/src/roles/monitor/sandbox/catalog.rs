//! Checks the replies that do not depend on stored data: `COMMAND`, the `HELP` subcommands, the commands that exist for Redis
//! clients, and `ECLUSTER` on a single-node server.

use serde_json::{Value as Json, json};
use sierradb_io::Prng;
use sierradb_protocol::command::table::COMMANDS;
use sierradb_protocol::command::{Argument, ArgumentKind, Spec};

use super::{CONTROL, PORT, Sandbox};
use crate::roles::monitor::compare::{error, extend, items, pick, same_json};
use crate::violation::Checked;

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// The name of a command or subcommand in the replies of `COMMAND`.
fn full_name(parent: &str, spec: &Spec) -> String {
    format!("{parent}{}{}", if parent.is_empty() { "" } else { "|" }, spec.name).to_lowercase()
}

fn info(parent: &str, spec: &Spec) -> Json {
    let flags: Json = spec.flags.iter().filter_map(|flag| flag.as_str()).collect();
    let subcommands: Json = spec.subcommands.iter().map(|it| info(spec.name, it)).collect();
    json!([full_name(parent, spec), spec.arity, flags, 0, 0, 0, [], [], subcommands])
}

/// An entry of `COMMAND INFO` without its ACL categories, which the role `users` checks.
fn without_categories(entry: &Json) -> Json {
    let part = |(at, part): (usize, &Json)| match at {
        6 => None,
        9 => Some(items(part).iter().map(without_categories).collect()),
        _ => Some(part.clone()),
    };
    if entry.is_null() {
        Json::Null
    } else {
        items(entry).iter().enumerate().filter_map(part).collect()
    }
}

fn docs(parent: &str, spec: &Spec) -> (String, Json) {
    let arguments: Json = spec.arguments.iter().map(argument).collect();
    let mut about = json!({ "summary": spec.summary, "since": spec.since, "group": spec.group, "arguments": arguments });
    if !spec.subcommands.is_empty() {
        let subcommands: Json = spec.subcommands.iter().map(|it| docs(spec.name, it)).collect();
        extend(&mut about, json!({ "subcommands": subcommands }));
    }
    (full_name(parent, spec), about)
}

fn argument(it: &Argument) -> Json {
    let (kind, parts) = match it.kind {
        ArgumentKind::String => ("string", None),
        ArgumentKind::Integer => ("integer", None),
        ArgumentKind::UnixTime => ("unix-time", None),
        ArgumentKind::Pattern => ("pattern", None),
        ArgumentKind::PureToken => ("pure-token", None),
        ArgumentKind::OneOf(parts) => ("oneof", Some(parts)),
        ArgumentKind::Block(parts) => ("block", Some(parts)),
    };
    let flags = [it.optional.then_some("optional"), it.multiple.then_some("multiple")];
    let flags: Vec<&str> = flags.into_iter().flatten().collect();
    let fields = [
        ("name", Some(json!(it.name))),
        ("type", Some(json!(kind))),
        ("token", it.token.map(Json::from)),
        ("flags", (!flags.is_empty()).then(|| json!(flags))),
        ("arguments", parts.map(|parts| parts.iter().map(argument).collect())),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

impl Sandbox {
    /// Asks about commands, and sends one that exists only for Redis clients.
    pub(super) async fn query_catalog(&mut self, draw: &mut Prng) -> Checked {
        let spec = pick(draw, COMMANDS);
        let (request, expected) = match draw.below(8) {
            0 => (
                pick(draw, &["COMMAND", "COMMAND INFO"]).to_owned(),
                COMMANDS.iter().map(|it| info("", it)).collect(),
            ),
            _ => (format!("COMMAND INFO {} nosuch", spec.name), json!([info("", &spec), null])),
        };
        let found: Json =
            items(&self.ask(CONTROL, &request).await?).iter().map(without_categories).collect();
        same_json("reply/command-info", &request, &found, &expected)?;
        self.expect(
            CONTROL,
            &format!("COMMAND DOCS nosuch {}", spec.name),
            Json::from_iter([docs("", &spec)]),
        )
        .await?;
        self.expect(CONTROL, "COMMAND COUNT", json!(COMMANDS.len())).await?;

        let prefix = pick(draw, &["", "ep", "client|", "s"]);
        let names = COMMANDS.iter().flat_map(|command| {
            let subcommands = command.subcommands.iter().map(|it| full_name(command.name, it));
            [full_name("", command)].into_iter().chain(subcommands)
        });
        let filter =
            if prefix.is_empty() { String::new() } else { format!(" FILTERBY PATTERN {prefix}*") };
        self.expect(
            CONTROL,
            &format!("COMMAND LIST{filter}"),
            names.filter(|it| it.starts_with(prefix)).collect(),
        )
        .await?;

        let with_help: Vec<&Spec> =
            COMMANDS.iter().filter(|it| it.subcommand(b"HELP").is_some()).collect();
        let Spec { name, subcommands, .. } = pick(draw, &with_help);
        let lines =
            subcommands.iter().flat_map(|it| [it.name.to_owned(), format!("    {}", it.summary)]);
        let title = format!("{name} <subcommand> [<arg> [value] ...]. Subcommands are:");
        self.expect(CONTROL, &format!("{name} HELP"), [title].into_iter().chain(lines).collect())
            .await?;

        let fixed = [
            ("ROLE", json!(["master", 0, []])),
            ("MODULE LIST", json!([])),
            ("SELECT 0", json!("OK")),
            ("PING hello", json!("hello")),
            ("CLUSTER INFO", error(NO_CLUSTER)),
            ("READONLY", error(NO_CLUSTER)),
            ("READWRITE", error(NO_CLUSTER)),
        ];
        let (request, reply) = pick(draw, &fixed);
        self.expect(CONTROL, request, reply).await
    }

    /// Checks that a single-node server appears as a cluster of one.
    pub(super) async fn query_cluster(&mut self, draw: &mut Prng) -> Checked {
        let (buckets, partitions) =
            (self.setup.number("bucket.count"), self.setup.number("partition.count"));
        let (address, partition) = (format!("127.0.0.1:{PORT}"), draw.below(partitions));
        let status = json!({
            "cluster_id": "0000000000000000", "name": "sierradb", "node_id": 0, "nodes_up": 1, "nodes_total": 1, "factor": 1,
            "buckets": buckets, "without_leader": 0, "quarantined": 0, "ready": self.process.refusing == 0, "voters": 1,
            "moving": 0, "paused": false,
        });
        let node = json!({
            "node_id": 0, "client_address": address, "status": "up", "reason": "", "boot": 1, "leaders": buckets,
            "replicas": buckets, "state": "active", "waiting": false, "anonymous": null, "users_digest": null, "stuck": [],
        });
        let leader = |bucket| json!({ "bucket": bucket, "leader": 0, "client_address": address });
        let bucket = |bucket: u64, caught_up: Option<bool>| {
            json!({
                "bucket": bucket, "partitions": (0..partitions).filter(|it| it % buckets == bucket).collect::<Json>(),
                "term": 1, "leader": 0, "commit": 0, "learners": [],
                "replicas": [{ "node_id": 0, "state": "leader", "match": null, "caught_up": caught_up }],
            })
        };
        let place = json!({ "partition": partition, "bucket": partition % buckets, "leader": 0, "replicas": [0] });
        let no_bucket = format!(
            "INVALIDARG bucket {buckets} does not exist: valid buckets are 0 to {}",
            buckets - 1
        );
        let no_partition = format!(
            "INVALIDARG partition {partitions} does not exist: this database has partitions 0 to {}",
            partitions - 1
        );
        let queries = [
            ("STATUS".to_owned(), status),
            ("NODES".to_owned(), json!([node])),
            ("LEADERS".to_owned(), (0..buckets).map(leader).collect()),
            ("PARTITIONS".to_owned(), (0..buckets).map(|it| bucket(it, None)).collect()),
            (format!("PARTITIONS {partition}"), json!([bucket(partition % buckets, Some(true))])),
            (format!("WHERE {partition}"), place),
            (
                format!("{} {partitions}", pick(draw, &["WHERE", "PARTITIONS"])),
                error(&no_partition),
            ),
            ("MOVES".to_owned(), json!([])),
            (format!("TRANSFER {} 0", buckets - 1), json!("OK")),
            (format!("TRANSFER {buckets} 0"), error(&no_bucket)),
            (
                "TRANSFER 0 1".to_owned(),
                error("INVALIDARG node 1 does not exist: this is a single-node server"),
            ),
        ];
        for (query, expected) in queries {
            self.expect(CONTROL, &format!("ECLUSTER {query}"), expected).await?;
        }
        Ok(())
    }
}

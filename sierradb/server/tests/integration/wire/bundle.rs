//! Tests `sierradb debug-bundle` with a running and a stopped server.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use clap::Parser;
use serde_json::Value as Json;
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Engine, Feature};
use sierradb::{DatabaseOptions, ExpectedVersion};
use sierradb_io::{Io, os};
use sierradb_server::bundle::run_debug_bundle;
use sierradb_server::flags::{Command, Flags};
use xxhash_rust::xxh3::xxh3_64;

use crate::process::until;
use crate::wire::harness::TestServer;

const PASSWORD: &str = "the password of this server";
const PAYLOAD: &str = "what a customer told nobody else";
const SETTINGS: &str =
    "[auth]\npassword = 'the password of this server'\n[debug]\nop_log_bytes = 1048576\n";

/// Creates a bundle with these extra flags, and returns the exit code and the archive's files.
fn bundle(server: &TestServer, flags: &str) -> (u8, BTreeMap<String, Vec<u8>>) {
    let dir = server.dir();
    let beside = dir.parent().unwrap();
    let (out, config) = (beside.join("b.tar.zst"), beside.join("sierra.toml"));
    std::fs::write(&config, format!("{SETTINGS}[network]\nclient_address = '127.0.0.1:1'"))
        .unwrap();
    let words = ["sierradb", "debug-bundle", "--dir", dir.to_str().unwrap()].into_iter();
    let words = words.chain(["--out", out.to_str().unwrap(), "--config", config.to_str().unwrap()]);
    let flags = Flags::try_parse_from(words.chain(flags.split_whitespace())).unwrap();
    let Some(Command::DebugBundle(args)) = flags.command else { panic!("{flags:?}") };
    let code = os::wait(run_debug_bundle(&Io::os(), &args)).unwrap();
    let members = if code == 0 { unpack(&out) } else { BTreeMap::new() };
    if out.exists() {
        std::fs::remove_file(out).unwrap();
    }
    (code, members)
}

fn unpack(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut archive =
        tar::Archive::new(zstd::Decoder::new(std::fs::File::open(path).unwrap()).unwrap());
    let members = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        (entry.path().unwrap().to_str().unwrap().to_owned(), content)
    });
    members.collect()
}

fn holds(content: &[u8], secret: &[u8]) -> bool {
    content.windows(secret.len()).any(|window| window == secret)
}

/// Asserts that the bundle contains no secrets and matches its manifest, and returns the manifest.
fn check(server: &TestServer, members: &BTreeMap<String, Vec<u8>>) -> Json {
    let node_key = std::fs::read(server.dir().join("node.key")).unwrap();
    for (name, content) in members {
        for secret in [PASSWORD.as_bytes(), PAYLOAD.as_bytes(), &node_key] {
            assert!(!holds(content, secret), "{name}");
        }
    }
    let about: Json = serde_json::from_slice(&members["bundle.json"]).unwrap();
    let parts = about["parts"].as_array().unwrap();
    assert_eq!(parts.len() + 1, members.len());
    for part in parts {
        let content = &members[part["path"].as_str().unwrap()];
        assert_eq!(part["len"], content.len());
        assert_eq!(part["xxh3"], format!("{:016x}", xxh3_64(content)));
    }
    about
}

fn lines(members: &BTreeMap<String, Vec<u8>>, name: &str) -> Vec<Json> {
    let lines = members[name].split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

fn server_with_events() -> TestServer {
    let server = TestServer::with(SETTINGS);
    let mut client = server.connect();
    client.ok(&format!("AUTH '{PASSWORD}'"));
    client.call(&format!("EAPPEND customer Told PAYLOAD '{PAYLOAD}' METADATA '{PAYLOAD}'"));
    client.call(&format!("EAPPEND customer Told PAYLOAD '{PAYLOAD}' EXPECTED_VERSION 0"));
    client.fails("EAPPEND customer Told EXPECTED_VERSION 7", "WRONGVER");
    client.call("ESCAN customer - + COUNT 5 FIELDS 1 payload");
    // The request log is written shortly after the reply.
    let ring = server.dir().join("debug/ops.0.jsonl");
    until(|| std::fs::read(&ring).is_ok_and(|lines| holds(&lines, b"ESCAN")));
    server
}

#[test]
fn a_bundle_of_a_running_server_has_diagnostics_but_no_secrets() {
    let server = server_with_events();
    let (code, members) = bundle(&server, &format!("--server {}", server.addr()));
    assert_eq!(code, 0);
    let about = check(&server, &members);
    assert_eq!(
        (&about["served"], &about["data"]),
        (&Json::Bool(true), &Json::from("tail")),
        "{}",
        about["unread"]
    );
    assert_eq!(about["unread"].as_array().unwrap().len(), 1, "{}", about["unread"]);
    assert_eq!(about["unread"][0]["what"], "verify.json");
    assert!(holds(&members["info.txt"], b"run_id:"));
    assert!(holds(&members["config.toml"], b"debug.op_log_bytes = 1048576\n"));
    assert_eq!(lines(&members, "events.jsonl")[1]["event"], "start");

    let ops = lines(&members, "ops.jsonl");
    assert_eq!(ops[0]["format"], 2);
    let outcomes = ops[1..].iter().map(|op| format!("{} {}", op["cmd"], op["outcome"]));
    assert_eq!(
        outcomes.take(5).collect::<Vec<_>>(),
        [
            r#""AUTH" "ok""#,
            r#""EAPPEND" "ok""#,
            r#""EAPPEND" "ok""#,
            r#""EAPPEND" "WRONGVER""#,
            r#""ESCAN" "ok""#
        ]
    );
    assert_eq!(
        ops[5]["args"],
        serde_json::json!(["customer", "-", "+", "COUNT", "5", "FIELDS", "1", "payload"])
    );
    let (first, second) = (&ops[2], &ops[3]);
    assert_eq!(first["args"][3]["xxh3"], second["args"][5]["xxh3"]);
    assert_eq!((&first["versions"][0], &second["versions"][0]), (&0.into(), &1.into()));
    // The bundle replaces each payload in the segments with filler bytes. The payload hash in its request log must be
    // the hash of that filler.
    let filler =
        members.iter().filter(|(name, _)| name.ends_with(".seg")).find_map(|(_, content)| {
            let hashes = |window: &[u8]| format!("{:016x}", xxh3_64(window));
            content.windows(PAYLOAD.len()).find(|part| first["args"][3]["xxh3"] == hashes(part))
        });
    assert!(filler.is_some());
}

#[test]
fn a_bundle_of_a_stopped_server_includes_a_verify_report() {
    let mut server = server_with_events();
    server.stop();
    let (code, members) = bundle(&server, "");
    assert_eq!(code, 0);
    let about = check(&server, &members);
    assert_eq!(
        (&about["served"], &about["unread"][0]["what"]),
        (&false.into(), &"info.txt".into())
    );
    let report: Json = serde_json::from_slice(&members["verify.json"]).unwrap();
    assert_eq!(report["soundness"], "sound");
    assert_eq!(lines(&members, "events.jsonl").last().unwrap()["event"], "stop");
    let (_, meta) = bundle(&server, "--data meta");
    check(&server, &meta);
    assert!(meta.keys().filter(|name| name.contains(".seg")).all(|name| name.ends_with(".head")));
    let (_, open) = bundle(&server, "--redact none");
    assert!(open.values().any(|content| holds(content, PAYLOAD.as_bytes())));
    assert_eq!(bundle(&server, "--redact names").0, 3, "planned");
}

#[test]
fn debug_bundle_omits_password_hashes_but_remains_a_usable_data_directory() {
    const HASH: &str = "#5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
    let mut server = server_with_events();
    server.stop();
    assert!(!bundle(&server, "").1.contains_key("data/users.acl"));
    let (io, dir, line) = (Io::os(), server.dir(), format!("user alice on {HASH}\n"));
    let options = os::wait(Engine::sizes_of(&io, &dir)).unwrap().unwrap();
    let options = DatabaseOptions { min_free_bytes: 0, ..options };
    let database = os::wait(Engine::open_with(io.clone(), &dir, options)).unwrap();
    os::wait(database.require_features(Feature::Users.into())).unwrap();
    let content = ("changed", line.clone().into());
    let note = note::new(&io, (0, NoteStream::Users), content, ExpectedVersion::Any);
    os::wait(database.append_events(note)).unwrap();
    os::wait(database.close());
    for name in ["users.acl", "users.acl.local"] {
        std::fs::write(dir.join(name), &line).unwrap();
    }

    let bundles = ["--data full", "--data full --redact none"].map(|it| bundle(&server, it).1);
    for members in &bundles {
        for (name, content) in members {
            assert!(!holds(content, HASH.as_bytes()) && !name.contains("acl.local"), "{name}");
        }
        let users = str::from_utf8(&members["data/users.acl"]).unwrap();
        assert!(users.starts_with('#') && users.lines().count() == 1, "{users}");
    }
    let [redacted, unredacted] = bundles;
    check(&server, &redacted);

    std::fs::remove_dir_all(&dir).unwrap();
    let about: Json = serde_json::from_slice(&unredacted["bundle.json"]).unwrap();
    for part in about["parts"].as_array().unwrap() {
        let Some(file) = part["file"].as_str() else { continue };
        let path = dir.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &unredacted[part["path"].as_str().unwrap()]).unwrap();
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(part["file_len"].as_u64().unwrap()).unwrap();
    }
    server.restart();
    let mut client = server.connect();
    client.ok(&format!("AUTH '{PASSWORD}'"));
    assert!(format!("{:?}", client.call("ESCAN customer - +")).contains(PAYLOAD));
}

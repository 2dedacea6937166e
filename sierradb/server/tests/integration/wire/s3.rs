//! Backs up to real S3 servers, SeaweedFS and MinIO. The simulator covers outages, corruption and concurrent runs.

#![cfg(feature = "s3")]

mod provider;

use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use self::provider::{Action, Provider, SECRET};
use crate::process::{Outcome, Process, TestDir, command, run_at, until};
use crate::resp::Fields;
use crate::wire::harness::unmarked;

/// Runs a tool against the S3 server on `port`, with `variables` in addition to the endpoint and the keys.
fn run_with(dir: &Path, port: u16, variables: &[(&str, &str)], line: &str) -> Outcome {
    let outcome = Outcome::of(tool(dir, port, line).envs(variables.iter().copied()));
    assert!(!outcome.text().contains("-secret"), "{}", outcome.text());
    outcome
}

fn tool(dir: &Path, port: u16, line: &str) -> Command {
    let mut command = command(dir, &Vec::from_iter(line.split(' ')));
    command.env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}"));
    command.envs([("AWS_ACCESS_KEY_ID", "saver"), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
    command
}

/// A server with one event, and MinIO with a backup of it.
struct Shop {
    s3: Provider,
    server: Process,
    dir: TestDir,
}

impl Shop {
    fn start() -> Option<Self> {
        let (s3, dir) = (Provider::minio()?, TestDir::new());
        let shop = Self { s3, server: Process::start(&dir, &[("SIERRA_BUCKET_COUNT", "1")]), dir };
        shop.server.resp3().store("EAPPEND person Named PAYLOAD Margarethe");
        shop.back_up(shop.s3.port).exits(0);
        Some(shop)
    }

    fn back_up(&self, port: u16) -> Outcome {
        run_with(
            &self.dir,
            port,
            &[],
            &format!("backup s3://backups/shop --server {}", self.server.addr),
        )
    }

    fn restore(&self, port: u16) -> Outcome {
        run_with(&self.dir, port, &[], "restore s3://backups/shop restored")
    }
}

#[test]
fn a_backup_in_seaweedfs_is_extended_erased_repaired_pruned_and_restored() {
    Provider::seaweed().iter().for_each(use_backup);
}

#[test]
fn a_backup_in_minio_is_extended_erased_repaired_pruned_and_restored() {
    Provider::minio().iter().for_each(use_backup);
}

fn use_backup(s3: &Provider) {
    let dir = &TestDir::new();
    let settings = [("SIERRA_SEGMENT_SIZE_BYTES", "131072"), ("SIERRA_BUCKET_COUNT", "1")];
    let server = Process::start(dir, &settings);
    let (mut client, run) = (server.resp3(), |line: &str| run_with(dir, s3.port, &[], line));
    let backup = format!("backup s3://backups/shop --server {}", server.addr);
    client.store("EAPPEND person Named PAYLOAD Margarethe");
    run(&backup).exits(0).says("s3://backups/shop holds the snapshot");
    for _ in 0..6 {
        client.store(&format!("EAPPEND orders Placed PAYLOAD {}", "x".repeat(30_000)));
    }
    client.call("EERASE STREAM person");
    assert!(!run(&backup).exits(0).stderr.contains("warning"));

    run_with(dir, s3.port, &[("AWS_SECRET_ACCESS_KEY", "wrong-secret")], &backup)
        .exits(3)
        .says("check AWS_ACCESS_KEY_ID");
    run(&backup.replace("//backups", "//missing")).exits(3).says("create the bucket");
    run(&backup.replace("/shop", "")).exits(3).says("is not empty");
    run(&backup.replace("//", &format!("//saver:{SECRET}@"))).exits(3).says("s3://BUCKET/PREFIX");
    run("backup s3://backups/other --check").exits(3).says("no completed backup");

    let snapshots = run("backup s3://backups/shop --check").exits(0).stdout;
    run(&format!(
        "restore s3://backups/shop first --until {}",
        snapshots.split_once(": ").unwrap().0
    ))
    .exits(0);
    let log = std::fs::read(dir.join("first/buckets/00000/0000000001.seg")).unwrap();
    let log = String::from_utf8_lossy(&log[..4_400.min(log.len())]);
    assert!(log.contains("Named") && !log.contains("Margarethe"));

    for piece in s3.pieces() {
        s3.send("DELETE", &piece, b"");
    }
    run("backup s3://backups/shop --check").exits(2).says("the object is missing");
    run(&format!("{backup} --keep 0s"))
        .exits(0)
        .says("repaired corruption")
        .says("removed 2 snapshots");
    drop(server);
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    run("restore s3://backups/shop data").exits(0);
    let server = Process::start(dir, &settings);
    assert_eq!(server.resp3().call("ESCAN orders - +").list("events").len(), 6);
}

#[test]
fn a_backup_that_release_0_7_0_wrote_to_s3_is_restored_with_all_events() {
    restores_all_events("released-0.7.0");
}

#[test]
fn a_backup_that_release_0_8_0_wrote_to_s3_is_restored_with_all_events() {
    restores_all_events("released-0.8.0");
}

fn restores_all_events(release: &str) {
    let Some(s3) = Provider::minio() else { return };
    let fixture = |name| {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release);
        zstd::decode_all(std::fs::File::open(dir.join(name)).unwrap()).unwrap()
    };
    for entry in tar::Archive::new(&*fixture("s3.tar.zst")).entries().unwrap() {
        let (mut entry, mut bytes) = (entry.unwrap(), Vec::new());
        if entry.header().entry_type().is_file() {
            entry.read_to_end(&mut bytes).unwrap();
            s3.send("PUT", &format!("/old/{}", entry.path().unwrap().display()), &bytes);
        }
    }
    let dir = &TestDir::new();
    run_with(dir, s3.port, &[], "backup s3://backups/old/s3 --check").exits(0);
    run_with(dir, s3.port, &[], "restore s3://backups/old/s3 data").exits(0);
    let settings = [
        ("SIERRA_SEGMENT_SIZE_BYTES", "131072"),
        ("SIERRA_BUCKET_COUNT", "2"),
        ("SIERRA_PARTITION_COUNT", "8"),
    ];
    let server = Process::start(dir, &settings);
    let released = String::from_utf8(fixture("events.jsonl.zst")).unwrap();
    let restored = unmarked(&run_at(server.addr, "dump --unordered --no-trims").exits(0).stdout);
    assert!(released.lines().count() > 2_000);
    assert_eq!(restored.lines().count(), released.lines().count());
    restored.lines().zip(released.lines()).for_each(|(found, event)| assert_eq!(found, event));
}

#[test]
fn the_warning_about_versions_needs_versioning_and_stays_after_its_suspension() {
    let Some(shop) = Shop::start() else { return };
    let warns = |port| shop.back_up(port).exits(0).stderr.contains("has versioning");
    let set = |status| {
        let body =
            format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
        shop.s3.send("PUT", "?versioning=", body.as_bytes());
    };
    let deny =
        |head: &str| head.contains("versioning").then(|| Action::error(403, "AccessDenied", ""));
    assert!(!warns(shop.s3.gateway(move |head| {
        deny(head).or(head.starts_with("PUT").then_some(Action::AddHeader("x-amz-version-id: 7")))
    })));
    let without_permission = shop.s3.gateway(deny);
    for status in ["Enabled", "Suspended", "Suspended"] {
        set(status);
        assert!(warns(without_permission), "{status}");
    }
    shop.s3.send("DELETE", "/shop/write-test", b"");
    assert!(warns(shop.s3.port));
}

#[test]
fn a_reply_of_a_gateway_is_neither_corruption_nor_a_deletion_nor_another_run() {
    let Some(shop) = Shop::start() else { return };
    shop.server.resp3().call("EERASE STREAM person");
    for (status, page) in [(404, "no route"), (200, "<!DOCTYPE html>Please log in")] {
        let replacing = |text: &'static str| {
            shop.s3.gateway(move |head| {
                head.contains(text).then(|| Action::Reply(status, page.into()))
            })
        };
        shop.restore(replacing(".seg ")).exits(3).says("gateway");
        shop.back_up(replacing("DELETE ")).exits(3).says("failed to delete");
        shop.back_up(replacing("PUT /backups/shop/backup ")).exits(3).says("gateway");
    }
}

#[test]
fn a_run_copies_and_deletes_all_it_can_before_it_fails_for_an_undeletable_object() {
    let Some(shop) = Shop::start() else { return };
    let locked = shop.s3.pieces().remove(0);
    let request = format!("DELETE /backups{locked}");
    let gateway = shop.s3.gateway(move |head| {
        head.starts_with(&request).then(|| Action::error(403, "AccessDenied", ""))
    });
    shop.server.resp3().store("EAPPEND other Named PAYLOAD Friederike");
    for stream in ["person", "other"] {
        shop.server.resp3().call(&format!("EERASE STREAM {stream}"));
        shop.back_up(gateway).exits(3).says(&locked).says("snapshot is complete, but 1 obsolete");
    }
    shop.restore(gateway).exits(0).says(": 7 events"); // with two notices and three notes
    shop.back_up(shop.s3.port).exits(0);
    assert!(!shop.s3.pieces().contains(&locked));
}

#[test]
fn a_continuous_backup_outlives_an_outage_of_s3_and_yields_to_another_run() {
    let Some(shop) = Shop::start() else { return };
    let is_down = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&is_down);
    let gateway = shop.s3.gateway(move |_| {
        switch.load(Ordering::Relaxed).then(|| Action::error(403, "AccessDenied", ""))
    });
    let line = format!("backup s3://backups/shop --follow --server {}", shop.server.addr);
    run_with(&shop.dir, gateway, &[("AWS_SECRET_ACCESS_KEY", "wrong-secret")], &line).exits(3);
    let mut follower = Process::spawn(&mut tool(&shop.dir, gateway, &line));
    follower.read_log_until("1 events; following");
    is_down.store(true, Ordering::Relaxed);
    shop.server.resp3().store("EAPPEND orders Placed");
    follower.read_log_until("the backup is interrupted");
    is_down.store(false, Ordering::Relaxed);
    follower.read_log_until("2 events; following");

    until(|| !shop.back_up(shop.s3.port).text().contains("another backup run"));
    shop.server.resp3().store("EAPPEND orders Paid");
    assert!(follower.tool_exits(3).contains("another backup run"));
    shop.restore(shop.s3.port).exits(0).says(": 2 events");
}

#[test]
fn a_continuous_backup_copies_deleted_objects_again() {
    let Some(shop) = Shop::start() else { return };
    let line = format!("backup s3://backups/shop --follow --server {}", shop.server.addr);
    let mut follower = Process::spawn(&mut tool(&shop.dir, shop.s3.port, &line));
    follower.read_log_until("; following");
    follower.signal("STOP"); // it must find all objects or none
    for key in shop.s3.pieces() {
        shop.s3.send("DELETE", &key, b"");
    }
    follower.signal("CONT");
    shop.server.resp3().store("EAPPEND other Placed");
    // The verification after the first snapshot can notice the loss before the probe does.
    until(|| {
        ["were deleted", "the object is missing"].iter().any(|it| follower.log().contains(it))
    });
    until(|| {
        std::fs::remove_dir_all(shop.dir.join("restored")).ok();
        let restored = shop.restore(shop.s3.port);
        restored.code == 0 && restored.text().contains(": 2 events")
    });
}

#[test]
fn a_run_downloads_no_large_piece_before_it_is_due_and_a_restore_downloads_each_once() {
    let Some(shop) = Shop::start() else { return };
    let downloads = Arc::new(Mutex::new(Vec::new()));
    let list = Arc::clone(&downloads);
    let gateway = shop.s3.gateway(move |head| {
        if head.starts_with("GET") && head.contains(".seg ") && !head.contains("\nrange:") {
            list.lock().unwrap().push(head.lines().next().unwrap().to_owned());
        }
        None
    });
    let mut client = shop.server.resp3();
    for _ in 0..3 {
        client.call_words(&[b"EAPPEND", b"orders", b"Placed", b"PAYLOAD", &vec![b'x'; 5 << 20]]);
        shop.back_up(shop.s3.port).exits(0);
    }
    client.call("ETRIM orders BEFORE 1");
    shop.back_up(gateway).exits(0);
    assert_eq!(*downloads.lock().unwrap(), [""; 0]);

    shop.restore(gateway).exits(0);
    assert_eq!(downloads.lock().unwrap().len(), shop.s3.pieces().len());
}

#[test]
fn entity_tags_lose_their_quotes_only_for_a_provider_that_needs_and_enforces_that() {
    let Some(shop) = Shop::start() else { return };
    let refuse = |head: &str, text| {
        head.contains(text).then(|| Action::error(412, "PreconditionFailed", ""))
    };
    shop.back_up(shop.s3.gateway(move |head| refuse(head, "if-match: \""))).exits(0);
    shop.back_up(shop.s3.gateway(move |head| refuse(head, "if-match: ")))
        .exits(3)
        .says("condition holds");
    let ignoring = shop.s3.gateway(move |head| {
        refuse(head, "if-match: \"")
            .or(head.contains("if-match: ").then(|| Action::Reply(200, String::new())))
    });
    shop.back_up(ignoring).exits(3).says("ignores If-Match");
}

#[test]
fn a_refused_request_is_reported_with_its_cause() {
    let Some(shop) = Shop::start() else { return };
    for (request, status, code, message, expected) in [
        (".seg ", 403, "InvalidObjectState", "", "is archived"),
        (".seg ", 400, "KMS.DisabledException", "", "KMS key exists and is enabled"),
        ("PUT ", 403, "AccessDenied", "no permission for kms:GenerateDataKey", "KMS key"),
        ("PUT ", 400, "InvalidRequest", "Object Lock needs a checksum", "without object lock"),
        ("if-match: ", 409, "ObjectLockedByBucketPolicy", "", "without object lock"),
        ("GET ", 301, "PermanentRedirect", "", "is in eu-west-3); set AWS_REGION"),
        ("GET ", 400, "IllegalLocationConstraintException", "", "set AWS_REGION"),
        ("if-none-match: ", 501, "NotImplemented", "", "conditional writes"),
        ("PUT ", 403, "QuotaExceeded", "", "storage is full"),
    ] {
        let rule =
            move |head: &str| head.contains(request).then(|| Action::error(status, code, message));
        shop.back_up(shop.s3.gateway(rule)).exits(3).says(code).says(expected);
    }
}

#[test]
fn virtual_hosted_style_never_writes_to_another_bucket() {
    let Some(Shop { s3, server, dir }) = &Shop::start() else { return };
    // The host 127.0.0.1 only seems to name the bucket 127.
    for bucket in ["vault", "127"] {
        let line = format!("backup s3://{bucket}/backups/db --server {}", server.addr);
        run_with(dir, s3.port, &[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")], &line)
            .exits(3)
            .says("unset AWS_VIRTUAL_HOSTED_STYLE_REQUEST");
    }
    assert!(!s3.send("GET", "?list-type=2", b"").contains("<Key>db/"));
}

//! Backs up to a real S3 server, SeaweedFS. The simulator covers outages, corruption and concurrent runs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};

use crate::clients::programs::program;
use crate::process::{Outcome, Process, TestDir, command, until};
use crate::resp::Fields;

const SECRET: &str = "very-secret-key";

/// A SeaweedFS server on free local ports, with the bucket `backups`. It is killed when this is dropped.
struct Seaweed {
    child: Child,
    filer_port: u16,
    endpoint: String,
}

impl Seaweed {
    fn start(dir: &TestDir) -> Option<Self> {
        let mut weed = program("weed", &["version"])?;
        let credentials = format!(r#"[{{"accessKey":"saver","secretKey":"{SECRET}"}}]"#);
        let actions = r#"["Read","Write","List"]"#;
        dir.write("s3.json", format!(r#"{{"identities":[{{"name":"saver","credentials":{credentials},"actions":{actions}}}]}}"#));
        let flags = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.peers=none -master.telemetry=false \
                     -master.volumeSizeLimitMB=16 -volume.max=32 -volume.minFreeSpace=0 -s3 -s3.config=s3.json \
                     -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock";
        weed.current_dir(&**dir).args(flags.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        let ports = [(); 8].map(|()| crate::ports::reserve());
        for (service, ports) in ["s3", "filer", "master", "volume"].iter().zip(ports.chunks(2)) {
            weed.args([
                format!("-{service}.port={}", ports[0]),
                format!("-{service}.port.grpc={}", ports[1]),
            ]);
        }
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let seaweed = Self { child: weed.spawn().unwrap(), filer_port: ports[2], endpoint };
        until(|| TcpStream::connect(("127.0.0.1", ports[0])).is_ok());
        seaweed.filer("POST", "/buckets/backups/");
        Some(seaweed)
    }

    /// Changes the stored objects behind the S3 interface.
    fn filer(&self, method: &str, path: &str) {
        let (mut stream, mut reply) =
            (TcpStream::connect(("127.0.0.1", self.filer_port)).unwrap(), String::new());
        write!(stream, "{method} {path} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").unwrap();
        stream.read_to_string(&mut reply).unwrap();
        assert!(reply.starts_with("HTTP/1.0 20"), "{reply}");
    }

    fn run(&self, dir: &Path, secret: &str, line: &str) -> Outcome {
        let variables = [
            ("AWS_ENDPOINT_URL", &*self.endpoint),
            ("AWS_ACCESS_KEY_ID", "saver"),
            ("AWS_SECRET_ACCESS_KEY", secret),
        ];
        let outcome =
            Outcome::of(command(dir, &Vec::from_iter(line.split(' '))).env_clear().envs(variables));
        assert!(!outcome.text().contains(secret), "{}", outcome.text());
        outcome
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}

#[test]
fn a_backup_in_s3_is_extended_erased_repaired_pruned_and_restored() {
    let (dir, objects) = (&TestDir::new(), &TestDir::new());
    let Some(s3) = Seaweed::start(objects) else { return };
    let settings = [("SIERRA_SEGMENT_SIZE_BYTES", "131072"), ("SIERRA_BUCKET_COUNT", "1")];
    let server = Process::start(dir, &settings);
    let (mut client, run) = (server.resp3(), |line: &str| s3.run(dir, SECRET, line));
    let backup = format!("backup s3://backups/shop --server {}", server.addr);
    client.store("EAPPEND person Named PAYLOAD Margarethe");
    run(&backup).exits(0).says("s3://backups/shop holds the snapshot");
    for _ in 0..6 {
        client.store(&format!("EAPPEND orders Placed PAYLOAD {}", "x".repeat(30_000)));
    }
    client.call("EERASE STREAM person");
    run(&backup).exits(0);

    s3.run(dir, "wrong-secret", &backup).exits(3).says("check AWS_ACCESS_KEY_ID");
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

    s3.filer("DELETE", "/buckets/backups/shop/buckets/00000?recursive=true");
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

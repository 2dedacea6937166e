//! The HTTP port, and what a service manager is told.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use sierradb_server::http::METRICS;

use crate::process::{Process, command, refused};

const FLAGS: [&str; 4] = ["--dir", "data", "--client-address", "127.0.0.1:0"];

fn start(dir: &Path, more: &str) -> Process {
    let settings = format!("[http]\naddress = '127.0.0.1:0'\n{more}");
    std::fs::write(dir.join("sierra.toml"), settings).unwrap();
    Process::start(dir, &[])
}

fn connect(server: &Process) -> TcpStream {
    let url = server.log.iter().find_map(|line| line.split_once("http://")).unwrap().1;
    TcpStream::connect(url.trim_end_matches("/metrics")).unwrap()
}

/// Status and body.
fn ask(server: &Process, line: &str) -> (u16, String) {
    let (mut socket, mut response) = (connect(server), String::new());
    socket.write_all(format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
    socket.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// The values of all samples whose line begins so.
fn values(server: &Process, beginning: &str) -> Vec<f64> {
    let page = ask(server, "GET /metrics").1;
    let lines = page.lines().filter(|line| line.starts_with(beginning));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

#[test]
fn metrics_follow_what_clients_do() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), "");
    let (_silent, mut client) = (connect(&server), server.resp3());
    for _ in 0..5 {
        client.call("EAPPEND order-1 Placed TIMESTAMP 1000000000000");
    }
    client.refused("EAPPEND order-1 Placed EXPECTED_VERSION empty");
    assert_eq!(values(&server, "sierradb_events "), [5.0]);
    assert_eq!(values(&server, "sierradb_errors_total{code=\"WRONGVER\"}"), [1.0]);
    assert_eq!(
        values(&server, "sierradb_command_duration_seconds_count{command=\"eappend\"}"),
        [6.0]
    );

    let mut subscribers = [server.resp3(), server.resp3()];
    for (subscriber, what) in subscribers.iter_mut().zip(["ESUB order-1", "EPSUB *"]) {
        subscriber.call(&format!("{what} FROM 0 WINDOW 2 PUSH event"));
        (0..2).for_each(|_| drop(subscriber.reply()));
    }
    assert_eq!(values(&server, "sierradb_subscription_lag_events{"), [3.0, 3.0]);
    assert!(values(&server, "sierradb_subscription_lag_seconds{").iter().all(|age| *age > 7e8));
    for mut subscriber in subscribers {
        subscriber.send("QUIT");
        subscriber.rest();
    }
    let has_ended = |_| values(&server, "sierradb_subscription_lag_events{").is_empty();
    assert!((0..1_000).any(has_ended));
}

#[test]
fn a_full_server_is_alive_and_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path(), "");
    assert_eq!(ask(&server, "GET /readyz?verbose"), (200, "ready\n".to_owned()));
    assert_eq!(["GET /", "POST /metrics"].map(|line| ask(&server, line).0), [404, 405]);
    drop(server);
    let server = start(dir.path(), "[storage]\nmin_free_bytes = 1000000000000000000");
    server.connect().refused("EAPPEND order-1 Placed");
    let (status, text) = ask(&server, "GET /readyz");
    assert!(status == 503 && text.starts_with("appends are refused: "), "{status} {text}");
    assert_eq!(ask(&server, "HEAD /livez"), (200, String::new()));
    assert_eq!(values(&server, "sierradb_disk_refusing "), [1.0]);
}

#[test]
fn alarms_and_the_dashboard_name_metrics_that_exist() {
    let rules = concat!(
        include_str!("../../../../ci/package/alerts.yml"),
        include_str!("../../../../ci/package/dashboard.json")
    );
    let words = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    for word in words.filter(|word| word.starts_with("sierradb_")) {
        let name = word.trim_end_matches("_bucket").trim_end_matches("_count");
        assert!(METRICS.iter().any(|metric| metric.name == name), "{word}");
    }
}

#[test]
fn a_service_manager_hears_of_readiness_and_of_settings_that_no_retry_mends() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, path) = (dir.path(), dir.path().join("notify"));
    let (socket, mut told) = (UnixDatagram::bind(&path).unwrap(), [0; 64]);
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let managed = ("NOTIFY_SOCKET", path.to_str().unwrap());
    let mut service = command(dir, &FLAGS);
    service.env(managed.0, managed.1);
    let server = Process::launch(service);
    let len = socket.recv(&mut told).unwrap();
    assert_eq!(&told[..len], b"READY=1\n");
    drop(server);
    for wrong in [("SIERRA_BUCKET__COUNT", "many"), ("SIERRA_BUCKET__COUNT", "2")] {
        assert_eq!(refused(dir, &FLAGS, &[managed, wrong]).0, 78);
        assert_eq!(refused(dir, &FLAGS, &[wrong]).0, 1);
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    assert_eq!(refused(dir, &FLAGS, &[managed, ("SIERRA_HTTP__ADDRESS", &address)]).0, 1);
}

#[test]
fn a_collector_gets_each_slow_request_once() {
    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = collector.local_addr().unwrap();
    let server = crate::harness::TestServer::with(&format!("traces.address = '{address}'"));
    let mut client = server.resp3();
    client.call("CONFIG SET slowlog-log-slower-than 0");
    for stream in ["order-1", "order-2"] {
        client.call(&format!("EAPPEND {stream} Placed PAYLOAD hush"));
        let spans = std::iter::repeat_with(|| exported(&collector))
            .find(|it| it.contains("EAPPEND"))
            .unwrap();
        assert_eq!(spans.matches("order-").count(), 1, "{spans}");
        assert!(spans.contains(stream) && !spans.contains("hush"), "{spans}");
    }
}

/// The spans of the next request to a collector.
fn exported(collector: &std::net::TcpListener) -> String {
    let mut stream = std::io::BufReader::new(collector.accept().unwrap().0);
    let head: Vec<_> = std::io::BufRead::lines(&mut stream)
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    let body: serde_json::Value =
        serde_json::Deserializer::from_reader(&mut stream).into_iter().next().unwrap().unwrap();
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    body["resourceSpans"][0]["scopeSpans"][0]["spans"].to_string()
}

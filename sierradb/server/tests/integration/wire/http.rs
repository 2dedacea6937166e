//! Tests metrics, health checks, trace export and systemd notifications.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use sierradb_server::http::METRICS;

use crate::process::{Process, SERVE, TestDir, refused};
use crate::resp::{integer, text};
use crate::simulated::simulate;
use crate::wire::harness::connected_with;

pub(super) fn start(dir: &Path, more: &str) -> Process {
    let settings = format!("[http]\naddress = '127.0.0.1:0'\n{more}");
    std::fs::write(dir.join("sierra.toml"), settings).unwrap();
    Process::start(dir, &[])
}

fn connect(server: &Process) -> TcpStream {
    let log = server.log();
    let url = log.lines().find_map(|line| line.split_once("http://")).unwrap().1;
    TcpStream::connect(url.trim_end_matches("/metrics")).unwrap()
}

/// Sends an HTTP request, and returns the status and the body.
fn ask(server: &Process, line: &str) -> (u16, String) {
    let (mut socket, mut response) = (connect(server), String::new());
    socket.write_all(format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
    socket.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Returns the values of all metric samples whose line starts with `beginning`.
pub(crate) fn values(server: &Process, beginning: &str) -> Vec<f64> {
    let page = ask(server, "GET /metrics").1;
    let lines = page.lines().filter(|line| line.starts_with(beginning));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap()).collect()
}

#[test]
fn metrics_count_appends_errors_and_subscription_lag() {
    let dir = &TestDir::new();
    let server = start(dir, "");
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

/// Waits until exactly one sample starts with `beginning`, and its value satisfies `is_expected`.
fn wait_for(server: &Process, beginning: &str, is_expected: impl Fn(f64) -> bool) {
    let is_there = |_| matches!(values(server, beginning)[..], [value] if is_expected(value));
    assert!((0..2_000).any(is_there), "{beginning}: {:?}", values(server, beginning));
}

#[test]
fn consumer_lag_counts_unacknowledged_events_or_unsent_events_if_acks_are_unused() {
    let dir = &TestDir::new();
    let server = start(dir, "");
    let (mut writer, mut consumer) = (server.resp3(), server.resp3());
    for _ in 0..5 {
        writer.call("EAPPEND order-1 Placed TIMESTAMP 1000000000000");
    }
    let client_id = integer(&consumer.call("CLIENT ID"));
    let id = text(&consumer.call("EPSUB * FROM 0 WINDOW 100 PUSH event"));
    (0..5).for_each(|_| drop(consumer.reply()));
    let address = consumer.local_addr();
    let labels =
        format!("{{subscription=\"{id}\",client_id=\"{client_id}\",client_address=\"{address}\"}}");
    let [events, seconds] =
        ["events", "seconds"].map(|it| format!("sierradb_consumer_lag_{it}{labels}"));
    wait_for(&server, "sierradb_subscription_lag_events{", |unsent| unsent == 0.0);
    for (cursor, left) in [(1, 5.0), (4, 3.0)] {
        assert_eq!(values(&server, &events), [left]);
        assert!(values(&server, &seconds)[0] > 7e8);
        consumer.call(&format!("EACK {id} {cursor}"));
    }
    assert_eq!([values(&server, &events), values(&server, &seconds)], [[0.0], [0.0]]);

    // This client never sends `EACK`, so its lag counts the events not yet written to the socket. The server must limit
    // the socket buffer, which could otherwise absorb all 1.5 MB and hide the lag.
    let mut reader = server.resp3();
    let id = text(&reader.call("ESUB many FROM 0 PUSH event"));
    let of_reader = |name: &str| format!("sierradb_{name}_lag_events{{subscription=\"{id}\"");
    let append = format!("EAPPEND many E PAYLOAD {}", "x".repeat(15_000));
    (0..100).for_each(|_| writer.send(&append));
    (0..100).for_each(|_| drop(writer.reply()));
    wait_for(&server, &of_reader("subscription"), |unsent| unsent == 0.0);
    assert!(values(&server, &of_reader("consumer"))[0] > 60.0);
    (0..100).for_each(|_| drop(reader.reply()));
    wait_for(&server, &of_reader("consumer"), |lag| lag == 0.0);
}

#[test]
fn metrics_format_follows_the_accept_header() {
    let dir = &TestDir::new();
    let server = start(dir, "");
    let classic = ask(&server, "GET /metrics").1;
    assert!(
        classic.contains("# TYPE sierradb_syncs_total counter\n") && !classic.contains("# EOF")
    );
    let (mut socket, mut open) = (connect(&server), String::new());
    let accept = "Accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5";
    socket.write_all(format!("GET /metrics HTTP/1.1\r\n{accept}\r\n\r\n").as_bytes()).unwrap();
    socket.read_to_string(&mut open).unwrap();
    assert!(
        open.contains("content-type: application/openmetrics-text") && open.ends_with("# EOF\n")
    );
    assert!([classic, open].iter().all(|page| page.contains("\nsierradb_syncs_total ")));
}

#[test]
fn idle_connections_do_not_delay_a_health_check() {
    simulate("http.address = '127.0.0.1:9100'", async |server, _| {
        let mut sockets = Vec::new();
        for _ in 0..=256 {
            sockets.push(server.connect_to(9100).await);
            server.io.sleep(Duration::from_millis(1)).await; // keeps the listen backlog from overflowing
        }
        sockets[256].raw("GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").await;
        // The idle connections exceed the limit of 64 HTTP connections and time out only after 5 s. A faster reply
        // shows that the server closed an idle connection to make room.
        assert!(server.within(2_000, sockets.remove(256).rest()).await.starts_with("HTTP/1.1 200"));
        assert_eq!(server.within(1, sockets.remove(0).rest()).await, "", "the oldest is closed");
        assert!(server.host.sim_time() < Duration::from_secs(5));
    });
}

#[test]
fn a_server_with_a_full_disk_is_live_but_not_ready() {
    let dir = &TestDir::new();
    let server = start(dir, "");
    assert_eq!(ask(&server, "GET /readyz?verbose"), (200, "ready\n".to_owned()));
    assert_eq!(["GET /", "POST /metrics"].map(|line| ask(&server, line).0), [404, 405]);
    drop(server);
    let server = start(dir, "[storage]\nmin_free_bytes = 1000000000000000000");
    server.connect().refused("EAPPEND order-1 Placed");
    let (status, text) = ask(&server, "GET /readyz");
    assert!(status == 503 && text.starts_with("appends are refused: "), "{status} {text}");
    assert_eq!(ask(&server, "HEAD /livez"), (200, String::new()));
    assert_eq!(values(&server, "sierradb_disk_refusing "), [1.0]);
}

#[test]
fn alert_rules_and_the_dashboard_refer_only_to_existing_metrics() {
    let rules = concat!(
        include_str!("../../../../../ci/package/alerts.yml"),
        include_str!("../../../../../ci/package/dashboard.json")
    );
    let words = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    for word in words.filter(|word| word.starts_with("sierradb_")) {
        let name = word.trim_end_matches("_bucket").trim_end_matches("_count");
        assert!(METRICS.iter().any(|metric| metric.name == name), "{word}");
    }
}

#[test]
fn server_under_systemd_signals_readiness_and_exits_with_code_78_on_bad_settings() {
    let dir = &TestDir::new();
    let path = dir.join("notify");
    let (socket, mut told) = (UnixDatagram::bind(&path).unwrap(), [0; 64]);
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let managed = ("NOTIFY_SOCKET", path.to_str().unwrap());
    let server = Process::start(dir, &[managed]);
    let len = socket.recv(&mut told).unwrap();
    assert_eq!(&told[..len], b"READY=1\n");
    drop(server);
    for wrong in [("SIERRA_BUCKET__COUNT", "many"), ("SIERRA_BUCKET__COUNT", "2")] {
        assert_eq!(refused(dir, &SERVE, &[managed, wrong]).0, 78);
        assert_eq!(refused(dir, &SERVE, &[wrong]).0, 1);
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    assert_eq!(refused(dir, &SERVE, &[managed, ("SIERRA_HTTP__ADDRESS", &address)]).0, 1);
}

#[test]
fn each_slow_request_is_exported_once_to_the_trace_collector() {
    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = collector.local_addr().unwrap();
    let (_server, mut client) = connected_with(&format!("traces.address = '{address}'"));
    client.call("CONFIG SET slowlog-log-slower-than 0");
    for stream in ["order-1", "order-2"] {
        client.call(&format!("EAPPEND {stream} Placed PAYLOAD hush"));
        let spans = std::iter::repeat_with(|| exported(&collector).to_string())
            .find(|it| it.contains("EAPPEND"))
            .unwrap();
        assert_eq!(spans.matches("order-").count(), 1, "{spans}");
        assert!(spans.contains(stream) && !spans.contains("hush"), "{spans}");
    }
}

/// Accepts one OTLP export request, and returns its spans.
pub(super) fn exported(collector: &TcpListener) -> serde_json::Value {
    let mut stream = std::io::BufReader::new(collector.accept().unwrap().0);
    let head: Vec<_> = std::io::BufRead::lines(&mut stream)
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    let body: serde_json::Value =
        serde_json::Deserializer::from_reader(&mut stream).into_iter().next().unwrap().unwrap();
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    body["resourceSpans"][0]["scopeSpans"][0]["spans"].clone()
}

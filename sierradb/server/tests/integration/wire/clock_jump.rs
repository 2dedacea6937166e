//! Retention on a single server whose wall clock jumps. The machine is simulated, so that a test can set its clock.

use std::path::Path;
use std::time::Duration;

use sierradb_io::Stream;
use sierradb_protocol::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::resp::read_value;
use crate::wire::harness::{get, items, launch_on, ok};

const SETTINGS: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1\n[trim]\ngrace_ms = 300000";
const DAY_MS: i64 = 86_400_000;

pub(super) async fn call(client: &mut Box<dyn Stream>, request: &str) -> Value {
    client.write_all(format!("{request}\r\n").as_bytes()).await.unwrap();
    let mut input = Vec::new();
    loop {
        assert_ne!(client.read_buf(&mut input).await.unwrap(), 0, "the server has disconnected");
        if let Ok(reply) = read_value(&mut input.as_slice()) {
            return reply;
        }
    }
}

pub(super) async fn count_events(client: &mut Box<dyn Stream>, stream: &str) -> usize {
    items(&get(&call(client, &format!("ESCAN {stream} - +")).await, "events")).len()
}

#[test]
fn age_rules_ignore_a_jump_of_a_month_for_one_grace_period() {
    sierradb_io::sim::run(1, |host| async move {
        let io = host.boot();
        let server = launch_on(io.clone(), Path::new("/"), SETTINGS).await;
        let client = &mut io.net().connect("127.0.0.1", server.local_addr().port()).await.unwrap();
        for (stream, age_ms) in [("minute", 60_000), ("week", 7 * DAY_MS)] {
            call(client, &format!("EAPPEND {stream} E")).await;
            assert_eq!(call(client, &format!("ERETAIN SET {stream} AGE {age_ms}")).await, ok());
            assert_eq!(count_events(client, stream).await, 1);
        }

        host.clock_jump(30 * DAY_MS);
        io.sleep(Duration::from_secs(290)).await;
        assert_eq!(count_events(client, "week").await, 1);
        assert_eq!(count_events(client, "minute").await, 0, "running time still counts");

        // The grace period ends, and the rules are applied once a minute.
        io.sleep(Duration::from_secs(80)).await;
        assert_eq!(count_events(client, "week").await, 0);
        server.stop().await;
    });
}

//! Tests the speed of retention and the timing of the trim grace period. The server runs in simulated time, so timings
//! are exact and long waits are instant.

use std::time::Duration;

use sierradb_io::sim::{Latency, SimConfig, SimHost, run, run_with};
use sierradb_protocol::Value;

use crate::resp::{integer, ok};
use crate::simulated::{SimClient, SimServer};

const ONE_PARTITION: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1\n";

/// Settings that slow retention down: each step is small, and must read from the disk.
const SLOW: &str = "[append]\nmax_transaction_bytes = 1024\n[cache]\ncapacity_bytes = 0\n\
                    [segment]\nsize_bytes = 131072\npreallocate = 'reserve'\n";

const DISK_BYTES: u64 = 1 << 30;
const HISTORY_EVENTS: u64 = 3_000;

struct Running {
    server: SimServer,
    client: SimClient,
}

impl Running {
    async fn start(host: &SimHost, settings: &str) -> Self {
        let server = SimServer::start(host, &format!("{ONE_PARTITION}{settings}")).await;
        Self { client: server.connect().await, server }
    }

    /// Starts a server whose stream `a-1` has a long history.
    async fn with_history(host: &SimHost, settings: &str) -> Self {
        let mut running = Self::start(host, &format!("{SLOW}{settings}")).await;
        for _ in 0..HISTORY_EVENTS / 5 {
            running.append_five("a-1").await;
        }
        running
    }

    async fn append_five(&mut self, stream: &str) {
        let events = format!(" {stream} E").repeat(5);
        let request = format!("EMAPPEND 550e8400-e29b-41d4-a710-046655440000{events}");
        let reply = self.client.call(&request).await;
        assert!(!matches!(reply, Value::Error { .. }), "{reply:?}");
    }

    async fn order(&mut self, request: &str) {
        assert_eq!(self.client.call(request).await, ok());
    }

    async fn persistence(&mut self, field: &str) -> u64 {
        self.client.counter("persistence", field).await
    }

    /// Waits until at least `events` events are trimmed, and returns the elapsed time. If `appends` names a stream,
    /// keeps appending to it meanwhile.
    async fn until_trimmed(&mut self, events: u64, appends: Option<&str>) -> Duration {
        let began = self.server.io.clock().now();
        while self.persistence("trimmed_events").await < events {
            match appends {
                Some(stream) => self.append_five(stream).await,
                None => self.server.io.sleep(Duration::from_millis(20)).await,
            }
        }
        self.server.io.clock().now().since(began)
    }

    async fn trim_one_event(&mut self) {
        self.client.call("EAPPEND s E").await;
        assert_eq!(integer(&self.client.call("ETRIM s BEFORE 1").await), 1);
    }
}

fn slow_disk() -> SimConfig {
    let latency = Some(Latency { base_us: 2_000, per_mib_us: 0, tail_us: 0 });
    SimConfig {
        latency,
        cache_miss_permille: 1_000,
        capacity_bytes: DISK_BYTES,
        ..SimConfig::default()
    }
}

#[test]
fn retention_rule_is_not_delayed_by_the_large_backlog_of_another_rule() {
    for limit in ["AGE 1", "BYTES 1000000"] {
        run_with(1, slow_disk(), |host| async move {
            let mut running = Running::with_history(&host, "[trim]\ngrace_ms = 100\n").await;
            running.order(&format!("ERETAIN SET a- {limit}")).await;
            running.server.io.sleep(Duration::from_millis(300)).await;
            running.order("ERETAIN SET b- AGE 1").await;
            for _ in 0..2 {
                running.client.call("EAPPEND b-1 E").await;
                running.server.io.sleep(Duration::from_millis(900)).await;
                assert_eq!(running.client.count_events("b-1").await, 0);
            }
            assert!(running.persistence("trimmed_events").await < HISTORY_EVENTS);
            running.server.stop().await;
        });
    }
}

/// Returns how long retention takes from trimming the first event to trimming `HISTORY_EVENTS` events. `appends` names
/// a stream to append to meanwhile.
fn time_to_trim(min_free_bytes: u64, appends: Option<&'static str>) -> Duration {
    run_with(1, slow_disk(), |host| async move {
        let settings = format!("[storage]\nmin_free_bytes = {min_free_bytes}\n");
        let mut running = Running::with_history(&host, &settings).await;
        running.order("ERETAIN SET a- AGE 1").await;
        let waited = running.until_trimmed(1, None).await;
        assert_eq!(waited < Duration::from_secs(2), min_free_bytes > DISK_BYTES / 2, "{waited:?}");
        let took = running.until_trimmed(HISTORY_EVENTS, appends).await;
        running.server.stop().await;
        took
    })
}

#[test]
fn retention_speeds_up_when_its_backlog_grows_or_disk_space_is_low() {
    let idle = time_to_trim(DISK_BYTES * 2 / 5, None);
    let (busy, low) = (time_to_trim(0, Some("a-2")), time_to_trim(DISK_BYTES * 3 / 5, None));
    assert!(busy < idle * 3 / 4 && low < idle / 2, "{idle:?}, {busy:?}, {low:?}");
}

#[test]
fn shortening_the_trim_grace_period_at_runtime_takes_effect_immediately() {
    run(1, |host| async move {
        let mut running = Running::start(&host, "").await;
        running.trim_one_event().await;
        running.client.call("EAPPEND t-1 E").await;
        running.order("ERETAIN SET t- AGE 1").await;
        running.server.io.sleep(Duration::from_secs(5)).await;
        running.order("CONFIG SET trim.grace_ms 0").await;
        running.server.io.sleep(Duration::from_millis(1_500)).await;
        assert_eq!(running.persistence("trimmed_events").await, 2);
        assert_eq!(running.persistence("undoable_events").await, 0);
        running.server.stop().await;
    });
}

#[test]
fn trim_grace_period_expires_despite_repeated_server_crashes() {
    run(1, |host| async move {
        for life in 0..7 {
            let mut running = Running::start(&host, "[trim]\ngrace_ms = 60000\n").await;
            if life == 0 {
                running.trim_one_event().await;
            }
            running.server.io.sleep(Duration::from_millis(9_900)).await;
            assert_eq!(running.persistence("undoable_events").await, u64::from(life < 6), "{life}");
            host.kill();
        }
    });
}

#[test]
fn elapsed_time_of_the_trim_grace_period_is_preserved_across_clean_restarts() {
    run(1, |host| async move {
        // With the default grace period of a day, the server runs too briefly to save the elapsed time periodically, so
        // only shutdowns save it. The grace period starts at the first shutdown.
        for life in 0..3 {
            let mut running = Running::start(&host, "").await;
            if life == 0 {
                running.trim_one_event().await;
            }
            running.server.io.sleep(Duration::from_secs(60)).await;
            running.server.stop().await;
        }
        let mut running = Running::start(&host, "[trim]\ngrace_ms = 130000\n").await;
        for (seconds, undoable) in [(8, 1), (4, 0)] {
            running.server.io.sleep(Duration::from_secs(seconds)).await;
            assert_eq!(running.persistence("undoable_events").await, undoable);
        }
        running.server.stop().await;
    });
}

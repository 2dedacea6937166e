//! Retention on a single server whose wall clock jumps. The machine is simulated, so that a test can set its clock.

use std::time::Duration;

use crate::resp::ok;
use crate::simulated::simulate;

const SETTINGS: &str = "[bucket]\ncount = 1\n[partition]\ncount = 1\n[trim]\ngrace_ms = 300000";
const DAY_MS: i64 = 86_400_000;

#[test]
fn age_retention_ignores_a_forward_clock_jump_for_one_grace_period() {
    simulate(SETTINGS, async |server, mut client| {
        for (stream, age_ms) in [("minute", 60_000), ("week", 7 * DAY_MS)] {
            client.call(&format!("EAPPEND {stream} E")).await;
            assert_eq!(client.call(&format!("ERETAIN SET {stream} AGE {age_ms}")).await, ok());
            assert_eq!(client.count_events(stream).await, 1);
        }

        server.host.clock_jump(30 * DAY_MS);
        server.io.sleep(Duration::from_secs(290)).await;
        assert_eq!(client.count_events("week").await, 1);
        assert_eq!(client.count_events("minute").await, 0, "running time still counts");

        // Wait for the grace period to end and for the next retention pass, which runs once a minute.
        server.io.sleep(Duration::from_secs(80)).await;
        assert_eq!(client.count_events("week").await, 0);
    });
}

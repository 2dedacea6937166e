//! Steps that would disturb other clients, and therefore run after all other clients have finished.

use sierradb_io::Prng;

use super::client::Client;
use super::replies::{bulk, ensure};
use super::steps::REQUEST_BYTES;
use super::{StepKind, pick};
use crate::lane::everything::fleet::StopMode;
use crate::roles::ActorEnv;
use crate::violation::CheckResult;
use crate::workload::context::{now_ms, sleep_ms};

/// The server's memory budget for partly received requests larger than 1 MiB.
const UPLOAD_BYTES: u64 = 512 << 20;

/// How long a client may stall in the middle of a large request while others wait.
const UPLOAD_TIMEOUT_MS: u64 = 10_000;

/// Server settings that would break the other simulated clients.
const SETTINGS: [(&str, &str); 4] = [
    ("append.strict_versioning", "true"),
    ("append.require_event_id", "true"),
    ("network.default_protocol", "3"),
    ("network.reply_max_bytes", "400"),
];

impl Client<'_> {
    /// Restarts a server with a random subset of [`SETTINGS`], sends it requests, and then restarts it with its
    /// original settings.
    pub(super) async fn test_other_settings(&mut self, rng: &mut Prng) -> CheckResult {
        let fleet = self.env.fleet();
        let (_turn, number) = (fleet.lock_servers().await, fleet.member(rng.next_u64()));
        let usual = fleet.machine(number).own_settings.borrow().clone();
        let mut other = usual.clone();
        let chosen = SETTINGS.into_iter().filter(|_| rng.chance(1, 2));
        other.extend(chosen.map(|(key, value)| (key.to_owned(), value.to_owned())));
        self.machine = Some(number);
        for (settings, steps) in [(other, 15), (usual, 0)] {
            self.disconnect()?;
            fleet.machine(number).stop(StopMode::Shutdown).await;
            *fleet.machine(number).own_settings.borrow_mut() = settings;
            fleet.machine(number).start();
            self.env.wait_until_stable().await;
            for _ in 0..steps {
                use StepKind::{Any, Events, Transaction};
                let kind = pick(rng, &[Events, Events, Transaction, Any]);
                self.step(kind, rng).await?;
            }
        }
        self.machine = None;
        Ok(())
    }
}

/// Occupies all slots for large requests with stalled clients, and checks that another large request waits until the
/// server disconnects a stalled client.
pub(super) async fn stall_uploads(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    let (spec, machine) = (env.spec(), env.fleet().member(rng.next_u64()));
    if spec.machine.has_knobs || spec.server_settings().contains_key("network.max_request_bytes") {
        return Ok(());
    }
    let mut links = Vec::new();
    for _ in 0..=UPLOAD_BYTES / REQUEST_BYTES {
        let Some(link) = env.connect(machine).await else { return Ok(()) };
        links.push(link);
    }
    let (Some(mut last), began_ms) = (links.pop(), now_ms()) else { return Ok(()) };
    for link in &mut links {
        link.send_bytes(b"*2\r\n$4\r\nECHO\r\n$2000000\r\nstalled").await;
    }
    sleep_ms(1_000).await;
    let message = vec![7; (1 << 20) + (64 << 10)];
    last.send(&[vec!["ECHO".into(), message.clone().into()]]).await;
    let is_echoed = last.next(2 * UPLOAD_TIMEOUT_MS).await == Some(bulk(message));
    let (waited_ms, mut closed) = (now_ms() - began_ms, 0);
    for link in &mut links {
        closed += usize::from(link.next(50).await.is_none() && !link.is_open());
    }
    let has_made_room =
        (is_echoed && waited_ms >= UPLOAD_TIMEOUT_MS && closed > 0) || !env.is_stable();
    ensure(has_made_room, "uploads", || {
        format!(
            "after {waited_ms} ms, {closed} stalled clients are closed; the request was served: {is_echoed}"
        )
    })
}

//! An application that sends every command of the command table, and checks each reply against a model.
//!
//! Requests are generated from the table's grammar and the sample [`values`], so a new command or option is covered
//! without a change here. The [`client`] pipelines the requests. The [`session`] models the client's connection, and
//! passes the replies on to [`appends`], [`reads`], [`pages`] and [`subscriptions`], which compare them with the
//! durable [`log`]. [`steps`] has the scenarios that need several requests, and [`finale`] has the scenarios that would
//! disturb other clients.
//!
//! The model uses the parser and the error texts of the protocol crate, but no code of the server.

pub(super) mod appends;
mod client;
mod encoding;
mod filtered;
mod finale;
mod groups;
mod log;
mod others;
mod pages;
mod reads;
mod removals;
mod replies;
mod session;
mod sharing;
mod steps;
mod subscriptions;
pub(super) mod values;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::client::Client;
use super::{Script, Seat, Timed, narrow, pick};
use crate::mutants::{Mutant, server, servers};
use crate::spec::RunSpec;
use crate::violation::Checked;
use crate::workload::stage::now_ms;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    servers(1, "window_skips_frame", "a scan skips the first frame that it has not prefetched", 250),
    servers(3, "pull_stale", "a read across partitions does not ask for the commit index", 200),
    server("wrong_database_served", "a client that expects another database stays connected", 50),
    server("reset_keeps_subscriptions", "subscriptions continue after RESET", 20),
    server("prefix_ignored", "ESTREAMS lists streams that do not have the prefix", 20),
    server("filtered_read_polls", "an append does not wake a blocking read that has a filter", 30),
    server("block_ends_early", "EREAD waits for half of the time that BLOCK gives", 20),
    server("duplicate_unexplained", "DUPEVENT does not describe the stored event", 20),
    server("generated_id_misplaced", "a generated event id has the hash of another partition key", 20),
    server("pattern_skips_first", "a pattern with from=0 starts at the second event", 20),
    server("fields_in_stored_order", "ESCAN returns FIELDS in the order of the event map instead of the requested order", 20),
];

/// One step in the script of the simulated client that tests every command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    kind: Kind,
    /// The seed for this step's random choices.
    seed: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    /// A pipeline of any commands.
    Any,
    /// A pipeline of appends and reads.
    Events,
    /// A pipeline of commands for subscriptions and channels.
    Subscriptions,
    /// A transaction: `MULTI`, queued requests, and the command that ends it.
    Transaction,
    /// Retries an earlier append, or reuses a stored event id with different content.
    Duplicate,
    /// Requests after `CLIENT REPLY OFF` or `SKIP`.
    Muted,
    /// A blocking read, and an append through another connection.
    Wake,
    /// Acknowledges events until all subscriptions have caught up.
    CatchUp,
    /// A request or a pipeline at one of the server's limits.
    Large,
    /// Bytes that are not a request.
    Garbage,
    /// Reconnects without waiting for the replies on the old connection.
    Reconnect,
    /// Restarts a server with non-default settings and sends it requests. Runs after all other clients have finished.
    Settings,
    /// Stalls in the middle of large requests, once all other clients have ended.
    Uploads,
}

/// The optional step kinds and their relative weights. Each simulation uses a random subset.
const WEIGHTS: [(Kind, usize); 10] = [
    (Kind::Events, 8),
    (Kind::Subscriptions, 5),
    (Kind::Transaction, 4),
    (Kind::Duplicate, 2),
    (Kind::Muted, 1),
    (Kind::Wake, 1),
    (Kind::CatchUp, 2),
    (Kind::Large, 1),
    (Kind::Garbage, 1),
    (Kind::Reconnect, 1),
];

/// The number of script steps during the fault phase, and the number after it.
const STEPS: (u64, u64) = (30, 30);

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let mut kinds = vec![Kind::Any; 5];
    for (kind, weight) in WEIGHTS {
        if draw.chance(3, 4) {
            kinds.extend(std::iter::repeat_n(kind, weight));
        }
    }
    let kinds = super::focus(spec, "commands", &kinds);
    let (faults_ms, mut script) = (spec.settings.faults_ms, Vec::new());
    let mut add = |draw: &mut Prng, at_ms, kind| {
        let seed = u32::try_from(draw.below(1 << 32)).unwrap_or(0);
        script.push(Timed { at_ms, step: Step { kind, seed } });
    };
    for nth in 0..STEPS.0 + STEPS.1 {
        let kind = pick(draw, &kinds);
        add(draw, faults_ms.min(faults_ms * nth / STEPS.0), kind);
    }
    for (kind, one_in) in [(Kind::CatchUp, 1), (Kind::Uploads, 8), (Kind::Settings, 6)] {
        if draw.chance(1, one_in) {
            add(draw, faults_ms, kind);
        }
    }
    vec![script]
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let (mut client, faults_ms) = (Client::new(seat), seat.spec().settings.faults_ms);
    let (mut has_waited, mut is_alone) = (false, false);
    for Timed { at_ms, step } in script {
        seat.does(format_args!("{step:?}"));
        if *at_ms < faults_ms {
            if now_ms() >= faults_ms {
                continue;
            }
            client.listen(at_ms.saturating_sub(now_ms())).await?;
        } else if !std::mem::replace(&mut has_waited, true) {
            client.hang_up()?;
            seat.until_calm().await;
        }
        let is_final = matches!(step.kind, Kind::Settings | Kind::Uploads);
        if is_final && !std::mem::replace(&mut is_alone, true) {
            client.hang_up()?;
            seat.alone().await;
        }
        let draw = &mut Prng::new(seat.spec().seed ^ (u64::from(step.seed) << 16));
        match step.kind {
            Kind::Settings => client.with_other_settings(draw).await?,
            Kind::Uploads => finale::stall_uploads(seat, draw).await?,
            kind => client.step(kind, draw).await?,
        }
    }
    client.hang_up()
}

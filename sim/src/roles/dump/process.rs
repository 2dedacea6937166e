//! Runs `dump` or `import` on a new machine while a writer appends, and checks that it ends.

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;

use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_io::{Io, Prng};
use sierradb_server::tool::ServerArgs;

use crate::history::AppendFailure;
use crate::roles::console::OutputBuffers;
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};
use crate::workload::checks::AppendAttempt;
use crate::workload::context::{now_ms, timeout_after};
use crate::workload::replies::{self, PendingReply};

/// The file that a tool finds on its machine.
pub(super) const INPUT: &str = "/events";

/// How long a tool may run without faults. It waits for 30 s for a reply, and retries for as long.
const LIMIT_MS: u64 = 90_000;

/// The limits that most runs lower, so that a small database needs many requests.
const KNOBS: &[&str] = &["client.pipeline_depth", "dump.page_events", "dump.late_events"];

/// The most pipelines that the writer sends beside one tool, and the most appends in each.
const PIPELINES: (u64, u64) = (6, 4);

pub(super) struct ToolRun {
    /// `None` if the tool was killed.
    pub(super) code: Option<u8>,
    pub(super) out: String,
    pub(super) err: String,
    /// Whether the tool was killed because it exceeded [`LIMIT_MS`].
    pub(super) is_overdue: bool,
    /// Whether a fault of the network or of a server explains a failure.
    pub(super) may_fail: bool,
}

/// Runs `tool` against a random member, and appends to the first streams of `keys` meanwhile. Returns `None` if a
/// restore or a recovery has replaced the database.
pub(super) async fn run(
    env: &ActorEnv,
    input: &str,
    keys: Range<u32>,
    rng: &mut Prng,
    tool: impl AsyncFnOnce(&Io, ServerArgs, &OutputBuffers) -> std::io::Result<u8>,
) -> CheckResult<Option<ToolRun>> {
    let least_knobs = KNOBS.get(..pick(rng, &[0, 1, 2, 3, 3])).unwrap_or_default();
    let mutants = env.host.config().mutants.clone();
    let config = SimConfig { host: 202, mutants, least_knobs, ..SimConfig::default() };
    let host = SimHost::new(rng.next_u64(), config);
    host.put_file(INPUT, input.as_bytes());
    let address = env.fleet().machine(env.fleet().member(rng.next_u64())).address();
    let (user, password) = env.ctx.login.clone().unzip();
    let server = ServerArgs { server: Some(address), user, password, ..ServerArgs::default() };
    let kill_ms = (!env.ctx.faults_ended() && rng.chance(1, 5)).then(|| 20 << rng.below(7));
    let limit_ms = env.spec().settings.faults_ms.saturating_sub(now_ms()) + LIMIT_MS;
    let (era, healthy_since_ms) = (env.ctx.era(), env.healthy_since_ms());
    let (io, output, has_ended) = (env.boot(&host), OutputBuffers::default(), Cell::new(false));
    let process = async {
        let mut running = Box::pin(tool(&io, server, &output));
        // The tool must not reconnect to the next database.
        let running = poll_fn(|cx| match env.ctx.era() == era {
            true => running.as_mut().poll(cx).map(Result::ok),
            false => Poll::Ready(None),
        });
        let code = timeout_after(kill_ms.unwrap_or(limit_ms), running).await.flatten();
        has_ended.set(true);
        code
    };
    let (code, written) =
        futures_util::future::join(process, write(env, keys, &has_ended, rng)).await;
    env.shut_down(&host);
    written?;
    let panics = host.panics();
    require(panics.is_empty(), "liveness", "tool-panic", || panics.join("; "))?;
    env.trace_event("tool.exit", &[("code", code.map_or(255, u64::from))]);
    env.ctx.world.read_disks()?;
    let [out, err] = output.into_texts();
    let may_fail = healthy_since_ms.is_none()
        || healthy_since_ms != env.healthy_since_ms()
        || env.is_flag_error_excused(&err)
        || err.contains("READERR") && env.ctx.world.check_read_error(None, &err).is_ok();
    let is_overdue = code.is_none() && kill_ms.is_none();
    Ok((env.ctx.era() == era).then_some(ToolRun { code, out, err, is_overdue, may_fail }))
}

async fn write(
    env: &ActorEnv,
    keys: Range<u32>,
    has_ended: &Cell<bool>,
    rng: &mut Prng,
) -> CheckResult {
    let (world, keys) = (&env.ctx.world, Vec::from_iter(keys));
    let Some(mut link) = env.connect_any(rng).await else { return Ok(()) };
    for _ in 0..PIPELINES.0 {
        if has_ended.get() || !link.is_open() {
            break;
        }
        let appends =
            (0..rng.between(1, PIPELINES.1)).map(|_| env.register_append(pick(rng, &keys), 0));
        let appends = appends.collect::<CheckResult<Vec<_>>>()?;
        link.send(&Vec::from_iter(appends.iter().map(|(command, _)| command.to_args()))).await;
        for (_, awaited) in appends {
            if let Some(reply) = link.reply(2_000).await {
                replies::check_reply(&env.ctx, env.number, awaited, &reply)?;
            } else if let PendingReply::Append { attempt, .. } = awaited {
                let attempt = AppendAttempt { boot: world.disks.boot_count(), ..attempt };
                world.check_failure(attempt, &AppendFailure::Unknown, "no reply")?;
            }
        }
    }
    Ok(())
}

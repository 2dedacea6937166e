//! Sends `ECLUSTER` membership commands and checks their replies.

use futures_util::future::join_all;
use sierradb_protocol::{ErrorCode, Value};

use super::directory_copies::snapshot_disk;
use super::names::OldVolume;
use super::operator::{CommandOutcome, Operator, RETRY_MS};
use super::{NodeCommand, TargetState, replies};
use crate::disks::DurableView;
use crate::lane::everything::fleet::MemberStatus;
use crate::oracle::members::machine_of;
use crate::roles::reply;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

/// A node number that no cluster has.
const NO_NODE: u16 = 999;

/// After this long without faults, a cluster is assumed to have elected all leaders and connected all nodes.
const STEADY_MS: u64 = 6_000;

/// How long the leaders of a fault-free cluster need to learn of `ECLUSTER MOVES PAUSE` and finish their in-flight
/// membership changes.
const PAUSE_DELAY_MS: u64 = 2_000;

impl TargetState {
    fn request_line(self, node: usize) -> String {
        let name = match self {
            Self::Keep => "KEEP",
            Self::Drain => "DRAIN",
            Self::Remove => "REMOVE",
        };
        format!("ECLUSTER {name} {node}")
    }
}

/// Returns whether the members and the operator's connections have been free of faults from [`STEADY_MS`] before
/// `since_ms` until now.
fn is_stable(operator: &Operator<'_>, since_ms: u64) -> bool {
    let (fleet, env) = (operator.env.fleet(), operator.env);
    let since = fleet.fault_free_since_ms().map(|it| it.max(fleet.client_cut_until_ms(env.number)));
    let is_sound = fleet.machines.iter().all(|machine| !machine.has_bit_rot.get());
    is_sound && since.is_some_and(|it| it + STEADY_MS <= since_ms)
}

/// Sends membership commands concurrently, skipping any that conflict with another or with an unanswered command.
pub(super) async fn send_non_conflicting(
    operator: &mut Operator<'_>,
    orders: &[NodeCommand],
) -> CheckResult {
    let (fleet, mut chosen) = (operator.env.fleet(), Vec::new());
    for order in orders {
        let machine = fleet.member(order.node.into());
        let is_contested = chosen.iter().any(|(it, verb, _)| *it == machine && *verb != order.verb);
        let wish = operator.requested.get(&machine).copied().unwrap_or_default();
        if wish.in_doubt.is_none() && !is_contested {
            chosen.push((machine, order.verb, order.via));
        }
    }
    if operator.is_cluster() { send(operator, &chosen).await } else { Ok(()) }
}

/// Sends membership commands concurrently, and records their outcomes. Each entry holds the target machine, the
/// subcommand and the member to send it to.
pub(super) async fn send(
    operator: &mut Operator<'_>,
    orders: &[(usize, TargetState, u8)],
) -> CheckResult {
    operator.begin_changes().await?;
    let (fleet, mut lines) = (operator.env.fleet(), Vec::new());
    for (machine, verb, via) in orders {
        lines.push((*via, verb.request_line(operator.node_number(*machine).await?)));
    }
    let is_safe = match orders {
        [(machine, verb, via)] => leaves_enough_nodes(operator, *machine, *verb, *via).await,
        _ => None,
    };
    let leaving = || orders.iter().filter(|it| it.1 == TargetState::Remove).map(|it| it.0);
    if operator.env.members().iter().all(|member| leaving().any(|it| it == *member)) {
        return Ok(()); // no node would be left to ask
    }
    if let Some(machine) = leaving().find(|_| fleet.gives_names()) {
        let files = snapshot_disk(&fleet.machine(machine).host);
        operator.old_volume = Some(OldVolume { machine, files });
    }
    leaving().for_each(|machine| fleet.machine(machine).status.set(MemberStatus::Changing));
    let outcomes =
        join_all(lines.iter().map(|(via, line)| operator.retry_until_decided(*via, line))).await;
    for (((machine, verb, _), (_, line)), outcome) in orders.iter().zip(&lines).zip(outcomes) {
        record_outcome(operator, *machine, *verb, line, is_safe, outcome?)?;
    }
    Ok(())
}

fn record_outcome(
    operator: &mut Operator<'_>,
    machine: usize,
    verb: TargetState,
    line: &str,
    is_safe: Option<bool>,
    CommandOutcome { refusal, is_in_doubt }: CommandOutcome,
) -> CheckResult {
    let wish = operator.requested.entry(machine).or_default();
    match &refusal {
        None => {
            require(is_safe != Some(false), "members", "unsafe-order", || {
                format!("{line} was acknowledged although too few nodes remain")
            })?;
            wish.target = verb;
        }
        // Another attempt has removed the node already.
        Some(text) if verb == TargetState::Remove && text.contains("does not exist") => {
            wish.target = verb
        }
        // The removal finished before it could be cancelled.
        Some(text) if wish.target == TargetState::Remove && text.contains("does not exist") => {}
        Some(text) => {
            let is_explained = text.contains("nodes would remain") && verb != TargetState::Keep;
            let is_justified = is_explained && is_safe != Some(true);
            require(is_justified, "members", "safe-order-refused", || format!("{line}: {text}"))?;
        }
    }
    wish.in_doubt = wish.in_doubt.or(is_in_doubt.then_some(verb));
    // Decide from `wish`, which reflects all replies so far, and not from this reply alone. Of two concurrent commands
    // to remove a node, one may be rejected and the other acknowledged.
    let is_leaving =
        wish.target == TargetState::Remove || wish.in_doubt == Some(TargetState::Remove);
    if operator.dead != Some(machine) {
        let standing = if is_leaving { MemberStatus::Changing } else { MemberStatus::Member };
        operator.env.fleet().machine(machine).status.set(standing);
    }
    Ok(())
}

/// Returns whether applying `verb` to `machine` leaves enough active nodes, or `None` if the number of active nodes is
/// uncertain.
async fn leaves_enough_nodes(
    operator: &Operator<'_>,
    machine: usize,
    verb: TargetState,
    via: u8,
) -> Option<bool> {
    let fleet = operator.env.fleet();
    let is_certain = operator.requested.values().all(|wish| wish.in_doubt.is_none());
    if !is_certain || operator.env.has_fast_replacement() {
        return None;
    }
    let mut kept = fleet.with_status(MemberStatus::Member);
    kept.extend(operator.dead);
    kept.retain(|it| operator.is_kept(*it));
    // Ask the cluster for the node states, because a newly joined node counts towards the required number of nodes only
    // once it is `active`.
    let nodes =
        replies::fetch_nodes(&mut operator.env.connect(fleet.member(via.into())).await?).await?;
    let active = nodes.values().filter(|row| row.state == "active").count();
    let is_known = active == kept.len() && nodes.values().all(|row| row.state != "joining");
    let is_lost = verb != TargetState::Keep && kept.contains(&machine);
    is_known.then(|| !is_lost || active > operator.voter_count(active))
}

/// Sends invalid `ECLUSTER` commands, which must be rejected even during faults.
pub(super) async fn send_invalid(operator: &mut Operator<'_>, via: u8) -> CheckResult {
    let machine = operator.env.fleet().member(via.into());
    let (own, buckets) = (operator.node_number(machine).await?, operator.env.ctx.world.buckets);
    let mut lines = vec![
        format!("DRAIN {NO_NODE}"),
        format!("KEEP {NO_NODE}"),
        format!("REMOVE {NO_NODE}"),
        format!("REPLACE {NO_NODE}"),
        format!("REPLACE {own}"),
        format!("JOIN {} {NO_NODE}", uuid::Uuid::from_u128(7)),
        format!("TRANSFER {buckets} {own}"),
        format!("TRANSFER 0 {NO_NODE}"),
    ];
    lines.extend((!operator.is_cluster()).then(|| "MOVES PAUSE".to_owned()));
    for line in lines {
        let Some(reply) = operator.request(machine, &format!("ECLUSTER {line}")).await else {
            break;
        };
        let refusals = [ErrorCode::InvalidArg, ErrorCode::ClusterDown, ErrorCode::TryAgain];
        let is_refused = matches!(&reply, Value::Error { code, .. } if refusals.contains(code));
        require(is_refused, "members", "nonsense-accepted", || {
            format!("ECLUSTER {line}: {reply:?}")
        })?;
    }
    Ok(())
}

/// Pauses replica moves and sends a membership command. In a fault-free cluster, no bucket's membership may change
/// until moves are resumed.
pub(super) async fn test_paused_moves(
    operator: &mut Operator<'_>,
    order: NodeCommand,
    for_ms: u64,
) -> CheckResult {
    if !operator.is_cluster() {
        return Ok(());
    }
    operator.begin_changes().await?;
    let (began_ms, was_in_doubt) = (now_ms(), operator.may_pause);
    set_paused(operator, order.via, "PAUSE").await?;
    sleep_ms(PAUSE_DELAY_MS).await;
    let before = replica_ids(operator)?;
    send_non_conflicting(operator, &[order]).await?;
    sleep_ms(for_ms).await;
    let after = replica_ids(operator)?;
    let status = operator.request(operator.env.fleet().member(0), "ECLUSTER STATUS").await;
    if is_stable(operator, began_ms) && !was_in_doubt {
        let is_shown = status.as_ref().is_none_or(|it| replies::is_set(it, "paused"));
        require(before == after && is_shown, "members", "moved-while-paused", || {
            format!("the members changed from {before:x?} to {after:x?}; {status:?}")
        })?;
    }
    set_paused(operator, order.via, "RESUME").await
}

/// Sends `ECLUSTER MOVES` with `word`, which is `PAUSE` or `RESUME`.
pub(super) async fn set_paused(operator: &mut Operator<'_>, via: u8, word: &str) -> CheckResult {
    let outcome = operator.retry_until_decided(via, &format!("ECLUSTER MOVES {word}")).await?;
    operator.may_pause |= outcome.is_in_doubt;
    let Some(text) = outcome.refusal else { return Ok(()) };
    Err(Violation::new("members", "safe-order-refused", text))
}

/// Returns the replica ids of each bucket as `[voters, learners]`.
fn replica_ids(operator: &Operator<'_>) -> CheckResult<Vec<[Vec<u64>; 2]>> {
    let world = &operator.env.ctx.world;
    world.disks.refresh()?;
    let latest = |bucket| world.disks.with_members(|members| members.latest(bucket));
    let buckets = (0..world.buckets).filter_map(latest);
    Ok(buckets.map(|it| [it.voters.clone(), it.learners.clone()]).collect())
}

/// Transfers the leadership of a bucket. In a settled cluster, the transfer must succeed if and only if the target node
/// is a voter of the bucket.
pub(super) async fn transfer_leadership(
    operator: &mut Operator<'_>,
    via: u8,
    bucket: u16,
    node: u8,
) -> CheckResult {
    let (env, bucket) = (operator.env, bucket % operator.env.ctx.world.buckets);
    let target = env.fleet().member(node.into());
    let node = operator.node_number(target).await?;
    let (began_ms, was_settled) = (now_ms(), !env.fleet().is_changing());
    if operator.is_cluster() && was_settled {
        operator.begin_changes().await?;
    }
    let before = replica_ids(operator)?;
    let Some(mut link) = env.connect(env.fleet().member(via.into())).await else { return Ok(()) };
    let line = format!("ECLUSTER TRANSFER {bucket} {node}");
    let reply = link.request_line(&line).await;
    let layout = link.request_line("HELLO 3 LAYOUT").await.unwrap_or(Value::Null);
    let leaders = replies::fetch_rows(&mut link, "LEADERS").await.unwrap_or_default();
    let is_ok = matches!(reply, Some(Value::Simple(_)));
    sleep_ms(RETRY_MS).await;
    if !is_stable(operator, began_ms) || replica_ids(operator)? != before || reply.is_none() {
        return Ok(());
    }
    let leader = leaders.get(usize::from(bucket)).and_then(|row| reply::number(row, "leader"));
    let is_voter = |[voters, _]: &[Vec<u64>; 2]| voters.iter().any(|id| machine_of(*id) == node);
    let is_voter = before.get(usize::from(bucket)).is_none_or(is_voter);
    let is_right = if is_ok { leader == Some(node) } else { !(is_voter && was_settled) };
    require(is_right, "members", "transfer", || {
        format!("{line}: {reply:?}; the leader is {leader:?}")
    })?;
    let leads = reply::items(reply::field(&layout, "leads"));
    let is_claimed = is_ok && leads.contains(&Value::Integer(bucket.into()));
    require(!is_claimed || link.machine == target, "members", "layout", || {
        format!("after {line}, n{} claims to lead {leads:?}", link.machine + 1)
    })
}

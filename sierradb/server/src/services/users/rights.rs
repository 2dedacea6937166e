//! The permissions that each request requires.
//!
//! A read of whole partitions needs all streams, unless each alternative of its filter has prefixes that the user may read.
//! The server never narrows a read by itself. A command that only counts needs no streams. `EGET` itself looks only for
//! events that its user may read.

use sierradb_io::{Io, mutant};
use sierradb_protocol::command::{
    AnyCommand, Command, EBackup, EErasure, EGroup, ESub, EWrite, Entry, EraseTarget, Memory,
    Pattern, PubSub, ReadSources, Topic,
};
use sierradb_protocol::{Condition, Filter, Quoted, Refusal, Selector, StreamId};

use super::user::{Access, User, plain_head};

/// The prefix of stream channel names.
const STREAM_CHANNEL: &[u8] = b"es:stream:";

/// Checks that `user` may run `command`.
///
/// # Errors
/// Fails with a refusal that names the missing permission.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn judge(io: &Io, user: &User, command: &AnyCommand) -> Result<(), Refusal> {
    if user.is_unlimited() {
        return Ok(());
    }
    let entry = Entry::of_any(command);
    let is_erase = matches!(command, AnyCommand::EErase(_));
    let as_append =
        (is_erase && mutant!(io, erase_needs_only_write)).then(|| Entry::find(b"eappend"));
    judge_name(user, as_append.flatten().unwrap_or(entry))?;
    // The lint above reports a new variant that is missing here.
    match command {
        AnyCommand::Base(command) => judge_streams(io, user, command),
        AnyCommand::EScanFields(_) if mutant!(io, fields_unjudged) => Ok(()),
        AnyCommand::EScanFields(it) => stream(user, Access::Read, &it.scan.stream_id),
        AnyCommand::EAllOrdered(it) => judge_streams(io, user, &Command::EAll(it.all.clone())),
        AnyCommand::EReadFiltered(it) => judge_filter(io, user, &it.filter),
        AnyCommand::EAllFiltered(it) => judge_filter(io, user, &it.filter),
        AnyCommand::EPSubFiltered(it) => judge_filter(io, user, &it.filter),
        AnyCommand::EWrite(write) => judge_write(io, user, write),
        AnyCommand::EGroup(command) => judge_group(io, user, command),
        AnyCommand::EErase(erase) => match &erase.target {
            EraseTarget::Stream(stream_id) => stream(user, Access::Write, stream_id),
            // The handler checks their streams, once it has found the events.
            EraseTarget::Events(_) => Ok(()),
        },
        AnyCommand::EErasure(EErasure::Help) => Ok(()),
        AnyCommand::EErasure(_) => all_from(user, b""),
        AnyCommand::ETrim(trim) => stream(user, Access::Write, &trim.stream_id),
        AnyCommand::ERetain(command) => command.prefix().map_or(Ok(()), |it| judge_rule(user, it)),
        AnyCommand::AclDryRun(_)
        | AnyCommand::AclGenPass(_)
        | AnyCommand::AclShare(_)
        | AnyCommand::CheckedHello(_) => Ok(()),
        _ => Err(command_denied(user, entry)),
    }
}

/// Whether `user` may run a command at all, whatever its arguments are.
pub(crate) fn judge_name(user: &User, entry: Entry) -> Result<(), Refusal> {
    match entry.spec.runs_before_login() || user.may_run(entry) {
        true => Ok(()),
        false => Err(command_denied(user, entry)),
    }
}

fn command_denied(user: &User, entry: Entry) -> Refusal {
    Refusal::CommandDenied { user: user.name.clone(), command: entry.name() }
}

/// The handler checks the filter of an existing group, once it knows the definition.
fn judge_group(io: &Io, user: &User, command: &EGroup) -> Result<(), Refusal> {
    match command {
        EGroup::Create(create) => judge_filter(io, user, &create.filter),
        // `+@write` alone must not let a user read events.
        EGroup::Read(_) => Entry::find(b"eread").map_or(Ok(()), |it| judge_name(user, it)),
        _ => Ok(()),
    }
}

/// The user must be allowed to append to every stream that a retention rule can trim.
fn judge_rule(user: &User, prefix: &str) -> Result<(), Refusal> {
    if user.has_all_from(Access::Write, prefix.as_bytes()) {
        return Ok(());
    }
    Err(Refusal::PrefixDenied { user: user.name.clone(), prefix: Quoted::new(prefix.as_bytes()) })
}

/// The user must be allowed to read every stream in which `filter` can match an event.
pub(crate) fn judge_filter(io: &Io, user: &User, filter: &Filter) -> Result<(), Refusal> {
    if filter.alternatives.is_empty() {
        return all_from(user, b"");
    }
    filter.alternatives.iter().try_for_each(|selector| judge_selector(io, user, selector))
}

/// The user must be allowed to read every stream in which `selector` can match an event.
fn judge_selector(io: &Io, user: &User, selector: &Selector) -> Result<(), Refusal> {
    if selector.prefixes.is_empty() {
        return all_from(user, b"");
    }
    let judged = if mutant!(io, later_prefixes_unjudged) { 1 } else { usize::MAX };
    selector.prefixes.iter().take(judged).try_for_each(|prefix| all_from(user, prefix))
}

fn judge_write(io: &Io, user: &User, write: &EWrite) -> Result<(), Refusal> {
    write.events.iter().try_for_each(|it| stream(user, Access::Write, &it.event.stream_id))?;
    write.conditions.iter().try_for_each(|condition| match condition {
        _ if mutant!(io, check_unjudged) => Ok(()),
        // An append with an expected version reveals the version of a stream too.
        Condition::Stream { stream_id, .. } if user.may(Access::Write, stream_id.as_bytes()) => {
            Ok(())
        }
        Condition::Stream { stream_id, .. } => stream(user, Access::Read, stream_id),
        Condition::Absent { selector, .. } => judge_selector(io, user, selector),
    })
}

fn judge_streams(io: &Io, user: &User, command: &Command) -> Result<(), Refusal> {
    let read = |stream_id| stream(user, Access::Read, stream_id);
    let followed =
        |it: &ESub| it.sources.iter().try_for_each(|it| stream(user, Access::Read, &it.stream_id));
    let all = || all_from(user, b"");
    match command {
        Command::EAppend(append) => stream(user, Access::Write, &append.event.stream_id),
        Command::EMAppend(append) => {
            let judged = if mutant!(io, later_streams_unjudged) { 1 } else { usize::MAX };
            let mut events = append.events.iter().take(judged);
            events.try_for_each(|event| stream(user, Access::Write, &event.stream_id))
        }
        Command::EScan(scan) => read(&scan.stream_id),
        Command::ESVer(version) => read(&version.stream_id),
        Command::ESInfo(info) => read(&info.stream_id),
        Command::ESeek(seek) => read(&seek.stream_id),
        Command::Memory(Memory::Usage { stream_id, .. }) => read(stream_id),
        Command::ESub(streams) => followed(streams),
        Command::ERead(pull) => match &pull.sources {
            ReadSources::Streams(streams) => followed(streams),
            ReadSources::Partitions(_) => all(),
        },
        Command::EStreams(list) => all_from(user, list.prefix.as_deref().unwrap_or_default()),
        Command::Subscribe(channels) => channels.iter().try_for_each(|it| match &it.topic {
            Topic::Stream(stream_id, _) => read(stream_id),
            Topic::Partition(_) | Topic::All => all(),
        }),
        Command::PSubscribe(globs) => globs.iter().try_for_each(|name| {
            let glob = Pattern::from_word(name.clone()).map(|it| it.glob).unwrap_or_default();
            all_from(user, plain_head(&glob).strip_prefix(STREAM_CHANNEL).unwrap_or_default())
        }),
        Command::EPScan(_)
        | Command::EPSub(_)
        | Command::EAll(_)
        | Command::EBackup(EBackup::Moment | EBackup::Read { .. })
        | Command::PubSub(PubSub::Channels(_) | PubSub::NumSub(_)) => all(),
        Command::EGet(_)
        | Command::EPSeq(_)
        | Command::EPSeek(_)
        | Command::DbSize
        | Command::EAck(_)
        | Command::EUnsub(_)
        | Command::Unsubscribe(_)
        | Command::PUnsubscribe(_)
        | Command::PubSub(PubSub::NumPat | PubSub::Help)
        | Command::EBackup(EBackup::Help)
        | Command::Memory(Memory::Stats | Memory::Help)
        | Command::Multi
        | Command::Exec
        | Command::Discard
        | Command::Watch(_)
        | Command::Unwatch
        | Command::Acl(_)
        | Command::Auth(_)
        | Command::Client(_)
        | Command::Cluster(_)
        | Command::Command(_)
        | Command::Config(_)
        | Command::Echo(_)
        | Command::ECluster(_)
        | Command::Hello(_)
        | Command::Info(_)
        | Command::Latency(_)
        | Command::Module(_)
        | Command::Ping(_)
        | Command::Quit
        | Command::ReadOnly
        | Command::ReadWrite
        | Command::Reset
        | Command::Role
        | Command::Select(_)
        | Command::SlowLog(_)
        | Command::Time => Ok(()),
    }
}

/// Whether a request keeps relying on its user's permissions after it starts, as subscriptions, blocking reads and
/// transactions do.
pub(crate) fn lasts(command: &AnyCommand) -> bool {
    let command = match command {
        AnyCommand::Base(command) => command,
        AnyCommand::EReadFiltered(read) => return read.block_ms.is_some(),
        AnyCommand::EAllFiltered(all) => return all.block_ms.is_some(),
        AnyCommand::EGroup(EGroup::Read(read)) => return read.block_ms.is_some(),
        AnyCommand::EGroup(EGroup::Wait { timeout_ms, .. }) => return *timeout_ms > 0,
        other => return matches!(other, AnyCommand::EPSubFiltered(_)),
    };
    match command {
        Command::ERead(read) => read.block_ms.is_some(),
        Command::ESub(_) | Command::EPSub(_) | Command::Multi => true,
        other => matches!(other, Command::Subscribe(_) | Command::PSubscribe(_)),
    }
}

fn stream(user: &User, access: Access, stream_id: &StreamId) -> Result<(), Refusal> {
    if user.may(access, stream_id.as_bytes()) {
        return Ok(());
    }
    let access = if access == Access::Read { "read" } else { "append to" };
    let stream_id = Quoted::new(stream_id.as_bytes());
    Err(Refusal::StreamDenied { user: user.name.clone(), access, stream_id })
}

fn all_from(user: &User, prefix: &[u8]) -> Result<(), Refusal> {
    match user.has_all_from(Access::Read, prefix) {
        true => Ok(()),
        false => Err(Refusal::StreamsDenied { user: user.name.clone() }),
    }
}

//! The permissions that each request requires.
//!
//! What shows events of whole partitions needs all streams: leaving some out would make gaps in sequences. What only counts
//! needs none. `EGET` itself looks only for events that its user may read.

use sierradb_io::{Io, mutant};
use sierradb_protocol::command::{
    AnyCommand, Command, EBackup, ESub, Entry, Memory, Pattern, PubSub, ReadSources, Topic,
};
use sierradb_protocol::{Quoted, Refusal, StreamId};

use super::user::{Access, User, plain_head};

/// What channels of streams begin with.
const STREAM_CHANNEL: &[u8] = b"es:stream:";

/// Whether `user` may ask this.
///
/// # Errors
/// What it lacks.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn judge(io: &Io, user: &User, command: &AnyCommand) -> Result<(), Refusal> {
    if user.is_unlimited() {
        return Ok(());
    }
    let entry = Entry::of_any(command);
    judge_name(user, entry)?;
    // The lint above reports a new variant that is missing here.
    match command {
        AnyCommand::Base(command) => judge_streams(io, user, command),
        AnyCommand::EScanFields(_) if mutant!(io, fields_unjudged) => Ok(()),
        AnyCommand::EScanFields(it) => stream(user, Access::Read, &it.scan.stream_id),
        AnyCommand::EAllOrdered(it) => judge_streams(io, user, &Command::EAll(it.all.clone())),
        AnyCommand::AclDryRun(_) | AnyCommand::AclGenPass(_) | AnyCommand::CheckedHello(_) => {
            Ok(())
        }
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

/// Whether a request uses its user's rights for longer than it takes to answer it at once.
pub(crate) fn lasts(command: &AnyCommand) -> bool {
    let AnyCommand::Base(command) = command else { return false };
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

//! Checks that a user has the permissions that the [`Properties`] of a request require.
//!
//! Reading whole partitions requires read access to all streams, unless each alternative of the filter is limited to
//! prefixes that the user may read. The server never silently omits forbidden streams from a read. Commands that return
//! only counts require no stream access. The `EGET` handler does its own check, and finds only events that the user may
//! read.

use sierradb_protocol::command::{Acl, Command, EWrite, Entry, Needs, Pattern, Properties, Topic};
use sierradb_protocol::{Condition, Filter, Quoted, Refusal, Selector, StreamId};

use super::user::{Access, User, literal_prefix};

const STREAM_CHANNEL: &[u8] = b"es:stream:";

pub(crate) fn check(user: &User, command: &Command) -> Result<(), Refusal> {
    // A user may ask about its own permissions, which it could also learn by trying.
    if user.is_unlimited()
        || matches!(command, Command::Acl(Acl::DryRun { user: name, .. }) if name == user.name.as_bytes())
    {
        return Ok(());
    }
    let entry = Entry::of(command);

    check_command(user, entry)?;
    let read = |stream_id| check_stream(user, Access::Read, stream_id);
    let write = |stream_id| check_stream(user, Access::Write, stream_id);
    match Properties::of(command).needs {
        Needs::Nothing => Ok(()),
        Needs::Command(name) => check_command(
            user,
            Entry::find(name.as_bytes()).ok_or_else(|| command_denied(user, entry))?,
        ),
        Needs::Read(stream_id) => read(stream_id),
        Needs::ReadEach(streams) => streams.iter().try_for_each(|it| read(&it.stream_id)),
        Needs::ReadPrefix(prefix) => check_prefix(user, prefix),
        Needs::Filter(filter) => check_filter(user, filter),
        Needs::Channels(channels) => channels.iter().try_for_each(|it| match &it.topic {
            Topic::Stream(stream_id, _) => read(stream_id),
            Topic::Partition(_) | Topic::All => check_prefix(user, b""),
        }),
        Needs::Patterns(globs) => globs.iter().try_for_each(|name| {
            let glob = Pattern::from_word(name.clone()).map(|it| it.glob).unwrap_or_default();
            let stream_prefix = literal_prefix(&glob).strip_prefix(STREAM_CHANNEL);
            check_prefix(user, stream_prefix.unwrap_or_default())
        }),
        Needs::Write(stream_id) => write(stream_id),
        Needs::WriteEach(events) => events.iter().try_for_each(|event| write(&event.stream_id)),
        Needs::WritePrefix(prefix) => check_retention_rule(user, prefix),
        Needs::WriteAndCheck(command) => check_write(user, command),
    }
}

/// Checks that `user` has permission for the command `entry`, without checking access to any streams.
pub(crate) fn check_command(user: &User, entry: Entry) -> Result<(), Refusal> {
    match entry.spec.runs_before_login() || user.may_run(entry) {
        true => Ok(()),
        false => Err(command_denied(user, entry)),
    }
}

fn command_denied(user: &User, entry: Entry) -> Refusal {
    Refusal::CommandDenied { user: user.name.clone(), command: entry.name() }
}

/// Checks that `user` may append to every stream that a retention rule for `prefix` can trim.
fn check_retention_rule(user: &User, prefix: &str) -> Result<(), Refusal> {
    if user.may_access_prefix(Access::Write, prefix.as_bytes()) {
        return Ok(());
    }
    Err(Refusal::PrefixDenied { user: user.name.clone(), prefix: Quoted::new(prefix.as_bytes()) })
}

/// Checks that `user` may read every stream in which `filter` can match an event.
pub(crate) fn check_filter(user: &User, filter: &Filter) -> Result<(), Refusal> {
    if filter.alternatives.is_empty() {
        return check_prefix(user, b"");
    }
    filter.alternatives.iter().try_for_each(|selector| check_selector(user, selector))
}

/// Checks that `user` may read every stream in which `selector` can match an event.
fn check_selector(user: &User, selector: &Selector) -> Result<(), Refusal> {
    if selector.prefixes.is_empty() {
        return check_prefix(user, b"");
    }

    selector.prefixes.iter().try_for_each(|prefix| check_prefix(user, prefix))
}

fn check_write(user: &User, write: &EWrite) -> Result<(), Refusal> {
    let mut streams = write.events.iter().map(|it| &it.event.stream_id);
    streams.try_for_each(|id| check_stream(user, Access::Write, id))?;
    write.conditions.iter().try_for_each(|condition| match condition {
        // Write access is enough, because an append with an expected version would reveal the stream's version too.
        Condition::Stream { stream_id, .. }
            if user.may_access(Access::Write, stream_id.as_bytes()) =>
        {
            Ok(())
        }
        Condition::Stream { stream_id, .. } => check_stream(user, Access::Read, stream_id),
        Condition::Absent { selector, .. } => check_selector(user, selector),
    })
}

fn check_stream(user: &User, access: Access, stream_id: &StreamId) -> Result<(), Refusal> {
    if user.may_access(access, stream_id.as_bytes()) {
        return Ok(());
    }
    let access = if access == Access::Read { "read" } else { "append to" };
    let stream_id = Quoted::new(stream_id.as_bytes());
    Err(Refusal::StreamDenied { user: user.name.clone(), access, stream_id })
}

fn check_prefix(user: &User, prefix: &[u8]) -> Result<(), Refusal> {
    match user.may_access_prefix(Access::Read, prefix) {
        true => Ok(()),
        false => Err(Refusal::StreamsDenied { user: user.name.clone() }),
    }
}

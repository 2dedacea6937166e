//! Computes the permissions that a request requires, according to `acl.md`, and the expected error if a permission is
//! missing.

use bytes::Bytes;
use sierradb_protocol::command::{
    AnyCommand, Command, EErase, EGroup, ESub, Entry, EraseTarget, Memory, Pattern, ReadSources,
    Topic,
};
use sierradb_protocol::{Condition, Filter, Quoted, Selector, StreamId};

use super::pattern::{Access, literal_head};
use super::user::User;

/// Commands that require read access to all streams, granted by the ACL pattern `*`.
const NEED_ALL_STREAMS: [&str; 7] = [
    "ebackup|moment",
    "ebackup|read",
    "eerasure|find",
    "eerasure|list",
    "epscan",
    "pubsub|channels",
    "pubsub|numsub",
];

/// Naming convention of the simulation: a consumer group named `of:<prefix>` has `PREFIX <prefix>` as its only filter.
pub const GROUP_OF_PREFIX: &str = "of:";

/// A permission that a request needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Need {
    /// Permission to run this command or subcommand.
    Command(String),
    /// Access to one stream.
    Stream(Access, Vec<u8>),
    /// Read or append access to one stream.
    Check(Vec<u8>),
    /// Read access to all streams with this prefix.
    Prefix(Vec<u8>),
    /// Append access to all streams with this prefix.
    Rule(Vec<u8>),
}

impl Need {
    /// The text of the `NOPERM` error for a user that lacks this permission.
    pub fn denial(&self, user: &str) -> String {
        let what = match self {
            Self::Command(name) => format!("run the '{name}' command"),
            Self::Stream(Access::Read, id) | Self::Check(id) => format!("read the stream {}", Quoted::new(id)),
            Self::Stream(Access::Append, id) => format!("append to the stream {}", Quoted::new(id)),
            Self::Rule(prefix) => format!("append to all streams with the prefix {}", Quoted::new(prefix)),
            Self::Prefix(_) => "read all streams that this request can return: name specific streams, or grant the user ~*".to_owned(),
        };
        // Error replies cannot contain line breaks.
        format!("User {user} has no permissions to {what}").replace(['\r', '\n'], " ")
    }
}

/// Returns a request's command or subcommand name, such as `client|list`, or `None` if the command is unknown.
pub fn name_of(request: &[Bytes]) -> Option<String> {
    let command = request.first()?;
    let subcommand = request.get(1).and_then(|it| Entry::find(&[command, &b"|"[..], it].concat()));
    subcommand.or_else(|| Entry::find(command)).map(Entry::name)
}

/// Returns the permissions that a request requires, in the order in which the server checks them, or `None` if the
/// request cannot be parsed.
pub fn needs(request: &[Bytes]) -> Option<Vec<Need>> {
    let (command, name) = (AnyCommand::from_args(request).ok()?, name_of(request)?);
    let streams = match NEED_ALL_STREAMS.contains(&name.as_str()) {
        true => vec![Need::Prefix(Vec::new())],
        false => stream_needs(&command),
    };
    Some([vec![Need::Command(name)], streams].concat())
}

/// For an `EGROUP` request on a group named `of:<prefix>`, returns the permission that the group's filter requires:
/// read access to all streams with that prefix.
pub fn group_need(request: &[Bytes]) -> Option<Need> {
    let prefix = request.get(2)?.strip_prefix(GROUP_OF_PREFIX.as_bytes())?;
    name_of(request)?.starts_with("egroup|").then(|| Need::Prefix(prefix.to_vec()))
}

fn stream_needs(command: &AnyCommand) -> Vec<Need> {
    let read = |id: &StreamId| Need::Stream(Access::Read, id.as_bytes().to_vec());
    let append = |id: &StreamId| Need::Stream(Access::Append, id.as_bytes().to_vec());
    let read_each = |it: &ESub| it.sources.iter().map(|source| read(&source.stream_id)).collect();
    let command = match command {
        AnyCommand::Base(command) => command,
        AnyCommand::EScanFields(it) => return vec![read(&it.scan.stream_id)],
        AnyCommand::EAllOrdered(_) => return filter_needs(&Filter::default()),
        AnyCommand::EAllFiltered(it) => return filter_needs(&it.filter),
        AnyCommand::EReadFiltered(it) => return filter_needs(&it.filter),
        AnyCommand::EPSubFiltered(it) => return filter_needs(&it.filter),
        AnyCommand::EGroup(EGroup::Create(it)) => return filter_needs(&it.filter),
        AnyCommand::EGroup(EGroup::Seek(it)) => {
            return it.filter.as_ref().map(filter_needs).unwrap_or_default();
        }
        AnyCommand::EGroup(EGroup::Read(_)) => return vec![Need::Command("eread".to_owned())],
        AnyCommand::EErase(EErase { target: EraseTarget::Stream(id), .. }) => {
            return vec![append(id)];
        }
        AnyCommand::ETrim(it) => return vec![append(&it.stream_id)],
        AnyCommand::ERetain(it) => {
            return Vec::from_iter(it.prefix().map(|it| Need::Rule(it.into())));
        }
        AnyCommand::EWrite(it) => {
            let appends = it.events.iter().map(|it| append(&it.event.stream_id));
            return appends.chain(it.conditions.iter().flat_map(condition_needs)).collect();
        }
        _ => return Vec::new(),
    };
    match command {
        Command::EAppend(it) => vec![append(&it.event.stream_id)],
        Command::EMAppend(it) => it.events.iter().map(|event| append(&event.stream_id)).collect(),
        Command::EScan(it) => vec![read(&it.stream_id)],
        Command::ESVer(it) => vec![read(&it.stream_id)],
        Command::ESInfo(it) => vec![read(&it.stream_id)],
        Command::ESeek(it) => vec![read(&it.stream_id)],
        Command::Memory(Memory::Usage { stream_id, .. }) => vec![read(stream_id)],
        Command::ESub(it) => read_each(it),
        Command::EAll(_) | Command::EPSub(_) => filter_needs(&Filter::default()),
        Command::ERead(it) => match &it.sources {
            ReadSources::Streams(streams) => read_each(streams),
            ReadSources::Partitions(_) => vec![Need::Prefix(Vec::new())],
        },
        Command::EStreams(it) => {
            vec![Need::Prefix(it.prefix.as_deref().unwrap_or_default().into())]
        }
        Command::Subscribe(channels) => {
            let need = |topic: &Topic| match topic {
                Topic::Stream(id, _) => read(id),
                Topic::Partition(_) | Topic::All => Need::Prefix(Vec::new()),
            };
            channels.iter().map(|channel| need(&channel.topic)).collect()
        }
        Command::PSubscribe(globs) => globs.iter().map(channel_pattern_need).collect(),
        _ => Vec::new(),
    }
}

fn filter_needs(filter: &Filter) -> Vec<Need> {
    match filter.alternatives.as_slice() {
        [] => selector_needs(&Selector::new()),
        alternatives => alternatives.iter().flat_map(selector_needs).collect(),
    }
}

fn selector_needs(selector: &Selector) -> Vec<Need> {
    match selector.prefixes.as_slice() {
        [] => vec![Need::Prefix(Vec::new())],
        prefixes => prefixes.iter().map(|it| Need::Prefix(it.to_vec())).collect(),
    }
}

fn condition_needs(condition: &Condition) -> Vec<Need> {
    match condition {
        Condition::Stream { stream_id, .. } => vec![Need::Check(stream_id.as_bytes().to_vec())],
        Condition::Absent { selector, .. } => selector_needs(selector),
    }
}

fn channel_pattern_need(glob: &Bytes) -> Need {
    let is_valid = Pattern::from_word(glob.clone()).is_ok();
    let streams = glob.strip_prefix(b"es:stream:").filter(|_| is_valid);
    Need::Prefix(literal_head(streams.unwrap_or_default()).to_vec())
}

impl User {
    /// Returns the first permission in `needs` that this user lacks.
    pub fn lacks<'a>(&self, needs: &'a [Need]) -> Option<&'a Need> {
        needs.iter().find(|need| !match need {
            Need::Command(name) => self.may_run(name),
            Need::Stream(access, stream) => self.may(*access, stream),
            Need::Check(stream) => {
                self.may(Access::Read, stream) || self.may(Access::Append, stream)
            }
            Need::Rule(prefix) => self.may_append_to_all_from(prefix),
            Need::Prefix(prefix) => self.may_read_all_from(prefix),
        })
    }
}

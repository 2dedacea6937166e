//! Finds the partitions that a command touches, and calls its handler.

use sierradb::Database;
use sierradb_io::mutant;
use sierradb_protocol::command::{
    AnyCommand, Command, ConfigQuery, Memory, ModuleQuery, ReadSources,
};
use sierradb_protocol::{KeyRule, PartitionId, PartitionSelector, Refusal, StreamId, Value};
use uuid::Uuid;

use crate::base::errors;
use crate::serve::handler::append::{self, AppendKey};
use crate::serve::handler::{
    Caller, acl, channel, client, config_get, diagnose, ebackup, ecluster, follow, group, info,
    look, mistakes, pull, read, removal, seek, system, transaction, write,
};
use crate::serve::session::multi::Multi;
use crate::serve::session::order::Touches;
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;

/// The data that a command accesses, computed once and used for both ordering and dispatch.
pub(crate) enum Target {
    /// An append with this key, to this partition.
    Append(AppendKey, PartitionId),
    /// The commands queued since `MULTI`, and the partition of their appends, if any.
    Transaction(Box<Multi>, Option<PartitionId>),
    /// A read of this partition.
    Read(PartitionId),
    /// A read of any partition.
    ReadAny,
    /// The command does not affect other requests.
    Nothing,
    /// The command reads or changes state that all other requests depend on.
    Everything,
    /// The command is refused and will not run.
    Refused(Refusal),
}

impl Target {
    /// Returns the kind of access, which determines the requests that may run concurrently.
    pub(crate) fn touches(&self) -> Touches {
        match self {
            Self::Append(_, partition) => Touches::Write(*partition),
            Self::Transaction(multi, _) if !multi.has_appends_only() => Touches::Everything,
            Self::Transaction(_, partition) => partition.map_or(Touches::Nothing, Touches::Write),
            Self::Read(partition) => Touches::Read(*partition),
            Self::ReadAny => Touches::ReadAny,
            Self::Nothing | Self::Refused(_) => Touches::Nothing,
            Self::Everything => Touches::Everything,
        }
    }
}

/// Returns the target of `command`.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn target(shared: &Shared, command: &AnyCommand) -> Target {
    let database = shared.database.local();
    // The lint above reports a new variant that is missing here.
    match command {
        AnyCommand::Base(Command::ESVer(it)) if mutant!(shared.io, last_brace_taken) => {
            let key = it.partition_key.or_else(|| key_of_last_brace(database, &it.stream_id));
            stream_target(database, &it.stream_id, key)
        }
        AnyCommand::Base(command) => base_target(database, command),
        AnyCommand::EScanFields(it) => {
            stream_target(database, &it.scan.stream_id, it.scan.partition_key)
        }
        AnyCommand::EWrite(command) => match write::key_of(database.key_rule(), command) {
            Ok(key) => append_target(database, key),
            Err(refusal) => Target::Refused(refusal),
        },
        AnyCommand::EAllOrdered(_) | AnyCommand::EAllFiltered(_) | AnyCommand::EReadFiltered(_) => {
            Target::ReadAny
        }
        AnyCommand::EGroup(command) if group::only_reads(command) => Target::ReadAny,
        AnyCommand::EPSubFiltered(_) | AnyCommand::EGroup(_) => Target::Everything,
        AnyCommand::EErase(_) | AnyCommand::ETrim(_) | AnyCommand::ERetain(_) => Target::Everything,
        AnyCommand::EErasure(_) => Target::Everything,
        AnyCommand::AclGenPass(_) => Target::Nothing,
        AnyCommand::AclDryRun(_) | AnyCommand::AclShare(_) | AnyCommand::CheckedHello(_) => {
            Target::Everything
        }
        _ => Target::Everything,
    }
}

/// The target of a read of one stream.
fn stream_target(database: &Database, stream_id: &StreamId, key: Option<Uuid>) -> Target {
    let key = key.unwrap_or_else(|| database.key_rule().key_of(stream_id.as_bytes()));
    Target::Read(database.partition_of_key(key))
}

/// A deliberate bug: the last pair of braces decides the key instead of the first.
fn key_of_last_brace(database: &Database, stream_id: &StreamId) -> Option<Uuid> {
    let name = stream_id.as_bytes();
    let tail = name.get(name.iter().rposition(|byte| *byte == b'{')?..)?;
    (database.key_rule() == KeyRule::Braces).then(|| KeyRule::Braces.key_of(tail))
}

fn append_target(database: &Database, key: AppendKey) -> Target {
    let partition = database.partition_of_key(key.partition_key());
    Target::Append(key, partition)
}

fn base_target(database: &Database, command: &Command) -> Target {
    let stream = |stream_id: &StreamId, key: Option<Uuid>| stream_target(database, stream_id, key);
    let append = |key: AppendKey| append_target(database, key);
    let selected = |selector: PartitionSelector| match selector.resolve(database.partition_count())
    {
        Ok(partition) => Target::Read(partition),
        Err(error) => Target::Refused(error.into()),
    };
    match command {
        Command::EAppend(command) => {
            let default = || AppendKey::of_name(database.key_rule(), &command.event.stream_id);
            append(command.partition_key.map_or_else(default, AppendKey::Chosen))
        }
        Command::EMAppend(command) => append(AppendKey::Chosen(command.partition_key)),
        Command::EGet(_) => Target::ReadAny,
        Command::EScan(scan) => stream(&scan.stream_id, scan.partition_key),
        Command::EPScan(scan) => selected(scan.partition),
        Command::ESVer(version) => stream(&version.stream_id, version.partition_key),
        Command::EPSeq(sequence) => selected(sequence.partition),
        Command::ERead(_) | Command::EAll(_) | Command::EStreams(_) => Target::ReadAny,
        Command::EBackup(_) => Target::ReadAny,
        Command::ESInfo(info) => stream(&info.stream_id, info.partition_key),
        Command::ESeek(seek) => stream(&seek.stream_id, seek.partition_key),
        Command::EPSeek(seek) => selected(seek.partition),
        Command::Memory(Memory::Usage { stream_id, .. }) => stream(stream_id, None),
        Command::SlowLog(_) | Command::Latency(_) | Command::PubSub(_) => Target::Nothing,
        Command::Ping(_) | Command::Echo(_) | Command::Time | Command::Select(_) => Target::Nothing,
        Command::EAck(_) | Command::Client(_) | Command::Command(_) => Target::Nothing,
        Command::Multi | Command::Discard | Command::Watch(_) | Command::Unwatch => Target::Nothing,
        Command::Exec // the session takes its real target from the queued commands
        | Command::ESub(_)
        | Command::EPSub(_)
        | Command::EUnsub(_)
        | Command::Subscribe(_)
        | Command::PSubscribe(_)
        | Command::Unsubscribe(_)
        | Command::PUnsubscribe(_)
        | Command::Memory(Memory::Stats | Memory::Help)
        | Command::Hello(_)
        | Command::Auth(_)
        | Command::Acl(_)
        | Command::DbSize
        | Command::Quit
        | Command::Reset
        | Command::Info(_)
        | Command::Config(_)
        | Command::ECluster(_)
        | Command::Role
        | Command::Module(_)
        | Command::Cluster(_)
        | Command::ReadOnly
        | Command::ReadWrite => Target::Everything,
    }
}

/// Starts `command` with its previously computed `target`.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn run(caller: &mut Caller<'_>, command: AnyCommand, target: Target) -> Work {
    let refused = |refusal: Refusal| Work::Done(refusal.into());
    if let Target::Refused(refusal) = target {
        return refused(refusal);
    }
    super::audit::record(caller, &command);
    // The lint above reports a new variant that is missing here.
    match command {
        AnyCommand::Base(command) => run_base(caller, command, target),
        AnyCommand::EScanFields(command) => at_one(caller, &target, |it, at| {
            read::stream(it, at, command.scan, Some(command.fields))
        }),
        AnyCommand::EAllOrdered(command) => pull::all(caller, command.all, true),
        AnyCommand::EAllFiltered(it) => pull::all_filtered(caller, it).unwrap_or_else(refused),
        AnyCommand::EReadFiltered(it) => pull::read_filtered(caller, it).unwrap_or_else(refused),
        AnyCommand::EPSubFiltered(it) => pull::hold(caller, &it.filter)
            .map_or_else(refused, |search| {
                follow::partitions(caller, it.subscription, Some(search))
            }),
        AnyCommand::EWrite(command) => match target {
            Target::Append(key, at) => {
                mistakes::check_conditions(caller, &command.conditions);
                write::run(caller, key, at, command)
            }
            Target::Transaction(..)
            | Target::Read(_)
            | Target::ReadAny
            | Target::Nothing
            | Target::Everything
            | Target::Refused(_) => misled("EWRITE"),
        },
        AnyCommand::EGroup(command) => group::run(caller, command),
        AnyCommand::EErase(_) | AnyCommand::ETrim(_) | AnyCommand::ERetain(_) => {
            removal::run(caller, command)
        }
        AnyCommand::EErasure(_) => removal::run(caller, command),
        AnyCommand::AclDryRun(command) => Work::Done(acl::dry_run(caller, &command)),
        AnyCommand::AclGenPass(command) => Work::Done(acl::generate_password(caller, command)),
        AnyCommand::AclShare(_) => acl::share(caller),
        AnyCommand::CheckedHello(it) => system::hello(caller, &it.hello, Some(it.database_id)),
        _ => misled(command.spec().name),
    }
}

fn run_base(caller: &mut Caller<'_>, command: Command, target: Target) -> Work {
    match command {
        Command::EAppend(command) => match &target {
            Target::Append(key, at) => append::one(caller, key, *at, command),
            _ => misled("EAPPEND"),
        },
        Command::EMAppend(command) => {
            mistakes::check_emappend(caller, &command);
            at_one(caller, &target, |it, at| append::many(it, at, command))
        }
        Command::Exec => match target {
            Target::Transaction(multi, at) => transaction::execute(caller, *multi, at),
            _ => misled("EXEC"),
        },
        Command::EGet(get) => read::event(caller, get),
        Command::EScan(scan) => at_one(caller, &target, |it, at| read::stream(it, at, scan, None)),
        Command::EPScan(scan) => at_one(caller, &target, |it, at| read::partition(it, at, scan)),
        Command::ESVer(version) => at_one(caller, &target, |it, at| read::version(it, at, version)),
        Command::EPSeq(_) => at_one(caller, &target, |it, at| read::sequence(it, at)),
        Command::ESInfo(info) => at_one(caller, &target, |it, at| look::describe(it, at, info)),
        Command::ESeek(seek) => at_one(caller, &target, |it, at| seek::version(it, at, seek)),
        Command::EPSeek(seek) => at_one(caller, &target, |it, at| seek::sequence(it, at, seek)),
        Command::Memory(Memory::Usage { stream_id, samples }) => {
            at_one(caller, &target, |it, at| look::memory_usage(it, at, stream_id, samples))
        }
        Command::ERead(read) => pull::read(caller, read),
        Command::EAll(all) => pull::all(caller, all, false),
        Command::EStreams(streams) => pull::streams(caller, streams),
        Command::Subscribe(channels) => channel::subscribe(caller, channels),
        Command::PSubscribe(globs) => channel::subscribe_patterns(caller, globs),
        Command::Memory(Memory::Stats) => diagnose::memory_stats(caller),
        Command::ESub(command) => {
            mistakes::check_streams(caller, "ESUB", &command);
            follow::streams(caller, command)
        }
        Command::EPSub(command) => follow::partitions(caller, command, None),
        Command::ECluster(query) => ecluster::run(caller, query),
        Command::EBackup(query) => ebackup::run(caller, query),
        Command::Acl(command) => acl::run(caller, command),
        Command::Info(sections) => info::info(caller, &sections),
        Command::DbSize => info::db_size(caller),
        Command::Hello(hello) => system::hello(caller, &hello, None),
        Command::Auth(auth) => system::auth(caller, &auth),

        Command::EAck(command) => Work::Done(follow::acknowledge(caller, command)),
        Command::EUnsub(command) => Work::Done(follow::end(caller, command)),
        Command::Unsubscribe(names) => Work::Done(channel::unsubscribe(caller, names)),
        Command::PUnsubscribe(globs) => Work::Done(channel::unsubscribe_patterns(caller, globs)),
        Command::PubSub(query) => Work::Done(channel::pubsub(caller, &query)),
        Command::SlowLog(query) => Work::Done(diagnose::slowlog(caller, query)),
        Command::Latency(query) => Work::Done(diagnose::latency(caller, &query)),
        Command::Memory(Memory::Help) => Work::Done(Reply::Help("MEMORY")),
        Command::Multi => Work::Done(transaction::begin(caller)),
        Command::Discard => Work::Done(transaction::discard(caller)),
        Command::Watch(_) => Work::Done(Refusal::NoWatch.into()),
        Command::Unwatch | Command::Select(_) => Work::Done(Reply::OK),
        Command::Ping(message) => Work::Done(system::ping(caller, message)),
        Command::Echo(message) => Work::Done(Reply::bulk(message)),
        Command::Time => Work::Done(system::time(caller)),
        Command::Quit => Work::Done(system::quit(caller)),
        Command::Reset => Work::Done(system::reset(caller)),
        Command::Client(command) => Work::Done(client::run(caller, command)),
        Command::Command(query) => Work::Done(Reply::Commands(query)),
        Command::Config(query) => Work::Done(configure(caller, query)),
        Command::Role => Work::Done(system::role()),
        Command::Module(ModuleQuery::List) => Work::Done(Reply::Tree(Value::Array(vec![]))),
        Command::Module(ModuleQuery::Help) => Work::Done(Reply::Help("MODULE")),
        Command::Cluster(_) | Command::ReadOnly | Command::ReadWrite => {
            Work::Done(Refusal::NoClusterSupport.into())
        }
    }
}

/// Calls the handler of a single-partition command with the partition of `target`.
fn at_one(
    caller: &mut Caller<'_>,
    target: &Target,
    run: impl FnOnce(&mut Caller<'_>, PartitionId) -> Work,
) -> Work {
    match target {
        Target::Append(_, at) | Target::Read(at) => run(caller, *at),
        _ => misled("a single-partition command"),
    }
}

/// Returns an internal error when the result of [`target`] does not match the command. That is a server bug, but it
/// must not crash the process.
fn misled(command: &'static str) -> Work {
    Work::Done(errors::internal(&format!("{command} was dispatched with the wrong target")).into())
}

fn configure(caller: &mut Caller<'_>, query: ConfigQuery) -> Reply {
    match query {
        ConfigQuery::Get(patterns) => config_get::get(caller, &patterns),
        ConfigQuery::Set(settings) => diagnose::config_set(caller, &settings),
        ConfigQuery::ResetStat => diagnose::reset_stats(caller),
        ConfigQuery::Help => Reply::Help("CONFIG"),
    }
}

//! The command line of `sierradb group`.

use std::num::NonZeroU32;
use std::str::FromStr;

use clap::{ArgGroup, Args, Subcommand};
use sierradb_protocol::command::FollowFrom;
use sierradb_protocol::{GroupName, PartitionSelector, Position, StreamId};

use crate::cli::tool::{ServerArgs, parse_time};

/// Arguments of `group`.
#[derive(Debug, Clone, Args)]
pub struct GroupArgs {
    /// The action to perform
    #[command(subcommand)]
    pub action: GroupAction,
}

/// The subcommands of `group`.
#[derive(Debug, Clone, Subcommand)]
pub enum GroupAction {
    /// List the groups with their lag in events and their number of parked streams
    List(ServerArgs),
    /// Show the definition of a group and its progress in each partition
    Info(NameArgs),
    /// List the parked streams of a group, and the reason for each
    Parked(NameArgs),
    /// Deliver the waiting events of all parked streams, or of one; does not wait for the workers
    Retry(RetryArgs),
    /// Skip one event that holds up a partition or a parked stream; the group will never deliver it
    Skip(SkipArgs),
    /// Change the settings of a group, or pause it; keeps its positions and deliveries
    Update(UpdateArgs),
    /// Move a group, or change its lanes; keeps its filter, and drops its parked streams and deliveries
    Seek(SeekArgs),
    /// End the waits of a group after a crash or a failure; an old worker may still be handling the same events
    Resume(NameArgs),
}

/// Arguments of the subcommands that only name a group.
#[derive(Debug, Clone, Args)]
pub struct NameArgs {
    /// Name of the group
    #[arg(value_name = "GROUP", value_parser = |name: &str| GroupName::new(name))]
    pub group: GroupName,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `group retry`.
#[derive(Debug, Clone, Args)]
pub struct RetryArgs {
    /// The group and the server to connect to
    #[command(flatten)]
    pub target: NameArgs,
    /// Retry only this stream; fails if it is not parked
    #[arg(value_name = "STREAM", value_parser = |id: &str| StreamId::new(id))]
    pub stream: Option<StreamId>,
    /// Skip the waiting events before this stream version; the group will never deliver them
    #[arg(long, value_name = "VERSION", requires = "stream")]
    pub from: Option<u64>,
    /// Partition of the stream; needed only if streams with this id are parked in several partitions
    #[arg(long, value_name = "N", requires = "stream")]
    pub partition: Option<u16>,
}

/// Arguments of `group skip`.
#[derive(Debug, Clone, Args)]
pub struct SkipArgs {
    /// The group and the server to connect to
    #[command(flatten)]
    pub target: NameArgs,
    /// Partition of the event, as `group info` or `group parked` shows it
    pub partition: u16,
    /// Sequence of the event
    pub sequence: u64,
}

/// Arguments of `group update`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("setting").required(true).multiple(true))]
pub struct UpdateArgs {
    /// Time that a worker has for a batch, in milliseconds
    #[arg(long, value_name = "MS", group = "setting")]
    pub lease: Option<u64>,
    /// Failed deliveries after which a stream is parked, or `none`
    #[arg(long, value_name = "N", group = "setting", value_parser = parse_or_none::<NonZeroU32>)]
    pub tries: Option<OrNone<NonZeroU32>>,
    /// Time from the append of an event to its delivery, in milliseconds
    #[arg(long, value_name = "MS", group = "setting")]
    pub delay: Option<u64>,
    /// Pause between automatic retries of parked streams, in milliseconds, or `none`
    #[arg(long, value_name = "MS", group = "setting", value_parser = parse_or_none::<u64>)]
    pub revisit: Option<OrNone<u64>>,
    /// Whether the group stops delivering
    #[arg(long, value_name = "WHETHER", group = "setting", value_parser = ["yes", "no"])]
    pub paused: Option<String>,
    /// The group and the server to connect to
    #[command(flatten)]
    pub target: NameArgs,
}

/// Arguments of `group seek`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("start").required(true))]
pub struct SeekArgs {
    /// New position: a sequence for all partitions such as 0, `latest`, or `current` to keep the positions
    #[arg(long, value_name = "START", group = "start", value_parser = parse_start)]
    pub from: Option<OrNone<FollowFrom<PartitionSelector>>>,
    /// Start at the first events of this time: ISO 8601 with a zone (2024-10-18T10:30:00Z) or milliseconds since 1970
    #[arg(long, value_name = "TIME", group = "start", value_parser = parse_time)]
    pub from_time: Option<u64>,
    /// Start after the event with this position in the order of all events
    #[arg(long, value_name = "POSITION", group = "start", value_parser = parse_position)]
    pub after: Option<Position>,
    /// Change nothing, and only print how many events the group would drop or repeat
    #[arg(long)]
    pub dry_run: bool,
    /// Number of workers that can share a partition
    #[arg(long, value_name = "N")]
    pub lanes: Option<u8>,
    /// The group and the server to connect to
    #[command(flatten)]
    pub target: NameArgs,
}

/// A value for which a word stands for `None`. Without the alias, clap would make the value optional.
type OrNone<T> = Option<T>;

fn parse_or_none<T: FromStr>(text: &str) -> Result<OrNone<T>, &'static str> {
    let number = (!text.eq_ignore_ascii_case("none")).then(|| text.parse().ok());
    number.map(|it| it.ok_or("expected a positive number or `none`")).transpose()
}

fn parse_start(text: &str) -> Result<OrNone<FollowFrom<PartitionSelector>>, &'static str> {
    match (text.to_ascii_lowercase().as_str(), text.parse()) {
        ("current", _) => Ok(None),
        ("latest", _) => Ok(Some(FollowFrom::Latest)),
        (_, Ok(sequence)) => Ok(Some(FollowFrom::At(sequence))),
        _ => Err(
            "expected a sequence, `latest` or `current`; give a time with --from-time, and a position with --after",
        ),
    }
}

fn parse_position(text: &str) -> Result<Position, &'static str> {
    Position::from_word(text.as_bytes())
        .ok_or("expected 36 lower-case hexadecimal digits, as WITHPOSITION returns them")
}

impl GroupAction {
    pub(crate) fn server_args(&mut self) -> &mut ServerArgs {
        match self {
            Self::List(it) => it,
            Self::Info(it) | Self::Parked(it) | Self::Resume(it) => &mut it.server,
            Self::Retry(it) => &mut it.target.server,
            Self::Skip(it) => &mut it.target.server,
            Self::Update(it) => &mut it.target.server,
            Self::Seek(it) => &mut it.target.server,
        }
    }
}

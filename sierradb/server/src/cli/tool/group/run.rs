//! Runs one subcommand of `sierradb group`.

use std::io::Write;

use sierradb_io::Io;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{EGroup, EPScan, GroupSeek, GroupStart, GroupUpdate, RetryStream};
use sierradb_protocol::reply::{
    EventBatch, GroupInfo, ParkedStream, ReplyError, SeekPreview, read_each,
};
use sierradb_protocol::{
    Command, ErrorCode, GroupName, PartitionId, PartitionSelector, Range, RangeStart, StreamId,
    Value, escape_controls,
};

use super::args::{GroupAction, GroupArgs, RetryArgs, SeekArgs, SkipArgs};
use super::print;
use crate::base::limits::PARKED_LISTED_MAX;
use crate::cli::output::{EXIT_OK, fail, stderr, stdout};

#[derive(Debug, thiserror::Error)]
enum GroupToolError {
    #[error(transparent)]
    Output(#[from] std::io::Error),
    #[error(transparent)]
    Peer(#[from] RespError),
    #[error("the server sent an unexpected reply: {0}")]
    Reply(#[from] ReplyError),
    #[error("stream '{0}' is not parked")]
    NotParked(StreamId),
    #[error("stream '{0}' is not parked in partition {1}")]
    NotParkedIn(StreamId, PartitionId),
    #[error("streams with the id '{0}' are parked in partitions {1}: choose one with --partition")]
    Ambiguous(StreamId, String),
    #[error(
        "stream '{0}' is not among the first {PARKED_LISTED_MAX} parked streams: name its partition with --partition"
    )]
    NotListed(StreamId),
    #[error(
        "{0}. The retry may have taken effect: check with `sierradb group parked`, or repeat this command"
    )]
    Unconfirmed(RespError),
    #[error("{0}. The change may have taken effect: check with `sierradb group info`")]
    ChangeUnconfirmed(RespError),
    #[error(
        "nothing was skipped, because that event is done or does not pass the filter: `sierradb group info` and `sierradb group parked` show the waiting events"
    )]
    NotWaiting,
}

/// Runs a `group` subcommand. Returns the exit code: 0 on success, 3 on failure.
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_group(io: &Io, args: &GroupArgs) -> std::io::Result<u8> {
    match run_action(io, args.action.clone()).await {
        Ok(()) => Ok(EXIT_OK),
        Err(GroupToolError::Output(error)) => Err(error),
        Err(error) => fail(escape_controls(&error.to_string())),
    }
}

async fn run_action(io: &Io, mut action: GroupAction) -> Result<(), GroupToolError> {
    let server = &action.server_args().clone();
    let peer = &mut server.connect(io).await?;
    match action {
        GroupAction::List(_) => {
            let groups = fetch_groups(peer).await?;
            print::group_list(&groups, &mut stdout())?;
            groups
                .iter()
                .try_for_each(|group| print::group_warnings(group, server, &mut stderr()))?;
        }
        GroupAction::Info(args) => {
            let group = fetch_info(peer, args.group).await?;
            print::group_info(&group, &mut stdout())?;
            print::group_warnings(&group, server, &mut stderr())?;
        }
        GroupAction::Parked(args) => {
            let streams = fetch_parked(peer, args.group).await?;
            print::parked_streams(&streams, &mut stdout())?;
            if streams.len() >= PARKED_LISTED_MAX {
                writeln!(
                    stderr(),
                    "warning: only the first {PARKED_LISTED_MAX} streams are listed"
                )?;
            }
        }
        GroupAction::Retry(args) => {
            let count = retry_parked(peer, args).await?;
            let noun = if count == 1 { "stream" } else { "streams" };
            writeln!(stdout(), "retrying {count} parked {noun}")?;
        }
        GroupAction::Update(args) => {
            let mut update = GroupUpdate::new(args.target.group);
            (update.lease_ms, update.tries) = (args.lease, args.tries);
            (update.delay_ms, update.revisit_ms) = (args.delay, args.revisit);
            update.is_paused = args.paused.map(|it| it == "yes");
            send_change(peer, EGroup::Update(update), GroupToolError::ChangeUnconfirmed).await?;
            writeln!(stdout(), "updated the group")?;
        }
        GroupAction::Seek(args) => run_seek(peer, args).await?,
        GroupAction::Skip(SkipArgs { target, partition, sequence }) => {
            let id = PartitionId::new(partition);
            let skip = EGroup::Skip { group: target.group, partition: id, sequence };
            let skipped = send_change(peer, skip, GroupToolError::ChangeUnconfirmed).await?;
            if skipped == Value::Integer(0) {
                return Err(GroupToolError::NotWaiting);
            }
            writeln!(
                stdout(),
                "skipped the event at sequence {sequence} of partition {partition}"
            )?;
            if transaction_continues(peer, id, sequence).await == Some(true) {
                writeln!(
                    stderr(),
                    "warning: its transaction continues at sequence {}, and workers get the rest without it. To drop that too, pause the group and skip each event",
                    sequence + 1
                )?;
            }
        }
        GroupAction::Resume(args) => {
            send_change(peer, EGroup::Resume(args.group), GroupToolError::ChangeUnconfirmed)
                .await?;
            writeln!(stdout(), "ended the waits of the group")?;
        }
    }
    Ok(())
}

/// Returns whether the next event is in the same transaction, or `None` if it does not exist or cannot be read.
async fn transaction_continues(
    peer: &mut RespClient,
    partition: PartitionId,
    sequence: u64,
) -> Option<bool> {
    let range = Range { start: RangeStart::At(sequence), ..Range::ALL };
    let partition = PartitionSelector::Id(partition);
    let scan = EPScan { range, count: Some(2), ..EPScan::new(partition) };
    let events = EventBatch::read(&peer.request(&Command::EPScan(scan)).await.ok()?).ok()?.events;
    Some(events.first()?.transaction_id == events.get(1)?.transaction_id)
}

async fn run_seek(peer: &mut RespClient, args: SeekArgs) -> Result<(), GroupToolError> {
    let mut seek = GroupSeek::new(args.target.group, args.from.flatten());
    seek.start = args.from_time.map(GroupStart::Time).or(args.after.map(GroupStart::After));
    (seek.lanes, seek.is_dry_run) = (args.lanes, true);
    let preview = match send_change(peer, EGroup::Seek(seek.clone()), GroupToolError::Peer).await {
        Ok(reply) => Ok(SeekPreview::read(&reply)?),
        // A seek can succeed without a preview, which needs the leaders of all buckets.
        Err(error @ GroupToolError::Peer(RespError::Refused { .. })) if !args.dry_run => Err(error),
        Err(error) => return Err(error),
    };
    if args.dry_run {
        writeln!(stdout(), "dry run: the group was not moved")?;
    } else {
        seek.is_dry_run = false;
        send_change(peer, EGroup::Seek(seek), GroupToolError::ChangeUnconfirmed).await?;
        writeln!(stdout(), "moved the group")?;
    }
    match preview {
        Ok(preview) => print::seek_preview(&preview, &mut stdout())?,
        Err(error) => {
            writeln!(stderr(), "warning: failed to count the dropped and repeated events: {error}")?
        }
    }
    Ok(())
}

async fn fetch_groups(peer: &mut RespClient) -> Result<Vec<GroupInfo>, GroupToolError> {
    let read_name =
        |it: &Value| GroupName::new(it.bytes()?).map_err(|_| it.unexpected("a group name"));
    let mut groups = Vec::new();
    for name in read_each(&send_request(peer, EGroup::List).await?, read_name)? {
        match fetch_info(peer, name).await {
            // The group was deleted after it was listed.
            Err(GroupToolError::Peer(RespError::Refused { code: ErrorCode::NotFound, .. })) => {}
            group => groups.push(group?),
        }
    }
    Ok(groups)
}

async fn fetch_info(peer: &mut RespClient, group: GroupName) -> Result<GroupInfo, GroupToolError> {
    Ok(GroupInfo::read(&send_request(peer, EGroup::Info(group)).await?)?)
}

async fn fetch_parked(
    peer: &mut RespClient,
    group: GroupName,
) -> Result<Vec<ParkedStream>, GroupToolError> {
    Ok(ParkedStream::read_all(&send_request(peer, EGroup::Parked(group)).await?)?)
}

/// Sends `EGROUP RETRY` for one or all parked streams, and returns the number of streams that are now being retried.
async fn retry_parked(peer: &mut RespClient, args: RetryArgs) -> Result<u64, GroupToolError> {
    let group = args.target.group;
    let Some(stream_id) = args.stream else {
        return send_retry(peer, group, None).await;
    };
    let partition = match args.partition {
        Some(partition) => PartitionId::new(partition),
        None => find_partition(&fetch_parked(peer, group.clone()).await?, &stream_id)?,
    };
    let stream = RetryStream { partition, stream_id: stream_id.clone(), from_version: args.from };
    match send_retry(peer, group, Some(stream)).await? {
        0 => Err(GroupToolError::NotParkedIn(stream_id, partition)),
        count => Ok(count),
    }
}

async fn send_retry(
    peer: &mut RespClient,
    group: GroupName,
    stream: Option<RetryStream>,
) -> Result<u64, GroupToolError> {
    Ok(send_change(peer, EGroup::Retry { group, stream }, GroupToolError::Unconfirmed)
        .await?
        .number()?)
}

/// Sends a request that changes a group. `unconfirmed` wraps the errors after which it may have taken effect, for example
/// in some of the buckets.
async fn send_change(
    peer: &mut RespClient,
    command: EGroup,
    unconfirmed: fn(RespError) -> GroupToolError,
) -> Result<Value, GroupToolError> {
    use ErrorCode::{InvalidArg, NoPerm, NotFound};
    send_request(peer, command).await.map_err(|error| match error {
        RespError::Refused { code: InvalidArg | NoPerm | NotFound, .. } => error.into(),
        error => unconfirmed(error),
    })
}

fn find_partition(
    parked: &[ParkedStream],
    stream_id: &StreamId,
) -> Result<PartitionId, GroupToolError> {
    let found = parked.iter().filter(|it| it.stream_id == stream_id.as_bytes());
    match found.map(|it| it.partition).collect::<Vec<_>>().as_slice() {
        [partition] => Ok(*partition),
        [] if parked.len() >= PARKED_LISTED_MAX => {
            Err(GroupToolError::NotListed(stream_id.clone()))
        }
        [] => Err(GroupToolError::NotParked(stream_id.clone())),
        several => {
            let numbers: Vec<_> = several.iter().map(ToString::to_string).collect();
            Err(GroupToolError::Ambiguous(stream_id.clone(), numbers.join(", ")))
        }
    }
}

async fn send_request(peer: &mut RespClient, command: EGroup) -> Result<Value, RespError> {
    peer.queue(&command.into());
    peer.next_reply().await
}

//! Consumer groups: their lag, their consumers and their parked streams.

use futures_util::{StreamExt, stream};
use maud::{Html, html};
use sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS;
use sierradb_protocol::reply::{GroupInfo, GroupPartition, ParkedStream};

use crate::error::{PageError, Result};
use crate::limits::REQUESTS_IN_FLIGHT;
use crate::link::Link;
use crate::list::scan::ListPosition;
use crate::list::source::ListSource;
use crate::page_request::{Content, PageRequest};
use crate::server::{ServerConnection, lossy_string, reply_text};
use crate::view::components::{cli_command, labelled_value, paginate, table, wildcard_hint};
use crate::view::format::{compact, count, millis, plural, user_text, user_texts};

/// The maximum number of cells in a heat map row. With more partitions, each cell covers several partitions and shows
/// their highest lag.
const HEAT_MAP_CELLS: usize = 64;

/// The darkest level of the lag heat map. Each level stands for ten times as much lag as the previous level.
const MAX_HEAT: u32 = 6;

/// The maximum number of wildcard warnings shown for a group's filter.
const SHOWN_HINTS: usize = 3;

pub(super) async fn list(visit: &mut PageRequest) -> Result<Content> {
    let server = visit.server().await?;
    let names = fetch_names(&server).await?;
    let (names, pages) = paginate(&names, &visit.link, "page")?;
    let groups = fetch_infos(&server, names).await?;
    let create = ["EGROUP", "CREATE", "mailer", "FROM", "0", "PREFIX", "order-"];
    let create = if groups.is_empty() { cli_command(visit, &server, &create).await? } else { None };
    Ok(visit.live_content(html! {
        h1 { "Consumer groups" }
        (pages)
        @if groups.is_empty() {
            div.empty {
                h2 { "There are no groups" @if server.prefixes.is_some() { " that your user may see" } }
                p { "A group shares events among workers, and keeps each stream in order." @if create.is_some() { " This command creates one." } }
                (create.unwrap_or_default())
            }
        } @else { (render_summary(&groups)) }
    }))
}

pub(super) async fn fetch_names(server: &ServerConnection) -> Result<Vec<String>> {
    Ok(server.call(&["EGROUP", "LIST"]).await?.items()?.iter().map(reply_text).collect())
}

/// Fetches `EGROUP INFO` for each group, and skips groups that have since been deleted.
pub(super) async fn fetch_infos(
    server: &ServerConnection,
    names: &[String],
) -> Result<Vec<GroupInfo>> {
    let calls: Vec<_> = names.iter().map(|name| server.call(&["EGROUP", "INFO", name])).collect();
    let (mut replies, mut groups) = (stream::iter(calls).buffered(REQUESTS_IN_FLIGHT), Vec::new());
    while let Some(reply) = replies.next().await {
        if !matches!(reply, Err(PageError::NotFound(_))) {
            groups.push(GroupInfo::read(&reply?)?);
        }
    }
    Ok(groups)
}

pub(super) fn render_summary(groups: &[GroupInfo]) -> Html {
    table(
        "Consumer groups",
        "",
        &html! {
            thead { tr { th { "Group" } th.number { "Parked" } th.number { "Lag" } th { "Lag by partition" } th { "Filter" } } }
            tbody { @for group in groups { tr id={ "group-" (group.id) } {
                td.name[!group.is_paused] { a href=(Link::to("group").with("group", &group.name)) { (user_text(&group.name)) } @if group.is_paused { " " span.badge.warn { "paused" } } }
                td.number { @if group.parked() > 0 { span.badge.warn { (count(group.parked())) } } @else { "0" } }
                td.number { (count(group.lag())) }
                td { span.strip role="img" aria-label={ "Behind in " (plural(group.partitions.iter().filter(|it| it.lag > 0).count() as u64, "partition")) } {
                    @for cell in group.partitions.chunks(group.partitions.len().div_ceil(HEAT_MAP_CELLS).max(1)) {
                        i class=(heat_class(cell.iter().map(|it| it.lag).max().unwrap_or(0))) {}
                    }
                } }
                td.preview { (render_filter(group)) }
            } } }
        },
    )
}

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    let (server, link) = (visit.server().await?, &visit.link);
    let id = link.require("group")?;
    let own = Link::to("group").with("group", id);
    if visit.form.is_some() {
        server
            .call(&["EGROUP", "RETRY", id, link.require("partition")?, link.require("stream")?])
            .await?;
        return Ok(Content::Redirect(link.without(&["partition", "stream"])));
    }
    if let Some((track, position)) =
        link.parse_param("partition")?.zip(link.parse_param("sequence")?)
    {
        // The server does not report the partition key of a parked stream, so read the parked event to find it.
        let event = ListSource::for_partitions(server, &Link::default())?
            .read_event(ListPosition { track, position })
            .await?;
        let link = Link::to_stream("event", &lossy_string(&event.stream_id), event.partition_key);
        return Ok(Content::Redirect(link.with("version", event.stream_version)));
    }
    let group = GroupInfo::read(&server.call(&["EGROUP", "INFO", id]).await?)?;
    let parked = ParkedStream::read_all(&server.call(&["EGROUP", "PARKED", id]).await?)?;
    let (parked, parked_pages) = paginate(&parked, link, "parked")?;
    let busy: Vec<_> =
        group.partitions.iter().filter_map(|it| Some((it.consumer.as_ref()?, it))).collect();
    let (busy, busy_pages) = paginate(&busy, link, "consumers")?;
    let waiting: Vec<_> = group
        .partitions
        .iter()
        .filter(|it| it.resumes_in_ms > 0 || it.tries > 0 || it.last_error.is_some())
        .collect();
    let (waiting, waiting_pages) = paginate(&waiting, link, "waiting")?;
    let may_retry =
        !parked.is_empty() && server.may(&["EGROUP", "RETRY", id, "0", "stream"]).await?;
    let resume = ["EGROUP", "UPDATE", id, "PAUSED", "no"];
    let resume = if group.is_paused { cli_command(visit, &server, &resume).await? } else { None };
    Ok(visit.live_content(html! {
        h1 { (user_text(id)) }
        dl.facts {
            (labelled_value("Lag", plural(group.lag(), "event")))
            (labelled_value("Parked", plural(group.parked(), "stream")))
            (labelled_value("Lease", millis(group.lease_ms)))
            (labelled_value("Tries", group.max_tries.map_or_else(|| "unlimited".to_owned(), |it| it.to_string())))
            @if let Some(ms) = group.revisit_ms { (labelled_value("Revisit", millis(ms))) }
            @if group.delay_ms > 0 { (labelled_value("Delay", millis(group.delay_ms))) }
            @if group.lanes > 1 { (labelled_value("Lanes", group.lanes)) }
            (labelled_value("Filter", html! { code { (render_filter(&group)) } }))
        }
        (filter_hints(&group))
        @if let Some(time) = group.since_ms().filter(|it| TIMESTAMPS_LIKE_SECONDS.contains(it)) {
            p.notice.warn { "SINCE takes milliseconds, so " (time) " is a time in the 1970s. If you meant seconds, give " (time) "000." }
        }
        @if group.is_paused {
            p { span.badge.warn { "paused" } " The group delivers nothing." @if resume.is_some() { " This command lets it continue." } }
            (resume.unwrap_or_default())
        }
        @if !waiting.is_empty() {
            h2 { "Waiting partitions" }
            (waiting_pages)
            (table("Waiting partitions", "", &html! {
                thead { tr { th.number { "Partition" } th.number { "Resumes in" } th { "Last error" } th { "Failures" } } }
                tbody { @for it in waiting { tr {
                    td.number { (it.partition.get()) }
                    td.number { @if it.resumes_in_ms > 0 { (millis(it.resumes_in_ms)) } @else { "now" } }
                    td.wrap { @if let Some(error) = &it.last_error { (user_text(error)) } }
                    td.wrap { @if it.tries > 0 { (describe_failures(&group, it)) } }
                } } }
            }))
        }
        h2 { "Lag by partition" }
        dl.heat { @for it in &group.partitions {
            div class=(heat_class(it.lag)) title={ "Lag " (count(it.lag)) ", next sequence " (count(it.next)) } {
                dt { (it.partition.get()) } dd { (compact(it.lag)) }
            }
        } }
        h2 { "Parked streams" }
        (parked_pages)
        @if parked.is_empty() { p.muted { "No stream is parked." } } @else {
            (table("Parked streams", "", &html! {
                thead { tr { th { "Stream" } th.number { "Version" } th { "Reason" } th.number { @if may_retry { "Action" } @else { "State" } } } }
                tbody { @for it in parked {
                    @let (stream, partition) = (lossy_string(&it.stream_id), it.partition.get());
                    tr id={ "parked-" (partition) "-" (it.partition_sequence) } {
                        td.name { a href=(own.with("partition", partition).with("sequence", it.partition_sequence)) { (user_text(&stream)) } }
                        td.number { (count(it.stream_version)) }
                        td.wrap { (user_text(&it.reason)) }
                        td.number { @if it.is_retrying { span.badge { "retrying" } } @else if !may_retry { "parked" } @else {
                            form method="post" action=(link.with("partition", partition).with("stream", &stream)) {
                                button aria-label={ "Retry " (stream) } { "Retry" }
                            }
                        } }
                    }
                } }
            }))
        }
        h2 { "Consumers" }
        (busy_pages)
        @if busy.is_empty() { p.muted { "No consumer holds a batch at the moment." } } @else {
            @if group.lanes > 1 { p.muted { "Each lane can have its own consumer. The table shows only one for each partition." } }
            (table("Consumers", "", &html! {
                thead { tr { th { "Consumer" } th.number { "Partition" } th.number { "Next sequence" } th.number { "Failed tries" } } }
                tbody { @for (consumer, it) in busy { tr {
                    td { (user_text(consumer)) } td.number { (it.partition.get()) } td.number { (count(it.next)) } td.number { (it.tries) }
                } } }
            }))
        }
    }))
}

/// Says how often the event that holds up a partition has failed. The server does not always know that event.
pub(super) fn describe_failures(group: &GroupInfo, row: &GroupPartition) -> Html {
    let partition = row.partition.get();
    let link = Link::to("group").with("group", &group.name).with("partition", partition);
    html! {
        @if let Some(event) = &row.failing {
            a href=(link.with("sequence", event.partition_sequence)) {
                "Version " (count(event.stream_version)) " of " (user_text(&lossy_string(&event.stream_id)))
            }
        } @else { "An event of partition " (partition) }
        " failed " (plural(row.tries.into(), "time"))
    }
}

fn render_filter(group: &GroupInfo) -> Html {
    if group.filter.is_empty() {
        html! { "all events" }
    } else {
        user_texts(group.filter.iter().map(|it| lossy_string(it)), " ")
    }
}

/// Warns if a group's filter contains wildcard characters, which are matched literally. Such a group gets no events and
/// shows no lag, so nothing else reveals the mistake.
fn filter_hints(group: &GroupInfo) -> Html {
    let (mut words, mut hints) = (group.filter.iter().map(|it| lossy_string(it)), Vec::new());
    while let Some(word) = words.next() {
        if matches!(word.as_str(), "NAME" | "PREFIX" | "TAG") {
            hints.extend(words.next().map(|value| wildcard_hint(&word.to_lowercase(), &value)));
        }
    }
    html! { @for hint in hints.iter().filter(|it| !(*it).clone().into_string().is_empty()).take(SHOWN_HINTS) { (hint) } }
}

fn heat_class(lag: u64) -> String {
    format!("heat-{}", lag.checked_ilog10().map_or(0, |level| level + 1).min(MAX_HEAT))
}

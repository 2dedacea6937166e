//! The events of all streams, with filters.

use maud::html;

use crate::error::{PageError, Result};
use crate::link::Link;
use crate::list::table;
use crate::page_request::{Content, PageRequest};
use crate::view::components::{append_button, empty_database, input, scope_notice, wildcard_hint};
use crate::view::format::time;
use crate::view::layout::error_notice;

pub(super) async fn show(visit: &mut PageRequest) -> Result<Content> {
    if let Some(link) = visit.link.with_plain_prefix() {
        return Ok(Content::Redirect(link));
    }
    let (server, link) = (visit.server().await?, &visit.link);
    let is_filtered = ["name", "prefix", "tag", "since"].iter().any(|it| link.get(it).is_some());
    let since_ms = link.get("since").and_then(|it| visit.parse_time(it).ok());
    let heading = html! {
        div.heading {
            h1 { "Events" }
            (scope_notice(&server))
            @if let Some(since_ms) = since_ms { span.muted #since { "since " (time(since_ms)) " UTC" } }
            div.actions.end { (append_button(visit)) }
        }
        form.fields #filters action="./events" {
            (input("Event name", "name", link, "any"))
            (input("Tenant", "tenant", &link.with_tenant(), "any"))
            (input("Stream prefix", "prefix", &link.with_tenant(), "any"))
            (input("Tag", "tag", link, "any"))
            (input("Since (UTC)", "since", link, "YYYY-MM-DD hh:mm"))
            button { "Filter" }
            @if is_filtered { a.button href=(Link::to("events")) { "Clear" } }
        }
        @for kind in ["name", "prefix", "tag"] { (wildcard_hint(kind, link.get(kind).unwrap_or_default())) }
    };
    let empty = match is_filtered || server.prefixes.is_some() {
        true => {
            html! { p.empty { "No events match. Filters are literal, so case and spaces count." } }
        }
        false => empty_database(visit, &server).await?,
    };
    match table::show(visit, &heading, &empty).await {
        // Show the error below the filter form, so that the visitor can correct the filter.
        Err(error @ (PageError::Invalid(_) | PageError::Denied(_) | PageError::Busy(_))) => {
            Ok(Content::Fixed(html! { (heading) (error_notice(&error)) }))
        }
        shown => shown,
    }
}

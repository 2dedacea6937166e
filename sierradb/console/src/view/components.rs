//! Small HTML components that several pages share.

use maud::{Html, ToHtml, html};
use sierradb_protocol::prefix::ANY_TENANT;
use sierradb_protocol::{Syntax, quote_word};

use super::format::{count, user_text, user_texts};
use crate::error::Result;
use crate::limits::PAGE_ROWS;
use crate::link::Link;
use crate::page_request::PageRequest;
use crate::server::ServerConnection;

/// Renders a link that looks like a button. Without a `target` it is disabled instead of hidden, so that the layout
/// does not shift.
pub(crate) fn button(label: &str, target: Option<Link>) -> Html {
    html! { a.button role="link" aria-disabled=(target.is_none()) href=[target] { (label) } }
}

pub(crate) fn tab(label: &str, target: &Link, is_current: bool) -> Html {
    html! { a.button href=(target) aria-current=[is_current.then_some("true")] { (label) } }
}

/// Renders a table that can be scrolled horizontally in a narrow window, including with the keyboard.
pub(crate) fn table(label: &str, class: &str, content: &Html) -> Html {
    html! { div.table role="region" aria-label=(label) tabindex="0" { table class=(class) { (content) } } }
}

pub(crate) fn labelled_value(label: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Renders a labelled text field, prefilled with the parameter `name` from `values`.
pub(crate) fn input(label: &str, name: &str, values: &Link, hint: &str) -> Html {
    html! { label { (label) input name=(name) value=[values.get(name)] placeholder=(hint) autocomplete="off" spellcheck="false"; } }
}

pub(crate) fn tags(tags: &[String]) -> Html {
    html! { @for tag in tags { a.tag href=(Link::to("events").with("tag", tag)) { (user_text(tag)) } " " } }
}

/// If the user may read only some stream prefixes, renders a notice that the list is limited to those prefixes.
pub(crate) fn scope_notice(server: &ServerConnection) -> Html {
    html! { @if let Some(prefixes) = server.prefixes.as_ref().filter(|it| !it.is_empty()) {
        span.muted { "only streams that begin with " (user_texts(prefixes, ", ")) }
    } }
}

/// If `value` contains `*` or `?`, renders a warning that it is matched literally. `kind` is "prefix", "name" or "tag".
pub(crate) fn wildcard_hint(kind: &str, value: &str) -> Html {
    let skipped =
        if kind == "prefix" && value.starts_with(ANY_TENANT) { ANY_TENANT.len() } else { 0 };
    let found = value.char_indices().skip(skipped).find(|(_, letter)| matches!(letter, '*' | '?'));
    html! { @if let Some((at, wildcard)) = found {
        p.notice.warn.wildcard { span {
            "The " (kind) " “" (user_text(value)) "” is matched literally, because " (wildcard) " is not a wildcard."
            @if let Some(start) = value.get(..at).filter(|it| kind == "prefix" && !it.is_empty()) {
                " Use “" (user_text(start)) "” for all streams that begin with it."
            }
        } }
    } }
}

/// Renders a `redis-cli` command, quoted for a POSIX shell, with a button that copies it. Returns `None` if the visitor's
/// user may not run it.
pub(crate) async fn cli_command(
    visit: &PageRequest,
    server: &ServerConnection,
    arguments: &[&str],
) -> Result<Option<Html>> {
    if !server.may(arguments).await? {
        return Ok(None);
    }
    let options = &visit.console.options;
    let (host, port) =
        options.server.address.rsplit_once(':').unwrap_or((&options.server.address, "9090"));
    let mut words = vec!["redis-cli", "-3", "-h", host.trim_matches(['[', ']']), "-p", port];
    words.extend(options.server.tls.as_ref().map(|_| "--tls"));
    words.extend(server.user.iter().flat_map(|user| ["--user", user, "--askpass"]));
    words.extend(arguments);
    let quoted = words.iter().map(|word| quote_word(word, Syntax::Shell));
    Ok(Some(html! { div.command {
        code { @for (index, word) in quoted.enumerate() { @if index > 0 { " " } bdi { (word) } } }
        button type="button" data-copy { "Copy" }
    } }))
}

/// Renders the link to the form that appends an event, if the visitor's user may use it.
pub(crate) fn append_button(visit: &PageRequest) -> Html {
    html! { @if visit.permitted_pages().contains("append") { (button("Append an event", Some(Link::to("append")))) } }
}

pub(crate) async fn empty_database(visit: &PageRequest, server: &ServerConnection) -> Result<Html> {
    let append = ["EAPPEND", "user-1", "UserRegistered", "PAYLOAD", r#"{"name":"Alice"}"#];
    let command = cli_command(visit, server, &append).await?;
    Ok(html! { div.empty {
        h2 { "There are no events yet" }
        @if let Some(command) = command {
            p { "Append the first one with this command, or " a href=(Link::to("append")) { "with a form" } "." }
            (command)
        }
    } })
}

/// Returns the page of `items` that the parameter `parameter` selects, and the links to its neighbours.
pub(crate) fn paginate<'a, T>(
    items: &'a [T],
    link: &Link,
    parameter: &str,
) -> Result<(&'a [T], Html)> {
    let pages = items.len().div_ceil(PAGE_ROWS).max(1);
    let page = link.parse_param(parameter)?.unwrap_or(1).clamp(1, pages);
    let links = html! { @if pages > 1 { div.toolbar {
        span.joined {
            (button("Previous", (page > 1).then(|| link.with(parameter, page - 1))))
            (button("Next", (page < pages).then(|| link.with(parameter, page + 1))))
        }
        span.muted { "Page " (page) " of " (pages) ", " (count(items.len() as u64)) " in total" }
    } } };
    Ok((items.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default(), links))
}

//! The layout that all pages share, and the progress reports, errors and login form that can replace their content.

use maud::{Html, html};

use super::format::{count, user_text};
use crate::error::PageError;
use crate::link::Link;
use crate::page_request::PageRequest;
use crate::pages::routes::{Route, menu};

pub(crate) const DOCUMENT_END: &str = "</main></body></html>";

/// Renders the HTML that precedes the page content. It needs nothing from the server, so it can be sent first.
pub(crate) fn document_start(route: &Route, visit: &PageRequest) -> String {
    let server = &visit.console.options.server.address;
    let head = html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        meta name="color-scheme" content="light dark";
        title { (route.title(&visit.link)) " · SierraDB " (server) }
        link rel="icon" href="./icon.svg";
        link rel="stylesheet" href="./console.css";
        script type="module" src="./console.js" {}
    };
    let header = html! { header {
        a.skip href="#main" { "Skip to the content" }
        a.brand href="./" title=(server) { img src="./icon.svg" alt="" width="22" height="22"; "SierraDB" }
        nav.menu aria-label="Main" { @for (page, label) in menu(visit) {
            a href=(Link::to(page)) aria-current=[(route.menu == Some(page)).then_some("page")] { (label) }
        } }
        form.search role="search" action="./search" {
            input #search type="search" name="q" value=[visit.link.get("q")] required aria-label="Search" aria-keyshortcuts="/"
                placeholder="Stream, prefix, tag, event id or position" autocomplete="off" spellcheck="false";
        }
        button #live type="button" disabled { "Pause" }
        @if let Some(login) = &visit.login {
            form.user method="post" action="./logout" { span.muted { (user_text(&login.user)) } button { "Log out" } }
        } @else {
            a.user href="./login" { "Log in" }
        }
    } };
    format!(
        "<!DOCTYPE html><html lang=\"en\"><head>{}</head><body>{}<main id=\"main\"><p id=\"stale\" role=\"status\"></p>",
        head.into_string(),
        header.into_string()
    )
}

pub(crate) fn progress(progress: Option<(u64, u64)>) -> Html {
    html! { label.progress {
        @if let Some((done, total)) = progress {
            "Searched " (count(done)) " of " (count(total)) " events…" progress value=(done) max=(total) {}
        } @else {
            "Waiting for the server…" progress {}
        }
    } }
}

pub(crate) fn error_notice(error: &PageError) -> Html {
    let is_expected =
        matches!(error, PageError::Denied(_) | PageError::NotFound(_) | PageError::Trimmed);
    html! { p.notice.bad[!is_expected] { (error) } }
}

/// Renders the links that lead on from an error: to the stream or group of the request, and to a page of the menu.
pub(crate) fn ways_on(route: &Route, visit: &PageRequest, error: &PageError) -> Html {
    let link = &visit.link;
    let subject = match (link.get("group"), link.get("stream")) {
        (Some(_), _) => Some(("Show the group", link.only(&["group"]).with_page("group"))),
        (_, Some(_)) => {
            Some(("Show the stream", link.only(&["stream", "key"]).with_page("stream")))
        }
        (None, None) => None,
    };
    let subject = subject.filter(|(_, it)| it != link && !matches!(error, PageError::Denied(_)));
    let others = menu(visit).filter(|(page, _)| Link::to(page) != *link);
    let nearest = others.min_by_key(|(page, _)| *page != route.menu.unwrap_or("streams"));
    html! { div.toolbar #ways-on {
        @if let Some((label, target)) = subject { a.button href=(target) { (label) } }
        @if let Some((page, label)) = nearest { a.button href=(Link::to(page)) { "Go to " (label) } }
    } }
}

pub(crate) fn login_form(user: Option<&str>, next: &Link, problem: Option<&str>) -> Html {
    html! { form.card.login method="post" action="./login" {
        h1 { "Log in" }
        p.muted { "Use your SierraDB user. The console can do only what that user may do." }
        @if let Some(problem) = problem { p.notice.bad { (problem) } }
        input type="hidden" name="next" value=(next);
        label { "User" input name="user" value=[user] placeholder="default" autocomplete="username" autofocus; }
        label { "Password" input type="password" name="password" required autocomplete="current-password"; }
        button.primary { "Log in" }
        // Browsers omit the `SameSite=Strict` login cookie when following a link from another site. This link repeats
        // the request with the cookie.
        p.muted { "Logged in already? " a href=(next) { "Continue" } }
    } }
}

//! Sends a page. A slow page is streamed in parts: the page layout, progress reports, and then the content.
//!
//! The style sheet shows a progress report only while nothing follows it. The response body owns the search future, so
//! leaving the page cancels the search.

use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, stream};
use hyper::StatusCode;
use maud::{Html, html};
use tokio::time::timeout;

use super::response::{HTML, Response, buffered, redirect, streamed};
use crate::error::{PageError, Result};
use crate::limits::{PAGE_TIMEOUT, PROGRESS_DELAY, PROGRESS_INTERVAL};
use crate::page_request::{Content, PageRequest};
use crate::pages::routes::Route;
use crate::view::layout;

pub(super) async fn respond(route: &'static Route, mut visit: PageRequest) -> Response {
    // Never stream the response to a form. The browser must get an HTTP redirect, or a reload would submit the form
    // again.
    if visit.form.is_some() {
        let content = render(route, &mut visit).await;
        return complete_response(route, &visit, content);
    }
    let frame = PageRequest::new(Arc::clone(&visit.console), &visit.link, visit.login.clone());
    let progress = visit.progress.clone();
    let mut work = async move { (render(route, &mut visit).await, visit) }.boxed();
    if let Ok((content, visit)) = timeout(PROGRESS_DELAY, &mut work).await {
        return complete_response(route, &visit, content);
    }
    let start =
        layout::document_start(route, &frame) + &layout::progress(progress.get()).into_string();
    let rest = stream::unfold(Some((work, progress)), move |state| async move {
        let (mut work, progress) = state?;
        Some(match timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok((content, visit)) => {
                (page_element(route, &visit, content).into_string() + layout::DOCUMENT_END, None)
            }
            Err(_) => (layout::progress(progress.get()).into_string(), Some((work, progress))),
        })
    });
    streamed(HTML, stream::iter([start]).chain(rest).map(Ok).boxed())
}

/// Runs the route's render function, subject to the concurrency limit and the page timeout.
pub(super) async fn render(route: &Route, visit: &mut PageRequest) -> Result<Content> {
    let console = Arc::clone(&visit.console);
    let work = async {
        let _permit = if route.reads_events() { console.pages.acquire().await.ok() } else { None };
        (route.render)(visit).await
    };
    let late = PageError::Busy(
        "The search was stopped after 5 minutes. Add an event name, a tag or a time to it.",
    );
    timeout(PAGE_TIMEOUT, work).await.unwrap_or(Err(late))
}

pub(super) fn complete_response(
    route: &Route,
    visit: &PageRequest,
    content: Result<Content>,
) -> Response {
    if let Ok(Content::Redirect(link)) = &content {
        return redirect(link);
    }
    let status = content.as_ref().map_or_else(PageError::status, |_| StatusCode::OK);
    page_response(route, visit, status, content)
}

pub(super) fn page_response(
    route: &Route,
    visit: &PageRequest,
    status: StatusCode,
    content: Result<Content>,
) -> Response {
    let start = layout::document_start(route, visit);
    let document =
        start + &page_element(route, visit, content).into_string() + layout::DOCUMENT_END;
    buffered(status, HTML, document.into())
}

/// Renders the `#page` element, which live updates replace.
pub(super) fn page_element(route: &Route, visit: &PageRequest, content: Result<Content>) -> Html {
    let is_paused = visit.is_paused && content.is_ok();
    let (content, live) = match content {
        Ok(Content::Fixed(content)) => (content, None),
        Ok(Content::Live(content, link)) => (content, Some(link)),
        Ok(Content::Redirect(link)) => (html! { a #redirect href=(link) { "Continue" } }, None),
        Err(PageError::Login) => (
            layout::login_form(visit.console.options.user.as_deref(), &visit.address(), None),
            None,
        ),
        Err(error) => {
            let retries = error.is_temporary() && visit.form.is_none() && route.is_page();
            let content = html! {
                h1 { (route.title(&visit.link)) }
                (layout::error_notice(&error))
                @if retries { p.muted { "This page appears as soon as " (visit.console.options.server.address) " can serve it." } }
                @else { (layout::ways_on(route, visit, &error)) }
            };
            (content, retries.then(|| visit.link.clone()))
        }
    };
    let address = live.as_ref().map(|_| &visit.link);
    html! { div #page data-live=[live] data-address=[address] data-paused[is_paused] { (content) } }
}

//! Sends the updates of a page as server-sent events.
//!
//! | Event | Data, as a JSON string |
//! |---|---|
//! | `page` | the new content |
//! | `problem` | why the content is out of date |
//! | `reload` | nothing; the login has ended |
//!
//! An update is rendered only when the connection can take it, so a slow browser causes no queue.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use super::page;
use super::response::{Response, streamed};
use crate::error::{PageError, Result};
use crate::limits::{LIVE_INTERVAL, LIVE_STALE_AFTER, LIVE_UPDATES_PER_CONNECTION};
use crate::page_request::{Content, PageRequest};
use crate::pages::routes::Route;

const CONTENT_TYPE: &str = "text/event-stream";

struct LiveView {
    route: &'static Route,
    visit: PageRequest,
    updates: u32,
    /// This view's permit under `MAX_LIVE_VIEWS`. It is acquired only after the server has accepted the visitor's
    /// login.
    permit: Option<OwnedSemaphorePermit>,
}

pub(super) fn respond(route: &'static Route, visit: PageRequest) -> Response {
    let first = LiveView { route, visit, updates: 0, permit: None }.update();
    let events = stream::unfold((Some(first), String::new()), |(work, last)| async move {
        let mut work = work?;
        let (event, next) = match timeout(LIVE_STALE_AFTER, &mut work).await {
            Ok((event, view)) => (event, view.map(LiveView::update)),
            Err(_) => (format_sse("problem", "The server is slow to reply."), Some(work)),
        };
        // If nothing changed, send an SSE comment so that proxies do not close the idle connection.
        let sent = if event == last { ":\n\n".to_owned() } else { event.clone() };
        Some((Ok(sent), (next, event)))
    });
    streamed(CONTENT_TYPE, events.boxed())
}

impl LiveView {
    /// Renders the next server-sent event. Also returns the view for the following update, or `None` if the view has
    /// ended.
    fn update(mut self) -> BoxFuture<'static, (String, Option<Self>)> {
        async move {
            if self.updates > 0 {
                sleep(LIVE_INTERVAL).await;
            }
            self.updates = self.updates.wrapping_add(1);
            let content = self.render().await;
            let visit = &mut self.visit;
            if content.is_err() || self.updates.is_multiple_of(LIVE_UPDATES_PER_CONNECTION) {
                visit.disconnect();
            }
            match content {
                Err(PageError::Login) => (format_sse("reload", ""), None),
                Err(error) if error.is_temporary() => {
                    (format_sse("problem", &error.to_string()), Some(self))
                }
                Err(error) if self.permit.is_none() => {
                    (format_sse("problem", &error.to_string()), None)
                }
                content => {
                    let goes_on = matches!(content, Ok(Content::Live(..)));
                    let element = page::page_element(self.route, visit, content);
                    (format_sse("page", &element.into_string()), goes_on.then_some(self))
                }
            }
        }
        .boxed()
    }

    async fn render(&mut self) -> Result<Content> {
        let visit = &mut self.visit;
        if visit.login.as_ref().is_some_and(|login| !visit.console.logins.renew(login)) {
            return Err(PageError::Login);
        }
        if self.permit.is_none() {
            visit.server().await?;
            let permit = visit.console.live_views.clone().try_acquire_owned();
            let busy = PageError::Busy("Too many live views are open. Close some of them.");
            self.permit = Some(permit.map_err(|_| busy)?);
        }
        page::render(self.route, visit).await
    }
}

fn format_sse(name: &str, data: &str) -> String {
    format!("event: {name}\ndata: {}\n\n", serde_json::Value::from(data))
}

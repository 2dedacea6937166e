//! The routing table, which maps each page name to its render function.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::{
    append, clients, cluster, event, events, groups, help, overview, retention, search, stream,
    streams,
};
use crate::error::{PageError, Result};
use crate::link::Link;
use crate::page_request::{Content, PageRequest};
use crate::view::format::isolated;
use crate::view::layout::login_form;

const MENU: [(&str, &str); 7] = [
    ("", "Overview"),
    ("events", "Events"),
    ("streams", "Streams"),
    ("groups", "Groups"),
    ("cluster", "Cluster"),
    ("clients", "Clients"),
    ("help", "Help"),
];

type Render = fn(&mut PageRequest) -> BoxFuture<'_, Result<Content>>;

pub(crate) struct Route {
    pub(crate) page: &'static str,
    label: &'static str,
    /// The entry of [`MENU`] that this page belongs to.
    pub(crate) menu: Option<&'static str>,
    /// Whether the page accepts a POST. Only POST requests may change data.
    pub(crate) has_form: bool,
    pub(crate) render: Render,
}

static ROUTES: [Route; 18] = [
    route("", "Overview", Some(""), |it| overview::show(it).boxed()),
    route("events", "Events", Some("events"), |it| events::show(it).boxed()),
    route("streams", "Streams", Some("streams"), |it| streams::show(it).boxed()),
    route("stream", "Stream", Some("streams"), |it| stream::show(it).boxed()),
    route("jump", "Jump", Some("streams"), |it| stream::jump(it).boxed()),
    route("event", "Event", Some("streams"), |it| event::show(it).boxed()),
    route("append", "Append", Some("streams"), |it| append::show(it).boxed()).with_form(),
    route("retention", "Retention rules", Some("streams"), |it| retention::show(it).boxed()),
    route("groups", "Groups", Some("groups"), |it| groups::list(it).boxed()),
    route("group", "Group", Some("groups"), |it| groups::show(it).boxed()).with_form(),
    route("cluster", "Cluster", Some("cluster"), |it| cluster::show(it).boxed()),
    route("clients", "Clients", Some("clients"), |it| clients::show(it).boxed()),
    route("help", "Help", Some("help"), |_| async { Ok(help::show()) }.boxed()),
    route("search", "Search", None, |it| search::show(it).boxed()),
    route("login", "Log in", None, |it| login(it).boxed()).with_form(),
    // `http::download` serves the next three paths. Their routes are used only to render error pages.
    route("events.jsonl", DOWNLOAD, None, not_found),
    route("stream.jsonl", DOWNLOAD, None, not_found),
    route("bytes", DOWNLOAD, None, not_found),
];

const DOWNLOAD: &str = "Download";

static UNKNOWN: Route = route("", "Not found", None, not_found);

pub(crate) fn find(page: &str) -> &'static Route {
    ROUTES.iter().find(|route| route.page == page).unwrap_or(&UNKNOWN)
}

/// Returns the pages of the menu that the visitor's user may open, with their labels.
pub(crate) fn menu(visit: &PageRequest) -> impl Iterator<Item = (&'static str, &'static str)> {
    MENU.into_iter().filter(|(page, _)| visit.permitted_pages().contains(page))
}

impl Route {
    const fn with_form(self) -> Self {
        Self { has_form: true, ..self }
    }

    pub(crate) fn reads_events(&self) -> bool {
        matches!(self.menu, Some("events" | "streams")) || self.page == "search"
    }

    pub(crate) fn is_page(&self) -> bool {
        self.label != DOWNLOAD
    }

    /// Returns the page title. The stream, group or query comes first, because a narrow browser tab shows only the
    /// start.
    pub(crate) fn title(&self, link: &Link) -> String {
        let subjects =
            ["stream", "version", "view", "group", "q", "name", "prefix", "tag", "since"];
        let words = subjects.into_iter().filter_map(|name| link.get(name)).map(isolated);
        words.chain([self.label.to_owned()]).collect::<Vec<_>>().join(" · ")
    }
}

const fn route(
    page: &'static str,
    label: &'static str,
    menu: Option<&'static str>,
    render: Render,
) -> Route {
    Route { page, label, menu, has_form: false, render }
}

async fn login(visit: &PageRequest) -> Result<Content> {
    Ok(Content::Fixed(login_form(visit.console.options.user.as_deref(), &Link::to(""), None)))
}

fn not_found(_: &mut PageRequest) -> BoxFuture<'_, Result<Content>> {
    async { Err(PageError::NotFound("The console has no such page.".to_owned())) }.boxed()
}

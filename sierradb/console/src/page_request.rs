//! The request state that page functions receive, and the content that they return.

use std::sync::{Arc, Mutex, PoisonError};

use maud::Html;
use sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS;
use sierradb_protocol::{Cursor, DEFAULT_USER};
use uuid::Uuid;

use crate::console::Console;
use crate::error::{PageError, Result, StartError};
use crate::http::logins::Login;
use crate::link::Link;
use crate::list::window::Window;
use crate::pages::traffic::Traffic;
use crate::permitted_pages::PermittedPages;
use crate::server::ServerConnection;
use crate::view::format::quoted;

/// The URL parameter of a live view that is paused. `console.js` adds it.
const PAUSED: &str = "paused";

/// The state of one page request. A live view reuses this state for each update.
pub(crate) struct PageRequest {
    pub(crate) console: Arc<Console>,
    pub(crate) link: Link,
    pub(crate) is_paused: bool,
    /// The fields of a POST.
    pub(crate) form: Option<Link>,
    pub(crate) login: Option<Arc<Login>>,
    pub(crate) progress: Progress,
    /// The rows that a live list shows.
    pub(crate) window: Option<Window>,
    pub(crate) traffic: Traffic,
    server: Option<ServerConnection>,
    database_id: Option<Uuid>,
}

/// The content of a page, without the layout that all pages share.
pub(crate) enum Content {
    Fixed(Html),
    /// Content that updates live, and the URL from which the browser gets the updates.
    Live(Html, Link),
    Redirect(Link),
}

/// How many events a search has examined, and how many it may have to examine.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<(u64, u64)>>>);

impl PageRequest {
    pub(crate) fn new(console: Arc<Console>, link: &Link, login: Option<Arc<Login>>) -> Self {
        let (progress, traffic) = Default::default();
        Self {
            console,
            link: link.without(&[PAUSED]),
            is_paused: link.get(PAUSED).is_some(),
            form: None,
            login,
            progress,
            window: None,
            traffic,
            server: None,
            database_id: None,
        }
    }

    /// Returns this request's server connection, and opens it on first use. Requests do not share connections, so a
    /// long search delays no other page, and the server checks the password for every request.
    pub(crate) async fn server(&mut self) -> Result<ServerConnection> {
        if let Some(server) = &self.server {
            return Ok(server.clone());
        }
        if self.needs_login() {
            return Err(PageError::Login);
        }
        let server = self.connect().await;
        if let (Err(PageError::Login), Some(login)) = (&server, &self.login) {
            self.console.logins.end_session(login);
            self.login = None;
        }
        let server = server?;
        self.permitted_pages().refresh(&server).await?;
        // Discard the cached rows if the database id has changed: after a restore, the same positions can refer to
        // different events.
        if std::mem::replace(&mut self.database_id, server.database_id) != self.database_id {
            self.window = None;
        }
        Ok(self.server.insert(server).clone())
    }

    async fn connect(&self) -> Result<ServerConnection> {
        let (console, login) = (&self.console, self.login.as_deref());
        let server = ServerConnection::connect(&console.options, login).await?;
        // A server that has lost its password, as after a restore, accepts any for `default`. It would then take the
        // visitor of a public console for a client on the console's machine.
        if login.is_some_and(|it| it.user == DEFAULT_USER) {
            console.check_server().await.map_err(|error| match error {
                StartError::OpenServer => PageError::Login,
                error => PageError::Unavailable(error.to_string()),
            })?;
        }
        Ok(server)
    }

    /// Whether the console itself requires a login that the visitor lacks.
    pub(crate) fn needs_login(&self) -> bool {
        let options = &self.console.options;
        self.login.is_none() && (options.user.is_some() || options.public_url.is_some())
    }

    pub(crate) fn permitted_pages(&self) -> &PermittedPages {
        self.login.as_ref().map_or(&self.console.anonymous_pages, |it| &it.pages)
    }

    /// Returns the URL of this request, with its pause.
    pub(crate) fn address(&self) -> Link {
        self.link.with(PAUSED, if self.is_paused { "1" } else { "" })
    }

    pub(crate) fn disconnect(&mut self) {
        self.server = None;
    }

    /// Wraps `markup` as live content, which is updated by rendering this request's URL again.
    pub(crate) fn live_content(&self, markup: Html) -> Content {
        Content::Live(markup, self.link.clone())
    }

    /// Parses a time that the visitor has typed. Without a zone it is UTC, as the label of its field must say.
    pub(crate) fn parse_time(&self, text: &str) -> Result<u64> {
        let parsed = match text.trim().parse() {
            // These numbers are times on the first two days of 1970, which nobody means.
            Ok(number) if (1..TIMESTAMPS_LIKE_SECONDS.start).contains(&number) => {
                Err("write it as 2024-10-18 10:30, or as milliseconds since 1970".to_owned())
            }
            _ => (self.console.options.parse_time)(text),
        };
        parsed.map_err(|cause| {
            PageError::Invalid(format!("{} is not a valid time: {cause}.", quoted(text)))
        })
    }
}

impl Progress {
    pub(crate) fn set(&self, done: u64, total: u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((done.min(total), total));
    }

    /// Sets the progress from a server cursor, ignoring the checksum that follows its partition positions.
    pub(crate) fn set_cursor(&self, cursor: &Cursor, ends: &[u64]) {
        self.set(cursor.next.iter().take(ends.len()).sum(), ends.iter().sum());
    }

    pub(crate) fn get(&self) -> Option<(u64, u64)> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

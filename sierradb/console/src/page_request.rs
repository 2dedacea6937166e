//! The request state that page functions receive, and the content that they return.

use std::sync::{Arc, Mutex, PoisonError};

use maud::Markup;
use sierradb_client::Cursor;
use uuid::Uuid;

use crate::console::Console;
use crate::error::{PageError, Result};
use crate::http::logins::Login;
use crate::link::Link;
use crate::list::window::Window;
use crate::pages::traffic::Traffic;
use crate::server::ServerConnection;

/// The state of one page request. A live view reuses this state for each update.
pub(crate) struct PageRequest {
    pub(crate) console: Arc<Console>,
    pub(crate) link: Link,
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
    Fixed(Markup),
    /// Content that updates live, and the URL from which the browser gets the updates.
    Live(Markup, Link),
    Redirect(Link),
}

/// How many events a search has examined, and how many it may have to examine.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<(u64, u64)>>>);

impl PageRequest {
    pub(crate) fn new(console: Arc<Console>, link: Link, login: Option<Arc<Login>>) -> Self {
        let (progress, traffic) = Default::default();
        Self {
            console,
            link,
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
        let options = &self.console.options;
        if self.login.is_none() && (options.user.is_some() || options.public_url.is_some()) {
            return Err(PageError::Login);
        }
        let server = ServerConnection::connect(options, self.login.as_deref()).await;
        if let (Err(PageError::Login), Some(login)) = (&server, &self.login) {
            self.console.logins.end_session(login);
            self.login = None;
        }
        let mut server = server?;
        server.lacks_info =
            Arc::clone(self.login.as_ref().map_or(&self.console.lacks_info, |it| &it.lacks_info));
        // Discard the cached rows if the database id has changed: after a restore, the same positions can refer to
        // different events.
        if std::mem::replace(&mut self.database_id, server.database_id()) != self.database_id {
            self.window = None;
        }
        Ok(self.server.insert(server).clone())
    }

    pub(crate) fn disconnect(&mut self) {
        self.server = None;
    }

    /// Wraps `markup` as live content, which is updated by rendering this request's URL again.
    pub(crate) fn live_content(&self, markup: Markup) -> Content {
        Content::Live(markup, self.link.clone())
    }

    pub(crate) fn parse_time(&self, text: &str) -> Result<u64> {
        let parsed = (self.console.options.parse_time)(text);
        parsed
            .map_err(|cause| PageError::Invalid(format!("“{text}” is not a valid time: {cause}.")))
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

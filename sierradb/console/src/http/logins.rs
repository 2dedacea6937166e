//! The logins of visitors. They are kept only in memory, and a cookie holds only a random token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hyper::{HeaderMap, Uri};
use tokio::time::Instant;
use uuid::Uuid;

use crate::console::ConsoleOptions;
use crate::limits::{LOGIN_IDLE_TIMEOUT, MAX_LOGINS};
use crate::permitted_pages::PermittedPages;

/// A user name and its password. It has no `Debug`, so that no log can show it.
pub(crate) struct Login {
    token: Uuid,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) pages: PermittedPages,
}

impl Login {
    pub(super) fn new(user: &str, password: &str) -> Self {
        Self {
            token: Uuid::new_v4(),
            user: user.to_owned(),
            password: password.to_owned(),
            pages: PermittedPages::default(),
        }
    }
}

/// Maps each session token to its login and the time when the login was last used.
type Table = BTreeMap<Uuid, (Arc<Login>, Instant)>;

pub(crate) struct Logins {
    /// The beginning of the cookie's name.
    cookie: String,
    attributes: String,
    table: Mutex<Table>,
}

impl Logins {
    pub(crate) fn new(options: &ConsoleOptions) -> Self {
        let secure = if options.public_url.is_some() { "; Secure" } else { "" };
        Self {
            cookie: format!("sierradb_console_{}_", options.port),
            // Without `Path`, the browser limits the cookie to the folder under which it sees the console.
            attributes: format!("HttpOnly; SameSite=Strict{secure}"),
            table: Mutex::default(),
        }
    }

    /// Stores a login that the server has accepted, and returns the value for `Set-Cookie`.
    ///
    /// Browsers share cookies between all ports of a host, and two tunnels on that host can lead to different consoles
    /// with the same listening port. To keep their cookies apart, the cookie name ends with the port that the browser
    /// sees, or with 0 for the default port.
    pub(super) fn start_session(&self, login: Login, headers: &HeaderMap) -> String {
        let origin = headers.get("origin").and_then(|it| Uri::try_from(it.as_bytes()).ok());
        let port = origin.and_then(|it| it.port_u16()).unwrap_or(0);
        let (mut table, token) = (self.table(), login.token);
        if table.len() >= MAX_LOGINS {
            let oldest = table.iter().min_by_key(|(_, (_, used))| *used).map(|(token, _)| *token);
            table.retain(|token, _| Some(*token) != oldest);
        }
        table.insert(token, (Arc::new(login), Instant::now()));
        format!("{}{port}={token}; {}", self.cookie, self.attributes)
    }

    /// Returns the login whose token is in the request's cookies.
    pub(super) fn find(&self, headers: &HeaderMap) -> Option<Arc<Login>> {
        let lines =
            headers.get_all("cookie").iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
        let cookies = lines.collect::<Vec<_>>().join(";");
        let own = cookies.split(';').filter_map(|it| it.trim().strip_prefix(&self.cookie));
        let mut tokens = own.filter_map(|it| it.split_once('=')?.1.parse().ok());
        tokens.find_map(|token| self.touch(token))
    }

    /// Records a use of the login, and returns whether it is still valid.
    pub(super) fn renew(&self, login: &Login) -> bool {
        self.touch(login.token).is_some()
    }

    pub(crate) fn end_session(&self, login: &Login) {
        self.table().remove(&login.token);
    }

    fn touch(&self, token: Uuid) -> Option<Arc<Login>> {
        let mut table = self.table();
        table.retain(|_, (_, used)| used.elapsed() < LOGIN_IDLE_TIMEOUT);
        let (login, used) = table.get_mut(&token)?;
        *used = Instant::now();
        Some(Arc::clone(login))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! Checks a request, reads its form, and passes it to an asset, a login, a download or a page.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{HeaderMap, Method, Request, StatusCode};

use sierradb_protocol::DEFAULT_USER;

use super::connections::Connection;
use super::logins::Login;
use super::response::{Response, buffered, plain_text, redirect, with_header};
use super::{download, live, page};
use crate::console::Console;
use crate::error::{PageError, Result};
use crate::limits::{APPEND_FORM_MAX_BYTES, FORM_MAX_BYTES, LOGIN_MAX_BYTES, REQUEST_TIMEOUT};
use crate::link::Link;
use crate::page_request::{Content, PageRequest};
use crate::pages::routes;
use crate::server::ServerConnection;
use crate::view::layout::login_form;

const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../../assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
];

pub(crate) async fn respond(
    console: Arc<Console>,
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Response {
    let (head, body) = request.into_parts();
    if let Err(reason) = console.guard.check(&head) {
        return plain_text(StatusCode::FORBIDDEN, reason);
    }
    // Route by the last path segment, because a reverse proxy may or may not strip its path prefix.
    let name = head.uri.path().rsplit('/').next().unwrap_or_default();
    let route = routes::find(name);
    let link = Link::parse(route.page, head.uri.query().unwrap_or_default().as_bytes());
    let login = console.logins.find(&head.headers);
    connection.record_request(login.is_some());
    let mut visit = PageRequest::new(console, &link, login);
    match head.method {
        Method::GET | Method::HEAD => {}
        Method::POST if route.has_form || name == "logout" => match read_form(&visit, body).await {
            Ok(form) => visit.form = Some(form),
            Err(error) => return page::complete_response(route, &visit, Err(error)),
        },
        _ => {
            let text = "This page does not accept that method.";
            return plain_text(StatusCode::METHOD_NOT_ALLOWED, text);
        }
    }
    if let Some((_, content_type, text)) = ASSETS.into_iter().find(|(it, ..)| *it == name) {
        return buffered(StatusCode::OK, content_type, text.into());
    }
    let wants_updates = head.headers.get("accept").is_some_and(|it| it == "text/event-stream");
    let download = match (name, &visit.form) {
        ("login", Some(form)) => return log_in(&visit, form, &head.headers).await,
        ("logout", Some(_)) => {
            visit.login.inspect(|login| visit.console.logins.end_session(login));
            return redirect(&Link::to(""));
        }
        ("events.jsonl", None) => download::send_rows(&mut visit).await,
        ("stream.jsonl", None) => download::send_stream(&mut visit).await,
        ("bytes", None) => download::send_event_bytes(&mut visit).await,
        (_, None) if wants_updates => return live::respond(route, visit),
        _ => return page::respond(route, visit).await,
    };
    download.unwrap_or_else(|error| page::complete_response(route, &visit, Err(error)))
}

/// Reads the fields of a POST. A form that is too large is read to its end, or the browser would not show the reply.
async fn read_form(visit: &PageRequest, mut body: Incoming) -> Result<Link> {
    let (max_bytes, too_large) = match visit.link.page {
        "append" if visit.needs_login() => (FORM_MAX_BYTES, PageError::Login),
        "append" => (APPEND_FORM_MAX_BYTES, PageError::TooLarge),
        _ => (FORM_MAX_BYTES, PageError::Invalid("The form is too large.".to_owned())),
    };
    let read = async {
        let mut kept = Some(Vec::new());
        while let Some(frame) = body.frame().await {
            let data = frame.ok()?.into_data().unwrap_or_default();
            kept = kept.filter(|it| it.len() + data.len() <= max_bytes);
            kept.iter_mut().for_each(|it| it.extend_from_slice(&data));
        }
        Some(kept)
    };
    match tokio::time::timeout(REQUEST_TIMEOUT, read).await.ok().flatten() {
        Some(Some(form)) => Ok(Link::parse("", &form)),
        Some(None) => Err(too_large),
        None => Err(PageError::Invalid(
            "The form did not arrive in time, so nothing was changed. Send it again.".to_owned(),
        )),
    }
}

async fn log_in(visit: &PageRequest, form: &Link, headers: &HeaderMap) -> Response {
    // Rebuild the `next` link from a known route, so that it cannot redirect to another site.
    let next = form.get("next").unwrap_or_default().trim_start_matches("./");
    let (page, query) = next.split_once('?').unwrap_or((next, ""));
    let next = Link::parse(routes::find(page).page, query.as_bytes());
    let user = form.get("user").unwrap_or(DEFAULT_USER);
    let login = Login::new(user, form.get("password").unwrap_or_default());
    let Err(error) = verify_login(&visit.console, &login).await else {
        visit.login.iter().for_each(|earlier| visit.console.logins.end_session(earlier));
        let cookie = visit.console.logins.start_session(login, headers);
        return with_header(redirect(&next), "set-cookie", &cookie);
    };
    let problem = match &error {
        PageError::Login => {
            "The user name or the password is wrong, or the user is disabled.".to_owned()
        }
        other => other.to_string(),
    };
    let form = login_form(Some(user), &next, Some(&problem));
    page::page_response(routes::find("login"), visit, error.status(), Ok(Content::Fixed(form)))
}

/// Verifies a login with the server. Concurrent checks deliberately have no limit other than the connection limit: the
/// server delays its reply to a wrong password, so failed logins could exhaust a lower limit and block valid logins.
async fn verify_login(console: &Console, login: &Login) -> Result<()> {
    // A user with `nopass` must not be open to every visitor who leaves the password empty.
    if login.password.is_empty() || login.user.len().max(login.password.len()) > LOGIN_MAX_BYTES {
        return Err(PageError::Login);
    }
    // Check again that the server requires a login. If it stopped doing so after the console started, it would accept
    // any password for the user `default`.
    let checked = console.check_server().await;
    checked.map_err(|error| PageError::Invalid(format!("The console refuses logins: {error}")))?;
    login.pages.refresh(&ServerConnection::connect(&console.options, Some(login)).await?).await
}

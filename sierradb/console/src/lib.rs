//! The web console of SierraDB: pages for streams, events, consumer groups, the cluster and its clients.
//!
//! The console is an ordinary client. Each request of a browser opens a connection as the visitor's user, sends commands,
//! and renders the replies as HTML. A live view renders the same page again and again, and sends it as server-sent events.
//!
//! | Module | Contents |
//! |---|---|
//! | `http` | checks of each request, logins, and the forms of a response |
//! | `pages` | one function for each page, and the table of routes |
//! | `list` | paging through events in both directions |
//! | `payload` | the decodings of payloads and metadata |
//! | `view` | the frame of all pages, and their shared parts |
//!
//! Invariants:
//! - The console enforces no permissions. It can do only what the server allows the visitor's user, and asks the server
//!   before it offers a page or an action.
//! - Data reaches a page only through `maud`, which escapes it, and reaches a URL only through `Link`.
//! - All pages are in one folder and all links are relative, so the console works under any path.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the console is a client, and never runs in the simulator"
)]

mod console;
mod error;
mod http;
mod limits;
mod link;
mod list;
mod page_request;
mod pages;
mod payload;
mod permitted_pages;
mod server;
mod view;

pub use console::{Console, ConsoleOptions, Socket};
pub use error::StartError;
pub use http::download::{DumpContent, DumpLine};
pub use limits::MAX_CONNECTIONS;
#[cfg(feature = "fuzzing")]
pub use payload::fuzzing::check_payload;

//! The HTTP side: `guard` checks each request, `request` routes it, and `page`, `live` and `download` build the response.

pub(crate) mod connections;
mod download;
pub(crate) mod guard;
mod live;
pub(crate) mod logins;
mod page;
pub(crate) mod request;
mod response;

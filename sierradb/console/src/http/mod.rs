//! The HTTP side: `origin_guard` checks each request, `request` routes it, and `page`, `live` and `download` build the response.

pub(crate) mod connections;
pub(crate) mod download;
mod live;
pub(crate) mod logins;
pub(crate) mod origin_guard;
mod page;
pub(crate) mod request;
mod response;

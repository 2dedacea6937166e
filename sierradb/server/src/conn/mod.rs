//! Between sockets and sessions.

mod accept;
mod gather;
mod quiet;
mod task;
mod tls;

pub(crate) use accept::accept;
pub(crate) use tls::Tls;

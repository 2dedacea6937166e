//! The pages. Each is a function from a `PageRequest` to its content, and `routes` lists them.

mod append;
mod clients;
mod cluster;
pub(crate) mod event;
mod events;
mod groups;
mod help;
mod overview;
mod position;
mod retention;
pub(crate) mod routes;
mod search;
pub(crate) mod stream;
mod streams;
pub(crate) mod traffic;
mod warnings;

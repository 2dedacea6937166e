//! The synchronous form of [`Store`](crate::Store). Each call blocks until its reply arrives.

mod admin;
mod runtime;
mod store;

pub use admin::Admin;
pub use store::{Group, Projection, Reader, Store, Transaction, Worker};

//! Tests clients in several languages against a real server and reports the results as a table.
//!
//! The scripts are in `ci/clients/`. Each prints a line per step, `ok <step>` or `failed <step> <why>`; what it needs is
//! installed into `target/clients/`. A client whose language is not on this machine is listed as not tried.
//!
//! The programs of the page of clients run as they stand there, while connections, the server and they themselves are
//! ended. Every event must be stored and counted once, in order.

mod books;
mod damage;
mod guarded;
mod host;
mod install;
mod list;
mod load;
mod page;
mod programs;
mod report;
mod run;
mod running;
mod trial;
mod version;

pub(crate) use run::{Options, try_all};

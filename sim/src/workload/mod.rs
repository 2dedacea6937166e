//! Simulated clients: the requests they send, and how their replies reach the checkers.
//!
//! In the disk lane, a [`client`] calls the embedded store with transactions from [`keyspace`]. In the lane `everything`, [`random_plan`]
//! turns the seed into a [`plan`] for each client before the run, and a [`session`] executes the plan over a RESP connection
//! ([`wire`]) that can break at any time. Ids, expected versions and positions are filled in when a request is sent, because
//! they depend on earlier replies. [`replies`] parses the replies. Both kinds of client pass their results to [`checks`], which
//! calls the checkers.
//!
//! For a new request, extend `Request` in `plan`, then `random_plan`, `requests` and `replies`, where `check_error`
//! lists the acceptable errors.
//!
//! Invariants:
//! - A plan is plain data, and the shrinker may remove any part of it.
//! - A [`payload`] is computed from its submission, so every byte that is read back can be traced to one append.

pub mod checks;
pub mod client;
pub mod context;
pub(crate) mod convert;
pub mod keyspace;
pub(crate) mod message;
pub mod paging;
pub mod payload;
pub mod plan;
pub mod random_plan;
pub mod replies;
pub mod requests;
pub(crate) mod resp;
pub mod session;
pub mod subscriber;
pub mod wire;

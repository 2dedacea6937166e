//! Redis-style ACL users: logins, and the commands and streams that each user may use.
//!
//! Users come from the settings (`auth.users`, `auth.password`) and from the users file; `sources` merges them. [`Users`] holds
//! the current table and a generation number, by which sessions notice a change. [`permissions`] checks a request against a
//! [`User`]. Argon2id hashes are verified on a separate thread (`hasher`), and [`login_throttle`] delays the replies to wrong
//! passwords. The users of the file are shared through the log (`sharing`, `notes`), and those of the settings stay local.
//!
//! Invariants:
//! - A change re-reads the file, rewrites it atomically and is durable before it is acknowledged.
//! - A request is checked against the users as they are when it starts.
//! - A connection with a subscription, a blocking read or a transaction is closed when its user loses a permission.
//! - A database that has needed a login is not opened by lost users or a missing setting (`sources`, `login_record`).
//! - Clients on other machines cannot administer a server without a login, unless a rule says so (`standing`).

mod apply;
pub(crate) mod denials;
mod document;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod hasher;
pub(crate) mod login_policy;
mod login_record;
pub(crate) mod login_throttle;
mod notes;
mod password;
pub(crate) mod permissions;
mod registry;
mod restored;
mod sharing;
mod sources;
mod stamp;
mod standing;
pub(crate) mod sync_task;
mod user;

pub(crate) use apply::{UserService, apply_change, reload_users, share_users};
pub(crate) use registry::Users;
pub(crate) use restored::{RestoredAccess, restored_files, take_newest_users};
pub(crate) use sources::{AclChange, FileEdit};
pub(crate) use standing::Standing;
pub(crate) use user::{Access, User, find_category};
#[cfg(any(test, feature = "fuzzing"))]
pub use {
    fuzzing::check_rules,
    notes::fuzzing::check_user_notes,
    sources::fuzzing::{UsersInput, check_users_file},
};

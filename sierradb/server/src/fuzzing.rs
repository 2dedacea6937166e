//! Entry points to the parsers for fuzzers. They are not part of the stable API.

pub use crate::services::users::{UsersInput, check_rules, check_user_notes, check_users_file};

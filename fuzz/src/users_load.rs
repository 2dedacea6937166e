//! Fuzzes the loading of the users file.
//!
//! The input has up to four parts separated by `^`: the contents of the users file, an ACL change to apply, and the
//! settings `auth.users` and `auth.password`.

use std::path::Path;

use sierradb_io::sim::run;
use sierradb_server::fuzzing::{UsersInput, check_users_file};

/// Loads the users that the input defines, and applies the ACL change that the input contains.
///
/// # Panics
///
/// Panics if a byte order mark or CRLF changes the loaded users, the ACL change has the wrong effect, or deleting the
/// users file disables authentication.
pub fn users_load(bytes: &[u8]) {
    let mut parts = bytes.splitn(4, |byte| *byte == b'^');
    let file = parts.next().unwrap_or_default();
    let mut texts = parts.map(|part| std::str::from_utf8(part).unwrap_or_default());
    let (change, users) = (texts.next().unwrap_or_default(), texts.next().unwrap_or_default());
    let input = UsersInput { file, change, users, password: texts.next() };
    run(0, |host| async move {
        host.make_dir("/data");
        check_users_file(&host.boot(), Path::new("/data"), input).await;
    });
}

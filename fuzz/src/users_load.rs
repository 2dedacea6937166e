//! Fuzzes the users file.
//!
//! The input has up to four parts with a `^` between them: the file, a change, `auth.users` and `auth.password`.

use std::path::Path;

use sierradb_io::sim::run;
use sierradb_server::codecs::{UsersInput, check_users_file};

/// Starts with the users that the bytes define, and makes their change.
///
/// # Panics
///
/// If a byte order mark or CRLF changes the result, a change does more or less than it should, or losing the file opens
/// the server.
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

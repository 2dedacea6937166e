//! Recognises paths that were probably not meant literally, such as `s3:/bucket` or an unexpanded `~/data`. Data that is
//! written there lands below the working directory, where nobody looks for it.

use std::path::Path;

use sierradb_io::{DiskErrorKind, Io, OpenOptions};

/// Every data directory has one of these files.
pub(crate) const DATABASE_FILES: &[&str] = &["manifest"];

/// Every backup has one of these files.
pub(crate) const BACKUP_FILES: &[&str] = &["backup", "backup.spare"];

/// These are recognised even if the colon or the slashes after them are missing.
const SCHEMES: [&str; 19] = [
    "abfs", "arn", "az", "azure", "b2", "file", "ftp", "gcs", "gs", "http", "https", "minio",
    "nfs", "r2", "s3", "s3a", "sftp", "smb", "ssh",
];

const REMOTE_MESSAGE: &str = "looks like a URL or a remote address";
const UNEXPANDED_MESSAGE: &str = "has a ~ or a variable that no shell has expanded";

/// Checks a path that the user has given as `what`, and returns a warning if it is suspicious but in use. A directory
/// that contains one of `files` is in use, and so is any directory whose name could be an ordinary one.
///
/// # Errors
/// Returns a message that does not repeat the path, because a URL can contain a secret.
pub(crate) async fn check(
    io: &Io,
    what: &str,
    path: &Path,
    files: &[&str],
) -> Result<Option<String>, String> {
    let text = path.to_string_lossy();
    let warning = |cause| {
        format!("{what} {cause}, but is used literally as a local path; check that you meant this")
    };
    let Some(cause) = path_error(&text) else {
        let Some(cause) = path_doubt(&text) else { return Ok(None) };
        let dir = if files.is_empty() { path.parent().unwrap_or(path) } else { path };
        return match io.disk().list(dir).await {
            Ok(_) => Ok(Some(warning(cause))),
            Err(_) => {
                Err(format!("{what} {cause}; if you mean this name, create that directory first"))
            }
        };
    };
    for name in files {
        let opened = io.disk().open(&path.join(name), OpenOptions::READ).await;
        if !opened.is_err_and(|it| it.kind == DiskErrorKind::NotFound) {
            return Ok(Some(warning(cause)));
        }
    }
    Err(format!("{what} {cause}; write a local path in full, beginning with / or ./"))
}

fn path_error(text: &str) -> Option<&'static str> {
    let first = text.split('/').next().unwrap_or_default();
    let is_scheme = |name: &str| SCHEMES.iter().any(|it| it.eq_ignore_ascii_case(name));
    let is_remote = first.split_once(':').is_some_and(|(name, rest)| {
        is_scheme(name) || (name.contains('@') && !has_time_of_day(first)) || rest.starts_with('\\')
    }) || text
        .split_once("//")
        .is_some_and(|(name, _)| is_scheme(name.trim_end_matches(';')))
        || first.ends_with(':')
        || first.ends_with(".amazonaws.com")
        || first.starts_with("\\\\");
    match text.chars().next() {
        None => Some("is empty"),
        Some(it) if it.is_whitespace() || "\"'“‘".contains(it) => {
            Some("begins with a space or a quotation mark")
        }
        Some('~' | '$' | '%') => Some(UNEXPANDED_MESSAGE),
        Some(_) if text == "-" => Some("cannot be standard input or output"),
        Some(_) => is_remote.then_some(REMOTE_MESSAGE),
    }
}

/// Recognises paths that can also be ordinary names, such as `nas:orders`.
fn path_doubt(text: &str) -> Option<&'static str> {
    let first = text.split('/').next().unwrap_or_default();
    if text.ends_with(char::is_whitespace) {
        Some("ends with a space or a line break")
    } else if first == "." {
        None
    } else if (first.contains(':') && !has_time_of_day(first)) || text.contains(":/") {
        Some(REMOTE_MESSAGE)
    } else {
        ["/~/", "/$", "${", "$("].iter().any(|it| text.contains(it)).then_some(UNEXPANDED_MESSAGE)
    }
}

/// Returns whether the first colon of `name` belongs to a time of day.
fn has_time_of_day(name: &str) -> bool {
    name.split_once(':').is_some_and(|(before, after)| {
        before.ends_with(|it: char| it.is_ascii_digit())
            && after.bytes().take_while(u8::is_ascii_digit).count() == 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_unexpanded_paths_are_told_from_ordinary_names() {
        let refused =
            r#"s3:/b/x|S3:b|s3//b|s3:\\b|gs://b|nas:/b|me@nas:b|C:\b|~|~me/b|$HOME/b|"/b"| /b|-|"#;
        for text in refused.split('|') {
            assert!(path_error(text).is_some(), "{text}");
        }
        for text in ["nas:orders", "10.0.0.1:9000/b", "/mnt/s3://b", "/data/${POD}", "/data\r"] {
            assert!(path_error(text).is_none() && path_doubt(text).is_some(), "{text}");
        }
        for text in ["s3/b", "./s3:/b", "./~", "db@2024-10-18T10:30:00Z", "/a//b:c", ".", "b~"] {
            assert_eq!(path_error(text).or(path_doubt(text)), None, "{text}");
        }
    }
}

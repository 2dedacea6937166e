//! P14: a store opens after a crash at any point, and recovery work is bounded by the size of the active segment.

use std::path::Path;

use crate::violation::{CheckResult, require};

/// Checks that a startup without injected corruption or errors succeeded.
///
/// # Errors
/// Fails if `failure` is set.
pub fn check_opened(failure: Option<&str>) -> CheckResult {
    require(failure.is_none(), "recovery", "not-opened", || {
        format!("failed to open the directory: {}", failure.unwrap_or_default())
    })
}

/// Checks that a bucket accepts appends after a startup without injected corruption.
///
/// # Errors
/// Fails if the bucket rejects appends.
pub fn check_writable(bucket: usize, refusing: Option<&str>) -> CheckResult {
    require(refusing.is_none(), "recovery", "refusing", || {
        format!("bucket {bucket} refuses appends after a crash: {}", refusing.unwrap_or_default())
    })
}

/// Checks that the store refused to open without the files in `dir`.
///
/// # Errors
/// Fails if the store opened.
pub fn check_open_refused(is_open: bool, dir: &Path) -> CheckResult {
    require(!is_open, "recovery", "incomplete", || {
        format!("the directory was opened without the files of {}", dir.display())
    })
}

/// Checks how many segment bytes recovery read. The limit depends on the options and on how the previous boot ended.
///
/// # Errors
/// Fails if `read_bytes` exceeds `limit_bytes`.
pub fn check_bytes_read(read_bytes: u64, limit_bytes: u64) -> CheckResult {
    require(read_bytes <= limit_bytes, "recovery", "unbounded", || {
        format!("recovery read {read_bytes} bytes of segment files; the limit is {limit_bytes}")
    })
}

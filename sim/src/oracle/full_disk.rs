//! P13: a full disk refuses appends with an error; reads go on; once there is space, appends work again.

use crate::violation::{CheckResult, require};

/// Checks a read that ran while the disk was full.
///
/// # Errors
/// Fails if the read returned an error.
pub fn check_read(failure: Option<&str>) -> CheckResult {
    require(failure.is_none(), "space", "read-refused", || {
        format!("a read failed while the disk was full: {}", failure.unwrap_or_default())
    })
}

/// Checks that a healthy bucket accepts appends a few seconds after space was freed.
///
/// # Errors
/// Fails if the bucket still rejects appends.
pub fn check_append_resumed(bucket: u16, refusal: Option<&str>) -> CheckResult {
    require(refusal.is_none(), "space", "still-refused", || {
        format!("bucket {bucket} has space but rejects appends: {}", refusal.unwrap_or_default())
    })
}

//! Tests the setting `segment.compress_after_ms`.

use std::time::Duration;

use crate::process::{Process, TestDir, until};

#[test]
fn the_flag_for_compression_is_enabled_only_after_the_first_event() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[("SIERRA_SEGMENT_COMPRESS_AFTER_MS", "0")]);
    let has_flag =
        || std::fs::read_to_string(dir.join("data/manifest")).unwrap().contains("compression");
    std::thread::sleep(Duration::from_millis(500));
    assert!(!has_flag(), "an unused server must still be able to join a cluster");
    server.resp3().store("EAPPEND s E");
    until(has_flag);
}

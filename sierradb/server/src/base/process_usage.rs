//! Memory, CPU and open-file usage of this process, from `/proc`. Values are zero where that is missing, as in the simulator.

use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use sierradb::OpenError;
use sierradb_io::{Io, OpenOptions};

use crate::base::config::Config;
use crate::base::start_error::StartError;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ProcessUsage {
    /// Memory that is not backed by files.
    pub(crate) memory_bytes: u64,
    /// Resident memory, including file-backed pages.
    pub(crate) resident_bytes: u64,
    /// Peak resident memory.
    pub(crate) peak_bytes: u64,
    pub(crate) user_time: Duration,
    pub(crate) system_time: Duration,
}

/// The read buffer size, larger than `/proc/self/status` and `/proc/self/stat` ever get.
const TEXT_BYTES: usize = 8 << 10;

/// The number of files that a server keeps open in addition to segment and index files, plus a margin.
const NON_SEGMENT_FILES: u64 = 40;

/// The unit of processor times in /proc, the same on all architectures of Linux that we support.
const MILLIS_PER_TICK: u64 = 10;

pub(crate) async fn read_usage(io: &Io) -> ProcessUsage {
    let status = read_text(io, "/proc/self/status").await;
    let stat = read_text(io, "/proc/self/stat").await;
    let [user, system] =
        parse_cpu_ticks(&stat).map(|ticks| Duration::from_millis(ticks * MILLIS_PER_TICK));
    ProcessUsage {
        memory_bytes: parse_status_bytes(&status, "RssAnon:"),
        resident_bytes: parse_status_bytes(&status, "VmRSS:"),
        peak_bytes: parse_status_bytes(&status, "VmHWM:"),
        user_time: user,
        system_time: system,
    }
}

/// Returns the number of open file descriptors of this process, or `None` if `/proc` is unavailable.
pub(crate) async fn count_open_files(io: &Io) -> Option<u64> {
    let open = io.disk().list(Path::new("/proc/self/fd")).await.ok()?;
    u64::try_from(open.len()).ok()
}

/// The descriptors that a bucket needs at startup: its directory, state file, checkpoint and newest segments.
const FILES_PER_BUCKET: u64 = 8;

/// If startup ran out of file descriptors, replaces `error` with one that states how many are needed.
pub(crate) fn explain_fd_limit(config: &Config, error: StartError) -> StartError {
    if !is_out_of_fds(&error) {
        return error;
    }
    let needed = NON_SEGMENT_FILES + FILES_PER_BUCKET * u64::from(config.database.bucket_count);
    StartError::OpenFiles { needed, limit: config.open_files }
}

fn is_out_of_fds(error: &StartError) -> bool {
    match error {
        StartError::Open(OpenError::Disk(error)) => error.lacks_handles(),
        other => other.to_string().contains("(os error 24)"), // other error types expose EMFILE only as text
    }
}

async fn read_text(io: &Io, path: &str) -> String {
    let Ok(file) = io.disk().open(Path::new(path), OpenOptions::READ).await else {
        return String::new();
    };
    let (bytes, _) = file.read_at(BytesMut::zeroed(TEXT_BYTES), 0).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Decodes a path from `/proc/mounts` or `mountinfo`, where the kernel writes whitespace and backslashes as `\ooo` in octal.
pub(crate) fn unescape_mount_path(escaped: &str) -> String {
    let mut parts = escaped.split('\\');
    let mut path = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = |(digits, rest)| Some((u8::from_str_radix(digits, 8).ok()?, rest));
        let (byte, rest) = part.split_at_checked(3).and_then(code).unwrap_or((b'\\', part));
        path.push(char::from(byte));
        path.push_str(rest);
    }
    path
}

/// Returns the value of `name` in bytes, from text with lines such as `VmRSS:   1234 kB`.
fn parse_status_bytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.and_then(|number| number.parse::<u64>().ok()).map_or(0, |kib| kib * 1024)
}

/// Returns the user and system CPU time, in clock ticks, from fields 14 and 15 of `/proc/self/stat`. Field 2, the
/// process name, may contain spaces, so the fields are counted from its closing parenthesis.
fn parse_cpu_ticks(stat: &str) -> [u64; 2] {
    let behind = stat.rsplit_once(')').map_or("", |(_, behind)| behind);
    let field = |at: usize| {
        behind.split_whitespace().nth(at).and_then(|word| word.parse().ok()).unwrap_or(0)
    };
    [field(11), field(12)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_cpu_usage_are_parsed_from_proc_files() {
        let status = "Name:\tx\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\nRssAnon:\t 512 kB\n";
        assert_eq!(
            (parse_status_bytes(status, "VmHWM:"), parse_status_bytes(status, "RssAnon:")),
            (2 << 20, 512 << 10)
        );
        assert_eq!(parse_status_bytes(status, "VmSwap:"), 0);
        let stat = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 25 0 0 20";
        assert_eq!(parse_cpu_ticks(stat), [150, 25]);
        assert_eq!(parse_cpu_ticks(""), [0, 0]);
    }
}

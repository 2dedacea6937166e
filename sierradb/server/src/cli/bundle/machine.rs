//! Describes the build and the machine for `bundle.json`. Unknown values are `null`.

use std::path::Path;

use bytes::BytesMut;
use serde_json::{Value as Json, json};
use sierradb_io::{Io, OpenOptions};

use crate::base::process_usage::unescape_mount_path;

/// Buffer size for reading system files such as `/proc/mounts`, which are always smaller.
const TEXT_BYTES: usize = 64 << 10;

pub(super) async fn describe(io: &Io, dir: &Path, cores: u64) -> Json {
    let release = read_text(io, "/etc/os-release").await;
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let kernel = read_text(io, "/proc/sys/kernel/osrelease").await;
    let mounts = read_text(io, "/proc/mounts").await;
    let dir = std::path::absolute(dir).unwrap_or_default();
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "commit": option_env!("SIERRADB_COMMIT"),
        "rustc": option_env!("SIERRADB_RUSTC"),
        "target": format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS),
        "os": name.map(|name| name.trim_matches('"')),
        "kernel": Some(kernel.trim()).filter(|kernel| !kernel.is_empty()),
        "file_system": describe_file_system(&mounts, &dir),
        "cores": cores,
    })
}

async fn read_text(io: &Io, path: &str) -> String {
    let Ok(file) = io.disk().open(Path::new(path), OpenOptions::READ).await else {
        return String::new();
    };
    let (bytes, _) = file.read_at(BytesMut::zeroed(TEXT_BYTES), 0).await;
    String::from_utf8_lossy(&bytes).trim_end_matches('\0').to_owned()
}

/// Returns the type and mount options of the file system that contains `dir`. `mounts` is the text of `/proc/mounts`,
/// with lines of the form `device directory type options 0 0`.
fn describe_file_system(mounts: &str, dir: &Path) -> Option<String> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        Some((unescape_mount_path(words.next()?), words.next()?, words.next()?))
    });
    let holding = mounts.filter(|(place, ..)| dir.starts_with(place));
    let (_, kind, options) = holding.max_by_key(|(place, ..)| place.len())?;
    Some(format!("{kind} {options}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_is_taken_from_the_innermost_mount() {
        let mounts =
            "/dev/a / ext4 rw,relatime 0 0\n/dev/b /data xfs rw 0 0\nproc /proc proc rw 0 0\n";
        let of = |dir: &str| describe_file_system(mounts, Path::new(dir));
        assert_eq!(of("/data/db").as_deref(), Some("xfs rw"));
        assert_eq!(of("/database").as_deref(), Some("ext4 rw,relatime"));
        let escaped =
            describe_file_system(r"/dev/c /my\040data xfs rw 0 0", Path::new("/my data/db"));
        assert_eq!(escaped.as_deref(), Some("xfs rw"));
        assert_eq!(describe_file_system("", Path::new("/")), None);
    }
}

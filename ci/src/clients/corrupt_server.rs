//! Starts a server with a corrupt event, for testing that a subscription ends at that event.

use super::host::send_command;
use crate::error::Failure;
use ci::process::StopKind;
use ci::server::Server;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The payload to corrupt. These bytes occur only once in the log.
const PAYLOAD: &str = "these bytes will rot";

/// Starts a server in which the first event of the stream `damaged` is corrupt.
pub(super) fn start(binary: &Path, dir: &Path) -> Result<Server, Failure> {
    let server = Server::start(binary, dir, &[])?;
    for payload in [PAYLOAD, "these stay"] {
        let words = ["EAPPEND", "damaged", "Written", "PAYLOAD", payload];
        send_command(dir, server.address.port(), &words)?;
    }
    server.stop(StopKind::Polite)?;
    let found = files(&dir.join("buckets"))?.into_iter().find_map(|file| {
        let bytes = std::fs::read(&file).ok()?;
        let at = bytes.windows(PAYLOAD.len()).position(|window| window == PAYLOAD.as_bytes())?;
        Some((file, u64::try_from(at).ok()?))
    });
    let Some((file, at)) = found else {
        let what = "the appended payload is not in the log".to_owned();
        return Err(Failure::Output { command: dir.display().to_string(), what });
    };
    let open = std::fs::OpenOptions::new().write(true).open(&file);
    open.and_then(|log| log.write_all_at(b"T", at)).map_err(Failure::file(file))?;
    Server::start(binary, dir, &[])
}

/// Returns the paths of the files in all bucket directories.
fn files(buckets: &Path) -> Result<Vec<PathBuf>, Failure> {
    let list = |dir: &Path| -> Result<Vec<PathBuf>, Failure> {
        let entries = std::fs::read_dir(dir).map_err(Failure::file(dir))?;
        Ok(entries.filter_map(|entry| Some(entry.ok()?.path())).collect())
    };
    let mut files = Vec::new();
    for bucket in list(buckets)? {
        files.extend(list(&bucket)?.into_iter().filter(|path| path.is_file()));
    }
    Ok(files)
}

//! Reads and writes the simulator's repros, traces and timelines on the real file system.
#![expect(clippy::disallowed_methods, reason = "repros and traces are real files")]

use std::io;
use std::path::{Path, PathBuf};

/// Reads a file of at most `limit` bytes.
///
/// # Errors
/// Fails on an I/O error, or if the file exceeds the limit.
pub fn read(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let len = std::fs::metadata(path)?.len();
    if len > limit as u64 {
        return Err(io::Error::other(format!("file has {len} bytes; the limit is {limit}")));
    }
    std::fs::read(path)
}

/// Writes a file, creating its parent directories.
///
/// # Errors
/// Fails on an I/O error.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    std::fs::write(path, text)
}

/// Returns the sorted `.json` files in `dir`, or an empty list if `dir` does not exist.
///
/// # Errors
/// Fails on any other I/O error.
pub fn list_repros(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    Ok(files)
}

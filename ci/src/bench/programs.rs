//! Finds the Redis, Valkey and PostgreSQL binaries, and installs them if they are missing or too old.

use crate::error::Failure;
use crate::{conda, shell};
use std::path::{Path, PathBuf};

/// The directory for installed servers. Each package gets its own subdirectory, because Redis and Valkey have files
/// with the same names.
const PREFIX: &str = "target/bench-peers";

pub(super) const REDIS: Program =
    Program { name: "redis-server", package: "redis-server", banner: "Redis server v=", major: 8 };
pub(super) const REDIS_BENCHMARK: Program =
    Program { name: "redis-benchmark", banner: "redis-benchmark ", ..REDIS };
pub(super) const VALKEY: Program = Program {
    name: "valkey-server",
    package: "valkey-server",
    banner: "Valkey server v=",
    major: 9,
};
pub(super) const POSTGRES: Program = Program {
    name: "postgres",
    package: "postgresql",
    banner: "postgres (PostgreSQL) ",
    major: 18,
};

/// A program that the benchmark needs.
pub(super) struct Program {
    name: &'static str,
    /// The conda-forge package that provides the program.
    package: &'static str,
    /// The text before the version in the output of `--version`.
    banner: &'static str,
    /// The major version against which the benchmarks' performance targets were set.
    major: u32,
}

impl Program {
    /// Returns the program's path from `PATH` or [`PREFIX`], installing it if it is missing or too old. Falls back to
    /// an older version if the installation fails.
    pub(super) fn find(&self, root: &Path) -> Result<PathBuf, Failure> {
        let prefix = root.join(PREFIX).join(self.package);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let search = |major| {
            let folders = std::env::split_paths(&path).chain([prefix.join("bin")]);
            let mut binaries =
                folders.flat_map(|folder| std::path::absolute(folder.join(self.name)));
            binaries.find(|binary| self.major_of(&version_text(binary)) >= Some(major))
        };
        if let Some(binary) = search(self.major) {
            return Ok(binary);
        }
        let package = format!("{}>={}", self.package, self.major);
        if let Err(failure) = conda::install(root, &prefix, &package) {
            println!("{failure}");
        }
        search(self.major).or_else(|| search(0)).ok_or(Failure::Peer { name: self.name })
    }

    fn version_in<'a>(&self, text: &'a str) -> Option<&'a str> {
        text.strip_prefix(self.banner)?.split_whitespace().next()
    }

    fn major_of(&self, text: &str) -> Option<u32> {
        self.version_in(text)?.split('.').next()?.parse().ok()
    }
}

/// Returns the product name and version of a server binary, such as `Redis 8.8.0`. Prefers the `--version` output to
/// the file name, because Valkey may be installed as `redis-server`.
pub(super) fn title(binary: &Path) -> String {
    let text = version_text(binary);
    let products = [("Redis", REDIS), ("Valkey", VALKEY), ("PostgreSQL", POSTGRES)];
    let known = products
        .iter()
        .find_map(|(product, program)| Some(format!("{product} {}", program.version_in(&text)?)));
    known.unwrap_or_else(|| binary.file_name().unwrap_or_default().to_string_lossy().into_owned())
}

/// Returns the output of `--version`, or an empty string if the program cannot be run.
fn version_text(binary: &Path) -> String {
    let output = shell::plain(Path::new("."), &binary.to_string_lossy(), &["--version"]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valkey_is_not_mistaken_for_redis() {
        assert_eq!(REDIS.major_of("Redis server v=8.8.0 sha=46690297:0"), Some(8));
        assert_eq!(REDIS.major_of("Valkey server v=9.1.0 sha=30d80890:0"), None);
        assert_eq!(POSTGRES.major_of("postgres (PostgreSQL) 15.18 (Debian 15.18)\n"), Some(15));
    }
}

//! Finds the binaries of the compared servers, and installs them if they are missing or too old.

use crate::error::Failure;
use crate::{conda, shell};
use std::path::{Path, PathBuf};

/// The directory for installed servers. Each package gets its own subdirectory, because Redis and Valkey have files
/// with the same names.
const PREFIX: &str = "target/bench-peers";

pub(super) const REDIS: Program = Program {
    name: "redis-server",
    package: "redis-server",
    banner: "Redis server v=",
    major: 8,
    origin: Origin::Conda,
};
pub(super) const REDIS_BENCHMARK: Program =
    Program { name: "redis-benchmark", banner: "redis-benchmark ", ..REDIS };
pub(super) const VALKEY: Program = Program {
    name: "valkey-server",
    package: "valkey-server",
    banner: "Valkey server v=",
    major: 9,
    origin: Origin::Conda,
};
pub(super) const POSTGRES: Program = Program {
    name: "postgres",
    package: "postgresql",
    banner: "postgres (PostgreSQL) ",
    major: 18,
    origin: Origin::Conda,
};
pub(super) const ETCD: Program = Program {
    name: "etcd",
    package: "etcd-server",
    banner: "etcd Version: ",
    major: 3,
    origin: Origin::System { install: "apt-get install etcd-server" },
};
pub(super) const UMADB: Program = Program {
    name: "umadb",
    package: "umadb",
    banner: "umadb ",
    major: 0,
    origin: Origin::PyPi { version: "0.7.8" },
};

/// Where a missing program comes from.
enum Origin {
    Conda,
    PyPi {
        version: &'static str,
    },
    /// The user must run this command.
    System {
        install: &'static str,
    },
}

pub(super) struct Program {
    name: &'static str,
    package: &'static str,
    /// The text before the version in the output of `--version`.
    banner: &'static str,
    /// The major version against which the benchmarks' performance targets were set.
    major: u32,
    origin: Origin,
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
        match self.origin {
            Origin::Conda => {
                let package = format!("{}>={}", self.package, self.major);
                if let Err(failure) = conda::install(root, &prefix, &package) {
                    println!("{failure}");
                }
            }
            Origin::PyPi { version } => {
                let (prefix, package) =
                    (prefix.to_string_lossy(), format!("{}=={version}", self.package));
                println!("{} is not on PATH; installing it with Python's venv and pip", self.name);
                // An environment that has been moved has scripts that name its old path.
                shell::step(root, "python3", &["-m", "venv", "--clear", &prefix])?;
                let arguments = ["install", "--quiet", "--only-binary=:all:", &package];
                shell::step(root, &format!("{prefix}/bin/pip"), &arguments)?;
            }
            Origin::System { install } => return Err(Failure::Missing { install }),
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
    let products = [
        ("Redis", REDIS),
        ("Valkey", VALKEY),
        ("PostgreSQL", POSTGRES),
        ("etcd", ETCD),
        ("UmaDB", UMADB),
    ];
    let known = products
        .iter()
        .find_map(|(product, program)| Some(format!("{product} {}", program.version_in(&text)?)));
    known.unwrap_or_else(|| binary.file_name().unwrap_or_default().to_string_lossy().into_owned())
}

/// Returns the output of `--version`, or an empty string if the program cannot be run.
fn version_text(binary: &Path) -> String {
    let output =
        shell::clean_command(Path::new("."), &binary.to_string_lossy(), &["--version"]).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_etcd_and_umadb_are_parsed() {
        assert_eq!(ETCD.version_in("etcd Version: 3.5.16\nGit SHA: none\n"), Some("3.5.16"));
        assert_eq!(UMADB.major_of("umadb 0.7.8\n"), Some(0));
    }

    #[test]
    fn valkey_is_not_mistaken_for_redis() {
        assert_eq!(REDIS.major_of("Redis server v=8.8.0 sha=46690297:0"), Some(8));
        assert_eq!(REDIS.major_of("Valkey server v=9.1.0 sha=30d80890:0"), None);
        assert_eq!(POSTGRES.major_of("postgres (PostgreSQL) 15.18 (Debian 15.18)\n"), Some(15));
    }
}

//! Finds the binaries of the peers, and installs them if they are missing or too old.

use crate::node::{Product, Side};
use anyhow::{Context, Result};
use ci::{conda, shell};
use std::path::Path;
use std::process::Command;

/// The directory for installed servers. Each package gets its own subdirectory, because Redis and Valkey have files
/// with the same names.
const PREFIX: &str = "target/bench-peers";
/// UmaDB comes from PyPI, and the other peers from conda-forge.
const UMADB_VERSION: &str = "0.7.8";

pub(crate) const REDIS: Program = Program {
    title: "Redis",
    product: Product::Redis,
    file: "redis-server",
    package: "redis-server",
    banner: "Redis server v=",
    major: 8,
};
pub(crate) const REDIS_BENCHMARK: Program =
    Program { file: "redis-benchmark", banner: "redis-benchmark ", ..REDIS };
pub(crate) const VALKEY: Program = Program {
    title: "Valkey",
    product: Product::Redis,
    file: "valkey-server",
    package: "valkey-server",
    banner: "Valkey server v=",
    major: 9,
};
pub(crate) const POSTGRES: Program = Program {
    title: "PostgreSQL",
    product: Product::Postgres,
    file: "postgres",
    package: "postgresql",
    banner: "postgres (PostgreSQL) ",
    major: 18,
};
pub(crate) const ETCD: Program = Program {
    title: "etcd",
    product: Product::Etcd,
    file: "etcd",
    package: "etcd",
    banner: "etcd Version: ",
    major: 3,
};
pub(crate) const UMADB: Program = Program {
    title: "UmaDB",
    product: Product::UmaDb,
    file: "umadb",
    package: "umadb",
    banner: "umadb ",
    major: 0,
};

pub(crate) struct Program {
    title: &'static str,
    product: Product,
    file: &'static str,
    package: &'static str,
    /// The text before the version in the output of `--version`. It tells Redis from a Valkey of the same file name.
    banner: &'static str,
    /// The major version of the published figures. Older versions are not used.
    major: u32,
}

impl Program {
    /// Finds the program on `PATH` or in [`PREFIX`], where it is installed if necessary.
    pub(crate) fn side(&self, root: &Path) -> Result<Side> {
        let prefix = root.join(PREFIX).join(self.package);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let search = || {
            let mut folders = std::env::split_paths(&path).chain([prefix.join("bin")]);
            folders.find_map(|folder| self.in_folder(&folder))
        };
        if let Some(side) = search() {
            return Ok(side);
        }
        let Self { file, major, .. } = self;
        let problem = || format!("failed to install {file}; put version {major} or later on PATH");
        self.install(root, &prefix).with_context(problem)?;
        search().with_context(problem)
    }

    fn in_folder(&self, folder: &Path) -> Option<Side> {
        let binary = std::path::absolute(folder.join(self.file)).ok()?;
        let output = Command::new(&binary).arg("--version").output().ok()?;
        let version = self.version_in(str::from_utf8(&output.stdout).ok()?)?;
        Some(Side { name: format!("{} {version}", self.title), product: self.product, binary })
    }

    /// Returns the version in the output of `--version`, unless that is of another product or too old.
    fn version_in<'a>(&self, text: &'a str) -> Option<&'a str> {
        let version = text.strip_prefix(self.banner)?.split_whitespace().next()?;
        (version.split('.').next()?.parse::<u32>().ok()? >= self.major).then_some(version)
    }

    fn install(&self, root: &Path, prefix: &Path) -> Result<()> {
        if self.product != Product::UmaDb {
            return Ok(conda::install(root, prefix, &format!("{}>={}", self.package, self.major))?);
        }
        let (prefix, package) = (prefix.to_string_lossy(), format!("umadb=={UMADB_VERSION}"));
        // An environment that has been moved has scripts that name its old path.
        shell::step(root, "python3", &["-m", "venv", "--clear", &prefix])?;
        let arguments = ["install", "--quiet", "--only-binary=:all:", &package];
        Ok(shell::step(root, &format!("{prefix}/bin/pip"), &arguments)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_etcd_and_umadb_are_parsed() {
        assert_eq!(ETCD.version_in("etcd Version: 3.5.16\nGit SHA: none\n"), Some("3.5.16"));
        assert_eq!(UMADB.version_in("umadb 0.7.8\n"), Some("0.7.8"));
    }

    #[test]
    fn another_product_and_an_old_version_are_refused() {
        assert_eq!(REDIS.version_in("Redis server v=8.8.0 sha=46690297:0"), Some("8.8.0"));
        assert_eq!(REDIS.version_in("Valkey server v=9.1.0 sha=30d80890:0"), None);
        assert_eq!(POSTGRES.version_in("postgres (PostgreSQL) 15.18 (Debian 15.18)\n"), None);
    }
}

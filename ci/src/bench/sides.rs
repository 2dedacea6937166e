//! Selects and starts the servers that a benchmark compares.

use super::options::{Options, Setting};
use super::programs::{self, REDIS, VALKEY};
use super::request::Kind;
use super::server::Server;
use crate::error::Failure;
use std::path::{Path, PathBuf};

/// The options and directories shared by all measurements of a run.
pub(super) struct Bench<'a> {
    pub(super) root: &'a Path,
    pub(super) options: &'a Options,
    /// The folder for the servers' data.
    pub(super) dir: PathBuf,
}

/// A server binary that speaks RESP, with its name in the report.
#[derive(Clone)]
pub(super) struct Side {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) binary: PathBuf,
}

impl Bench<'_> {
    /// Returns the SierraDB binary under test.
    pub(super) fn ours(&self) -> Result<Side, Failure> {
        let built = || crate::dist::binary(self.root);
        Side::sierradb("SierraDB", &self.options.binary.clone().unwrap_or_else(built))
    }

    /// Returns the baseline SierraDB binary given with `--beside`, if any.
    pub(super) fn baseline(&self) -> Result<Option<Side>, Failure> {
        self.options.beside.as_ref().map(|binary| Side::sierradb("baseline", binary)).transpose()
    }

    /// Returns the servers given with `--peer`, or Redis by default.
    pub(super) fn peers(&self) -> Result<Vec<Side>, Failure> {
        Ok(match self.options.peer.as_slice() {
            [] => vec![Side::peer(REDIS.find(self.root)?)],
            binaries => binaries.iter().cloned().map(Side::peer).collect(),
        })
    }

    /// Returns the server under test, followed by the server to compare it with.
    pub(super) fn pair(&self) -> Result<Vec<Side>, Failure> {
        if let Some(baseline) = self.baseline()? {
            return Ok(vec![self.ours()?, baseline]);
        }
        let mut sides = self.peers()?;
        sides.truncate(1);
        let measured = match sides.first() {
            Some(peer) if self.options.noise => {
                Side { name: second_instance_name(&peer.name), ..peer.clone() }
            }
            _ => self.ours()?,
        };
        sides.insert(0, measured);
        Ok(sides)
    }

    /// Returns the two servers that `pair` selects, followed by any further servers to compare with (Valkey by
    /// default).
    pub(super) fn all_sides(&self) -> Result<Vec<Side>, Failure> {
        let mut sides = self.pair()?;
        if self.options.beside.is_none() && !self.options.noise {
            match self.options.peer.split_first() {
                None => sides.push(Side::peer(VALKEY.find(self.root)?)),
                Some((_, others)) => sides.extend(others.iter().cloned().map(Side::peer)),
            }
        }
        Ok(sides)
    }

    /// Returns the SierraDB settings in `own`, followed by the overrides from `--set`.
    pub(super) fn settings(&self, own: impl IntoIterator<Item = Setting>) -> Vec<Setting> {
        own.into_iter().chain(self.options.set.iter().cloned()).collect()
    }

    /// Removes the data of earlier measurements and leaves the folder empty.
    pub(super) fn clear(&self) -> Result<(), Failure> {
        if self.dir.exists() {
            std::fs::remove_dir_all(&self.dir).map_err(Failure::file(&self.dir))?;
        }
        std::fs::create_dir_all(&self.dir).map_err(Failure::file(&self.dir))
    }
}

impl Side {
    fn sierradb(name: &str, binary: &Path) -> Result<Self, Failure> {
        // The path must be absolute, because the server has a different working directory.
        let binary = std::fs::canonicalize(binary).map_err(Failure::file(binary))?;
        Ok(Self { name: name.to_owned(), kind: Kind::SierraDb, binary })
    }

    fn peer(binary: PathBuf) -> Self {
        Self { name: programs::title(&binary), kind: Kind::Redis, binary }
    }

    /// Starts the server with its data in `dir`. The settings apply only to SierraDB.
    pub(super) fn start(&self, dir: &Path, settings: &[Setting]) -> Result<Server, Failure> {
        if self.kind == Kind::Redis {
            return Server::start(self.kind, &self.binary, dir);
        }
        let names: Vec<String> = settings.iter().map(Setting::variable).collect();
        let variables = names.iter().zip(settings).map(|(name, it)| (&**name, &*it.value));
        Server::start_with(&self.binary, dir, &Vec::from_iter(variables))
    }
}

/// Returns the display name of a server's second instance, for when `--noise` compares a server with itself.
pub(super) fn second_instance_name(name: &str) -> String {
    format!("{name} (again)")
}

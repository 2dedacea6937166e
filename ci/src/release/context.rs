//! The folders and helpers that all steps of a release share.

use crate::error::Failure;
use crate::{dist, shell};
use std::path::Path;

/// The version of the workspace, and so of every package.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The paths are absolute, and are strings because they become arguments of commands.
pub(super) struct Context<'a> {
    pub(super) root: &'a Path,
    /// The folder for intermediate files, in which commands run.
    pub(super) work: String,
    /// The folder that collects the finished files.
    pub(super) out: String,
}

impl<'a> Context<'a> {
    /// Creates empty folders, so that nothing from an earlier run gets into the release.
    pub(super) fn create(root: &'a Path) -> Result<Self, Failure> {
        let work = shell::target_dir(root).join("release-work");
        let out = work.join("out");
        dist::remove(&work)?;
        std::fs::create_dir_all(&out).map_err(Failure::file(&out))?;
        Ok(Self { root, work: work.display().to_string(), out: out.display().to_string() })
    }

    /// Returns the absolute path of a file in the checkout.
    pub(super) fn source(&self, path: &str) -> String {
        self.root.join(path).display().to_string()
    }

    pub(super) fn step(&self, program: &str, arguments: &[&str]) -> Result<(), Failure> {
        shell::step(Path::new(&self.work), program, arguments)
    }

    /// Creates the virtual environment for [`Self::python`].
    pub(super) fn install_python_tools(&self) -> Result<(), Failure> {
        self.step("python3", &["-m", "venv", "python"])?;
        self.python(&["-m", "pip", "install", "--quiet", "--no-compile", "wheel>=0.45,<1"])
    }

    /// Runs a Python that has `pip` and `wheel`.
    pub(super) fn python(&self, arguments: &[&str]) -> Result<(), Failure> {
        self.step(&format!("{}/python/bin/python", self.work), arguments)
    }
}

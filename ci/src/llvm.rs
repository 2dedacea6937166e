//! Finds `llvm-profdata` and `llvm-cov`. To read rustc's profile data, they must match rustc's major LLVM version.

use crate::error::Failure;
use crate::{conda, shell};
use std::path::{Path, PathBuf};

/// Where the tools are installed if they are missing. `.ci/run` installs cargo-deny there too.
const PREFIX: &str = "target/ci-tools";

#[derive(Debug)]
pub(crate) struct Tools {
    pub(crate) profdata: String,
    pub(crate) cov: String,
}

/// Finds the LLVM tools on `PATH`, in rustup's `llvm-tools` component or in [`PREFIX`], or else installs them from
/// conda-forge.
pub(crate) fn find(root: &Path) -> Result<Tools, Failure> {
    let major = llvm_major(&shell::output(root, "rustc", &["-vV"])?).ok_or_else(|| {
        Failure::Output { command: "rustc -vV".to_owned(), what: "no LLVM version".to_owned() }
    })?;
    let libraries = shell::output(root, "rustc", &["--print", "target-libdir"])?;
    let prefix = root.join(PREFIX);
    let folders =
        [PathBuf::new(), Path::new(libraries.trim()).with_file_name("bin"), prefix.join("bin")];
    let search = || folders.iter().find_map(|folder| in_folder(root, folder, major));
    if let Some(tools) = search() {
        return Ok(tools);
    }
    if let Err(failure) = conda::install(root, &prefix, &format!("llvm-tools={major}")) {
        println!("{failure}");
    }
    search().ok_or(Failure::LlvmTools { major })
}

fn in_folder(root: &Path, folder: &Path, major: u32) -> Option<Tools> {
    let tool = |name: &str| {
        let command = folder.join(name).to_string_lossy().into_owned();
        let version = shell::clean_command(root, &command, &["--version"]).output().ok()?.stdout;
        (llvm_major(&String::from_utf8_lossy(&version))? == major).then_some(command)
    };
    Some(Tools { profdata: tool("llvm-profdata")?, cov: tool("llvm-cov")? })
}

/// Parses the major LLVM version from the output of `rustc -vV` or of an LLVM tool's `--version`.
fn llvm_major(text: &str) -> Option<u32> {
    let (_, rest) = text.split_once("LLVM version")?;
    rest.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn llvm_major_version_is_parsed_from_rustc_and_llvm_tool_output() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major("Debian LLVM version 14.0.6\n  Optimized build.\n"), Some(14));
        assert_eq!(llvm_major("unknown option"), None);
    }
}

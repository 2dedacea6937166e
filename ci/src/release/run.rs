//! Checks the inputs of a release, runs its steps, and writes the checksums.

use super::context::{Context, VERSION};
use super::{chart, clients, server};
use crate::error::Failure;
use crate::{dist, shell, tidy};
use std::path::{Path, PathBuf};

/// Programs that the steps need. They are looked for first, because building the server takes long.
const TOOLS: [(&str, &str); 5] = [
    ("dpkg-deb", "apt-get install dpkg"),
    ("npm", "apt-get install npm"),
    ("python3", "apt-get install python3-venv"),
    ("readelf", "apt-get install binutils"),
    ("strip", "apt-get install binutils"),
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Package this server instead of building one with `cargo ci dist`
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

/// Replaces `target/release-files`. The folder appears only when all of its files are complete.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let folder = shell::target_dir(root).join("release-files");
    tidy::check_versions(root)?;
    for (tool, install) in TOOLS {
        shell::output(root, tool, &["--version"]).map_err(|_| Failure::Missing { install })?;
    }
    let given = options.binary.as_deref().map(|path| check_binary(root, path)).transpose()?;

    dist::remove(&folder)?;
    let context = Context::create(root)?;
    context.install_python_tools()?;
    chart::package(&context)?;
    clients::package(&context)?;
    let binary = match given {
        Some(binary) => binary,
        None => dist::run(root).map(|()| dist::binary(root))?,
    };
    server::package(&context, &binary)?;

    let checksums = write_checksums(Path::new(&context.out))?;
    // pip leaves its wheels readable only by their owner.
    context.step("chmod", &["--recursive", "a+rX", &context.out])?;
    std::fs::rename(&context.out, &folder).map_err(Failure::file(&folder))?;
    dist::remove(Path::new(&context.work))?;
    println!("{checksums}wrote {}", folder.display());
    Ok(())
}

/// Checks that `path` is a server of this version that runs on this machine, and returns its absolute path.
fn check_binary(root: &Path, path: &Path) -> Result<PathBuf, Failure> {
    let binary = std::path::absolute(path).map_err(Failure::file(path))?;
    let problem = match shell::output(root, &binary.to_string_lossy(), &["--version"]) {
        Ok(printed) if printed.trim() == format!("sierradb {VERSION}") => return Ok(binary),
        Ok(printed) => {
            format!("{} reports {:?}", path.display(), printed.lines().next().unwrap_or_default())
        }
        Err(failure) => failure.to_string(),
    };
    let what = format!(
        "{problem}; give --binary a build of sierradb {VERSION} for this machine, or omit the flag"
    );
    Err(Failure::Release { what })
}

/// Writes `SHA256SUMS` for all files in `folder`, and returns its contents.
fn write_checksums(folder: &Path) -> Result<String, Failure> {
    let checksums = shell::output(folder, "sh", &["-c", "sha256sum -- *"])?;
    let file = folder.join("SHA256SUMS");
    std::fs::write(&file, &checksums).map_err(Failure::file(file))?;
    Ok(checksums)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_and_another_program_are_refused_as_the_binary() {
        for (path, problem) in [("/missing", "No such file"), ("/bin/cat", "/bin/cat reports")] {
            let message = check_binary(Path::new("/"), Path::new(path)).unwrap_err().to_string();
            assert!(message.contains(problem) && message.contains("--binary"), "{message}");
        }
    }
}

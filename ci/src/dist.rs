//! `cargo ci dist`: builds the server for packages, with profile-guided optimization (PGO).
//!
//! The first build is instrumented and runs a [training workload](crate::bench::train). The second build uses the
//! recorded profile data to inline and lay out the code. Both use the Cargo profile `dist`, because profile data is
//! matched by symbol name.

use crate::error::Failure;
use crate::shell::target_dir;
use crate::{bench, llvm, shell};
use std::path::{Path, PathBuf};

/// Returns the path of the PGO-optimized server binary.
pub(crate) fn binary(root: &Path) -> PathBuf {
    target_dir(root).join("dist/sierradb")
}

/// Builds an instrumented server, profiles it, rebuilds it with the profile data, and moves the result to [`binary`].
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    let tools = llvm::find(root)?;
    let work = target_dir(root).join("pgo");
    let (counts, merged) = (work.join("counts"), work.join("sierradb.profdata"));
    let [counts_text, merged_text] = [&counts, &merged].map(|path| path.to_string_lossy());

    let instrumented = build(root, &work.join("instrumented"), "generate", &counts_text)?;
    remove(&counts)?;
    bench::train(root, &instrumented)?;
    shell::step(root, &tools.profdata, &["merge", "--output", &merged_text, &counts_text])?;
    let optimized = build(root, &work.join("optimized"), "use", &merged_text)?;

    let (folder, binary) = (target_dir(root).join("dist"), binary(root));
    std::fs::create_dir_all(&folder).map_err(Failure::file(&folder))?;
    std::fs::rename(&optimized, &binary).map_err(Failure::file(&binary))?;
    println!("wrote {}", binary.display());
    Ok(())
}

/// Builds the server in `dir` with `-Cprofile-<mode>=<path>`, and returns the path of its binary.
fn build(root: &Path, dir: &Path, mode: &str, path: &str) -> Result<PathBuf, Failure> {
    // With an explicit `--target`, the PGO flags do not apply to build scripts and procedural macros.
    let host = shell::output(root, "rustc", &["--print", "host-tuple"])?;
    let host = host.trim();
    // `--config` adds to the flags of `.cargo/config.toml`, which RUSTFLAGS would replace.
    let flags = format!("build.rustflags=[{:?}]", format!("-Cprofile-{mode}={path}"));
    let dir_text = dir.to_string_lossy();
    let mut arguments = vec!["build", "--locked", "--profile=dist", "--package=sierradb-server"];
    arguments.extend(["--target", host, "--target-dir", &dir_text, "--config", &flags]);
    shell::step(root, "cargo", &arguments)?;
    Ok(dir.join(host).join("dist/sierradb"))
}

/// Removes a folder with its contents, if it exists.
pub(crate) fn remove(dir: &Path) -> Result<(), Failure> {
    if dir.exists() { std::fs::remove_dir_all(dir).map_err(Failure::file(dir)) } else { Ok(()) }
}

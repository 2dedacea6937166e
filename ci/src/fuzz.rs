//! Runs libFuzzer on the targets in `fuzz/`. `cargo test` only replays their corpora.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// The directory for fuzzing builds, and for inputs that reached new code.
const TARGET_DIR: &str = "target/fuzz";
/// The environment for fuzzing builds. `--cfg tokio_unstable` is repeated here, because cargo-fuzz sets `RUSTFLAGS`,
/// which overrides `.cargo/config.toml`. LTO is off, because it would usually take longer than the fuzzing itself.
pub(crate) const ENVIRONMENT: [(&str, &str); 2] =
    [("RUSTFLAGS", "--cfg tokio_unstable"), ("CARGO_PROFILE_RELEASE_LTO", "off")];
/// The time limit per input and the memory limit of the process. Exceeding either is a failure.
const LIMITS: [&str; 2] = ["-timeout=20", "-rss_limit_mb=2048"];

/// The options of `cargo ci fuzz`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Minutes to fuzz each target
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Fuzz only this target; can be repeated [default: all]
    #[arg(long, value_name = "TARGET")]
    only: Vec<String>,
}

/// Runs the selected fuzz targets sequentially. Failing inputs are saved in `fuzz/artifacts/`.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let all = targets(root)?;
    if let Some(name) = options.only.iter().find(|name| !all.contains(name)) {
        return Err(Failure::NoTarget { name: name.clone(), known: all.join(", ") });
    }
    let is_wanted = |name: &&String| options.only.is_empty() || options.only.contains(name);
    run_each(all.iter().filter(is_wanted), |name| {
        let arguments = command(root, name, u64::from(options.minutes) * 60)?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        shell::step_with_env(root, &ENVIRONMENT, "cargo", &arguments)
    })
}

/// Runs all targets, even after a failure, and reports the names of the failed ones.
fn run_each<'a>(
    names: impl Iterator<Item = &'a String>,
    mut run_one: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut failed = Vec::new();
    for name in names {
        match run_one(name) {
            Err(Failure::Ended { .. }) => failed.push(name.as_str()),
            outcome => outcome?,
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::Fuzz { names: failed.join(", ") }) }
}

pub(crate) fn targets(root: &Path) -> Result<Vec<String>, Failure> {
    let all = shell::output(root, "cargo", &["fuzz", "list", "--fuzz-dir", "fuzz"])
        .map_err(|_| Failure::Missing { install: "cargo install --locked cargo-fuzz" })?;
    Ok(all.lines().map(ToOwned::to_owned).collect())
}

/// Returns the `cargo` arguments that fuzz one target. New inputs are written below `target/`; copy useful ones to
/// `fuzz/corpus/` by hand.
pub(crate) fn command(root: &Path, name: &str, seconds: u64) -> Result<Vec<String>, Failure> {
    let (found, kept) = (format!("{TARGET_DIR}/corpus/{name}"), format!("fuzz/corpus/{name}"));
    std::fs::create_dir_all(root.join(&found)).map_err(Failure::file(&found))?;
    // Sanitizers are off: the product has no unsafe code, and they are slow and need a nightly compiler.
    let build = ["fuzz", "run", "--fuzz-dir", "fuzz", "--features", "libfuzzer"];
    let folder = ["--sanitizer", "none", "--target-dir", TARGET_DIR, name, &found, &kept, "--"];
    let time = format!("-max_total_time={seconds}");
    let arguments = [&build[..], &folder, &LIMITS, &["-print_final_stats=1", &time]].concat();
    Ok(arguments.into_iter().map(ToOwned::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn remaining_fuzz_targets_still_run_after_a_target_fails() {
        let (names, mut ran) = (["a", "b", "c"].map(str::to_owned), Vec::new());
        let outcome = run_each(names.iter(), |name| {
            ran.push(name.to_owned());
            let failure = Failure::Ended { command: name.to_owned(), status: Default::default() };
            if name == "b" { Ok(()) } else { Err(failure) }
        });
        assert_eq!(ran, names);
        assert_matches!(outcome, Err(Failure::Fuzz { names }) if names == "a, c");
    }
}

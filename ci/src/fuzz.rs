//! libFuzzer on the targets of `fuzz/`, which `cargo test` only replays.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// Everything built for fuzzing, and inputs that reached new code.
const TARGET_DIR: &str = "target/fuzz";
/// cargo-fuzz sets `RUSTFLAGS`, which replaces the flags of `.cargo/config.toml`, and keeps what stands there. Fat link-time optimisation
/// would take longer than most runs.
pub(crate) const ENVIRONMENT: [(&str, &str); 2] =
    [("RUSTFLAGS", "--cfg tokio_unstable"), ("CARGO_PROFILE_RELEASE_LTO", "off")];
/// An input may take this many seconds and the process this much memory; more is a finding.
const LIMITS: [&str; 2] = ["-timeout=20", "-rss_limit_mb=2048"];

/// How long to search, and where.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Minutes to fuzz each target
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Fuzz only this target; can be repeated [default: all]
    #[arg(long, value_name = "TARGET")]
    only: Vec<String>,
}

/// Runs one target after the other. The inputs of the targets that fail are in `fuzz/artifacts/` afterwards.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let all = targets(root)?;
    if let Some(name) = options.only.iter().find(|name| !all.contains(name)) {
        return Err(Failure::NoTarget { name: name.clone(), known: all.join(", ") });
    }
    let is_wanted = |name: &&String| options.only.is_empty() || options.only.contains(name);
    run_each(all.iter().filter(is_wanted), |name| {
        let arguments = command(root, name, u64::from(options.minutes) * 60)?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        shell::step_in(root, &ENVIRONMENT, "cargo", &arguments)
    })
}

/// Runs all targets, also after one has failed, and names those that have.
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

/// All targets by name.
pub(crate) fn targets(root: &Path) -> Result<Vec<String>, Failure> {
    let all = shell::output(root, "cargo", &["fuzz", "list", "--fuzz-dir", "fuzz"])
        .map_err(|_| Failure::Missing { install: "cargo install cargo-fuzz" })?;
    Ok(all.lines().map(ToOwned::to_owned).collect())
}

/// What `cargo` is told to search one target. New inputs go to a folder below `target/`; those worth keeping are put
/// into `fuzz/corpus/` by hand.
pub(crate) fn command(root: &Path, name: &str, seconds: u64) -> Result<Vec<String>, Failure> {
    let (found, kept) = (format!("{TARGET_DIR}/corpus/{name}"), format!("fuzz/corpus/{name}"));
    std::fs::create_dir_all(root.join(&found)).map_err(Failure::file(&found))?;
    // The product has no unsafe code: sanitizers would look for what is not there, cost speed, and need a nightly compiler.
    let build = ["fuzz", "run", "--fuzz-dir", "fuzz", "--features", "libfuzzer"];
    let folder = ["--sanitizer", "none", "--target-dir", TARGET_DIR, name, &found, &kept, "--"];
    let time = format!("-max_total_time={seconds}");
    let arguments = [&build[..], &folder, &LIMITS, &["-print_final_stats=1", &time]].concat();
    Ok(arguments.into_iter().map(ToOwned::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_target_does_not_stop_the_others() {
        let (names, mut ran) = (["a", "b", "c"].map(str::to_owned), Vec::new());
        let outcome = run_each(names.iter(), |name| {
            ran.push(name.to_owned());
            let failure = Failure::Ended { command: name.to_owned(), status: Default::default() };
            if name == "b" { Ok(()) } else { Err(failure) }
        });
        assert_eq!(ran, names);
        assert!(matches!(outcome, Err(Failure::Fuzz { names }) if names == "a, c"));
    }
}

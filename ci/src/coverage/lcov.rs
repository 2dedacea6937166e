//! Parses line coverage in the lcov format, and selects the source files to include in the coverage report.

use std::collections::BTreeMap;
use std::path::Path;

/// The source folders that are measured.
const MEASURED: [&str; 3] = ["sierradb/core/src", "sierradb/cluster/src", "sierradb/server/src"];

/// The paths that are excluded from coverage. Do not list code that a simulated server could run through `Io`.
const EXCLUDED: &[&str] = &[
    // Command-line tools.
    "sierradb/server/src/cli",
    "sierradb/server/src/main.rs",
    // Environment variables, logging to stdout and signal handling, which a simulated server does not have.
    "sierradb/server/src/base/config/environment.rs",
    "sierradb/server/src/base/logging.rs",
    "sierradb/server/src/base/signals.rs",
    // TLS code, which the simulator does not run.
    "sierradb/server/src/base/config/tls.rs",
    "sierradb/server/src/serve/conn/tls.rs",
];

/// Maps the line number of each executable line in a file to whether the line was executed.
pub(super) type Lines = BTreeMap<usize, bool>;

/// The line coverage of each measured file, keyed by its path relative to the workspace root.
pub(super) type Files = BTreeMap<String, Lines>;

/// Parses the `SF:path` and `DA:line,count` records of an lcov report, keeping only the measured files.
pub(super) fn parse(lcov: &str, root: &Path) -> Files {
    let mut files = Files::new();
    for record in lcov.split("end_of_record") {
        let Some(path) = record.lines().find_map(|line| line.strip_prefix("SF:")) else { continue };
        let path = Path::new(path).strip_prefix(root).unwrap_or(Path::new(path));
        if is_measured(path) {
            let lines = files.entry(path.to_string_lossy().into_owned()).or_default();
            for (number, is_reached) in record.lines().filter_map(parse_line) {
                *lines.entry(number).or_default() |= is_reached;
            }
        }
    }
    files
}

fn parse_line(line: &str) -> Option<(usize, bool)> {
    let mut fields = line.strip_prefix("DA:")?.split(',');
    Some((fields.next()?.parse().ok()?, fields.next()? != "0"))
}

/// Returns whether `path` is product code that the simulator can run, and not one of its checks or a fuzz entry point.
pub(crate) fn is_measured(path: &Path) -> bool {
    let is_in = |list: &[&str]| list.iter().any(|entry| path.starts_with(entry));
    let is_for_tests =
        path.with_extension("").iter().any(|it| it == "fuzzing" || it == "recompute");
    is_in(&MEASURED) && !is_in(EXCLUDED) && !is_for_tests
}

/// Returns the first and last line number of each uncovered range. Lines without code do not split a range.
pub(super) fn missed_ranges(lines: &Lines) -> Vec<(usize, usize)> {
    let lines: Vec<_> = lines.iter().collect();
    let runs = lines.split(|(_, is_reached)| **is_reached);
    runs.filter_map(|run| Some((*run.first()?.0, *run.last()?.0))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lcov_parser_skips_files_that_are_excluded_from_coverage() {
        let lcov = "SF:/repo/sierradb/core/src/a.rs\nFNF:2\nDA:1,7\nDA:2,0\nDA:4,0\nDA:5,10\nDA:9,0\nLF:5\nend_of_record\n\
            SF:/repo/sim/src/main.rs\nDA:1,0\nend_of_record\n\
            SF:/repo/sierradb/server/src/cli/flags.rs\nDA:1,0\nend_of_record\n\
            SF:sierradb/core/src/a.rs\nDA:1,0\nend_of_record\n";
        let lines = Lines::from([(1, true), (2, false), (4, false), (5, true), (9, false)]);
        assert_eq!(missed_ranges(&lines), [(2, 4), (9, 9)]);
        let expected = Files::from([("sierradb/core/src/a.rs".to_owned(), lines)]);
        assert_eq!(parse(lcov, Path::new("/repo")), expected);
    }

    #[test]
    fn coverage_exclusions_match_whole_path_components() {
        assert!(!is_measured(Path::new("sierradb/server/src/cli/tool/ping.rs")));
        assert!(!is_measured(Path::new("sierradb/server/src/serve/conn/tls.rs")));
        assert!(!is_measured(Path::new("sierradb/core/src/fuzzing/run.rs")));
        assert!(is_measured(Path::new("sierradb/server/src/base/clients.rs")));
        assert!(is_measured(Path::new("sierradb/server/src/serve/conn/task.rs")));
    }

    #[test]
    fn every_path_in_the_coverage_include_and_exclude_lists_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for path in MEASURED.iter().chain(EXCLUDED) {
            assert!(root.join(path).exists(), "{path}");
        }
    }
}

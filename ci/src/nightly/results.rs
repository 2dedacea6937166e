//! Parses the output of the simulator and the fuzzers into the night's results.

use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct NightlyResults {
    pub(crate) commit: String,
    /// The total duration of the search.
    pub(crate) minutes: u64,
    /// A sentence for each step that failed as a whole.
    pub(crate) failed_steps: Vec<String>,
    pub(crate) steps: Vec<Step>,
    pub(crate) lanes: Vec<Lane>,
    pub(crate) bugs: Vec<Bug>,
    /// The summary of `cargo ci faults`, if it passed.
    pub(crate) faults: Option<String>,
    /// The summary of `cargo ci kubernetes`, if it passed.
    pub(crate) kubernetes: Option<String>,
    pub(crate) targets: Vec<Target>,
    /// The failures from earlier nights, each with whether it still fails.
    pub(crate) earlier: Vec<(FailingSeed, bool)>,
}

/// A command of the search. Its output is in `<name>.log`.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) name: String,
    /// The duration, including builds.
    pub(crate) seconds: u64,
    pub(crate) has_passed: bool,
}

/// The results of running many seeds in one simulator lane (kind of simulation).
#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(crate) name: String,
    pub(crate) seeds: u64,
    pub(crate) counts: BTreeMap<String, u64>,
    /// The number of seeds that reached each coverage mark (a named point in the code).
    pub(crate) marks: BTreeMap<String, u64>,
    /// The coverage marks (named points in the code) that the simulation was required to reach but did not.
    pub(crate) missed: Vec<String>,
    pub(crate) failing: Vec<FailingSeed>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailingSeed {
    pub(crate) commit: String,
    pub(crate) lane: String,
    pub(crate) seed: String,
    pub(crate) what: String,
    /// The command that reproduces the failure.
    pub(crate) command: String,
}

/// The result of testing whether the simulator detects one deliberately injected bug.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Bug {
    pub(crate) name: String,
    /// The number of seeds needed to catch the bug, or `None` if it was not caught.
    pub(crate) seeds: Option<u64>,
}

/// The results of fuzzing one target.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) inputs: u64,
    /// Coverage over time, as pairs of inputs tried and edges covered.
    pub(crate) coverage: Vec<(u64, u64)>,
    /// The path of the failing input, if the fuzzer found one.
    pub(crate) finding: Option<String>,
}

impl NightlyResults {
    pub(crate) fn is_clean(&self) -> bool {
        self.failures().is_empty()
    }

    /// Describes everything that needs attention, with likely bugs of the product first.
    pub(crate) fn failures(&self) -> Vec<String> {
        let new = self.lanes.iter().flat_map(|lane| &lane.failing);
        let mut all: Vec<String> = new.map(|it| format!("new: {it}")).collect();
        let old = self.earlier.iter().filter(|(_, still_fails)| *still_fails);
        all.extend(old.map(|(it, _)| format!("failing since {}: {it}", it.commit)));
        all.extend(self.failed_steps.iter().cloned());
        for Target { name, inputs, finding, .. } in &self.targets {
            if let Some(path) = finding {
                all.push(format!("fuzz target {name} fails on `{path}`"));
            } else if *inputs == 0 {
                all.push(format!("fuzz target {name} did not run; see `fuzz-{name}.log`"));
            }
        }
        if self.bugs.is_empty() {
            all.push("the deliberate bugs did not run; see `mutants.log`".to_owned());
        }
        let survivors = self.bugs.iter().filter(|bug| bug.seeds.is_none());
        all.extend(survivors.map(|bug| format!("deliberate bug {} was not caught", bug.name)));
        for Lane { name, missed, .. } in &self.lanes {
            all.extend(missed.iter().map(|mark| format!("mark missed in lane {name}: {mark}")));
        }
        // A command that crashes halfway leaves a log that names no failure.
        let failed = self.steps.iter().filter(|step| !step.has_passed);
        all.extend(failed.map(|Step { name, .. }| format!("step {name} failed; see `{name}.log`")));
        all
    }
}

impl std::fmt::Display for FailingSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { lane, seed, what, command, .. } = self;
        write!(f, "lane {lane} seed {seed}: {what}\n  `{command}`")
    }
}

impl Lane {
    /// Parses the output of `sim run --json`, in which a line of JSON ends the part of each finished lane.
    pub(crate) fn read_all(output: &str, commit: &str) -> Vec<Self> {
        let lines: Vec<&str> = output.lines().collect();
        let parts = lines.split_inclusive(|line| line.starts_with('{'));
        parts.filter_map(|part| Self::read(&part.join("\n"), commit)).collect()
    }

    fn read(output: &str, commit: &str) -> Option<Self> {
        let json = output.lines().last()?;
        let json: Value = serde_json::from_str(json).ok()?;
        let lane = json.get("lane")?.as_str()?;
        let failing = json.get("failures")?.as_array()?.iter().filter_map(|failure| {
            let text = |name| failure.get(name).and_then(Value::as_str).map(ToOwned::to_owned);
            let (seed, signature) = (text("seed")?, text("signature")?);
            let command = text("repro").unwrap_or_default();
            let what = format!("{signature}: {}", text("detail").unwrap_or_default());
            let (commit, lane) = (commit.to_owned(), lane.to_owned());
            Some(FailingSeed { commit, lane, seed, what, command })
        });
        let missed = output.lines().filter_map(|line| line.strip_prefix("MISSED "));
        Some(Self {
            name: lane.to_owned(),
            seeds: json.get("seeds")?.as_u64()?,
            counts: numbers(json.get("counts")),
            marks: numbers(json.get("marks")),
            missed: missed.map(|line| line.trim().to_owned()).collect(),
            failing: failing.collect(),
        })
    }
}

fn numbers(object: Option<&Value>) -> BTreeMap<String, u64> {
    let entries = object.and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.clone(), value.as_u64()?))).collect()
}

impl Bug {
    /// Parses the output of `sim mutants`. Skips bugs that are reported as `HARD`, which are known to be hard to catch.
    pub(crate) fn read_all(output: &str) -> Vec<Self> {
        let bug = |line: &str| {
            let mut words = line.split_whitespace();
            let verdict = words.next()?;
            let name = words.next()?.to_owned();
            let seeds = match verdict {
                "killed" => line.rsplit(" after ").next()?.split_whitespace().next()?.parse().ok(),
                "SURVIVED" | "FAIL" => None,
                _ => return None,
            };
            Some(Self { name, seeds })
        };
        output.lines().filter_map(bug).collect()
    }
}

/// Returns the summary in the output of `cargo ci faults` or `cargo ci kubernetes`, or the reason for its failure.
pub(crate) fn read_verdict(output: &str) -> Result<&str, &str> {
    let find = |prefix: &str| output.lines().find_map(|line| line.strip_prefix(prefix));
    find("FAILED: ").map_or_else(|| find("PASSED: ").ok_or("the check did not finish"), Err)
}

impl Target {
    /// Parses a libFuzzer log.
    pub(crate) fn read(name: &str, log: &str) -> Self {
        let mut target = Self { name: name.to_owned(), ..Self::default() };
        for line in log.lines() {
            if let Some(point) = coverage(line) {
                target.coverage.push(point);
            }
            if let Some(inputs) = line.strip_prefix("stat::number_of_executed_units:") {
                target.inputs = inputs.trim().parse().unwrap_or(0);
            }
            if let Some((_, path)) = line.split_once("Test unit written to ") {
                target.finding = Some(path.trim().to_owned());
            }
        }
        target
    }
}

/// Parses the input count and edge count from a line such as `#4096 pulse cov: 12119 ft: …`.
fn coverage(line: &str) -> Option<(u64, u64)> {
    let inputs = line.strip_prefix('#')?.split_whitespace().next()?.parse().ok()?;
    let edges = line.split("cov: ").nth(1)?.split_whitespace().next()?.parse().ok()?;
    Some((inputs, edges))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn night_is_not_clean_if_the_deliberate_bugs_or_a_fuzzer_did_not_run() {
        let is_clean = |bugs, fuzzer| {
            let (bugs, targets) = (Bug::read_all(bugs), vec![Target::read("t", fuzzer)]);
            NightlyResults { bugs, targets, ..NightlyResults::default() }.is_clean()
        };
        let (killed, fuzzed) = ("killed x after 3 seeds", "stat::number_of_executed_units: 9");
        assert!(is_clean(killed, fuzzed));
        assert!(!is_clean("error: could not compile", fuzzed));
        assert!(!is_clean(killed, "error: could not compile"));
    }

    #[test]
    fn night_is_not_clean_if_a_step_fails_after_good_output() {
        let step = Step { name: "mutants".to_owned(), seconds: 1, has_passed: false };
        let bugs = Bug::read_all("killed x after 3 seeds");
        let night = NightlyResults { bugs, steps: vec![step], ..NightlyResults::default() };
        assert_eq!(night.failures(), ["step mutants failed; see `mutants.log`"]);
    }

    #[test]
    fn check_of_real_servers_passes_only_if_it_says_so() {
        assert_eq!(read_verdict("restart\nPASSED: 3 cuts\n--- ok"), Ok("3 cuts"));
        assert_eq!(read_verdict("FAILED: node 1 ended\nFAILED: see above"), Err("node 1 ended"));
        assert!(read_verdict("restart").is_err());
    }

    #[test]
    fn simulator_and_fuzzer_output_is_parsed() {
        let output = "FAIL     seed 0x5  acked/lost  event 7\n\
            MISSED   segment.roll: no seed got there\n\
            {\"lane\":\"disk\",\"seeds\":9,\"counts\":{\"eio\":2},\"marks\":{\"space.low\":4},\"failures\":\
            [{\"seed\":\"0x5\",\"signature\":\"acked/lost\",\"detail\":\"event 7\",\"repro\":\"replay ab.json\"},{\"seed\":\"0x8\",\"signature\":\"acked/lost\",\"repro\":\"run --seeds 8..9\"}]}\n";
        let [_, lane] = Lane::read_all(&output.repeat(2), "c0ffee").try_into().unwrap();
        assert_eq!(
            (lane.name.as_str(), lane.seeds, lane.counts["eio"], lane.marks["space.low"]),
            ("disk", 9, 2, 4)
        );
        assert_eq!(lane.missed, ["segment.roll: no seed got there"]);
        let commands: Vec<&str> = lane.failing.iter().map(|it| it.command.as_str()).collect();
        assert_eq!(commands, ["replay ab.json", "run --seeds 8..9"]);
        assert!(Lane::read("error: no such lane", "c0ffee").is_none());

        let bugs = Bug::read_all(
            "killed   skip_sync  no sync after a write  disk after   3 seeds by acked/lost\nSURVIVED x  y  disk 200 seeds\nHARD     z  seen once in a hundred runs  replica 200 seeds\nmutants  1 of 3 killed\n",
        );
        let bug = |name: &str, seeds| Bug { name: name.to_owned(), seeds };
        assert_eq!(bugs, [bug("skip_sync", Some(3)), bug("x", None)]);

        let log = "#2\tINITED cov: 10 ft: 3\n#90\tDONE   cov: 25 ft: 4\nTest unit written to fuzz/a/crash-1\nstat::number_of_executed_units: 90\n";
        let target = Target::read("t", log);
        assert_eq!((target.inputs, target.coverage.as_slice()), (90, &[(2, 10), (90, 25)][..]));
        assert_eq!(target.finding.as_deref(), Some("fuzz/a/crash-1"));
    }
}

//! Selects drivers and scenarios, distributes them over databases, and reports the results.

use super::database::Database;
use super::packages::{DRIVERS, Program};
use super::scenario::{KEY_RULES, Scenario};
use super::session::{Session, run_scenario};
use super::{bugs, transfers};
use crate::clients::Options;
use crate::error::Failure;
use std::path::Path;
use std::thread;
use std::time::Instant;

const NODE_COUNTS: [usize; 2] = [1, 3];
const FAULTS: usize = 100;
const QUICK_FAULTS: usize = 8;

/// Everything that runs with one node count and key rule.
struct Suite<'a> {
    work: &'a Path,
    binary: &'a Path,
    options: &'a Options,
    programs: &'a [Program],
    node_count: usize,
    key_rule: &'static str,
}

/// Runs the selected scenarios with the selected drivers, and returns the number of checks that have passed.
pub(in crate::clients) fn run(
    root: &Path,
    work: &Path,
    binary: &Path,
    options: &Options,
) -> Result<usize, Failure> {
    std::fs::create_dir_all(work).map_err(Failure::file(work))?;
    let programs = &build(root, work, binary, options)?;
    if programs.is_empty() {
        return Ok(0);
    }
    println!("--- scenarios: {}", Vec::from_iter(programs.iter().map(|it| it.name)).join(", "));
    let scenarios = &Scenario::read_all(root)?;
    let outcomes: Vec<_> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for node_count in NODE_COUNTS {
            for key_rule in KEY_RULES {
                let suite = Suite { work, binary, options, programs, node_count, key_rule };
                threads.push(scope.spawn(move || {
                    suite.run(scenarios).inspect_err(|it| println!("FAILED {}: {it}", suite.name()))
                }));
            }
        }
        threads.into_iter().map(|it| it.join().expect("suites do not panic")).collect()
    });
    let mut passed = outcomes.into_iter().sum::<Result<usize, _>>()?;
    if !options.quick && is_selected(options, bugs::NAME) {
        passed += bugs::run(root, work, binary, programs, scenarios)?;
    }
    Ok(passed)
}

impl Suite<'_> {
    fn run(&self, scenarios: &[Scenario]) -> Result<usize, Failure> {
        let (name, started) = (self.name(), Instant::now());
        let (mut count, mut failed, mut shared) = (0, 0, None);
        let own = scenarios.iter().filter(|it| it.key_rule == self.key_rule);
        let own = own.filter(|it| self.node_count > 1 || !it.needs_cluster);
        for scenario in own.filter(|it| is_selected(self.options, &it.name)) {
            let (mut sessions, mut database) = shared.map_or_else(|| self.start(count), Ok)?;
            run_scenario(scenario, count, &mut sessions, &mut database)?;
            for session in &mut sessions {
                let Some((index, failure)) = &session.failure else { continue };
                let step = scenario.steps.get(*index).expect("the failed step exists");
                println!("FAILED {}, {name}: {}", session.program.name, scenario.name);
                println!("    step {index}: {step}\n    {failure}");
                failed += 1;
                *session = Session::start(&session.program, &database)?;
            }
            // A restored cluster has only one node left.
            shared = (!scenario.restores()).then_some((sessions, database));
            count += 1;
        }
        if self.key_rule == "single" && is_selected(self.options, transfers::NAME) {
            let (mut sessions, mut database) = shared.map_or_else(|| self.start(count), Ok)?;
            let faults = if self.options.quick { QUICK_FAULTS } else { FAULTS };
            let seed = self.options.seed.unwrap_or_else(|| std::process::id().into());
            println!("{name}: {} with --seed {seed}", transfers::NAME);
            let made = transfers::run(&mut sessions, &mut database, faults, seed)?;
            println!("{name}: the accounts are exact after {made} transfers and {faults} faults");
            count += 1;
        }
        if failed > 0 {
            return Err(Failure::Scenario(format!("{failed} scenarios failed (listed above)")));
        }
        if count > 0 {
            println!("{name}: {count} scenarios passed in {:.1?}", started.elapsed());
        }
        Ok(count)
    }

    fn start(&self, number: usize) -> Result<(Vec<Session>, Database), Failure> {
        let dir = self.work.join(format!("data/scenarios/{}-{number}", self.name()));
        let database = Database::start(self.binary, dir, self.node_count, self.key_rule)?;
        let sessions = self.programs.iter().map(|it| Session::start(it, &database));
        Ok((sessions.collect::<Result<_, _>>()?, database))
    }

    fn name(&self) -> String {
        format!("{}-node-{}", self.node_count, self.key_rule)
    }
}

fn build(
    root: &Path,
    work: &Path,
    binary: &Path,
    options: &Options,
) -> Result<Vec<Program>, Failure> {
    let mut programs = Vec::new();
    for (package, names) in DRIVERS {
        let mut names = names.to_vec();
        names.retain(|name| options.selects(&format!("scenarios {name}")));
        if names.is_empty() {
            continue;
        }
        let Some(command) =
            package.build(root, work, options.binary.is_some().then_some(binary))?
        else {
            let text = format!(
                "the {package:?} driver or its language is missing; see sierradb/docs/internals/packages.md"
            );
            if std::env::var("SIERRADB_TEST_CLIENTS").is_ok_and(|it| it == "required") {
                return Err(Failure::Scenario(text));
            }
            println!("not tried: {text}");
            continue;
        };
        programs.extend(names.iter().map(|name| Program {
            name,
            package,
            command: command.clone(),
        }));
    }
    Ok(programs)
}

fn is_selected(options: &Options, scenario: &str) -> bool {
    options.scenario.as_ref().is_none_or(|text| scenario.contains(text))
}

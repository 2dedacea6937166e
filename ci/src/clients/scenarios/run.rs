//! Selects drivers and scenarios, distributes them over databases, and reports the results.

use super::database::{Database, Setup};
use super::packages::{DRIVERS, Program};
use super::scenario::Scenario;
use super::session::{Session, run_scenario};
use super::{bugs, combinations, projection, transfers};
use crate::clients::Options;
use crate::error::Failure;
use std::collections::BTreeSet;
use std::path::Path;
use std::thread;
use std::time::Instant;

const FAULTS: usize = 100;
const QUICK_FAULTS: usize = 8;
/// The number of random combinations for each key rule.
const COMBINATIONS: usize = 40;
const QUICK_COMBINATIONS: usize = 3;
const KILLS: usize = 50;
const QUICK_KILLS: usize = 6;

/// Everything that runs with one setup.
struct Suite<'a> {
    work: &'a Path,
    binary: &'a Path,
    options: &'a Options,
    programs: &'a [Program],
    setup: Setup,
    seed: u64,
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
    let seed = options.seed.unwrap_or_else(|| std::process::id().into());
    println!("the random checks use --seed {seed}");
    let outcomes: Vec<_> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for setup in BTreeSet::from_iter(scenarios.iter().flat_map(Scenario::setups)) {
            let suite = Suite { work, binary, options, programs, setup, seed };
            threads.push(scope.spawn(move || {
                suite.run(scenarios).inspect_err(|it| println!("FAILED {}: {it}", suite.name()))
            }));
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
        let (Setup { node_count, key_rule, has_tls }, is_quick) = (self.setup, self.options.quick);
        let draws = if is_quick { QUICK_COMBINATIONS } else { COMBINATIONS };
        let drawn = combinations::draw(key_rule, draws, self.seed)?;
        let own = drawn.iter().chain(scenarios).filter(|it| it.is_quick || !is_quick);
        let own = own.filter(|it| it.setups().any(|it| it == self.setup));
        for scenario in own.filter(|it| is_selected(self.options, &it.name)) {
            let (mut sessions, mut database) = shared.map_or_else(|| self.start(count), Ok)?;
            run_scenario(scenario, count, &mut sessions, &mut database)?;
            for session in &mut sessions {
                let Some((index, failure)) = &session.failure else { continue };
                let step = scenario.steps.get(*index).expect("the failed step exists");
                println!("FAILED {}, {name}: {}", session.program.name, scenario.name);
                println!("    step {index}: {:.1000}\n    {failure}", step.to_string());
                failed += 1;
                *session = Session::start(&session.program, &database)?;
            }
            // A restored cluster has only one node left.
            shared = (!scenario.restores()).then_some((sessions, database));
            count += 1;
        }
        if key_rule == "single" && !has_tls && is_selected(self.options, transfers::NAME) {
            let (mut sessions, mut database) = shared.map_or_else(|| self.start(count), Ok)?;
            let faults = if is_quick { QUICK_FAULTS } else { FAULTS };
            let made = transfers::run(&mut sessions, &mut database, faults, self.seed)?;
            println!("{name}: the accounts are exact after {made} transfers and {faults} faults");
            count += 1;
        } else if key_rule == "braces"
            && node_count > 1
            && is_selected(self.options, projection::NAME)
        {
            if let Some(postgres) = projection::find_postgres() {
                let (mut sessions, mut database) = shared.map_or_else(|| self.start(count), Ok)?;
                let kills = if is_quick { QUICK_KILLS } else { KILLS };
                let summary =
                    projection::run(&postgres, &mut sessions, &mut database, kills, self.seed)?;
                println!("{name}: {summary}");
                count += 1;
            } else {
                skip(
                    "PostgreSQL is missing; install Debian's package postgresql, or put postgres on the PATH",
                )?;
            }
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
        let database = Database::start(self.binary, dir, self.setup)?;
        let sessions = self.programs.iter().map(|it| Session::start(it, &database));
        Ok((sessions.collect::<Result<_, _>>()?, database))
    }

    fn name(&self) -> String {
        let Setup { node_count, key_rule, has_tls } = self.setup;
        format!("{node_count}-node-{key_rule}{}", if has_tls { "-tls" } else { "" })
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
            skip(&format!(
                "the {package:?} driver or its language is missing; see sierradb/docs/internals/packages.md"
            ))?;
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

fn skip(why: &str) -> Result<(), Failure> {
    if std::env::var("SIERRADB_TEST_CLIENTS").is_ok_and(|it| it == "required") {
        return Err(Failure::Scenario(why.to_owned()));
    }
    println!("not tried: {why}");
    Ok(())
}

fn is_selected(options: &Options, scenario: &str) -> bool {
    options.scenario.as_ref().is_none_or(|text| scenario.contains(text))
}

//! Tests the full-server simulation mode (`everything`) itself: its faults take effect, it notices nondeterminism, and
//! its repro files replay.

use std::cell::Cell;
use std::path::Path;

use sierradb_io::sim::search_size;
use sim::campaign::Lane;
use sim::files;
use sim::lane::Run;
use sim::lane::everything::{self, Options};
use sim::lane::replica::{self, NodeEnv, ReplicaSpec};
use sim::nemesis::recipe::{GENERAL_RECIPES, RecipeParams, TARGETED_RECIPES};
use sim::repro::Repro;
use sim::spec::RunSpec;
use sim::swarm::Overrides;
use sim::violation::Violation;

/// For each fault recipe, a trace event that it causes, and the minimum count of that event over all seeds.
const EVIDENCE: [(&str, &str, usize); 14] = [
    ("power-during-sync", "host.power_loss", 10),
    ("crash-at-mark", "host.boot", 10),
    ("restart-storm", "host.boot", 20),
    ("crash-in-recovery", "host.power_loss", 12),
    ("orderly-restart", "host.boot", 12),
    ("pause", "fault.pause", 10),
    ("links", "op.timeout", 10),
    ("clock-storm", "fault.clock-jump", 5),
    ("slow-disk", "fault.stall", 5),
    ("crash-after-mark", "host.boot", 10),
    ("stalled-task", "task.stalled", 8),
    ("stalled-bucket", "fault.stall-bucket", 8),
    ("away-and-back", "leader.moved", 8),
    ("lost-calls", "call.lost", 8),
];

/// The number of seeds per fault recipe in the long test mode. The short mode runs one seed, which may not trigger the
/// fault.
const SEEDS: u64 = 8;

/// Larger repro files could not be shrunk and take long, so only the long test mode replays them.
const SHORT_REPRO_BYTES: usize = 12_000;

fn loud() -> Options {
    Options { keeps_events: true, ..Options::default() }
}

#[test]
fn every_fault_recipe_injects_its_fault_and_the_server_passes_all_checks() {
    for (recipe, (name, kind, least)) in
        GENERAL_RECIPES.iter().chain(&TARGETED_RECIPES).zip(EVIDENCE)
    {
        assert_eq!(recipe.name, name);
        let nodes = if TARGETED_RECIPES.iter().any(|it| it.name == name) { 3 } else { 1 };
        let mut found = 0;
        let seeds = search_size(1, SEEDS);
        for seed in 0..seeds {
            let mut spec = RunSpec::generate_with(
                seed,
                &Overrides { nodes: Some(nodes), ..Overrides::single_server() },
            );
            spec.settings.trouble = sim::config::FaultClass::Crashes;
            let clients = u8::try_from(spec.clients.len()).unwrap();
            let scene = RecipeParams { faults_ms: spec.settings.faults_ms, nodes, clients };
            spec.nemesis = recipe.generate(seed, &scene);
            let outcome = everything::run(&spec, &loud());
            assert_eq!(outcome.violation, None, "{name}, seed {seed}");
            found += outcome.events.iter().filter(|event| event.kind == kind).count();
        }
        if seeds == SEEDS {
            assert!(found >= least, "{name}: {kind} only {found} times in {SEEDS} runs");
        }
    }
}

/// Runs the same simulation twice, recording the values that `leak` returns in the trace. Returns whether the two trace
/// hashes differ.
fn differs(leak: impl Fn() -> u64) -> bool {
    let program = |env: NodeEnv| {
        let leak = &leak;
        async move {
            for _ in 0..20 {
                env.io.event("leak", &[("value", leak())]);
                env.io.sleep(std::time::Duration::from_millis(100)).await;
            }
            env.stop.cancelled().await;
        }
    };
    let run = || replica::run(&ReplicaSpec::generate(1), &(), program, |_| Ok(())).trace_hash;
    run() != run()
}

#[test]
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "these are what must not get in: here it must be noticed"
)]
fn trace_hash_detects_nondeterminism_from_real_clocks_and_hash_map_order() {
    use std::collections::HashMap;
    use std::time::Instant;
    assert!(!differs(|| 7), "runs without a leak are equal");
    let start = Instant::now();
    assert!(differs(|| u64::try_from(start.elapsed().as_nanos()).unwrap()));
    assert!(differs(|| {
        let map: HashMap<u64, ()> = (0..100).map(|key| (key, ())).collect();
        map.into_keys().next().unwrap()
    }));
}

#[test]
fn serialised_repro_file_replays_the_simulation_with_the_same_trace_hash() {
    let run =
        RunSpec::generate_with(3, &search_size(Overrides::single_server(), Overrides::default()));
    let run = Run::Everything(run);
    let mut outcome = run.execute(&Options::default());
    assert_eq!(Repro::new(run.clone(), &outcome, Vec::new()), None, "nothing is broken");
    let hash = outcome.trace_hash;
    outcome.result = Err(Violation::new("acked", "lost", "made up"));
    let repro = Repro::new(run, &outcome, Vec::new()).expect("a violation makes a repro");
    let read = Repro::parse(repro.to_json().as_bytes()).expect("it is understood");
    assert_eq!(read, repro);
    let replayed = read.replay(false);
    assert_eq!(replayed.trace_hash, hash);
    assert!(!read.is_as_expected(&replayed), "what was made up does not show");
}

#[test]
fn generated_runs_of_every_lane_can_be_saved_and_loaded() {
    for lane in [Lane::Disk, Lane::Replica, Lane::Members, Lane::Everything] {
        for seed in 0..search_size(8, 500) {
            let run = Run::generate(lane, seed);
            let loaded: Run = serde_json::from_slice(&serde_json::to_vec(&run).unwrap()).unwrap();
            assert_eq!((loaded.check(), loaded), (Ok(()), run), "{lane}, seed {seed}");
        }
    }
}

#[test]
fn a_failure_of_the_replica_lane_is_shrunk_explained_and_drawn() {
    // The run fails, because it leaves no time for an append after the faults.
    let text = r#"{"replica": {
        "spec": {"seed": 2, "nodes": 3, "faults_ms": 5000, "quiet_ms": 1,
            "network": {"delay_us": [500, 500], "lost_permille": 50, "repeated_permille": 0, "overtakes": false},
            "nemesis": [{"at_ms": 9000, "act": {"do": "kill", "node": 0, "down_ms": 1}}]},
        "sizes": {"buckets": 1, "partitions": 1, "segment_size_bytes": 65536, "factor": 3, "payload_bytes": [0, 9],
            "streams": 1, "clients": [1, 2000], "is_unreadable": false, "is_scrubbed": false, "reads_streams": false}}}"#;
    let run: Run = serde_json::from_str(text).unwrap();
    let (repro, _) = sim::shrink::shrink(&run, &Options::default(), &|runs| runs < 2).unwrap();
    assert_eq!(repro.run.act_count(), 0);
    let outcome = repro.replay(true);
    assert!(repro.is_as_expected(&outcome));
    let explanation = sim::explain::explain_failure(&repro, &outcome).join("\n");
    for part in ["LEADS bucket 0", "LOST from", "the mark replica.voted", "BROKEN liveness"] {
        assert!(explanation.contains(part), "{part} is not in {explanation}");
    }
    let timeline = sim::timeline::render_text(&repro, &outcome.events).join("\n");
    assert!(timeline.contains("+ b0:L"), "{timeline}");
}

#[test]
fn readme_shows_the_timeline_that_its_command_prints() {
    let repro = Repro::parse(include_bytes!("../../corpus/023-damage-invented.json")).unwrap();
    let timeline = sim::timeline::render_text(&repro, &repro.replay(true).events).join("\n");
    let shown = include_str!("../../../README.md").split("\n…\n").nth(1).unwrap();
    assert!(timeline.contains(shown), "copy the new lines to the README:\n{timeline}");
}

#[test]
fn every_repro_file_in_the_regression_corpus_replays_with_its_expected_result() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let files = files::list_repros(&dir).expect("the corpus can be listed");
    assert!(files.len() >= 10, "{} files", files.len());
    let failed = Cell::new(0);
    for path in files {
        let text = files::read(&path, sim::repro::MAX_BYTES).expect("it can be read");
        if text.len() > search_size(SHORT_REPRO_BYTES, usize::MAX) {
            continue;
        }
        let repro =
            Repro::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        if let Some(wrong) = repro.check_regression() {
            println!("{}: {wrong}", path.display());
            failed.set(failed.get() + 1);
        }
    }
    assert_eq!(failed.get(), 0, "files of the corpus that are not as they must be");
}

use super::build::causes;
use super::mutant::{Mutant, rewrite};
use super::report::{MutantResult, markdown};
use super::search::{MUTANT_SEEDS, Verdict, shadow_seeds, test_mutant};
use super::trial::{self, Seed, Trial};
use super::{find, rare, sample};
use crate::shell;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const PATH: &str = "sierradb/core/src/read/scan.rs";

fn mutants(source: &str) -> Vec<Mutant> {
    find::list(PATH, source).unwrap().mutants
}

fn seed(number: u64) -> Seed {
    Seed { lane: "disk", number }
}

fn clean(number: u64, differences: Option<u64>) -> (Seed, Trial) {
    let differences = differences.map(|count| (0, count)).into_iter().collect();
    (seed(number), Trial { differences, ..Trial::default() })
}

#[test]
fn each_switch_behaves_like_the_same_change_made_by_hand() {
    // The locks deadlock if a switch keeps the temporaries of a left operand. The log shows what was evaluated.
    let body = r#"
        let (lock, mut log) = (std::sync::Mutex::new(a), vec!["é".len() as u8]);
        if *lock.try_lock().unwrap() < b && *lock.try_lock().unwrap() != 1 || { log.push(7); b >= 2 } {
            log.push(a.min(b+1));
        }
        log"#;
    let by_hand = [
        ("if *lock", "if !(*lock", "2 } {", "2 }) {"),
        ("||", "&&", "", ""),
        ("&&", "||", "", ""),
        ("< b", "<= b", "", ""),
        ("!=", "==", "", ""),
        ("log.push(7);", "", "", ""),
        (">=", ">", "", ""),
        ("log.push(a.min(b+1));", "", "", ""),
        ("min", "max", "", ""),
        ("b+1", "b", "", ""),
        ("", "", "", ""),
    ];
    let source = format!("fn switched(a: u8, b: u8) -> Vec<u8> {{ {body} }}");
    let all = mutants(&source);
    assert_eq!(all.len() + 1, by_hand.len());
    let switched = rewrite(&source, &Vec::from_iter(all.iter().enumerate()));
    assert_eq!(switched.lines().count(), source.lines().count());
    let expected = by_hand
        .map(|(a, b, c, d)| format!("|a, b| {{ {} }}", body.replace(a, b).replace(c, d)))
        .join(",");
    let program = format!(
        r#"mod sierradb_io {{ pub mod sim {{ pub mod generated {{ {switches} }} }} }}
        use sierradb_io::sim::generated;
        {switched}
        fn main() {{
            switched(0, 1);
            print!("{{:?}}", generated::differences());
            let expected: &[fn(u8, u8) -> Vec<u8>] = &[{expected}];
            for (number, expected) in (0..).zip(expected) {{
                generated::activate(number);
                (0..16).for_each(|it| assert_eq!(switched(it / 4, it % 4), expected(it / 4, it % 4), "{{number}}"));
            }}
        }}"#,
        switches = include_str!("../../../io/src/sim/generated.rs")
    );
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("main.rs"), program).unwrap();
    shell::output(dir.path(), "rustc", &["--edition=2024", "-Awarnings", "main.rs"]).unwrap();
    let shadow = shell::output(dir.path(), dir.path().join("main").to_str().unwrap(), &[]).unwrap();
    assert_eq!(shadow, "{0: 1, 1: 0, 4: 1, 7: 1, 8: 1, 9: 1}");
}

#[test]
fn tests_constants_and_simulator_hooks_have_no_mutants() {
    let product = r#"
        #[cfg(test)] mod support;
        const fn fixed() -> u8 { 1 + 1 }
        fn run() {
            io.mark(site!("rare"));
            if mutant!(io, bug) && a < b { wrong(); } else { right(); }
            if let Some(it) = next && it.is_due && !flag.is_on() {}
        }"#;
    let other = "fn run() { call(); }";
    let files = [
        (PATH, product),
        ("sierradb/core/src/read/scan/support.rs", other),
        ("sim/src/net.rs", other),
    ];
    let found =
        sample::mutants(&files.map(|(path, text)| (path.to_owned(), text.into())).into()).unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|it| &it.original)), ["right();", "it.is_due"]);
}

#[test]
fn sample_depends_on_the_seed_but_not_on_line_numbers() {
    let source = "fn f() { a(); a(); b(); c(); d(); e(); }";
    let draw = |source: &str, seed| {
        Vec::from_iter(sample::shuffle(mutants(source), seed).iter().map(|it| it.order))
    };
    assert_eq!(draw(source, 1).len(), 6);
    assert_eq!(draw(source, 1), draw(&format!("\n\n{source}"), 1));
    assert_ne!(draw(source, 1), draw(source, 2));
}

#[test]
fn changed_lines_are_the_added_lines_of_a_diff() {
    let diff = "--- a.rs\n+++ a.rs\n@@ -1 +1 @@ fn f\n+x\n@@ -5,2 +4,0 @@\n@@ -9,0 +8,3 @@\n";
    assert_eq!(sample::changed_lines(diff)["a.rs"], [1..2, 4..4, 8..11]);
}

#[test]
fn compiler_error_removes_the_mutants_of_its_line_or_else_of_its_function() {
    let all = mutants("fn f() {\na();\nb();\n}\nfn g() {}").into_iter().enumerate().collect();
    let at = |line| causes(&json!({"spans": [{"file_name": PATH, "line_start": line}]}), &all);
    assert_eq!([at(3), at(1), at(5)], [vec![1], vec![0, 1], vec![]]);
}

#[test]
fn mutant_runs_only_on_clean_seeds_in_which_it_differs_until_one_fails() {
    let mut shadow = [
        clean(0, None),
        clean(1, Some(0)),
        clean(2, Some(1)),
        clean(3, Some(5)),
        clean(4, Some(9)),
    ];
    shadow[4].1.failure = Some("unrelated".to_owned());
    let mut tried = Vec::new();
    let verdict = test_mutant(0, &shadow, |seed, _| {
        tried.push(seed.number);
        Ok(Trial { failure: (seed.number == 2).then(|| "lost".to_owned()), ..Trial::default() })
    });
    let expected = Verdict::Noticed { seed: seed(2), signature: "lost".to_owned(), tried: 2 };
    assert_eq!(verdict.unwrap(), expected);
    assert_eq!(tried, [3, 2]);
}

#[test]
fn survivors_are_sorted_by_the_number_of_seeds_in_which_they_differ() {
    let mutant = &mutants("fn f() { a(); }")[0];
    let judged = [(50, None), (50, Some(0)), (19, Some(1)), (50, Some(1))].map(|(seeds, count)| {
        let shadow = Vec::from_iter((0..seeds).map(|number| clean(number, count)));
        let verdict = test_mutant(0, &shadow, |_, _| Ok(Trial::default())).unwrap();
        MutantResult { number: 0, mutant, verdict }
    });
    let expected = Verdict::Survived { differing: 50, tried: MUTANT_SEEDS, changed: 0 };
    assert_eq!(judged[3].verdict, expected);
    let report = markdown(&judged);
    let sizes = report.split("## ").skip(1).map(|list| list.matches("\n- ").count());
    assert_eq!(Vec::from_iter(sizes), [2, 1, 1], "{report}");
    assert!(report.contains(&format!("seldom differs\n\n- {PATH}:1 #0 drop: `a();`")), "{report}");
}

#[test]
fn hang_and_crash_count_as_noticed_but_a_usage_error_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sim");
    let script = r#"#!/bin/sh
        case $3 in
            0) echo '{"failure": null, "trace_hash": "'$4'", "differences": {"7": 2}}' ;;
            1) exec sleep 600 ;;
            2) kill -ABRT $$ ;;
            3) exit 2 ;;
        esac"#;
    // A shell writes the file, because a descriptor that another test's child inherits would make it busy.
    shell::output(dir.path(), "sh", &["-c", r#"printf %s "$0" > sim"#, script]).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    let run = |number, ms| trial::run(&path, seed(number), Some(7), Duration::from_millis(ms));
    let passed = run(0, 60_000).unwrap();
    assert_eq!(
        (passed.failure, &*passed.trace_hash, passed.differences[&7]),
        (None, "--generated=7", 2)
    );
    assert_eq!(run(1, 50).unwrap().failure.unwrap(), "hang");
    assert_eq!(run(2, 60_000).unwrap().failure.unwrap(), "crash");
    assert!(run(3, 60_000).is_err() && run(4, 60_000).is_err());
}

#[test]
fn only_clean_seeds_that_reach_a_rare_condition_are_kept() {
    let mut shadow: Vec<_> = (0..50).map(|number| clean(number, Some(1))).collect();
    shadow[7].1.differences.insert(1, 3);
    shadow[8].1.differences.insert(1, 0);
    shadow[9].1.differences.extend([(1, 1), (2, 1)]);
    shadow[10].1.differences.insert(3, 1);
    shadow[10].1.failure = Some("hang".to_owned());
    assert_eq!(rare::choose(&shadow, &[seed(30), seed(7)]), [seed(9), seed(7), seed(30)]);
}

#[test]
fn kept_seeds_replace_new_ones_in_the_shadow_pass() {
    let kept = rare::parse(&rare::text(&[seed(u64::MAX)])).unwrap();
    let (with, without) = (shadow_seeds(&kept, 1), shadow_seeds(&[], 2));
    assert_eq!(with.len(), without.len());
    assert!(with.contains(&seed(u64::MAX)));
    assert!(with.iter().all(|it| !without.contains(it)), "another sample tries other seeds");
    assert_eq!(rare::parse("disk 1\r\n\r\ndisc 2\r\n"), Err("disc 2"));
    rare::parse(include_str!("../../../sim/rare-seeds.txt")).unwrap();
}

//! Runs the measurements that the options select, and writes their report.

use super::options::Options;
use super::report::{self, micros};
use super::rounds::Results;
use super::rows::Group;
use super::sides::Bench;
use super::{
    chart, cluster, cold, compression, conditions, disk, groups, grown, replays, scale, umadb, warm,
};
use crate::dist;
use crate::error::Failure;
use std::path::Path;
use std::time::Duration;

/// The duration of each raw fsync latency test. It runs before and after the append benchmarks, because disk speed
/// varies.
const DISK_PROBE: Duration = Duration::from_secs(1);

pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let has_rows = options.groups().iter().any(|group| !options.rows(*group).is_empty());
    if options.only.is_some() && !options.cluster && !options.grown && !has_rows {
        return Err(Failure::NoRows);
    }
    if options.binary.is_none() && !options.noise {
        dist::run(root)?;
    }
    let bench = Bench { root, options, dir: root.join("target/bench/data") };
    bench.clear()?;
    let (name, (markdown, missed)) = if !options.nodes.is_empty() {
        ("bench-scale.md", scale::measure(&bench)?)
    } else if options.cluster {
        ("bench-cluster.md", cluster::measure(&bench)?)
    } else if options.grown {
        ("bench-grown.md", grown::Run::new(&bench)?.measure()?)
    } else {
        let results = measure_groups(&bench)?;
        if !results.compared.is_empty() {
            write(&bench, "bench.svg", &chart::svg(&results.compared))?;
        }
        ("bench.md", report::markdown(&results, options))
    };
    println!("{markdown}");
    write(&bench, name, &markdown)?;
    std::fs::remove_dir_all(&bench.dir).map_err(Failure::file(&bench.dir))?;
    if options.enforce && missed > 0 { Err(Failure::Floors { low: missed }) } else { Ok(()) }
}

fn measure_groups(bench: &Bench<'_>) -> Result<Results, Failure> {
    let mut results = Results::default();
    let has_other_sides = bench.options.beside.is_some() || bench.options.noise;
    for &group in bench.options.groups() {
        match group {
            _ if bench.options.rows(group).is_empty() => {}
            Group::Conditions | Group::Replays | Group::Groups | Group::Compression
                if has_other_sides =>
            {
                println!(
                    "skipping the group {group:?}, which does not support --beside and --noise"
                );
            }
            Group::Conditions => conditions::measure(bench, &mut results)?,
            Group::Replays => replays::measure(bench, &mut results)?,
            Group::Groups => groups::measure(bench, &mut results)?,
            Group::Umadb if bench.options.noise => {
                println!("skipping the group {group:?}, which does not support --noise")
            }
            Group::Umadb => umadb::measure(bench, &mut results)?,
            Group::Compression => compression::measure(bench, &mut results)?,
            Group::Cold | Group::Large => cold::measure(bench, group, &mut results)?,
            Group::Appends => measure_appends(bench, &mut results)?,
            Group::Reads | Group::Warm | Group::Fields | Group::Cycle => {
                warm::measure(bench, group, &mut results)?;
            }
        }
    }
    Ok(results)
}

fn measure_appends(bench: &Bench<'_>, results: &mut Results) -> Result<(), Failure> {
    let mut syncs = disk::sync_latency(&bench.dir, DISK_PROBE)?;
    warm::measure(bench, Group::Appends, results)?;
    syncs.add(&disk::sync_latency(&bench.dir, DISK_PROBE)?);
    let times = format!("p50 {}, p99 {}", micros(syncs.p50()), micros(syncs.p99()));
    results.facts.push(("raw disk: 400 B write and fdatasync".to_owned(), times));
    Ok(())
}

pub(super) fn write(bench: &Bench<'_>, name: &str, text: &str) -> Result<(), Failure> {
    let out = bench.root.join(&bench.options.out);
    std::fs::create_dir_all(&out).map_err(Failure::file(&out))?;
    let path = out.join(name);
    std::fs::write(&path, text).map_err(Failure::file(&path))?;
    println!("wrote {}", path.display());
    Ok(())
}

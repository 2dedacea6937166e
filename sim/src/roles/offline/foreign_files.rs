//! Adds unrelated files, such as editor backups, to a data directory. The store must ignore them and leave them
//! unchanged.

use super::check::ensure_eq;
use super::directory::{Directory, bucket_file};
use super::formats::{Log, ManifestSizes};
use super::test_bench::TestBench;
use super::{database, verify};
use crate::violation::CheckResult;

const CONTENT: &[u8] = b"This file does not belong to the database.";

/// Adds unrelated files with names similar to the store's, then checks that appends, reads and `verify` work and leave
/// those files unchanged.
pub(super) async fn run(bench: &mut TestBench, original: &Directory, log: &Log) -> CheckResult {
    let own: Vec<&String> = original.files.keys().collect();
    let mut names = vec!["README".to_owned(), "buckets/.DS_Store".to_owned()];
    let unpadded = [
        "1.seg",
        "1.idx",
        "1.ckp",
        "1-4.idx",
        "1-4.idx.tmp",
        "1.sdx",
        "1-4.sdx.tmp",
        "+000000001.seg",
    ];
    names.extend(unpadded.map(|name| bucket_file(log.bucket, name)));
    for suffix in [".bak", "~", " (copy)", ".gz"] {
        names.extend(bench.rng.pick(&own).map(|name| format!("{name}{suffix}")));
    }
    names.retain(|_| bench.rng.chance(2, 3));
    bench.actions.push(format!("added {names:?}"));
    let mut copy = original.clone();
    copy.files.extend(names.iter().map(|name| (name.clone(), CONTENT.into())));
    bench.load(&copy);
    let grown = database::populate(bench, ManifestSizes::read(original)).await?;
    bench.power_cycle();
    let logs = Log::read_all(&grown);
    verify::check_result(bench, "foreign/corrupt", &logs).await?;
    database::read_back(bench, ManifestSizes::read(original), &logs).await?;
    let after = bench.snapshot();
    bench.count("offline-foreign-files");
    ensure_eq("foreign/changed", names.iter().find(|name| after.bytes(name) != CONTENT), None)
}

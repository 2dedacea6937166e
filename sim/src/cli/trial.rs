//! `sim trial`: runs one seed for `cargo ci mutate`, and prints the result as one line of JSON.

use sierradb_io::sim::generated;

use super::args::print_line;
use crate::campaign::{Campaign, Lane};

#[derive(Debug, clap::Args)]
pub(super) struct TrialArgs {
    lane: Lane,
    seed: u64,
}

pub(super) fn run(args: &TrialArgs) -> u8 {
    let outcome = Campaign::new(args.lane, args.seed, args.seed).run_seed(args.seed);
    let result = serde_json::json!({
        "failure": outcome.result.err().map(|violation| violation.signature),
        "trace_hash": format!("{:x}", outcome.trace_hash),
        "differences": generated::differences(),
    });
    print_line(&result.to_string());
    0
}

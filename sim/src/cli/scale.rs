//! `sim scale`: prints the messages and round trips of clusters of several sizes.

use super::args::watch::Stopwatch;
use super::args::{CliError, parse_seed, print_line};
use crate::scale::Report;

#[derive(Debug, clap::Args)]
pub(super) struct ScaleArgs {
    /// The numbers of nodes, separated by commas. Growth is judged only if they include 9.
    #[arg(long, value_delimiter = ',', default_value = "3,9,24,48,99", value_parser = clap::value_parser!(u8).range(3..=99))]
    nodes: Vec<u8>,
    /// The seed of every cluster.
    #[arg(long, default_value = "0", value_parser = parse_seed)]
    seed: u64,
}

pub(super) fn run(args: ScaleArgs) -> Result<u8, CliError> {
    let (mut report, mut violations) = (Report::default(), Vec::new());
    for nodes in args.nodes {
        let watch = Stopwatch::start();
        violations.extend(report.measure(args.seed, nodes).err());
        print_line(&format!("simulated {nodes} nodes in {:.1?}", watch.elapsed()));
    }
    print_line(
        "\nMessages per append are above the idle rate. Commands show round trips through the slowest node.\n",
    );
    print_line(&report.table());
    violations.extend(report.violations());
    violations.iter().for_each(|it| print_line(&format!("FAIL {it}")));
    Ok(u8::from(!violations.is_empty()))
}

//! The nightly search for bugs: simulates new seeds, fuzzes, checks that the simulator catches deliberately injected
//! bugs, runs real servers under faults and on Kubernetes, and writes one report.

mod page;
mod plot;
mod report;
mod results;
mod run;

pub(crate) use run::{Options, run};

//! The nightly search: runs new seeds, new fuzz inputs and the deliberate bugs, and writes one report.

mod page;
mod plot;
mod report;
mod results;
mod run;

pub(crate) use run::{Options, run};

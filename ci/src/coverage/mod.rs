//! Measures which lines of core, cluster and server the simulator reaches, with LLVM's source-based coverage.

mod build;
mod lcov;
mod report;
mod run;

pub(crate) use build::{is_wrapper, wrap_rustc};
pub(crate) use run::{Options, run};

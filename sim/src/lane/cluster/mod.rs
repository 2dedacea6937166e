//! The cluster lane (3): real servers on simulated machines, with clients over simulated TCP.

mod audit;
mod leaks;
mod node;
mod run;
mod strike;
mod tap;

pub use run::{Options, Outcome, Report, run};

//! `cargo ci bench --cluster --nodes`: measures clusters of many real nodes, with a delay between them.
//!
//! All nodes share this machine, so their rates say little. The figures are counts, round trips, and ratios of
//! alternating turns. Each measurement starts its own clusters, with the same buckets and partitions at every size.

mod costs;
mod faults;
mod nodes;
mod proxy;
mod ratios;
mod run;

pub(crate) use run::measure;

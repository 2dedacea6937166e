//! `cargo ci bench`: compares SierraDB with Redis Streams, Valkey, PostgreSQL, UmaDB and etcd on the same machine.
//!
//! `rows` lists the workloads in groups, and each group starts and fills its own servers. The servers take turns, so a
//! machine that gets slower halfway slows all of them. The report has the medians of the rate and of the server's CPU
//! time per request, and their ratios.
//!
//! The load generator shares the cores with the servers, so it is light: it has one thread, and it counts replies and
//! events without decoding them. An error reply or a wrong number of events fails the run.

mod chart;
mod cluster;
mod cluster_peers;
mod cold;
mod compression;
mod conditions;
mod connection;
mod cycle;
mod disk;
mod etcd;
mod groups;
mod grown;
mod grpc;
mod histogram;
mod load;
mod node;
mod options;
mod page;
mod pages;
mod postgres;
mod process;
mod programs;
mod protobuf;
mod redis_benchmark;
mod replays;
mod replies;
mod report;
pub(crate) mod request;
mod rounds;
mod rows;
mod run;
mod scale;
pub(crate) mod server;
mod sides;
mod streams;
mod training;
mod umadb;
mod warm;

pub(crate) use options::Options;
pub(crate) use postgres::Postgres;
pub(crate) use process::{Process, StopKind};
pub(crate) use run::run;
pub(crate) use streams::mix;
pub(crate) use training::train;

//! What the binary does as a client of a running server: `backup`, `dump`, `import`, `bench`, `ping` and `cluster`.

mod args;
mod backup;
mod bench;
mod cluster;
mod dump;
mod import;
mod join;
mod peer;
mod ping;
mod settle;
mod time;
mod verdict;

pub use args::{BenchArgs, DumpFilter, ImportArgs, PingArgs, ServerArgs};
pub use backup::{BackupArgs, RestoreArgs, run_backup, run_restore};
pub use bench::run_bench;
pub use cluster::{ClusterAction, ClusterArgs, NodeArgs, run_cluster};
pub use dump::run_dump_events;
pub use import::run_import;
pub(crate) use join::{Host, NotJoined, Preview, is_open_to_anybody};
pub use ping::run_ping;
pub use time::parse_time;

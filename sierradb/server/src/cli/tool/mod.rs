//! The subcommands that are clients of a running server: `backup`, `dump`, `import`, `bench`, `ping`, `cluster` and `group`.
//!
//! `restore` is here because it shares its code with `backup`.
//!
//! They use ordinary commands on the client port, so they can run on another machine, and users, permissions and TLS apply
//! as for any client. [`ServerArgs`] holds the connection flags, and opens a connection with the one RESP client of
//! the binary, [`sierradb_net::RespClient`].
//!
//! Invariants:
//!
//! - These subcommands never send the password of the local configuration file to a server that is given with `--server`.
//! - Every connection attempt and every reply has a timeout. A tool that retries gives up after 30 s without progress.
//! - The server may run the previous release. An older one is refused at the login.

mod args;
mod backup;
mod bench;
mod bench_server;
mod cluster;
mod dump;
mod group;
mod import;
mod import_policy;
mod import_writer;
mod ping;
mod server_args;
mod server_info;
mod stdio;
#[cfg(test)]
mod tests;
mod time;

pub use args::{BenchArgs, DumpFilter, ImportArgs, PingArgs};
pub use backup::{BackupArgs, RestoreArgs, run_backup, run_backup_on, run_restore, run_restore_on};
pub use bench::run_bench;
pub use cluster::{ClusterAction, ClusterArgs, NodeArg, NodeArgs, run_cluster, run_cluster_on};
#[cfg(feature = "console")]
pub(super) use dump::download::format_download_line;
pub use dump::{run_dump_events, run_dump_events_on};
pub use group::{GroupAction, GroupArgs, run_group};
pub use import::{run_import, run_import_on};
pub use ping::{run_ping, run_ping_on};
pub use server_args::ServerArgs;
pub use stdio::ToolOutput;
pub use time::parse_time;
#[cfg(feature = "console")]
pub(super) use time::parse_utc_time;

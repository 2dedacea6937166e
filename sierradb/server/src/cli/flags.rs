//! The flags of the server and the list of subcommands. Doc comments in this file are the text of `--help`.

use clap::{Args, Parser, Subcommand};

use crate::base::config::parse_path;
use crate::cli::bundle::BundleArgs;
#[cfg(feature = "console")]
use crate::cli::console::{self, ConsoleArgs};
use crate::cli::create::CreateArgs;
use crate::cli::tool::{
    BackupArgs, BenchArgs, ClusterArgs, DumpFilter, GroupArgs, ImportArgs, PingArgs, RestoreArgs,
    ServerArgs,
};

const EXAMPLES: &str = "\
Examples:
  sierradb --dir ./data
      Serve the database in ./data to this machine, on port 9090.
  SIERRA_AUTH_PASSWORD=change-me sierradb --dir ./data --client-address 0.0.0.0:9090
      Serve other machines too, and require a password.
  sierradb --config ./sierra.toml
      Read settings from a file. Flags and SIERRA_* variables override it.
  sierradb verify ./data
      Check the data directory of a stopped server for corruption.
  sierradb dump > events.jsonl
      Export all events of the running server to a file.

Precedence of settings, highest first: flags, environment variables (such as SIERRA_NETWORK__CLIENT_ADDRESS), this node's [[nodes]] entry, the rest of the configuration file, defaults.

Exit codes: 0 clean shutdown, 1 failed to start (configuration, port or data), 2 invalid command line, 78 invalid configuration under systemd, 101 a bug, 128+n stopped at once by a second signal n.";

const DUMP_EXAMPLES: &str = "\
Examples:
  sierradb dump > events.jsonl
      Export all events in order, and the versions of trimmed streams.
  sierradb dump --stream user-123 --since 2024-10-18T10:30:00Z
      Export the events of one stream, starting at the given time.
  sierradb dump ./data/buckets/00000/0000000001.seg
      List the frames of one segment file, for example to investigate corruption.";

const IMPORT_EXAMPLES: &str = "\
Examples:
  sierradb import events.jsonl --server 127.0.0.1:9091
      Import the output of `sierradb dump`.
  echo '{\"stream_id\":\"user-1\",\"event_name\":\"UserCreated\",\"payload\":{\"name\":\"John\"}}' | sierradb import - --source john
      Import one event. Its id is derived from the source name, so repeating the command does not store it twice.
  sierradb dump --since 2024-10-18Z --server old:9090 | sierradb import --renumber -
      Copy the recent events of another server, and give them new stream versions.";

const BENCH_EXAMPLES: &str = "\
Examples:
  sierradb bench
      Run 50 connections for ten seconds, each with one append in flight.
  sierradb bench --clients 64 --pipeline 16 --payload 1000
      Measure peak throughput with pipelined appends.";

const CLUSTER_EXAMPLES: &str = "\
Examples:
  sierradb cluster wait
      Wait until newly joined nodes have received their share of the replicas.
  sierradb cluster can-stop db-1 && systemctl restart sierradb
      Run on the node db-1: restart it only if every bucket keeps a majority without it.
  sierradb cluster remove db-3 --server 10.0.0.1:9090
      Move all replicas off db-3, then remove it from the cluster.";

const GROUP_EXAMPLES: &str = "\
Examples:
  sierradb group parked mailer
      Show the streams that the group mailer has parked, and why.
  sierradb group retry mailer
      Deliver the waiting events of all its parked streams.
  sierradb group retry mailer order-7 --from 4
      Deliver the waiting events of order-7, but skip those before version 4.";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  sierradb completions bash > ~/.local/share/bash-completion/completions/sierradb
  sierradb completions zsh > ~/.zfunc/_sierradb
  sierradb completions fish > ~/.config/fish/completions/sierradb.fish";

/// SierraDB: a durable, ordered event store that works with any Redis client.
#[derive(Debug, Clone, Default, Parser)]
#[command(name = "sierradb", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Flags {
    /// The subcommand; without one, the server runs
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Settings of the server
    #[command(flatten)]
    pub serve: ServeFlags,
}

/// Flags of the server.
#[derive(Debug, Clone, Default, Args)]
pub struct ServeFlags {
    /// Data directory, created if it does not exist [default: ~/.local/share/sierradb/db]
    #[arg(short, long, value_name = "PATH", value_parser = parse_path)]
    pub dir: Option<String>,
    /// Use the data directory although it was on another disk before, and create a database if it has none
    #[arg(long)]
    pub accept_new_disk: bool,
    /// Address to listen on for clients; 0.0.0.0:9090 serves other machines too [default: 127.0.0.1:9090]
    #[arg(long, value_name = "HOST:PORT")]
    pub client_address: Option<String>,
    /// Address to listen on for other cluster nodes [default: /ip4/0.0.0.0/tcp/0]
    #[arg(long, value_name = "MULTIADDR")]
    pub cluster_address: Option<String>,
    /// Configuration file, .toml or .json [default: ./sierra.toml, else ~/.config/sierradb/sierra.toml]
    #[arg(short, long, value_name = "FILE", value_parser = parse_path)]
    pub config: Option<String>,
    /// Log level or filter, such as debug or sierradb=debug,warn [default: info]
    #[arg(short, long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Which streams of a new database can change in one transaction: whole-name, braces, or single for all [default: whole-name]
    #[arg(long, value_name = "RULE")]
    pub key_rule: Option<String>,
    /// Number of nodes that the cluster starts with [default: the number of nodes listed in the configuration file, else 1]
    #[arg(short, long, value_name = "N")]
    pub node_count: Option<u64>,
    /// Unique name of this node; with --seed, the node finds out by itself whether to found, join or replace
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// Index of this node, starting at 0; required for each node that the cluster starts with, if there are several
    #[arg(short = 'i', long, value_name = "I")]
    pub node_index: Option<u64>,
    /// Availability zone or rack of this node; replicas are spread over the zones
    #[arg(long, value_name = "ZONE")]
    pub node_zone: Option<String>,
    /// Turn this single-node server into the first node of a cluster, so that other nodes can join it
    #[arg(long)]
    pub allow_join: bool,
    /// Join an existing cluster through the client address of any of its nodes; the data directory must be empty at first
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Cluster address of another node; can be repeated
    #[arg(long, value_name = "MULTIADDR")]
    pub seed: Vec<String>,
    /// Discover other nodes on the local network with mDNS [default: true only in a cluster without --seed or --join]
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = clap::builder::BoolishValueParser::new())]
    pub mdns: Option<bool>,
    /// Also serve the web console, on 127.0.0.1:9080 or on the given loopback address
    #[cfg(feature = "console")]
    #[arg(long, value_name = "IP:PORT", num_args = 0..=1, default_missing_value = console::DEFAULT_ADDRESS)]
    #[arg(value_parser = crate::base::config::spelling::parse_listen_address)]
    pub console: Option<std::net::SocketAddr>,
}

/// The subcommands.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Run the server (the default if no subcommand is given)
    Serve(Box<ServeFlags>),
    /// Create an empty database, for a server whose storage.allow_create is false
    ///
    /// Exit codes: 0 the directory holds a database, 3 the command failed.
    Create(CreateArgs),
    /// Check the data directory of a stopped server for corruption, without changing it
    ///
    /// Exit codes: 0 sound (no problems), 1 repairable (the server repairs it at startup, without data loss), 2 damaged (data
    /// is corrupt; see `sierradb repair`), 3 the check could not be run.
    Verify(VerifyArgs),
    /// Export the events of a running server as JSON, one event per line
    ///
    /// The dump has every append that was acknowledged before it started. It has no users, consumer groups or retention
    /// rules. Its lines are numbered, so `import` refuses a dump that has failed, was killed or lacks lines.
    ///
    /// If a segment file is given, prints the frames and events of that file instead. That needs no server.
    ///
    /// Exit codes: 0 success, 2 corrupt data was skipped, 3 the dump failed.
    #[command(after_help = DUMP_EXAMPLES)]
    Dump(DumpArgs),
    /// Import events from JSON, such as the output of `dump`, into a running server
    ///
    /// Each event needs stream_id and event_name. It can also have payload and metadata (strings, or any other JSON, which is
    /// stored verbatim), timestamp, event_id, partition_key and the other fields that `dump` prints. Unknown fields are an
    /// error. Consecutive events with the same transaction_id are stored atomically.
    ///
    /// Events that the file marks as erased are erased, which needs permission for EERASE. The trimmed streams of a
    /// dump need permission for ETRIM.
    ///
    /// The whole input is checked before anything is stored. For that, stdin is copied to a temporary file.
    ///
    /// Events that are already stored are skipped, so you can resume an interrupted import by running it again.
    ///
    /// Exit codes: 0 all events are stored, 2 invalid command line, 3 some or all events are not stored in order, stored events still
    /// have to be erased, or --dry-run found errors.
    #[command(after_help = IMPORT_EXAMPLES)]
    Import(ImportArgs),
    /// Back up a running server or cluster to a directory or S3, as one consistent snapshot
    ///
    /// Backups are incremental: a later run into the same directory copies only new events. It also resumes an interrupted run
    /// and repairs corrupt files in the backup. With --follow, it keeps copying until it is stopped. --server can list several
    /// nodes, separated by commas.
    ///
    /// Exit codes: 0 success, 1 --follow needs a restart after a disk error, 2 the backup is corrupt, 3 any other failure.
    Backup(BackupArgs),
    /// Restore a backup into a new data directory for a single-node server
    ///
    /// New nodes can join the restored server afterwards. Nodes of the old cluster cannot connect to it.
    ///
    /// Exit codes: 0 success, 2 the backup is corrupt, 3 any other failure.
    Restore(RestoreArgs),
    /// Measure the append throughput and latency on this disk, or of a running server
    ///
    /// Without --server or --config, this starts a temporary server in the working directory, and deletes it afterwards. A
    /// running server keeps the events, so it is refused if it has other streams.
    #[command(after_help = BENCH_EXAMPLES)]
    Bench(BenchArgs),
    /// Check that a running server responds and accepts appends
    ///
    /// This is a readiness check, or with --alive a liveness check.
    ///
    /// Exit codes: 0 the check passed, 3 it failed (the reason is on stderr).
    Ping(PingArgs),
    /// Show the status of a running cluster, or drain, remove and replace its nodes
    ///
    /// The cluster carries out the changes itself: replicas keep moving if you interrupt this command.
    ///
    /// Exit codes: 0 the cluster is in the requested state, 3 it is not or the command failed, 4 can-stop could not run
    /// its check. The reason is on stderr.
    #[command(after_help = CLUSTER_EXAMPLES)]
    Cluster(ClusterArgs),
    /// Show, change or move the consumer groups of a running server, or retry their parked streams
    ///
    /// Control characters in stream ids and reasons are printed as escapes, such as `\n`.
    ///
    /// Exit codes: 0 success, 2 invalid command line, 3 the command failed (the reason is on stderr).
    #[command(after_help = GROUP_EXAMPLES)]
    Group(GroupArgs),
    /// Serve the web console of a running server
    ///
    /// Visitors log in with the server's users, so the console ignores --password and the password in the configuration. With
    /// --user, they must log in even if the server is open.
    ///
    /// Exit codes: 2 invalid command line, 3 the console failed to start.
    #[cfg(feature = "console")]
    Console(ConsoleArgs),
    /// Print a shell completion script
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Report corruption in the data directory of a stopped server, and optionally repair it by discarding data
    ///
    /// Without an --accept flag, this only reports what a repair would lose. It reads the bucket's whole log, so it also lists
    /// corrupt ranges that the server skips at startup. Only --accept-hole repairs those.
    ///
    /// Exit codes: 0 nothing to repair, or repaired; 1 corruption was reported but not repaired; 3 the command failed.
    Repair(RepairArgs),
    /// Turn the remains of a cluster that has permanently lost its majority into a single-node server
    ///
    /// This is a last resort: acknowledged appends can be lost. Stop all nodes of the cluster first. Without --new-quorum, this
    /// only reports which data would be kept.
    ///
    /// Exit codes: 0 recovered, 1 report only, 3 the command failed.
    Recover(RecoverArgs),
    /// Collect diagnostic data for a bug report into one archive
    ///
    /// The server can be running or stopped. The archive never contains passwords or the node's private key, and by default no
    /// event payloads or metadata. It does contain stream ids and event names.
    ///
    /// Exit codes: 0 the archive was written, 3 the command failed.
    DebugBundle(BundleArgs),
}

/// Arguments of `repair`.
#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("what").required(true).args(["bucket", "manifest"])))]
pub struct RepairArgs {
    /// Data directory
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Bucket to examine or repair
    #[arg(short, long, value_name = "N")]
    pub bucket: Option<u16>,
    /// Keep every readable event with its sequence and version, and replace each lost event with a placeholder event. Corrupt
    /// segment files are moved to the bucket's damaged/ directory
    #[arg(long, requires = "bucket", conflicts_with_all = ["manifest", "accept_tail_loss"])]
    pub accept_hole: bool,
    /// Truncate the log at the corruption, discarding all later events. They are first copied to the bucket's damaged/ directory
    #[arg(long, requires = "bucket", conflicts_with = "manifest")]
    pub accept_tail_loss: bool,
    /// Reconstruct a corrupt or missing manifest from the segment files, and show it
    #[arg(long)]
    pub manifest: bool,
    /// Write the reconstructed manifest
    #[arg(long, requires = "manifest", conflicts_with = "bucket")]
    pub accept: bool,
}

/// Arguments of `recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Data directory of a surviving node
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Data directory of another surviving node, or a copy of it; can be repeated. The most up-to-date log of each bucket is used
    #[arg(long, value_name = "DIR")]
    pub with: Vec<String>,
    /// Convert DIR into the data directory of a single-node server. Nodes of the old cluster cannot connect to it afterwards
    #[arg(long)]
    pub new_quorum: bool,
    /// Continue even if some buckets are incomplete, corrupt or missing
    #[arg(long, requires = "new_quorum")]
    pub accept_lost_buckets: bool,
}

/// Arguments of `verify`.
#[derive(Debug, Clone, Args)]
pub struct VerifyArgs {
    /// Data directory
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Check only this bucket
    #[arg(short, long, value_name = "N")]
    pub bucket: Option<u16>,
    /// Check only the data that the server reads at startup: headers, index footers and unsealed segments
    #[arg(short, long)]
    pub quick: bool,
    /// Print the report as JSON
    #[arg(short, long)]
    pub json: bool,
}

/// Arguments of `dump`.
#[derive(Debug, Clone, Args)]
pub struct DumpArgs {
    /// Segment file to print instead of a server's events, such as ./data/buckets/00000/0000000001.seg
    #[arg(value_name = "SEGMENT", conflicts_with_all = ["server", "stream", "partition", "since", "until", "skip_damaged"])]
    pub segment: Option<String>,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
    /// The events to print
    #[command(flatten)]
    pub filter: DumpFilter,
}

impl Command {
    /// The connection flags, if this subcommand connects to a server.
    pub fn server_args(&mut self) -> Option<&mut ServerArgs> {
        match self {
            Self::Dump(args) => Some(&mut args.server),
            Self::Import(args) => Some(&mut args.server),
            Self::Bench(args) => args.names_server().then_some(&mut args.server),
            Self::Ping(args) => Some(&mut args.server),
            Self::Cluster(args) => Some(args.action.server_args()),
            Self::Group(args) => Some(args.action.server_args()),
            #[cfg(feature = "console")]
            Self::Console(args) => Some(&mut args.server),
            Self::Backup(args) => (!args.check).then_some(&mut args.server),
            Self::Serve(_)
            | Self::Create(_)
            | Self::Restore(_)
            | Self::Recover(_)
            | Self::Verify(_)
            | Self::Completions { .. }
            | Self::Repair(_)
            | Self::DebugBundle(_) => None,
        }
    }
}

impl ServeFlags {
    /// Returns the flag name, setting key and value of each flag that was given.
    pub fn settings(&self) -> Vec<(&'static str, &'static str, String)> {
        let number = |value: Option<u64>| value.map(|n| n.to_string());
        let seeds = (!self.seed.is_empty()).then(|| self.seed.join(","));
        let all = [
            ("--dir", "dir", self.dir.clone()),
            ("--client-address", "network.client_address", self.client_address.clone()),
            ("--cluster-address", "network.cluster_address", self.cluster_address.clone()),
            ("--log", "log", self.log.clone()),
            ("--key-rule", "partition.key_rule", self.key_rule.clone()),
            ("--node-count", "node.count", number(self.node_count)),
            ("--node-index", "node.index", number(self.node_index)),
            ("--node-name", "node.name", self.node_name.clone()),
            ("--node-zone", "node.zone", self.node_zone.clone()),
            ("--allow-join", "cluster.allow_join", self.allow_join.then(|| "true".to_owned())),
            ("--join", "cluster.join", self.join.clone()),
            ("--seed", "cluster.seeds", seeds),
            ("--mdns", "network.mdns", self.mdns.map(|on| on.to_string())),
        ];
        let given = all.into_iter().filter_map(|(flag, key, value)| Some((flag, key, value?)));
        given.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(words: &str) -> Result<Flags, clap::Error> {
        Flags::try_parse_from(std::iter::once("sierradb").chain(words.split_whitespace()))
    }

    #[test]
    fn clap_definition_is_valid() {
        Flags::command().debug_assert();
    }

    #[test]
    fn flags_map_to_their_setting_keys() {
        let flags = parse(
            "-d ./x --client-address h:1 --cluster-address /ip4/1 -l debug -n 3 -i 2 --seed /a --seed /b --mdns",
        )
        .unwrap();
        let settings: Vec<String> =
            flags.serve.settings().iter().map(|(_, key, value)| format!("{key}={value}")).collect();
        assert_eq!(
            settings,
            [
                "dir=./x",
                "network.client_address=h:1",
                "network.cluster_address=/ip4/1",
                "log=debug",
                "node.count=3",
                "node.index=2",
                "cluster.seeds=/a,/b",
                "network.mdns=true"
            ]
        );
        assert_eq!(parse("--mdns false").unwrap().serve.mdns, Some(false));
        assert!(parse("").unwrap().serve.settings().is_empty());
    }

    #[test]
    fn subcommands_parse_and_reject_conflicting_flags() {
        let flags = parse("verify ./data --bucket 3 --json").unwrap();
        let Some(Command::Verify(args)) = flags.command else { panic!("{flags:?}") };
        assert_eq!((args.dir.as_str(), args.bucket), ("./data", Some(3)));
        assert!(args.json && !args.quick);
        assert!(parse("--dir ./data verify ./data").is_err());
        assert!(parse("dump").is_ok() && parse("dump x.seg --stream s").is_err());
        let flags = parse("serve --dir ./x").unwrap();
        let Some(Command::Serve(serve)) = flags.command else { panic!("{flags:?}") };
        assert_eq!(serve.dir.as_deref(), Some("./x"));
        assert!(parse("repair ./data --bucket 1 --accept-tail-loss").is_ok());
        assert!(parse("repair ./data --bucket 1 --accept-hole").is_ok());
        assert!(parse("repair ./data --bucket 1 --accept-hole --accept-tail-loss").is_err());
        assert!(parse("repair ./data").is_err(), "it must be said what is to be repaired");
        assert!(parse("repair ./data --manifest --accept-tail-loss").is_err());
    }

    #[test]
    fn unknown_flag_results_in_exit_code_2() {
        assert_eq!(parse("--port 1").unwrap_err().exit_code(), 2);
        assert_eq!(parse("--help").unwrap_err().exit_code(), 0);
    }
}

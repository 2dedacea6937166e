//! The command line.

use clap::{Args, Parser, Subcommand};

use crate::cli::bundle::BundleArgs;
use crate::cli::tool::{
    BackupArgs, BenchArgs, ClusterArgs, DumpFilter, ImportArgs, PingArgs, RestoreArgs, ServerArgs,
};
use crate::config::path;

const EXAMPLES: &str = "\
Examples:
  sierradb --dir ./data
      Serve the database in ./data on port 9090.
  sierradb --dir ./data --client-address 127.0.0.1:9091 --log debug
      The same on another port, for this machine only, saying more.
  sierradb --config ./sierra.toml
      Take the settings of a file; flags and SIERRA_… variables override it.
  sierradb verify ./data
      Check every byte of a database that is not being served.
  sierradb dump > events.jsonl
      Write all events of the running server to a file.

Settings, strongest first: flags, environment (SIERRA_NETWORK__CLIENT_ADDRESS), [[nodes]] entry, file, defaults.
Exit codes: 0 stopped cleanly, 1 configuration, port or data, 2 command line, 101 a bug, 128+n second signal n.";

const DUMP_EXAMPLES: &str = "\
Examples:
  sierradb dump > events.jsonl
      Everything, partition by partition.
  sierradb dump --stream user-123 --since 2024-10-18T10:30:00Z
      What happened to one stream since a time.
  sierradb dump ./data/buckets/00000/0000000001.seg
      The frames of one file, for a look into damage.";

const IMPORT_EXAMPLES: &str = "\
Examples:
  sierradb import events.jsonl --server 127.0.0.1:9091
      Take over what another server has dumped.
  echo '{\"stream_id\":\"user-1\",\"event_name\":\"UserCreated\",\"payload\":{\"name\":\"John\"}}' | sierradb import -
      One event, with an id that follows from its text: the same once more is not stored again.
  sierradb dump --since 2024-10-18 --server old:9090 | sierradb import --renumber -
      The newest part of another database.";

const BENCH_EXAMPLES: &str = "\
Examples:
  sierradb bench
      50 connections with one append each, for ten seconds.
  sierradb bench --clients 64 --pipeline 16 --payload 1000
      As many appends as go through.";

const CLUSTER_EXAMPLES: &str = "\
Examples:
  sierradb cluster wait
      Follow the buckets until nodes that have joined hold their share.
  sierradb cluster can-stop 1 && systemctl restart sierradb
      On node 1: restart it only if every bucket keeps a majority without it.
  sierradb cluster remove 3 --server 10.0.0.1:9090
      Move all away from node 3, and forget it.";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  sierradb completions bash > ~/.local/share/bash-completion/completions/sierradb
  sierradb completions zsh > ~/.zfunc/_sierradb
  sierradb completions fish > ~/.config/fish/completions/sierradb.fish";

/// SierraDB, a server for event streams: durable, ordered, spoken to with any Redis client.
#[derive(Debug, Clone, Default, Parser)]
#[command(name = "sierradb", version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Flags {
    /// Something else than serving
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Settings of the server
    #[command(flatten)]
    pub serve: ServeFlags,
}

/// Flags of the server.
#[derive(Debug, Clone, Default, Args)]
pub struct ServeFlags {
    /// Data directory, created if absent [default: ~/.local/share/sierradb/db]
    #[arg(short, long, value_name = "PATH", value_parser = path)]
    pub dir: Option<String>,
    /// Where clients connect [default: 0.0.0.0:9090]
    #[arg(long, value_name = "HOST:PORT")]
    pub client_address: Option<String>,
    /// Where other nodes connect [default: /ip4/0.0.0.0/tcp/0]
    #[arg(long, value_name = "MULTIADDR")]
    pub cluster_address: Option<String>,
    /// Configuration, .toml or .json [default: ./sierra.toml, else ~/.config/sierradb/sierra.toml]
    #[arg(short, long, value_name = "FILE", value_parser = path)]
    pub config: Option<String>,
    /// Log filter, as debug or sierradb=debug,warn [default: info]
    #[arg(short, long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Nodes of the cluster [default: as many as the file has nodes entries, else 1]
    #[arg(short, long, value_name = "N")]
    pub node_count: Option<u64>,
    /// Which of them this is, from 0; required with more than one
    #[arg(short = 'i', long, value_name = "I")]
    pub node_index: Option<u64>,
    /// Make this single server the first node of a cluster, so that others can join it
    #[arg(long)]
    pub allow_join: bool,
    /// Client address of any node of a cluster: an empty directory joins that
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Address of another node; may be repeated
    #[arg(long, value_name = "MULTIADDR")]
    pub seed: Vec<String>,
    /// Look for other nodes in the local network [default: only without seeds in a cluster]
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    pub mdns: Option<bool>,
}

/// What the binary does besides serving.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Serve a database; the same as without a subcommand
    Serve(Box<ServeFlags>),
    /// Check a data directory that is not being served; changes nothing
    ///
    /// Exit codes: 0 sound, 1 a start repairs it without loss, 2 damaged, 3 it could not be checked.
    Verify(VerifyArgs),
    /// Print the events of a running server as JSON, one per line
    ///
    /// With a segment file, print its frames and events instead: no server is needed then.
    ///
    /// Events that are appended after the dump began are not in it.
    ///
    /// Exit codes: 0 all printed, 2 something is damaged and was left out, 3 not possible.
    #[command(after_help = DUMP_EXAMPLES)]
    Dump(DumpArgs),
    /// Append events from lines of JSON, as `dump` prints them
    ///
    /// An event needs stream_id and event_name. It may have payload, metadata (texts, or JSON that is kept as it stands),
    /// timestamp, event_id, partition_key and the other fields that `dump` prints; unknown fields are refused. Neighbours with
    /// the same transaction_id are stored together or not at all.
    ///
    /// Events that are stored already are not stored again: an import that was interrupted can simply be repeated.
    ///
    /// Exit codes: 0 all are stored, 2 command line, 3 not all are stored.
    #[command(after_help = IMPORT_EXAMPLES)]
    Import(ImportArgs),
    /// Copy a running server or cluster into a directory, as one consistent snapshot
    ///
    /// A later run into the same directory adds what is new, resumes an interrupted run, and repairs corrupt files.
    ///
    /// Exit codes: 0 done, 2 the backup is corrupt, 3 not possible.
    Backup(BackupArgs),
    /// Make the data directory of one server from a backup
    ///
    /// Other nodes can join that server afterwards. No node of the old cluster can meet it.
    ///
    /// Exit codes: 0 done, 2 the backup is corrupt, 3 not possible.
    Restore(RestoreArgs),
    /// Measure how many appends a running server takes, and how fast
    ///
    /// The events stay in its database: never measure one that you keep.
    #[command(after_help = BENCH_EXAMPLES)]
    Bench(BenchArgs),
    /// Ask a running server whether it answers and takes appends
    ///
    /// Checks readiness; with --alive, only liveness. Exit codes: 0 yes, 3 no, with the reason.
    Ping(PingArgs),
    /// Show the nodes of a running cluster, or change them and follow the buckets that move
    ///
    /// Exit codes: 0 the state that was asked for holds, 3 it does not, with the reason. Moves go on if this is interrupted.
    #[command(after_help = CLUSTER_EXAMPLES)]
    Cluster(ClusterArgs),
    /// Print a script that completes commands and flags in a shell
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Show what is damaged in a data directory that is not being served, and give it up if told so
    ///
    /// Reads the whole log of the bucket. What a start serves around is shown too, and filled by --accept-hole alone.
    ///
    /// Exit codes: 0 nothing to do or done, 1 shown only, 3 not possible.
    Repair(RepairArgs),
    /// Show what is left of a cluster that has lost its majority for good, and make one server of it if told so
    ///
    /// The last resort: appends that were answered may be missing afterwards. No node of the cluster may run.
    ///
    /// Exit codes: 0 done, 1 shown only, 3 not possible.
    Recover(RecoverArgs),
    /// Pack what is needed to look into a fault, beside a running server or without one
    ///
    /// Payloads, metadata, passwords and the node's key are not in it. Exit codes: 0 written, 3 not possible.
    DebugBundle(BundleArgs),
}

/// Arguments of `repair`.
#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("what").required(true).args(["bucket", "manifest"])))]
pub struct RepairArgs {
    /// Data directory
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Bucket whose log cannot be read to its end
    #[arg(short, long, value_name = "N")]
    pub bucket: Option<u16>,
    /// Keep all that is readable, with its numbers; each event that is lost gets a stand-in. The old files are moved to
    /// damaged/
    #[arg(long, requires = "bucket", conflicts_with_all = ["manifest", "accept_tail_loss"])]
    pub accept_hole: bool,
    /// End the log before the damage; what lies behind it is copied to damaged/ first
    #[arg(long, requires = "bucket", conflicts_with = "manifest")]
    pub accept_tail_loss: bool,
    /// Find the manifest's settings in the segment files
    #[arg(long)]
    pub manifest: bool,
    /// Write the manifest found
    #[arg(long, requires = "manifest", conflicts_with = "bucket")]
    pub accept: bool,
}

/// Arguments of `recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Data directory of a node that is left
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// That of another one, or a copy of it; may be repeated. The most advanced log of each bucket is taken
    #[arg(long, value_name = "DIR")]
    pub with: Vec<String>,
    /// Make DIR the directory of one server, which no node of the old cluster can meet
    #[arg(long)]
    pub new_quorum: bool,
    /// Go on although of some buckets only a part is left, or nothing
    #[arg(long, requires = "new_quorum")]
    pub accept_lost_buckets: bool,
}

/// Arguments of `verify`.
#[derive(Debug, Clone, Args)]
pub struct VerifyArgs {
    /// Data directory
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// One bucket only
    #[arg(short, long, value_name = "N")]
    pub bucket: Option<u16>,
    /// Read only what a start reads: headers, index footers, unsealed segments
    #[arg(short, long)]
    pub quick: bool,
    /// Print JSON
    #[arg(short, long)]
    pub json: bool,
}

/// Arguments of `dump`.
#[derive(Debug, Clone, Args)]
pub struct DumpArgs {
    /// Segment file, as ./data/buckets/00000/0000000001.seg, in place of a server
    #[arg(value_name = "SEGMENT", conflicts_with_all = ["server", "stream", "partition", "since", "until", "skip_damaged"])]
    pub segment: Option<String>,
    /// Which server is asked
    #[command(flatten)]
    pub server: ServerArgs,
    /// Which events are printed
    #[command(flatten)]
    pub filter: DumpFilter,
}

impl Command {
    /// Which server is asked, if one is.
    pub fn server(&mut self) -> Option<&mut ServerArgs> {
        match self {
            Self::Dump(args) => Some(&mut args.server),
            Self::Import(args) => Some(&mut args.server),
            Self::Bench(args) => Some(&mut args.server),
            Self::Ping(args) => Some(&mut args.server),
            Self::Cluster(args) => Some(args.action.server()),
            Self::Backup(args) => (!args.check).then_some(&mut args.server),
            Self::Serve(_)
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
    /// The flags given, as flag, key and value.
    pub fn settings(&self) -> Vec<(&'static str, &'static str, String)> {
        let number = |value: Option<u64>| value.map(|n| n.to_string());
        let seeds = (!self.seed.is_empty()).then(|| self.seed.join(","));
        let all = [
            ("--dir", "dir", self.dir.clone()),
            ("--client-address", "network.client_address", self.client_address.clone()),
            ("--cluster-address", "network.cluster_address", self.cluster_address.clone()),
            ("--log", "log", self.log.clone()),
            ("--node-count", "node.count", number(self.node_count)),
            ("--node-index", "node.index", number(self.node_index)),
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
    fn the_definition_is_sound() {
        Flags::command().debug_assert();
    }

    #[test]
    fn every_flag_reaches_its_key() {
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
    fn subcommands_stand_in_place_of_flags() {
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
    fn an_unknown_flag_exits_with_2() {
        assert_eq!(parse("--port 1").unwrap_err().exit_code(), 2);
        assert_eq!(parse("--help").unwrap_err().exit_code(), 0);
    }
}

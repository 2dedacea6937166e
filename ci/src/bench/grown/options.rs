//! The flags that only `--grown` has.

use crate::bench::run::ROUND_TIME;
use std::path::PathBuf;
use std::time::Duration;

/// How far the database grows, and beside whom.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "With --grown")]
pub(crate) struct Growth {
    /// Size of the two databases
    #[arg(long, value_enum, default_value_t = Scale::Small, requires = "grown")]
    pub(crate) scale: Scale,
    /// A Redis-compatible server to load with the grown database's events; may be repeated
    #[arg(long, value_name = "BINARY", default_value = "redis-server", requires = "grown")]
    peer: Vec<PathBuf>,
    /// Compare only the young and the grown database
    #[arg(long, conflicts_with = "peer", requires = "grown")]
    no_peers: bool,
    /// A setting of both databases, for example segment.preallocate=reserve; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = Setting::parse, requires = "grown")]
    pub(super) set: Vec<Setting>,
    /// A setting of the peers, for example maxmemory=8gb; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = Setting::parse, requires = "grown")]
    pub(super) peer_set: Vec<Setting>,
    /// Build the grown database in this directory, which must not exist, and keep it afterwards
    #[arg(long, value_name = "DIR", requires = "grown")]
    pub(super) keep: Option<PathBuf>,
}

impl Growth {
    pub(super) fn peers(&self) -> &[PathBuf] {
        if self.no_peers { &[] } else { &self.peer }
    }
}

/// The sizes of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scale {
    /// 60 and 500 segments of 2 MiB, random streams out of a million
    Small,
    /// 2.4 and 20 million events in segments of the default size, random streams out of 5 million
    Full,
}

impl Scale {
    /// What a round of reads counts, if nobody says how long.
    pub(crate) fn round_time(self) -> Duration {
        match self {
            Self::Small => Duration::from_secs(2),
            Self::Full => ROUND_TIME,
        }
    }

    /// For so long a server must be quiet before the next one has its turn.
    pub(super) fn quiet_time(self) -> Duration {
        match self {
            Self::Small => Duration::from_millis(100),
            Self::Full => Duration::from_secs(1),
        }
    }

    /// Names that random appends choose from.
    pub(super) fn random_streams(self) -> u64 {
        match self {
            Self::Small => 1_000_000,
            Self::Full => 5_000_000,
        }
    }
}

/// A key of a server's configuration with its value.
#[derive(Debug, Clone)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
}

impl Setting {
    pub(super) fn new(key: &str, value: impl ToString) -> Self {
        Self { key: key.to_owned(), value: value.to_string() }
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        text.split_once('=').map(|(key, value)| Self::new(key, value)).ok_or("expected KEY=VALUE")
    }

    /// The key as SierraDB takes it from the environment.
    pub(super) fn variable(&self) -> String {
        format!("SIERRA_{}", self.key.to_uppercase().replace('.', "__"))
    }
}

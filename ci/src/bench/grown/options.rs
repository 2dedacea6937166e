//! Command-line options that apply only to `cargo ci bench --grown`.

use crate::bench::options::Setting;
use std::path::PathBuf;
use std::time::Duration;

/// The options of the `--grown` benchmark: database size, servers to compare with, and data directory.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "With --grown")]
pub(crate) struct GrownOptions {
    /// Size of the two databases
    #[arg(long, value_enum, default_value_t = Scale::Small, requires = "grown")]
    pub(crate) scale: Scale,
    /// Compare only the young and the grown database
    #[arg(long, conflicts_with = "peer", requires = "grown")]
    pub(super) no_peers: bool,
    /// A setting of the peers, for example maxmemory=8gb; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = Setting::parse, requires = "grown")]
    pub(super) peer_set: Vec<Setting>,
    /// Build the grown database in this directory, which must not exist, and keep it afterwards
    #[arg(long, value_name = "DIR", requires = "grown")]
    pub(super) keep: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scale {
    /// 60 and 500 segments of 2 MiB, random streams out of a million
    Small,
    /// 2.4 and 20 million events in segments of the default size, random streams out of 5 million
    Full,
}

impl Scale {
    /// Returns the default duration of one read measurement.
    pub(crate) fn round_time(self) -> Duration {
        match self {
            Self::Small => Duration::from_secs(2),
            Self::Full => Duration::from_secs(3),
        }
    }

    /// Returns how long a server must be idle before the next server is measured.
    pub(super) fn quiet_time(self) -> Duration {
        match self {
            Self::Small => Duration::from_millis(100),
            Self::Full => Duration::from_secs(1),
        }
    }

    pub(super) fn random_streams(self) -> u64 {
        match self {
            Self::Small => 1_000_000,
            Self::Full => 5_000_000,
        }
    }
}

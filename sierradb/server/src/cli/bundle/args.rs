//! The command line of `sierradb debug-bundle`.

use std::str::FromStr;

use clap::{Args, ValueEnum};

use crate::base::config::parse_path;

/// Arguments of `debug-bundle`.
#[derive(Debug, Clone, Args)]
pub struct BundleArgs {
    /// Data directory; its server can be running or stopped
    #[arg(short, long, value_name = "PATH", value_parser = parse_path)]
    pub dir: String,
    /// Archive to create (tar, compressed with zstd); the file must not exist
    #[arg(short, long, value_name = "FILE", value_parser = parse_path)]
    pub out: String,
    /// How much of the data directory to include
    #[arg(long, value_enum, default_value_t = BundleData::Tail)]
    pub data: BundleData,
    /// Which event data to replace with filler
    #[arg(long, value_enum, default_value_t = Redaction::Payloads)]
    pub redact: Redaction,
    /// Client address of the server, if it is running [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT")]
    pub server: Option<String>,
    /// Server configuration file [default: ./sierra.toml, else ~/.config/sierradb/sierra.toml]
    #[arg(short, long, value_name = "FILE", value_parser = parse_path)]
    pub config: Option<String>,
    /// Server log file to include
    #[arg(long, value_name = "FILE", value_parser = parse_path)]
    pub log_file: Option<String>,
    /// Maximum amount to include from the end of the log file
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    pub log: ByteSize,
}

/// How much of the data directory to include.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BundleData {
    /// Only the manifest, state files, and file headers and footers; no events
    Meta,
    /// Also the data needed to reproduce a startup: segments without an index, checkpoints, and saved copies of corrupt data
    Tail,
    /// All data files
    Full,
}

/// Which event data to replace with filler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Redaction {
    /// Payloads and metadata
    Payloads,
    /// Also stream ids and event names; not implemented, and rejected
    #[value(hide = true)]
    Names,
    /// Nothing, except the password hashes of shared users
    None,
}

pub(super) fn value_name(value: &impl ValueEnum) -> Option<String> {
    value.to_possible_value().map(|value| value.get_name().to_owned())
}

/// A size in bytes, parsed from text such as `64MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("", 0)];
        let found = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
        let bytes = found
            .and_then(|(number, shift)| number.trim().parse::<u64>().ok()?.checked_mul(1 << shift));
        bytes.map(Self).ok_or_else(|| {
            "expected a number of bytes, optionally followed by KiB, MiB or GiB".to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_argument_accepts_plain_bytes_or_binary_unit_suffixes() {
        let bytes = |text: &str| text.parse::<ByteSize>().ok().map(|size| size.0);
        assert_eq!(bytes("64MiB"), Some(64 << 20));
        assert_eq!((bytes("1 KiB"), bytes("17")), (Some(1024), Some(17)));
        for bad in ["", "MiB", "1MB", "-1", "99999999999GiB"] {
            assert_eq!(bytes(bad), None, "{bad}");
        }
    }
}

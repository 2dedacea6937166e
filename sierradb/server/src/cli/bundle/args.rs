//! The command line of `sierradb debug-bundle`.

use std::str::FromStr;

use clap::{Args, ValueEnum};

use crate::config::path;

/// Arguments of `debug-bundle`.
#[derive(Debug, Clone, Args)]
pub struct BundleArgs {
    /// Data directory, whether it is being served or not
    #[arg(short, long, value_name = "PATH", value_parser = path)]
    pub dir: String,
    /// File to write, a tar archive compressed with zstd; it must not exist
    #[arg(short, long, value_name = "FILE", value_parser = path)]
    pub out: String,
    /// How much of the data directory is taken
    #[arg(long, value_enum, default_value_t = BundleData::Tail)]
    pub data: BundleData,
    /// What becomes unreadable
    #[arg(long, value_enum, default_value_t = Redaction::Payloads)]
    pub redact: Redaction,
    /// Where the server answers, if one runs [default: as configured]
    #[arg(long, value_name = "HOST:PORT")]
    pub server: Option<String>,
    /// The server's configuration, if it is not found by itself
    #[arg(short, long, value_name = "FILE", value_parser = path)]
    pub config: Option<String>,
    /// File that the server's log goes to
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub log_file: Option<String>,
    /// How much of the end of the log to take, at most
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    pub log: Size,
}

/// How much of the data directory is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BundleData {
    /// Manifest, state, headers and footers: no events at all
    Meta,
    /// Also what a start reads: segments without index, checkpoints, copies of damage
    Tail,
    /// Everything
    Full,
}

/// What becomes unreadable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Redaction {
    /// Payloads and metadata
    Payloads,
    /// Also stream ids and event names; refused, since nothing does that yet
    #[value(hide = true)]
    Names,
    /// Nothing
    None,
}

impl BundleData {
    /// As on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Tail => "tail",
            Self::Full => "full",
        }
    }
}

impl Redaction {
    /// As on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Payloads => "payloads",
            Self::Names => "names",
            Self::None => "none",
        }
    }
}

/// A number of bytes, as `64MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size(pub u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let units = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("", 0)];
        let found = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
        let bytes = found
            .and_then(|(number, shift)| number.trim().parse::<u64>().ok()?.checked_mul(1 << shift));
        bytes.map(Self).ok_or_else(|| "expected bytes, or a number with KiB, MiB or GiB".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        let bytes = |text: &str| text.parse::<Size>().ok().map(|size| size.0);
        assert_eq!(bytes("64MiB"), Some(64 << 20));
        assert_eq!((bytes("1 KiB"), bytes("17")), (Some(1024), Some(17)));
        for bad in ["", "MiB", "1MB", "-1", "99999999999GiB"] {
            assert_eq!(bytes(bad), None, "{bad}");
        }
    }
}

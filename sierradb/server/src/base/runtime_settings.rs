//! Settings that CONFIG SET changes immediately, until the next restart.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use sierradb_protocol::parse_number;

use crate::base::limits::TRIM_GRACE_MAX_MS;
use crate::base::log_filter;
use crate::base::mutex::lock;

#[derive(Debug)]
pub(crate) struct RuntimeSettings {
    /// The slow log threshold in microseconds. A negative value disables the log, and 0 logs every request.
    slower_than_us: AtomicI64,
    slowlog_len: AtomicU64,
    /// The threshold for latency spikes in milliseconds. 0 disables them.
    latency_threshold_ms: AtomicU64,
    log: Mutex<String>,
    trim_grace_ms: AtomicU64,
}

/// The names of the settings that `CONFIG SET` can change. The first three are the same as in Redis.
const NAMES: [&str; 5] = [
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "latency-monitor-threshold",
    "log",
    "trim.grace_ms",
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConfigSetError {
    #[error("Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    #[error("CONFIG SET failed (possibly related to argument '{name}') - {why}")]
    Refused { name: String, why: String },
}

/// A validated change of one setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SettingChange {
    SlowerThan(i64),
    SlowLogLen(u64),
    LatencyThreshold(u64),
    Log(String),
    TrimGrace(u64),
}

impl RuntimeSettings {
    pub(crate) fn new(log: &str, trim_grace: Duration) -> Self {
        let trim_grace_ms = u64::try_from(trim_grace.as_millis()).unwrap_or(u64::MAX);
        Self {
            slower_than_us: AtomicI64::new(10_000),
            slowlog_len: AtomicU64::new(128),
            latency_threshold_ms: AtomicU64::new(0),
            log: Mutex::new(log.to_owned()),
            trim_grace_ms: AtomicU64::new(trim_grace_ms),
        }
    }

    /// This node's setting for the time in which a trim can be undone.
    pub(crate) fn trim_grace(&self) -> Duration {
        Duration::from_millis(self.trim_grace_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn is_slow(&self, took_ns: u64) -> bool {
        let limit = self.slower_than_us.load(Ordering::Relaxed);
        u64::try_from(limit).is_ok_and(|limit| took_ns >= limit.saturating_mul(1_000))
    }

    /// Whether a request of this duration is slow or a latency spike. Called for every request.
    pub(crate) fn is_slow_or_spike(&self, took_ns: u64) -> bool {
        self.is_slow(took_ns) || self.is_spike(took_ns)
    }

    pub(crate) fn is_spike(&self, took_ns: u64) -> bool {
        let limit = self.latency_threshold_ms.load(Ordering::Relaxed);
        limit > 0 && took_ns >= limit.saturating_mul(1_000_000)
    }

    pub(crate) fn slowlog_len(&self) -> usize {
        usize::try_from(self.slowlog_len.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Returns the name and current value of each runtime setting, as `CONFIG GET` shows them.
    pub(crate) fn current_values(&self) -> [(&'static str, String); 5] {
        let values = [
            self.slower_than_us.load(Ordering::Relaxed).to_string(),
            self.slowlog_len.load(Ordering::Relaxed).to_string(),
            self.latency_threshold_ms.load(Ordering::Relaxed).to_string(),
            lock(&self.log).clone(),
            self.trim_grace_ms.load(Ordering::Relaxed).to_string(),
        ];
        let mut named = NAMES.map(|name| (name, String::new()));
        named.iter_mut().zip(values).for_each(|(slot, value)| slot.1 = value);
        named
    }

    /// Applies a change to a setting. For `SettingChange::Log` this only records the filter, so the caller must also pass it
    /// to the logger.
    pub(crate) fn apply(&self, change: SettingChange) {
        match change {
            SettingChange::SlowerThan(limit) => self.slower_than_us.store(limit, Ordering::Relaxed),
            SettingChange::SlowLogLen(len) => self.slowlog_len.store(len, Ordering::Relaxed),
            SettingChange::LatencyThreshold(limit) => {
                self.latency_threshold_ms.store(limit, Ordering::Relaxed);
            }
            SettingChange::Log(filter) => *lock(&self.log) = filter,
            SettingChange::TrimGrace(grace_ms) => {
                self.trim_grace_ms.store(grace_ms, Ordering::Relaxed)
            }
        }
    }
}

impl SettingChange {
    /// Parses `CONFIG SET name value`. `is_fixed` identifies settings that exist but are immutable.
    pub(crate) fn parse(
        name: &str,
        value: &str,
        is_fixed: impl Fn(&str) -> bool,
    ) -> Result<Self, ConfigSetError> {
        let refused =
            |why: &str| ConfigSetError::Refused { name: name.to_owned(), why: why.to_owned() };
        let number = || {
            let number = parse_number(value.as_bytes()).filter(|n| i64::try_from(*n).is_ok());
            number.ok_or_else(|| refused("argument couldn't be parsed into an integer"))
        };
        let up_to = |max: u64| match number()? {
            number if number <= max => Ok(number),
            _ => Err(refused(&format!("argument must be between 0 and {max} inclusive"))),
        };
        match name.to_ascii_lowercase().as_str() {
            "slowlog-log-slower-than" if value == "-1" => Ok(Self::SlowerThan(-1)),
            "slowlog-log-slower-than" => {
                Ok(Self::SlowerThan(i64::try_from(number()?).unwrap_or(i64::MAX)))
            }
            "slowlog-max-len" => up_to(MAX_SLOWLOG_LEN).map(Self::SlowLogLen),
            "trim.grace_ms" => up_to(TRIM_GRACE_MAX_MS).map(Self::TrimGrace),
            "latency-monitor-threshold" => Ok(Self::LatencyThreshold(number()?)),
            "log" => log_filter::normalize(value).map(Self::Log).map_err(|error| refused(&error.0)),
            known if is_fixed(known) => Err(refused("can't set immutable config")),
            _ => Err(ConfigSetError::Unknown(name.to_owned())),
        }
    }
}

/// The upper limit of `slowlog-max-len`. It is high because entries are small.
const MAX_SLOWLOG_LEN: u64 = 100_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, value: &str) -> Result<SettingChange, String> {
        SettingChange::parse(name, value, |name| name == "dir").map_err(|error| error.to_string())
    }

    #[test]
    fn config_set_validates_names_and_values() {
        assert_eq!(change("SLOWLOG-log-slower-than", "-1"), Ok(SettingChange::SlowerThan(-1)));
        assert_eq!(change("slowlog-max-len", "5"), Ok(SettingChange::SlowLogLen(5)));
        assert_eq!(change("log", "debug "), Ok(SettingChange::Log("debug".into())));
        let refused = |name: &str, value: &str| change(name, value).unwrap_err();
        assert_eq!(
            refused("dir", "x"),
            "CONFIG SET failed (possibly related to argument 'dir') - can't set immutable config"
        );
        assert!(refused("slowlog-max-len", "x").ends_with("parsed into an integer"));
        assert!(refused("slowlog-max-len", "100001").ends_with("inclusive"));
        let unknown = "Unknown option or number of arguments for CONFIG SET - 'nosuch'";
        assert_eq!(refused("nosuch", "1"), unknown);
    }

    #[test]
    fn slow_log_and_spike_thresholds_follow_the_settings() {
        let tuning = RuntimeSettings::new("info", Duration::ZERO);
        assert!(!tuning.is_slow(9_999_999) && tuning.is_slow(10_000_000));
        assert!(!tuning.is_spike(u64::MAX), "off by default");
        tuning.apply(SettingChange::SlowerThan(-1));
        tuning.apply(SettingChange::LatencyThreshold(5));
        assert!(!tuning.is_slow(u64::MAX));
        assert!(!tuning.is_spike(4_999_999) && tuning.is_spike(5_000_000));
        tuning.apply(SettingChange::SlowerThan(0));
        assert!(tuning.is_slow(0));
        let [slower_than, ..] = tuning.current_values();
        assert_eq!(slower_than, ("slowlog-log-slower-than", "0".to_owned()));
    }
}

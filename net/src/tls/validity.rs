//! The period in which clients accept a certificate.

use jiff::Timestamp;

/// The first and last second of a certificate's validity period, as Unix times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The certificate is not valid before this second.
    pub not_before_secs: u64,
    /// The certificate has expired after this second.
    pub not_after_secs: u64,
}

impl Validity {
    /// Returns why the certificate is invalid at `now_secs`, as a phrase such as "expired at …", or `None` if it is
    /// valid.
    pub fn invalid_reason(self, now_secs: u64) -> Option<String> {
        if now_secs > self.not_after_secs {
            Some(format!("expired at {}", format_utc(self.not_after_secs)))
        } else if now_secs < self.not_before_secs {
            Some(format!("is not valid before {}", format_utc(self.not_before_secs)))
        } else {
            None
        }
    }

    /// Formats the certificate's expiry time as a UTC timestamp, for log and error messages.
    pub fn expiry(self) -> String {
        format_utc(self.not_after_secs)
    }
}

/// Formats a Unix time as `2026-01-31T12:00:00Z`.
pub(super) fn format_utc(secs: u64) -> String {
    match i64::try_from(secs).ok().and_then(|secs| Timestamp::from_second(secs).ok()) {
        Some(at) => at.to_string(),
        None => format!("Unix time {secs}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_validity_period_includes_both_ends() {
        let validity = Validity { not_before_secs: 86_400, not_after_secs: 1_000_000_000 };
        let reason = validity.invalid_reason(86_399).unwrap();
        assert_eq!(reason, "is not valid before 1970-01-02T00:00:00Z");
        assert_eq!(validity.invalid_reason(86_400), None);
        assert_eq!(validity.invalid_reason(1_000_000_000), None);
        let reason = validity.invalid_reason(1_000_000_001).unwrap();
        assert_eq!(reason, "expired at 2001-09-09T01:46:40Z");
    }
}

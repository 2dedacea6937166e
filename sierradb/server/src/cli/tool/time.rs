//! Parses times in flags and imports: ISO 8601, or milliseconds since 1970. Ambiguous or partly valid input is an error.

use jiff::Timestamp;
use jiff::civil::{Date, ISOWeekDate, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};
use sierradb_protocol::limits::TIMESTAMP_MAX_MS;

/// Numbers in this range are assumed to be seconds, given by mistake. As seconds they are times between 1973 and 5138,
/// while as milliseconds they would be in the early 1970s.
const LIKELY_SECONDS: std::ops::Range<u64> = sierradb_protocol::limits::TIMESTAMPS_LIKE_SECONDS;

/// A number that begins with a year in this range may be a date without separators, such as `20241018`.
const LIKELY_YEARS: std::ops::RangeInclusive<u16> = 1970..=2099;

const FORMAT_HINT: &str =
    "expected a time such as 2024-10-18T10:30:00Z, or milliseconds since 1970";

/// Parses a time into milliseconds since 1970. A date without a time is the start of that day. The zone may be left out
/// only where local time is UTC.
///
/// # Errors
/// Fails if the text is invalid or ambiguous. The message shows the expected form.
pub fn parse_time(text: &str) -> Result<u64, String> {
    parse_time_in(text, is_local_zone_utc)
}

/// Like [`parse_time`], for a field whose label says that a time without a zone is UTC.
#[cfg(feature = "console")]
pub(in crate::cli) fn parse_utc_time(text: &str) -> Result<u64, String> {
    parse_time_in(text, |_| true)
}

/// `is_utc` says whether a time without a zone means UTC, given the Unix time that it would then be.
fn parse_time_in(text: &str, is_utc: fn(i64) -> bool) -> Result<u64, String> {
    let text = text.trim().to_ascii_uppercase();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        if let Some(date) = expand_compact_date(&text) {
            return Err(format!(
                "{text} could be a date or milliseconds since 1970: write the date as {date}"
            ));
        }
        return reject_seconds(text.parse().map_err(|_| FORMAT_HINT)?);
    }
    let (time, has_zone) = parse_iso(&text)?;
    let millis = time.as_nanosecond().div_euclid(1_000_000);
    let millis = u64::try_from(millis).map_err(|_| "times before 1970 are not supported")?;
    if !has_zone && !is_utc(time.as_second()) {
        let full = format_time(millis).replace(".000Z", "Z").replace('Z', "");
        return Err(format!(
            "{text} has no time zone, and local time is not UTC: write {full}Z for UTC or add an offset as in {full}+02:00, or set TZ=UTC"
        ));
    }
    check_range(millis)
}

/// Returns whether local time is UTC at the Unix time `second`, and half a year later, when summer time differs.
#[expect(
    clippy::disallowed_methods,
    reason = "the zone is that of the user who has written the time"
)]
fn is_local_zone_utc(second: i64) -> bool {
    // A machine without any zone uses UTC. A `TZ` that cannot be resolved probably means another zone.
    let Ok(zone) = TimeZone::try_system() else {
        return std::env::var_os("TZ").is_none_or(|it| it.is_empty());
    };
    let times = [second, second + 183 * 86_400].map(Timestamp::from_second);
    times.into_iter().flatten().all(|time| zone.to_offset(time) == Offset::UTC)
}

/// Parses a length of time such as `30d`. The unit `m` is refused, because it could mean minutes or months.
pub(super) fn parse_age(text: &str) -> Result<std::time::Duration, String> {
    const UNITS: [(&[&str], u64); 5] = [
        (&["s", "sec", "secs", "second", "seconds"], 1),
        (&["min", "mins", "minute", "minutes"], 60),
        (&["h", "hr", "hrs", "hour", "hours"], 3_600),
        (&["d", "day", "days"], 86_400),
        (&["w", "week", "weeks"], 604_800),
    ];
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = text.strip_prefix(number).unwrap_or_default();
    let seconds = UNITS.iter().find(|(names, _)| names.contains(&unit));
    let seconds =
        seconds.and_then(|(_, it)| number.trim_end().parse::<u64>().ok()?.checked_mul(*it));
    seconds.map(std::time::Duration::from_secs).ok_or_else(|| {
        "write a whole number with the unit s, min, h, d or w, such as 30d".to_owned()
    })
}

/// Parses a timeout or the length of a run: seconds, or a length of time with its unit.
pub(super) fn parse_seconds(text: &str) -> Result<u64, String> {
    let seconds = text.trim().parse().or_else(|_| parse_age(text).map(|it| it.as_secs()));
    let seconds = seconds.ok().filter(|it| (1..=86_400).contains(it));
    seconds.ok_or_else(|| "expected 1 to 86400 seconds, such as 5, 30s or 2min".to_owned())
}

/// Formats a time as ISO 8601 in UTC, which [`parse_time`] accepts.
pub(super) fn format_time(time_ms: u64) -> String {
    match i64::try_from(time_ms).map(Timestamp::from_millisecond) {
        Ok(Ok(time)) => format!("{time:.3}"),
        _ => time_ms.to_string(),
    }
}

/// Parses ISO 8601, and returns whether it has a zone. The date, time and zone are parsed separately, so that an error
/// names the invalid part.
fn parse_iso(text: &str) -> Result<(Timestamp, bool), String> {
    let (date, clock) = text
        .split_once(['T', ' '])
        .unwrap_or_else(|| text.split_at(text.trim_end_matches('Z').len()));
    let day = parse_date(date).ok_or_else(|| {
        let parts: Vec<_> = date.split('-').map(str::len).collect();
        let has_digits_only = date.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
        match has_digits_only && parts == [4, 2, 2] {
            true => format!("{date} is not a valid date; the order is year, month, day"),
            false => FORMAT_HINT.to_owned(),
        }
    })?;
    let clock = clock.trim();
    let zone_at = clock.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it));
    let (clock, zone) = clock.split_at(zone_at.unwrap_or(clock.len()));
    let offset = match zone.split_whitespace().collect::<Vec<_>>().as_slice() {
        [] | ["Z" | "UTC" | "GMT"] | ["+0000", "UTC"] => "Z",
        [offset] if offset.starts_with(['+', '-']) && !clock.is_empty() => offset,
        _ => {
            return Err(format!(
                "'{}' is not a supported time zone: use the 24-hour clock, followed by Z for UTC or by an offset such as +02:00",
                zone.trim()
            ));
        }
    };
    let wrong_clock =
        || format!("'{clock}' is not a valid time of day: write it as 09:30 or 23:59:59");
    let time: Time = match clock {
        "" if text.ends_with('T') && zone.is_empty() => return Err(wrong_clock()),
        "" => Time::midnight(),
        _ => format!("T{clock}").parse().map_err(|_| wrong_clock())?,
    };
    let offset = parse_offset(offset)
        .ok_or_else(|| format!("'{offset}' is not a valid UTC offset: write it as +02:00"))?;
    let mut at = offset
        .to_timestamp(day.to_datetime(time))
        .map_err(|_| format!("{date} is too far in the future"))?;
    // jiff reads any second 60 as 59. A leap second can only end a day in UTC, and comes after all its other times.
    if time.second() == 59 && clock.split(['.', ',']).next().is_some_and(|it| it.ends_with("60")) {
        let last = Timestamp::new(at.as_second(), 999_999_999).ok();
        at = last.filter(|it| it.as_second() % 86_400 == 86_399).ok_or_else(wrong_clock)?;
    }
    Ok((at, !zone.trim().is_empty()))
}

/// Parses a calendar date, a week date or an ordinal date.
fn parse_date(text: &str) -> Option<Date> {
    // jiff would ignore the name of a zone in brackets.
    if text.contains('[') {
        return None;
    }
    let week_date = |_| text.parse::<ISOWeekDate>().map(Date::from);
    let ordinal = || match text.split_once('-') {
        Some((year, day)) if (year.len(), day.len()) == (4, 3) => {
            Date::strptime("%Y-%j", text).ok()
        }
        _ => None,
    };
    text.parse().or_else(week_date).ok().or_else(ordinal)
}

fn parse_offset(text: &str) -> Option<Offset> {
    if text == "Z" {
        return Some(Offset::UTC);
    }
    let offset = Pieces::parse(&format!("1970-01-01T00{text}")).ok()?.to_numeric_offset();
    offset.filter(|it| it.seconds().abs() < 86_400)
}

/// If `digits` could be a date without separators, from `YYYY` to `YYYYMMDDhhmmss`, returns that date in ISO 8601 with
/// separators.
fn expand_compact_date(digits: &str) -> Option<String> {
    if ![4, 6, 8, 12, 14].contains(&digits.len()) {
        return None;
    }
    let year = digits.get(..4)?.parse().ok().filter(|year| LIKELY_YEARS.contains(year))?;
    let part = |at: usize, least| digits.get(at..at + 2).unwrap_or(least);
    let date = format!("{year}-{}-{}", part(4, "01"), part(6, "01"));
    let time = format!("{date}T{}:{}:{}Z", part(8, "00"), part(10, "00"), part(12, "00"));
    parse_iso(&time).ok()?;
    Some(if digits.len() > 8 { time } else { date })
}

/// Returns `number`, unless it looks like seconds or is too large for a timestamp in milliseconds.
pub(super) fn reject_seconds(number: u64) -> Result<u64, String> {
    if LIKELY_SECONDS.contains(&number) {
        return Err(format!(
            "{number} looks like seconds since 1970, but milliseconds are expected: {number}000"
        ));
    }
    check_range(number)
}

pub(super) fn check_range(millis: u64) -> Result<u64, String> {
    if millis > TIMESTAMP_MAX_MS {
        return Err(format!(
            "{millis} is too large for milliseconds since 1970: the maximum is {TIMESTAMP_MAX_MS}"
        ));
    }
    Ok(millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_time(text: &str) -> Result<u64, String> {
        parse_time_in(text, |_| true)
    }

    #[test]
    fn the_advice_for_a_date_without_a_zone_is_a_valid_time() {
        let error = parse_time_in("2026-01-01", |_| false).unwrap_err();
        for advised in ["2026-01-01T00:00:00Z", "2026-01-01T00:00:00+02:00"] {
            assert!(
                error.contains(advised) && parse_time_in(advised, |_| false).is_ok(),
                "{error}"
            );
        }
    }

    #[test]
    fn an_age_needs_an_unambiguous_unit() {
        let seconds = |text| parse_age(text).ok().map(|it| it.as_secs());
        assert_eq!(
            ["0s", "5min", "2 h", "30 Days", "1w"].map(seconds),
            [0, 300, 7_200, 2_592_000, 604_800].map(Some)
        );
        assert_eq!(
            ["30", "6m", "5ms", "1.5d", "-1d", "d", "99999999999999999w"].map(seconds),
            [None; 7]
        );
    }

    #[test]
    fn all_supported_formats_parse_to_the_same_time() {
        for text in [
            "1729247400000",
            "2024-10-18T10:30:00Z",
            "2024-10-18T10:30:00",
            "2024-10-18 10:30",
            "2024-10-18T12:30:00+02:00",
            "2024-10-18T10:30:00.000Z",
            " 20241018T103000Z ",
            "2024-10-18t10:30:00z",
            "2024-10-18  10:30:00 UTC",
            "2024-10-18 12:30:00 +0200",
            "2024-10-18T12:30:00+0200",
            "2024-10-18 12:30:00+02",
            "2024-10-18 05:00 -05:30",
            "2024-10-18 10:30:00 +0000 UTC",
            "2024-10-18T10:30:00,000000000+00:00",
            "2024-W42-5T10:30Z",
            "2024-292T1030Z",
        ] {
            assert_eq!(parse_time(text), Ok(1_729_247_400_000), "{text}");
        }
        assert_eq!(parse_time("2024-10-18"), Ok(1_729_209_600_000));
        assert_eq!(parse_time("2024-10-18T10:30:00.25Z"), Ok(1_729_247_400_250));
        assert_eq!(parse_time("0"), Ok(0));
        assert_eq!(parse_time("1000"), Ok(1_000));
        assert_eq!(parse_time("2016-12-31T23:59:60Z"), Ok(1_483_228_799_999));
        assert_eq!(format_time(1_729_247_400_250), "2024-10-18T10:30:00.250Z");
    }

    #[test]
    fn ambiguous_or_malformed_time_is_rejected_with_a_specific_message() {
        for (text, cause) in [
            ("20241018", "write the date as 2024-10-18"),
            ("2024", "write the date as 2024-01-01"),
            ("202410181030", "write the date as 2024-10-18T10:30:00Z"),
            ("2024-10-18T25:00", "'25:00' is not a valid time of day"),
            ("2024-10-18T24:00:00Z", "'24:00:00' is not a valid time of day"),
            ("2024-10-18 10:61", "'10:61' is not a valid time of day"),
            ("2024-10-18 10.30", "'10.30' is not a valid time of day"),
            ("2024-10-18 10:30.15", "'10:30.15' is not a valid time of day"),
            ("2024-10-18 10:30:60", "'10:30:60' is not a valid time of day"),
            ("2024-10-18[Asia/Seoul]", "expected a time"),
            ("2024-10-18T", "is not a valid time of day"),
            ("2024-10-18 10:30 pm", "'PM' is not a supported time zone"),
            ("2024-10-18 10:30 CEST", "'CEST' is not a supported time zone"),
            ("2024-10-18T10:30+99:00", "'+99:00' is not a valid UTC offset"),
            ("2024-18-10", "the order is year, month, day"),
            ("2024-02-30", "2024-02-30 is not a valid date"),
            ("+5", "expected a time"),
            ("1729247400.5", "expected a time"),
        ] {
            let refused = parse_time(text).expect_err(text);
            assert!(refused.contains(cause), "{text}: {refused}");
        }
    }

    #[test]
    fn timestamps_in_seconds_and_invalid_times_are_rejected() {
        let refused = |text: &str| parse_time(text).unwrap_err();
        assert!(refused("1729247400").ends_with("expected: 1729247400000"));
        assert!(refused("1729247400000000").contains("too large for milliseconds"));
        for text in ["", "yesterday", "18.10.2024", "-5", "2024-13-01", "1960-01-01T00:00:00Z"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}

//! Formats numbers, times and names.

use maud::{Markup, html};
use time::OffsetDateTime;

/// The number of characters at the end of a stream id that stay visible. `.split` in the style sheet leaves room for them.
const ID_TAIL_LEN: usize = 8;

/// Formats a number with thousands separators, such as `1,234,567`.
pub(crate) fn count(number: u64) -> String {
    match number / 1_000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", count(thousands), number % 1_000),
    }
}

pub(crate) fn plural(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a number in abbreviated form, such as `1.2M`.
pub(crate) fn compact(number: u64) -> String {
    scale_to_unit(number, "", &[(1_000, "k"), (1_000_000, "M"), (1_000_000_000, "G")])
}

pub(crate) fn size(bytes: u64) -> String {
    let units = [(1 << 10, " KiB"), (1 << 20, " MiB"), (1 << 30, " GiB"), (1 << 40, " TiB")];
    scale_to_unit(bytes, " B", &units)
}

pub(crate) fn micros(micros: u64) -> String {
    scale_to_unit(micros, " µs", &[(1_000, " ms"), (1_000_000, " s")])
}

pub(crate) fn millis(millis: u64) -> String {
    if millis < 60_000 { micros(millis * 1_000) } else { seconds(millis / 1_000) }
}

pub(crate) fn seconds(seconds: u64) -> String {
    scale_to_unit(seconds, " s", &[(60, " min"), (3_600, " h"), (86_400, " d")])
}

fn scale_to_unit(value: u64, smallest: &str, units: &[(u64, &str)]) -> String {
    let (factor, unit) =
        units.iter().copied().rfind(|(factor, _)| value >= *factor).unwrap_or((1, smallest));
    match (value / factor, value % factor * 10 / factor) {
        (whole, tenths) if whole < 100 && tenths > 0 => format!("{whole}.{tenths}{unit}"),
        (whole, _) => format!("{whole}{unit}"),
    }
}

/// Formats a time in UTC, in a form that the console's input fields accept.
pub(crate) fn time(time_ms: u64) -> Markup {
    let Ok(time) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000)
    else {
        return html! { (time_ms) };
    };
    let (hour, minute, second, milli) = time.to_hms_milli();
    html! { time { span.muted { (time.date()) } (format!(" {hour:02}:{minute:02}:{second:02}.{milli:03}")) } }
}

/// Renders user-supplied text. It keeps its spaces, and right-to-left letters do not reorder the surrounding text.
pub(crate) fn user_text(text: &str) -> Markup {
    html! { bdi { (text.chars().map(visible_char).collect::<String>()) } }
}

/// Like [`user_text`], but a narrow column shortens a long id in the middle, because ids can differ at either end.
///
/// The enclosing link needs the id as its `title`. Screen readers get that instead of the two parts, which they would
/// read as two words.
pub(crate) fn stream_id(text: &str) -> Markup {
    // Text in other scripts stays whole, because a split could break its letters or its direction.
    let is_plain = text.bytes().all(|it| it.is_ascii_graphic() || it == b' ');
    match text.split_at_checked(text.len().saturating_sub(ID_TAIL_LEN)) {
        Some((head, tail)) if is_plain && head.len() > ID_TAIL_LEN => {
            html! { bdi.split aria-hidden="true" { span { (head) } (tail) } }
        }
        _ => user_text(text),
    }
}

/// Replaces a control character with its symbol, such as `␊`.
pub(crate) fn visible_char(letter: char) -> char {
    match letter {
        '\0'..='\x1f' => char::from_u32(0x2400 + u32::from(letter)).unwrap_or(letter),
        '\x7f' => '␡',
        _ => letter,
    }
}

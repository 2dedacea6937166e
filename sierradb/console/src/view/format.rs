//! Formats numbers, times and names.

use jiff::Timestamp;
use maud::{Html, html};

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
pub(crate) fn time(time_ms: u64) -> Html {
    let Ok(Ok(time)) = i64::try_from(time_ms).map(Timestamp::from_millisecond) else {
        return html! { (time_ms) };
    };
    html! { time { span.muted { (time.strftime("%F")) } (time.strftime(" %T%.3f")) } }
}

/// Renders user-supplied text. It keeps its spaces and marks those at its ends, and right-to-left letters do not reorder
/// the surrounding text.
pub(crate) fn user_text(text: &str) -> Html {
    let text = visible(text);
    let (before, rest) = text.split_at(text.len() - text.trim_start().len());
    let (middle, after) = rest.split_at(rest.trim_end().len());
    let mark = |spaces: &str| html! { @if !spaces.is_empty() { span.space { (spaces) } } };
    html! { bdi { (mark(before)) (middle) (mark(after)) } }
}

/// Renders a list of user-supplied texts, which stay in their order whatever their direction.
pub(crate) fn user_texts(texts: impl IntoIterator<Item: AsRef<str>>, separator: &str) -> Html {
    html! { @for (index, text) in texts.into_iter().enumerate() {
        @if index > 0 { (separator) }
        (user_text(text.as_ref()))
    } }
}

/// Like [`user_text`], but the strings of JSON stay in their order.
pub(crate) fn payload_preview(text: &str) -> Html {
    if text.is_ascii() || !text.starts_with(['{', '[']) {
        return user_text(text);
    }
    html! { @for (index, piece) in visible(text).split('"').enumerate() {
        @if index > 0 { "\"" }
        bdi { (piece) }
    } }
}

/// Like [`user_text`], for places without markup, such as a title or an error.
pub(crate) fn isolated(text: &str) -> String {
    // FIRST STRONG ISOLATE and POP DIRECTIONAL ISOLATE have the effect of `<bdi>`.
    if text.is_ascii() { visible(text) } else { format!("\u{2068}{}\u{2069}", visible(text)) }
}

pub(crate) fn quoted(text: &str) -> String {
    format!("“{}”", isolated(text))
}

/// Like [`user_text`], but a narrow column shortens a long id in the middle, because ids can differ at either end.
///
/// The enclosing link needs the id as its `title`. Screen readers get that instead of the two parts, which they would
/// read as two words.
pub(crate) fn stream_id(text: &str) -> Html {
    // Text in other scripts stays whole, because a split could break its letters or its direction.
    let is_plain =
        text.bytes().all(|it| it.is_ascii_graphic() || it == b' ') && text == text.trim();
    match text.split_at_checked(text.len().saturating_sub(ID_TAIL_LEN)) {
        Some((head, tail)) if is_plain && head.len() > ID_TAIL_LEN => {
            html! { bdi.split aria-hidden="true" { span { (head) } (tail) } }
        }
        _ => user_text(text),
    }
}

/// Replaces each hidden character with its symbol, such as `␊`, or with its code point.
pub(crate) fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\0'..='\x1f' => shown.extend(char::from_u32(0x2400 + u32::from(letter))),
            '\x7f' => shown.push('␡'),
            _ if is_hidden(letter) => shown += &format!("‹U+{:04X}›", u32::from(letter)),
            _ => shown.push(letter),
        }
    }
    shown
}

/// Returns true for characters that have no width, break a line, or change the direction of text. The joiners do not
/// count, because emoji and several scripts need them.
pub(crate) fn is_hidden(letter: char) -> bool {
    letter.is_control()
        || matches!(
            letter,
            '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}'
        )
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

//! Writes a line of JSON field by field, which is cheaper than building a tree of values for each request.

use std::fmt::{Display, Write};

use uuid::Uuid;

/// A JSON object that is being written. Field names are not escaped.
pub(crate) struct JsonLine {
    text: String,
}

/// The initial capacity of a line, which is enough for most requests.
const INITIAL_CAPACITY: usize = 512;

impl JsonLine {
    pub(crate) fn new() -> Self {
        let mut text = String::with_capacity(INITIAL_CAPACITY);
        text.push('{');
        Self { text }
    }

    pub(crate) fn finish(mut self) -> String {
        self.text.push('}');
        self.text
    }

    pub(crate) fn number(&mut self, name: &str, number: impl Display) {
        self.put_field(name, number);
    }

    pub(crate) fn boolean(&mut self, name: &str, is_on: bool) {
        self.put_field(name, is_on);
    }

    pub(crate) fn null(&mut self, name: &str) {
        self.put_field(name, "null");
    }

    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.put_name(name);
        // Writing into a String cannot fail.
        quote(&mut self.text, text).unwrap_or_default();
    }

    /// Makes room for `bytes` more, so that a long line is not copied as it grows.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.text.reserve(bytes);
    }

    pub(crate) fn id(&mut self, name: &str, id: Option<Uuid>) {
        match id {
            Some(id) => {
                self.put_name(name);
                let mut buffer = Uuid::encode_buffer();
                self.text.extend(["\"", id.hyphenated().encode_lower(&mut buffer), "\""]);
            }
            None => self.null(name),
        }
    }

    pub(crate) fn ids(&mut self, name: &str, ids: impl IntoIterator<Item = Uuid>) {
        self.array(name, ids, |text, id| write!(text, "\"{id}\""));
    }

    /// Writes a field that is an array of strings. Invalid UTF-8 is replaced.
    pub(crate) fn texts<'a>(&mut self, name: &str, texts: impl IntoIterator<Item = &'a [u8]>) {
        self.array(name, texts, |text, item| {
            write!(text, "{}", serde_json::Value::from(String::from_utf8_lossy(item)))
        });
    }

    pub(crate) fn numbers(&mut self, name: &str, numbers: impl IntoIterator<Item = u64>) {
        self.array(name, numbers, |text, number| write!(text, "{number}"));
    }

    /// Writes a field that is an array with one object per item. `put` writes the fields of each object.
    pub(crate) fn objects<T>(&mut self, name: &str, items: &[T], put: impl Fn(&mut Self, &T)) {
        self.array(name, items, |text, item| {
            let mut line = Self { text: std::mem::take(text) };
            line.text.push('{');
            put(&mut line, item);
            *text = line.finish();
            Ok(())
        });
    }

    /// Writes a field that is an array. `put` writes each item as JSON.
    pub(super) fn array<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        put: impl Fn(&mut String, T) -> std::fmt::Result,
    ) {
        self.put_field(name, '[');
        for (nth, item) in items.into_iter().enumerate() {
            if nth > 0 {
                self.text.push(',');
            }
            // Writing into a String cannot fail.
            put(&mut self.text, item).unwrap_or_default();
        }
        self.text.push(']');
    }

    fn put_field(&mut self, name: &str, value: impl Display) {
        self.put_name(name);
        // Writing into a String cannot fail.
        write!(self.text, "{value}").unwrap_or_default();
    }

    fn put_name(&mut self, name: &str) {
        if !self.text.ends_with('{') {
            self.text.push(',');
        }
        self.text.push('"');
        self.text.push_str(name);
        self.text.push_str("\":");
    }
}

/// Appends `text` to `json` as a JSON string.
pub(super) fn quote(json: &mut String, text: &str) -> std::fmt::Result {
    // Without an early exit, the compiler checks many bytes at once.
    let (has_control, has_quote) = text.bytes().fold((false, false), |(control, quote), byte| {
        (control | (byte < b' '), quote | (byte == b'"') | (byte == b'\\'))
    });
    if has_control {
        return write!(json, "{}", serde_json::Value::from(text));
    }
    json.push('"');
    let mut copied = 0;
    if has_quote {
        for (at, _) in text.bytes().enumerate().filter(|(_, byte)| matches!(byte, b'"' | b'\\')) {
            json.push_str(text.get(copied..at).unwrap_or_default());
            json.push('\\');
            copied = at;
        }
    }
    json.push_str(text.get(copied..).unwrap_or_default());
    json.push('"');
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_is_quoted_as_serde_json_does_it(text in r#"[aé"\\]{0,8}[\n\x01]?"#) {
            let mut json = String::new();
            quote(&mut json, &text).unwrap();
            prop_assert_eq!(json, serde_json::Value::from(text).to_string());
        }
    }

    #[test]
    fn a_line_is_valid_json_even_with_special_characters() {
        let mut line = JsonLine::new();
        line.text("plain", "é{");
        line.text("odd", "a\"b\\\n");
        line.id("none", None);
        line.objects("list", &[1, 2], |line, number| line.number("n", *number));
        line.ids("ids", [Uuid::nil()]);
        line.numbers("numbers", []);
        line.boolean("on", true);
        let found: serde_json::Value = serde_json::from_str(&line.finish()).unwrap();
        let expected = serde_json::json!({
            "plain": "é{", "odd": "a\"b\\\n", "none": null, "list": [{ "n": 1 }, { "n": 2 }],
            "ids": ["00000000-0000-0000-0000-000000000000"], "numbers": [], "on": true,
        });
        assert_eq!(found, expected);
    }
}

//! Selects the sections of `INFO`, and builds the text of its reply.

use std::fmt::{Display, Write};

use bytes::Bytes;

/// The sections that are omitted by default, because they grow with the number of commands or subscriptions.
const LONG_SECTIONS: [&str; 3] = ["Commandstats", "Latencystats", "Subscribers"];

/// The sections that an `INFO` request selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InfoSelection {
    words: Vec<String>,
}

/// Builds the text of `INFO`. Each section has a `# Title` line and `name:value` lines, and a blank line separates
/// sections.
#[derive(Debug, Default)]
pub struct InfoText {
    text: String,
}

impl InfoSelection {
    /// Parses the arguments of `INFO`. An empty list means `default`.
    pub fn of(words: &[Bytes]) -> Self {
        let lower = |word: &Bytes| String::from_utf8_lossy(word).to_lowercase();
        let mut words: Vec<_> = words.iter().map(lower).collect();
        if words.is_empty() {
            words.push("default".to_owned());
        }
        Self { words }
    }

    /// Returns true if the section `title` is selected.
    pub fn includes(&self, title: &str) -> bool {
        self.words.iter().any(|word| match word.as_str() {
            "all" | "everything" => true,
            "default" => !LONG_SECTIONS.contains(&title),
            name => name.eq_ignore_ascii_case(title),
        })
    }
}

impl InfoText {
    /// Begins a section.
    pub fn section(&mut self, title: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.write(format_args!("# {title}\r\n"));
    }

    /// Adds a `name:value` line. Control characters in the value become spaces, so that it stays on one line.
    pub fn line(&mut self, name: &str, value: impl Display) {
        let value = value.to_string().replace(char::is_control, " ");
        self.write(format_args!("{name}:{value}\r\n"));
    }

    /// Returns the finished text.
    pub fn finish(self) -> String {
        self.text
    }

    fn write(&mut self, arguments: std::fmt::Arguments<'_>) {
        self.text.write_fmt(arguments).expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(line: &str) -> InfoSelection {
        let words: Vec<_> = line.split(' ').filter(|word| !word.is_empty()).collect();
        let words: Vec<_> =
            words.into_iter().map(|w| Bytes::copy_from_slice(w.as_bytes())).collect();
        InfoSelection::of(&words)
    }

    #[test]
    fn the_default_selection_omits_long_sections() {
        for line in ["", "default", "DEFAULT"] {
            assert!(selection(line).includes("Server"));
            assert!(!selection(line).includes("Commandstats"));
        }
        for line in ["all", "everything", "ALL"] {
            assert!(selection(line).includes("Latencystats"));
        }
    }

    #[test]
    fn sections_are_selected_by_name() {
        let asked = selection("replication COMMANDSTATS nosuch");
        assert!(asked.includes("Replication") && asked.includes("Commandstats"));
        assert!(!asked.includes("Server"));
    }

    #[test]
    fn sections_are_separated_by_a_blank_line() {
        let mut text = InfoText::default();
        text.section("Server");
        text.line("tcp_port", 9090);
        text.section("Clients");
        text.line("name", "a\r\nb");
        assert_eq!(text.finish(), "# Server\r\ntcp_port:9090\r\n\r\n# Clients\r\nname:a  b\r\n");
    }
}

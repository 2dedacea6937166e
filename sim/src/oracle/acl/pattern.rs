//! Stream patterns, with a glob matcher that shares no code with the server.

use std::fmt;

/// The kind of access that a request needs to a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reading the stream.
    Read,
    /// Appending to the stream.
    Append,
}

/// An ACL rule that grants access to the streams matching a glob, such as `%R~order-*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    pub(super) glob: String,
    pub(super) reads: bool,
    pub(super) appends: bool,
}

impl Pattern {
    pub(super) fn grants(&self, access: Access) -> bool {
        if access == Access::Read { self.reads } else { self.appends }
    }

    pub(super) fn grants_read_write(&self) -> bool {
        self.reads && self.appends
    }

    pub(super) fn matches(&self, stream: &[u8]) -> bool {
        matches(self.glob.as_bytes(), stream)
    }

    /// Returns whether the glob is literal text followed by `*`, and matches every stream that starts with `prefix`.
    pub(super) fn covers_prefix(&self, prefix: &[u8]) -> bool {
        let head = literal_prefix(self.glob.as_bytes());
        self.glob.as_bytes().strip_prefix(head) == Some(b"*") && prefix.starts_with(head)
    }

    /// Returns whether this pattern matches every stream that `other` matches. Only equal globs and prefix globs are
    /// recognised.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.glob == other.glob || self.covers_prefix(other.glob.as_bytes())
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = match (self.reads, self.appends) {
            (true, true) => "",
            (true, false) => "%R",
            (false, _) => "%W",
        };
        write!(f, "{access}~{}", self.glob)
    }
}

/// The part of a glob before its first special character.
pub(super) fn literal_prefix(glob: &[u8]) -> &[u8] {
    let len = glob.iter().take_while(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\')).count();
    glob.split_at(len).0
}

fn matches(glob: &[u8], text: &[u8]) -> bool {
    match (glob, text) {
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| matches(rest, text.split_at(at).1)),
        ([], _) | (_, []) => glob.is_empty() && text.is_empty(),
        ([b'?', rest @ ..], [_, more @ ..]) => matches(rest, more),
        ([b'[', rest @ ..], [byte, more @ ..]) => {
            let mut parts = rest.splitn(2, |it| *it == b']');
            let class = parts.next().unwrap_or_default();
            let is_match = match class.strip_prefix(b"^") {
                Some(excluded) => !is_in_class(excluded, *byte),
                None => is_in_class(class, *byte),
            };
            is_match && matches(parts.next().unwrap_or_default(), more)
        }
        ([b'\\', own, rest @ ..] | [own, rest @ ..], [byte, more @ ..]) => {
            own == byte && matches(rest, more)
        }
    }
}

fn is_in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [] => false,
        [low, b'-', high, rest @ ..] => (*low..=*high).contains(&byte) || is_in_class(rest, byte),
        [own, rest @ ..] => *own == byte || is_in_class(rest, byte),
    }
}

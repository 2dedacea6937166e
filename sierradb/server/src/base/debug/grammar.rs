//! Matches the words of a valid request against its grammar in the command table.
//!
//! The words must come from `Command::to_args`, which writes keywords in upper case. The parser has already validated
//! them, so the matcher only has to tell keywords from values. Like the parsers, it takes adjacent options in any order
//! and never backtracks, so its time is linear in the number of words.

use bytes::Bytes;
use sierradb_protocol::command::{Argument, ArgumentKind};

/// The meaning of one word of a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum WordLabel {
    Keyword,
    Value(&'static Argument),
}

struct Matcher<'a> {
    grammar: &'static [Argument],
    words: &'a [Bytes],
    labels: Vec<WordLabel>,
}

/// Returns one label for each of `words`, or `None` if the grammar does not explain them all.
pub(super) fn label_words(grammar: &'static [Argument], words: &[Bytes]) -> Option<Vec<WordLabel>> {
    let mut matcher = Matcher { grammar, words, labels: Vec::with_capacity(words.len()) };
    matcher.match_sequence(grammar);
    (matcher.labels.len() == words.len()).then_some(matcher.labels)
}

impl Matcher<'_> {
    fn peek_word(&self) -> Option<&Bytes> {
        self.words.get(self.labels.len())
    }

    fn is_at_keyword_of(&self, argument: &Argument) -> bool {
        self.peek_word().is_some_and(|word| begins_with(argument, word))
    }

    fn is_at_value(&self) -> bool {
        self.peek_word().is_some_and(|word| !has_keyword(self.grammar, word))
    }

    fn match_sequence(&mut self, arguments: &'static [Argument]) {
        for run in arguments.chunk_by(|one, other| is_option(one) && is_option(other)) {
            match run {
                [one] if !is_option(one) => {
                    if !one.optional || self.is_at_keyword_of(one) || self.is_at_value() {
                        self.match_argument(one);
                    }
                }
                options => self.match_options(options),
            }
        }
    }

    fn match_options(&mut self, options: &'static [Argument]) {
        // Bit n says that option n was taken. A keyword that cannot repeat is a value the second time.
        let mut taken = 0_u64;
        while let Some((nth, option)) = (0..u64::BITS)
            .zip(options)
            .find(|(nth, it)| (it.multiple || taken & (1 << nth) == 0) && self.is_at_keyword_of(it))
        {
            taken |= 1 << nth;
            self.match_argument(option);
        }
    }

    fn match_argument(&mut self, argument: &'static Argument) {
        if argument.token.is_some() {
            self.labels.push(WordLabel::Keyword);
        }
        loop {
            let before = self.labels.len();
            self.match_value(argument);
            if !argument.multiple || self.labels.len() == before || !self.is_at_value() {
                return;
            }
        }
    }

    fn match_value(&mut self, argument: &'static Argument) {
        match argument.kind {
            ArgumentKind::PureToken => {}
            ArgumentKind::Block(parts) => self.match_sequence(parts),
            ArgumentKind::OneOf(parts) => {
                let named = parts.iter().find(|it| self.is_at_keyword_of(it));
                if let Some(part) = named.or_else(|| parts.iter().find(|it| !is_option(it))) {
                    self.match_argument(part);
                }
            }
            ArgumentKind::String
            | ArgumentKind::Integer
            | ArgumentKind::UnixTime
            | ArgumentKind::Pattern => {
                if self.peek_word().is_some() {
                    self.labels.push(WordLabel::Value(argument));
                }
            }
        }
    }
}

/// Returns the parts of `argument` that can come first.
fn first_parts(argument: &Argument) -> &'static [Argument] {
    match argument.kind {
        ArgumentKind::OneOf(parts) => parts,
        ArgumentKind::Block(parts) => {
            parts.split_inclusive(|it| !it.optional).next().unwrap_or(&[])
        }
        _ => &[],
    }
}

/// Returns whether `argument` always begins with a keyword.
fn is_option(argument: &Argument) -> bool {
    let parts = first_parts(argument);
    argument.token.is_some() || (!parts.is_empty() && parts.iter().all(is_option))
}

fn begins_with(argument: &Argument, word: &[u8]) -> bool {
    match argument.token {
        // Switches such as `on` are the only keywords that are encoded in lower case.
        Some(token) if matches!(argument.kind, ArgumentKind::PureToken) => {
            word.eq_ignore_ascii_case(token.as_bytes())
        }
        Some(token) => token.as_bytes() == word,
        None => first_parts(argument).iter().any(|it| begins_with(it, word)),
    }
}

fn has_keyword(arguments: &[Argument], word: &[u8]) -> bool {
    arguments.iter().any(|argument| {
        argument.token.is_some_and(|token| token.as_bytes() == word)
            || matches!(argument.kind, ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts) if has_keyword(parts, word))
    })
}

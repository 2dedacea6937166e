//! A cursor over the arguments of a request, and the value parsers that all commands share.
//!
//! Parsing is zero-copy: the payload of a parsed command is a slice of the request.

use uuid::Uuid;

use crate::id::parse_uuid;
use crate::key::KeyRule;
use crate::keyword::pack_upper;
use crate::limits::KEYWORD_MAX_BYTES;
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::request::{RequestWords, Word};
use crate::stream_id::{EventName, StreamId};

/// A cursor over the arguments that follow the command name.
#[derive(Debug)]
pub(crate) struct Args<'a> {
    command: &'static str,
    subcommand: Option<&'static str>,
    words: RequestWords<'a>,
    /// The rule that turns the name after `KEY` into a partition key.
    pub(crate) key_rule: KeyRule,
}

/// An upper-case copy of an argument, stored on the stack. It is empty if the argument is too long to be a keyword.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Upper {
    bytes: [u8; KEYWORD_MAX_BYTES],
    len: usize,
}

impl<'a> Args<'a> {
    /// Creates a cursor at the start of `words`. `command` is the name used in error messages.
    pub(crate) fn new(command: &'static str, words: RequestWords<'a>) -> Self {
        Self { command, subcommand: None, words, key_rule: KeyRule::WholeName }
    }

    /// Sets the subcommand name to use in subsequent error messages.
    pub(crate) fn enter(&mut self, subcommand: &'static str) {
        self.subcommand = Some(subcommand);
    }

    /// Returns the command name in upper case.
    pub(crate) fn command(&self) -> &'static str {
        self.command
    }

    /// Returns the number of remaining arguments.
    pub(crate) fn len(&self) -> usize {
        self.words.len()
    }

    /// Returns true if no arguments remain.
    pub(crate) fn is_empty(&self) -> bool {
        self.words.len() == 0
    }

    /// Returns the next argument without consuming it.
    pub(crate) fn peek(&self) -> Option<Word<'a>> {
        self.words.peek()
    }

    /// Returns the argument after the next one without consuming either.
    pub(crate) fn peek_second(&self) -> Option<Word<'a>> {
        self.words.clone().nth(1)
    }

    /// Consumes the next argument, if there is one.
    pub(crate) fn next_word(&mut self) -> Option<Word<'a>> {
        self.words.next()
    }

    /// Consumes a required argument.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError::WrongArity`] if no arguments remain.
    pub(crate) fn word(&mut self) -> Result<Word<'a>, ParseError> {
        self.words.next().ok_or_else(|| self.wrong_arity())
    }

    /// Consumes the next argument as the value of `option`.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError::MissingValue`] if no arguments remain.
    pub(crate) fn value(&mut self, option: &'static str) -> Result<Word<'a>, ParseError> {
        match self.words.next() {
            Some(word) => Ok(word),
            None => Err(ParseError::MissingValue { option }),
        }
    }

    /// Parses the value of `option` with `read`. `fault` builds the error for an invalid value.
    ///
    /// # Errors
    ///
    /// Fails if the value is missing or `read` returns `None`.
    pub(crate) fn read<T>(
        &mut self,
        option: &'static str,
        read: impl FnOnce(&[u8]) -> Option<T>,
        fault: impl FnOnce(Quoted) -> ParseError,
    ) -> Result<T, ParseError> {
        let word = self.value(option)?;
        read(&word).ok_or_else(|| fault(Quoted::new(&word)))
    }

    /// Parses the value of `option` as a UUID. `what` names the value in error messages.
    ///
    /// # Errors
    ///
    /// Fails if the value is missing or is not a UUID.
    pub(crate) fn uuid(
        &mut self,
        option: &'static str,
        what: &'static str,
    ) -> Result<Uuid, ParseError> {
        self.read(option, parse_uuid, |word| ParseError::InvalidUuid { what, word })
    }

    /// Parses the next argument as a stream id.
    ///
    /// # Errors
    ///
    /// Fails if the argument is missing or is not a valid stream id.
    pub(crate) fn stream_id(&mut self) -> Result<StreamId, ParseError> {
        let word = self.word()?;
        StreamId::from_bytes(word.to_bytes()).map_err(ParseError::StreamId)
    }

    /// Parses the next argument as an event name.
    ///
    /// # Errors
    ///
    /// Fails if the argument is missing or is not a valid event name.
    pub(crate) fn event_name(&mut self) -> Result<EventName, ParseError> {
        let word = self.word()?;
        EventName::from_bytes(word.to_bytes()).map_err(ParseError::EventName)
    }

    /// Checks that all arguments were consumed.
    ///
    /// # Errors
    ///
    /// Returns [`ParseError::WrongArity`] if any remain.
    pub(crate) fn finish(&self) -> Result<(), ParseError> {
        if self.is_empty() { Ok(()) } else { Err(self.wrong_arity()) }
    }

    /// Returns the error for too few or too many arguments.
    pub(crate) fn wrong_arity(&self) -> ParseError {
        ParseError::WrongArity { command: self.command, subcommand: self.subcommand }
    }
}

impl Upper {
    /// Converts `word` to upper case.
    pub(crate) fn of(word: &[u8]) -> Self {
        match pack_upper(word) {
            Some(key) => Self { bytes: key.to_be_bytes(), len: word.len() },
            None => Self { bytes: [0; KEYWORD_MAX_BYTES], len: 0 },
        }
    }

    /// Returns the upper-case bytes.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

/// Stores the value of an option that may appear only once.
///
/// # Errors
///
/// Returns [`ParseError::AlreadySpecified`] if the option appeared before, even with the same or an empty value.
pub(crate) fn set_once<T>(
    slot: &mut Option<T>,
    option: &'static str,
    value: T,
) -> Result<(), ParseError> {
    if slot.is_some() {
        return Err(ParseError::AlreadySpecified { option });
    }
    *slot = Some(value);
    Ok(())
}

/// Parses a decimal `u64`. Leading zeros and one leading `+` are allowed.
pub fn parse_number(word: &[u8]) -> Option<u64> {
    let digits = word.strip_prefix(b"+").unwrap_or(word);
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, digit| {
        let value = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(value)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::request::{Request, Span};

    #[test]
    fn parse_number_accepts_only_unsigned_decimal_integers() {
        let rows: [(&[u8], Option<u64>); 10] = [
            (b"0", Some(0)),
            (b"+0", Some(0)),
            (b"00", Some(0)),
            (b"0042", Some(42)),
            (b"18446744073709551615", Some(u64::MAX)),
            (b"18446744073709551616", None),
            (b"", None),
            (b"+", None),
            (b"-1", None),
            (b"1 ", None),
        ];
        for (word, number) in rows {
            assert_eq!(parse_number(word), number, "{}", String::from_utf8_lossy(word));
        }
    }

    #[test]
    fn repeated_option_is_rejected_even_if_its_first_value_was_empty() {
        let mut slot = None;
        assert_eq!(set_once(&mut slot, "PAYLOAD", ""), Ok(()));
        let refused = set_once(&mut slot, "PAYLOAD", "x").unwrap_err();
        assert_eq!(refused.to_string(), "payload already specified");
    }

    #[test]
    fn an_overlong_argument_matches_no_keyword() {
        assert_eq!(Upper::of(b"expected_Version").as_bytes(), b"EXPECTED_VERSION");
        assert_eq!(Upper::of(&[b'x'; KEYWORD_MAX_BYTES + 1]).as_bytes(), b"");
    }

    #[test]
    fn arguments_are_consumed_in_order_and_errors_name_the_command_or_option() {
        let spans = [Span { start: 0, end: 1 }, Span { start: 1, end: 2 }];
        let frame = Bytes::from_static(b"ab");
        let request = Request::new(&frame, &spans);
        let mut args = Args::new("CLIENT", request.words());
        assert_eq!(args.peek().unwrap().as_bytes(), b"a");
        assert_eq!((args.len(), args.word().unwrap().as_bytes()), (2, &b"a"[..]));
        args.enter("ID");
        let refused = args.finish().unwrap_err();
        assert_eq!(refused.to_string(), "wrong number of arguments for 'client|id' command");
        assert_eq!(args.value("COUNT").unwrap().as_bytes(), b"b");
        assert_eq!(args.value("COUNT").unwrap_err().to_string(), "missing value for COUNT");
        assert_eq!(args.finish(), Ok(()));
    }
}

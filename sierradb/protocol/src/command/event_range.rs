//! Parses and encodes the start and end arguments of `ESCAN` and `EPSCAN`.

use crate::args::{Args, parse_number};
use crate::command::escan;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::range::{Range, RangeEnd, RangeStart};

/// Parses the optional start and end of a scan range, which default to the first and the last event.
///
/// The returned flag is true for the range `+ -`, the Redis notation for reading backwards. `what` is "version" or
/// "sequence", for error messages.
pub(super) fn parse_range(
    args: &mut Args<'_>,
    what: &'static str,
) -> Result<(Range, bool), ParseError> {
    let Some(word) = args.peek().filter(|word| !is_option(word)) else {
        return Ok((Range::ALL, false));
    };
    args.word()?;
    if &*word == b"+" && args.peek().is_some_and(|end| &*end == b"-") {
        args.word()?;
        return Ok((Range::ALL, true));
    }
    let start = match (&*word, parse_number(&word)) {
        (b"-", _) => RangeStart::First,
        (b"+", _) => return Err(ParseError::StartAtLast { what }),
        (_, Some(position)) => RangeStart::At(position),
        (_, None) => return Err(ParseError::InvalidStart { what, word: Quoted::new(&word) }),
    };
    let Some(word) = args.peek().filter(|word| !is_option(word)) else {
        return Ok((Range { start, end: RangeEnd::Last }, false));
    };
    args.word()?;
    let end = match (&*word, parse_number(&word)) {
        (b"+", _) => RangeEnd::Last,
        (b"-", _) => return Err(ParseError::EndAtFirst { what }),
        (_, Some(position)) => RangeEnd::At(position),
        (_, None) => return Err(ParseError::InvalidEnd { what, word: Quoted::new(&word) }),
    };
    Ok((Range { start, end }, false))
}

fn is_option(word: &[u8]) -> bool {
    escan::OPTIONS.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
}

pub(super) fn encode_range(range: Range, words: &mut Words) {
    words.text(range.start);
    words.text(range.end);
}

//! The conditions of `EWRITE`, each of which follows the word `CHECK`.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{STREAM_ID, parse_option_number};
use crate::command::ewrite::CLAUSES;
use crate::command::filter_options::{NAME, PREFIX, TAG, encode_selector, take_selector_option};
use crate::command::spec::{Argument, ArgumentKind as Kind};
use crate::command::suggest::unknown_option;
use crate::command::words::Words;
use crate::filter::{Condition, Selector};
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;
use crate::version::ExpectedVersion;

pub(super) const CHECK: Argument = Argument::option(
    "CHECK",
    "condition",
    Kind::OneOf(&[
        Argument::new("stream", Kind::Block(&[STREAM_ID, Argument::new("version", Kind::String)]))
            .with_token("STREAM"),
        Argument::new(
            "absent",
            Kind::Block(&[
                TAG.optional().multiple(),
                NAME.optional().multiple(),
                PREFIX.optional().multiple(),
                Argument::option("FROM", "sequence", Kind::Integer),
            ]),
        ),
    ]),
)
.multiple();

/// Parses the arguments after `CHECK`, up to the next clause of the write.
pub(super) fn parse_condition(args: &mut Args<'_>) -> Result<Condition, ParseError> {
    let (mut selector, mut from, mut stream) = (Selector::new(), None, None);
    while let Some(word) = args.peek() {
        let upper = Upper::of(&word);
        if CLAUSES.iter().any(|it| it.as_bytes() == upper.as_bytes()) {
            break;
        }
        args.word()?;
        match upper.as_bytes() {
            b"STREAM" if stream.is_some() => return Err(ParseError::SharedCheck),
            b"STREAM" => stream = Some(parse_stream_condition(args)?),
            b"OR" => return Err(ParseError::OrInCheck),
            b"FROM" => set_once(&mut from, "FROM", parse_option_number(args, "FROM", "sequence")?)?,
            option => {
                if !take_selector_option(&mut selector, option, args)? {
                    let expected = &["STREAM", "TAG", "NAME", "PREFIX", "FROM", "CHECK", "EVENT"];
                    return Err(unknown_option(args.command(), expected, &word));
                }
            }
        }
    }
    match (stream, selector.is_empty() && from.is_none()) {
        (Some(condition), true) => Ok(condition),
        (Some(_), false) => Err(ParseError::SharedCheck),
        (None, true) => Err(ParseError::EmptyCheck),
        (None, false) => Ok(Condition::Absent { selector, from: from.unwrap_or(0) }),
    }
}

/// Parses the arguments after `STREAM`. The version `any` is refused, because it would check nothing.
fn parse_stream_condition(args: &mut Args<'_>) -> Result<Condition, ParseError> {
    let stream_id =
        StreamId::from_bytes(args.value("STREAM")?.to_bytes()).map_err(ParseError::StreamId)?;
    let read =
        |word: &[u8]| ExpectedVersion::from_word(word).filter(|it| *it != ExpectedVersion::Any);
    let expected = args.read("STREAM", read, |word| ParseError::InvalidCheckVersion { word })?;
    Ok(Condition::Stream { stream_id, expected })
}

pub(super) fn encode_condition(condition: &Condition, words: &mut Words) {
    words.keyword("CHECK");
    match condition {
        Condition::Stream { stream_id, expected } => {
            words.keyword("STREAM");
            words.bytes(stream_id.to_bytes());
            words.text(expected);
        }
        Condition::Absent { selector, from } => {
            encode_selector(selector, words);
            // Emit even the default `FROM 0` if the selector is empty, because a `CHECK` without options is invalid.
            words.option("FROM", (*from > 0 || selector.is_empty()).then_some(from));
        }
    }
}

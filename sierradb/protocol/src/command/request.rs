//! Parses a request into a command, and encodes a command as arguments.

use bytes::Bytes;

use crate::args::{Args, Upper};
use crate::command::command_hints::CommandNote;
use crate::command::spec::Spec;
use crate::command::table::{self, Command};
use crate::command::words::Words;
use crate::key::KeyRule;
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::request::{Request, RequestWords, Span, Word};

impl Command {
    /// Parses a request. Payloads and names share the request's memory instead of being copied.
    ///
    /// The commands for one stream keep their key as a UUID, so `KEY <name>` is resolved here, with the database's key
    /// rule `rule`.
    ///
    /// # Errors
    ///
    /// Returns a [`ParseError`] with the exact text to send to the client. An empty request is reported as an unknown
    /// command with an empty name.
    pub fn parse(request: &Request<'_>, rule: KeyRule) -> Result<Self, ParseError> {
        let mut words = request.words();
        let name = words.next().map(Word::as_bytes).unwrap_or_default();
        let Some(spec) = table::find(name) else { return Err(unknown_command(name, words)) };
        let mut args = Args::new(spec.name, words);
        args.key_rule = rule;
        if !spec.accepts_arity(args.len() + 1) {
            return Err(args.wrong_arity());
        }
        if !spec.subcommands.is_empty()
            && let Some(word) = args.next_word()
        {
            return parse_subcommand(spec, &word, &mut args);
        }
        spec.parse_args(&mut args)
    }

    /// Like [`Command::parse`], but takes separate arguments, copies them into one buffer, and uses the default key rule.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Command::parse`].
    pub fn from_args(words: &[Bytes]) -> Result<Self, ParseError> {
        let mut start = 0;
        let span = |word: &Bytes| {
            let span = Span { start, end: start + word.len() };
            start = span.end;
            span
        };
        let spans: Vec<_> = words.iter().map(span).collect();
        Self::parse(&Request::new(&words.concat().into(), &spans), KeyRule::default())
    }

    /// Encodes the request as arguments, command name first. Options with their default value are omitted.
    pub fn to_args(&self) -> Vec<Bytes> {
        let mut words = Words::new(self.spec().name);
        self.encode(&mut words);
        words.finish()
    }
}

fn parse_subcommand(spec: &Spec, word: &[u8], args: &mut Args<'_>) -> Result<Command, ParseError> {
    let Some(found) = spec.subcommand(Upper::of(word).as_bytes()) else {
        let subcommand = Quoted::new(word);
        return Err(ParseError::UnknownSubcommand { command: spec.name, subcommand });
    };
    args.enter(found.name);
    if !found.accepts_arity(args.len() + 2) {
        return Err(args.wrong_arity());
    }
    found.parse_args(args)
}

/// Builds the "unknown command" error in Redis's format, which quotes up to 128 bytes of arguments.
fn unknown_command(name: &[u8], words: RequestWords<'_>) -> ParseError {
    use crate::limits::QUOTED_MAX_BYTES;
    use crate::quote::truncate_utf8;

    let mut arguments = String::new();
    for word in words {
        let Some(room) = QUOTED_MAX_BYTES.checked_sub(arguments.len()).filter(|room| *room > 0)
        else {
            break;
        };
        arguments.push_str(&Quoted::new(truncate_utf8(&word, room)).to_string());
        arguments.push(' ');
    }
    let note = CommandNote::for_unknown(name);
    ParseError::UnknownCommand { name: Quoted::new(name), arguments: arguments.into(), note }
}

#[cfg(test)]
mod tests;

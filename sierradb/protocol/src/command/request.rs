//! Parses a request into a command, and encodes a command as arguments.

use bytes::Bytes;

use crate::args::{Args, Upper};
use crate::command::command_hints::CommandNote;
use crate::command::spec::Spec;
use crate::command::table::{self, AnyCommand, Command};
use crate::command::words::Words;
use crate::key::KeyRule;
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::request::{Request, RequestWords, Span, Word};

impl AnyCommand {
    /// Parses a request. Payloads and names share the request's memory instead of being copied.
    ///
    /// The commands for one stream keep their key as a UUID, so `KEY <name>` is resolved here, with the default key
    /// rule. Use [`AnyCommand::parse_with`] for a database that may have another rule.
    ///
    /// # Errors
    ///
    /// Returns a [`ParseError`] with the exact text to send to the client. An empty request is reported as an unknown
    /// command with an empty name.
    pub fn parse(request: &Request<'_>) -> Result<Self, ParseError> {
        Self::parse_with(request, KeyRule::WholeName)
    }

    /// Like [`AnyCommand::parse`], but for a database with the key rule `rule`.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`AnyCommand::parse`].
    pub fn parse_with(request: &Request<'_>, rule: KeyRule) -> Result<Self, ParseError> {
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

    /// Like [`AnyCommand::parse`], but takes separate arguments and copies them into one buffer.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`AnyCommand::parse`].
    pub fn from_args(words: &[Bytes]) -> Result<Self, ParseError> {
        let mut start = 0;
        let span = |word: &Bytes| {
            let span = Span { start, end: start + word.len() };
            start = span.end;
            span
        };
        let spans: Vec<_> = words.iter().map(span).collect();
        Self::parse(&Request::new(&words.concat().into(), &spans))
    }

    /// Encodes the request as arguments, command name first. Options with their default value are omitted.
    pub fn to_args(&self) -> Vec<Bytes> {
        let mut words = Words::new(self.spec().name);
        self.encode(&mut words);
        words.finish()
    }

    /// Returns the inner [`Command`] if this is the `Base` variant.
    pub fn as_base(&self) -> Option<&Command> {
        if let Self::Base(command) = self { Some(command) } else { None }
    }

    fn into_base(self) -> Result<Command, ParseError> {
        if let Self::Base(command) = self { Ok(command) } else { Err(ParseError::Syntax) }
    }
}

impl From<Command> for AnyCommand {
    fn from(command: Command) -> Self {
        Self::Base(command)
    }
}

impl Command {
    /// Like [`AnyCommand::parse`], but accepts only the requests that `Command` can express.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid. Returns [`ParseError::Syntax`] if only [`AnyCommand`] can express it.
    pub fn parse(request: &Request<'_>) -> Result<Self, ParseError> {
        AnyCommand::parse(request)?.into_base()
    }

    /// Like [`AnyCommand::from_args`], but accepts only the requests that `Command` can express.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Command::parse`].
    pub fn from_args(words: &[Bytes]) -> Result<Self, ParseError> {
        AnyCommand::from_args(words)?.into_base()
    }

    /// Encodes the request as arguments, command name first. Options with their default value are omitted.
    pub fn to_args(&self) -> Vec<Bytes> {
        let mut words = Words::new(self.spec().name);
        self.encode(&mut words);
        words.finish()
    }
}

fn parse_subcommand(
    spec: &Spec,
    word: &[u8],
    args: &mut Args<'_>,
) -> Result<AnyCommand, ParseError> {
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

//! Parses a request into a command, and encodes a command as arguments.

use bytes::Bytes;

use crate::args::{Args, Upper};
use crate::command::instead::CommandNote;
use crate::command::spec::Spec;
use crate::command::table::{self, AnyCommand, Command};
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::request::{Request, RequestWords, Span, Word};

impl AnyCommand {
    /// Understands the words of one request. Payloads, names and the like share its memory, nothing is copied.
    ///
    /// # Errors
    ///
    /// [`ParseError`], with the exact text of the wire contract; then nothing has been done. No words at all are the
    /// unknown command of no name.
    pub fn parse(request: &Request<'_>) -> Result<Self, ParseError> {
        let mut words = request.words();
        let name = words.next().map(Word::as_bytes).unwrap_or_default();
        let Some(spec) = table::find(name) else { return Err(unknown_command(name, words)) };
        let mut args = Args::new(spec.name, words);
        if !spec.takes(args.len() + 1) {
            return Err(args.wrong_arity());
        }
        if !spec.subcommands.is_empty()
            && let Some(word) = args.next_word()
        {
            return parse_subcommand(spec, &word, &mut args);
        }
        spec.read(&mut args)
    }

    /// As [`AnyCommand::parse`], of words that lie apart; they are copied.
    ///
    /// # Errors
    ///
    /// As [`AnyCommand::parse`].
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

    /// The words of the request, command name first. Options with their default value are left out.
    pub fn to_args(&self) -> Vec<Bytes> {
        let mut words = Words::new(self.spec().name);
        self.encode(&mut words);
        words.finish()
    }

    /// The request as a [`Command`], if it is one.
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
    /// As [`AnyCommand::parse`], for the base set of requests.
    ///
    /// # Errors
    ///
    /// As there. A request that only [`AnyCommand`] can express is [`ParseError::Syntax`].
    pub fn parse(request: &Request<'_>) -> Result<Self, ParseError> {
        AnyCommand::parse(request)?.into_base()
    }

    /// As [`AnyCommand::from_args`], for the base set of requests.
    ///
    /// # Errors
    ///
    /// As [`Command::parse`].
    pub fn from_args(words: &[Bytes]) -> Result<Self, ParseError> {
        AnyCommand::from_args(words)?.into_base()
    }

    /// The words of the request, command name first. Options with their default value are left out.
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
    if !found.takes(args.len() + 2) {
        return Err(args.wrong_arity());
    }
    found.read(args)
}

/// As Redis words it, with the arguments until they fill 128 bytes.
fn unknown_command(name: &[u8], words: RequestWords<'_>) -> ParseError {
    use crate::limits::QUOTED_MAX_BYTES;
    use crate::quote::cut;

    let mut arguments = String::new();
    for word in words {
        let Some(room) = QUOTED_MAX_BYTES.checked_sub(arguments.len()).filter(|room| *room > 0)
        else {
            break;
        };
        arguments.push_str(&Quoted::new(cut(&word, room)).to_string());
        arguments.push(' ');
    }
    let note = CommandNote::of(name);
    ParseError::UnknownCommand { name: Quoted::new(name), arguments: arguments.into(), note }
}

#[cfg(test)]
mod tests;

//! The options of ESUB and EPSUB.

use std::num::NonZeroU32;

use crate::args::{Args, Upper, parse_number, set_once};
use crate::command::follow_from::FollowFrom;
use crate::command::words::Words;
use crate::parse_error::ParseError;

/// The type of push frame in which a subscription delivers its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum PushKind {
    /// The server chooses the frame type from the client library's name: `event` if that library treats `message`
    /// frames as pub/sub, and otherwise `message`.
    #[default]
    Suited,
    /// `subscribe` and `message` frames, which client libraries may mistake for pub/sub.
    Message,
    /// `event` frames, which no library mistakes for pub/sub. No `subscribe` frame is sent.
    Event,
}

/// Collects `FROM`, `WINDOW` and `PUSH` during parsing.
#[derive(Debug)]
pub(super) struct FollowOptions<Name> {
    from: Option<FollowFrom<Name>>,
    window: Option<NonZeroU32>,
    push: Option<PushKind>,
}

impl<Name> Default for FollowOptions<Name> {
    fn default() -> Self {
        Self { from: None, window: None, push: None }
    }
}

impl<Name> FollowOptions<Name> {
    pub(super) fn set_from(&mut self, from: FollowFrom<Name>) -> Result<(), ParseError> {
        set_once(&mut self.from, "FROM", from)
    }

    /// Parses the value of `WINDOW` or `PUSH`. Returns false if `option` is neither.
    pub(super) fn parse_option(
        &mut self,
        option: &[u8],
        args: &mut Args<'_>,
    ) -> Result<bool, ParseError> {
        match option {
            b"WINDOW" => {
                let read = |word: &[u8]| u32::try_from(parse_number(word)?).ok()?.try_into().ok();
                let fault = |word| ParseError::InvalidWindow { word };
                set_once(&mut self.window, "WINDOW", args.read("WINDOW", read, fault)?)?;
            }
            b"PUSH" => {
                let read = |word: &[u8]| match Upper::of(word).as_bytes() {
                    b"MESSAGE" => Some(PushKind::Message),
                    b"EVENT" => Some(PushKind::Event),
                    _ => None,
                };
                let fault = |word| ParseError::InvalidPush { word };
                set_once(&mut self.push, "PUSH", args.read("PUSH", read, fault)?)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn finish(self) -> (FollowFrom<Name>, Option<NonZeroU32>, PushKind) {
        let from = self.from.unwrap_or(FollowFrom::Latest);
        (from, self.window, self.push.unwrap_or_default())
    }
}

pub(super) fn encode_push(push: PushKind, words: &mut Words) {
    match push {
        PushKind::Suited => {}
        PushKind::Message | PushKind::Event => words.option("PUSH", Some(push.as_str())),
    }
}

//! The push frames of subscriptions.
//!
//! Frames are written with [`Sink::push`]. RESP2 has no push type, so on a RESP2 connection the encoder converts them
//! to arrays.

use bytes::Bytes;
use uuid::Uuid;

use crate::command::PushKind;
use crate::error_code::ErrorCode;
use crate::reply::event::{Event, EventView};
use crate::reply::fields::ReplyError;
use crate::reply::pull::{read_positions, write_positions};
use crate::value::{Sink, Value};

/// A decoded push frame of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Confirms a new subscription. It is sent only with `PUSH message`.
    Subscribed {
        /// The id of the new subscription.
        subscription_id: Uuid,
        /// The number of subscriptions that the connection now has.
        count: u64,
    },
    /// Delivers one event.
    Event {
        /// The subscription that delivers the event.
        subscription_id: Uuid,
        /// The zero-based delivery number within the subscription. Pass it to `EACK` to acknowledge the event.
        cursor: u64,
        /// The delivered event.
        event: Box<Event>,
    },
    /// Warns that the requested start position is beyond the end of some streams or partitions. The subscription will
    /// skip their new events until they reach that position.
    Ahead {
        /// The subscription that the warning applies to.
        subscription_id: Uuid,
        /// The cursor (delivery number) that the subscription's next event will have.
        next_cursor: u64,
        /// For each stream or partition that has not reached its requested start position, the version or sequence of
        /// its next event.
        ends: Vec<(Bytes, u64)>,
    },
    /// Reports that the subscription skipped trimmed events. It is sent only with `PUSH event`.
    Trimmed {
        /// The subscription that skipped the events.
        subscription_id: Uuid,
        /// The cursor (delivery number) that the subscription's next event will have.
        next_cursor: u64,
        /// For each stream id or partition, the number of skipped events that no earlier frame has reported.
        counts: Vec<(Bytes, u64)>,
    },
    /// The subscription has ended.
    Ended {
        /// Whether the subscription failed or the server closed it.
        end: FrameEnd,
        /// The subscription that ended.
        subscription_id: Uuid,
        /// The cursor (delivery number) that the next event would have had if the subscription had continued.
        next_cursor: u64,
        /// The code of the error that ended the subscription.
        code: ErrorCode,
        /// The message of the error that ended the subscription.
        text: String,
    },
}

/// How a subscription ended, when the client did not unsubscribe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FrameEnd {
    /// The subscription failed and cannot continue.
    Error,
    /// The server closed the subscription, for example at shutdown.
    End,
}

/// Writes the `subscribe` frame, which confirms a new subscription. Subscriptions with `PUSH event` do not receive this
/// frame.
pub fn write_subscribed<S: Sink + ?Sized>(sink: &mut S, subscription_id: Uuid, count: u64) {
    sink.push(3);
    sink.word("subscribe");
    sink.uuid(subscription_id);
    sink.integer(count);
}

/// Writes a frame with an event, without allocating.
pub fn write_event_frame<'a, S: Sink + ?Sized>(
    sink: &mut S,
    kind: PushKind,
    subscription_id: Uuid,
    cursor: u64,
    event: EventView<'a, impl IntoIterator<Item = &'a [u8]>>,
) {
    sink.push(4);
    sink.word(kind.as_str());
    sink.uuid(subscription_id);
    sink.integer(cursor);
    event.write(None, sink);
}

/// Writes the `trimmed` frame for `count` skipped events of the stream or partition `source`.
pub fn write_trimmed<S: Sink + ?Sized>(
    sink: &mut S,
    subscription_id: Uuid,
    next_cursor: u64,
    source: Bytes,
    count: u64,
) {
    sink.push(4);
    sink.word("trimmed");
    sink.uuid(subscription_id);
    sink.integer(next_cursor);
    write_positions(sink, [(source, count)].into_iter());
}

/// Writes the `ahead` frame, which lists the streams or partitions whose requested start position is beyond their end.
pub fn write_ahead<S: Sink + ?Sized>(
    sink: &mut S,
    subscription_id: Uuid,
    next_cursor: u64,
    ends: impl ExactSizeIterator<Item = (Bytes, u64)>,
) {
    sink.push(4);
    sink.word("ahead");
    sink.uuid(subscription_id);
    sink.integer(next_cursor);
    write_positions(sink, ends);
}

/// Writes the final frame of a subscription that failed or that the server closed.
pub fn write_end<S: Sink + ?Sized>(
    sink: &mut S,
    end: FrameEnd,
    subscription_id: Uuid,
    next_cursor: u64,
    code: ErrorCode,
    text: &str,
) {
    sink.push(4);
    sink.word(end.as_str());
    sink.uuid(subscription_id);
    sink.integer(next_cursor);
    sink.bulk(format!("{code} {text}").as_bytes());
}

impl Frame {
    /// Decodes a frame.
    ///
    /// # Errors
    ///
    /// Fails if `value` is not a valid subscription frame.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fault = || value.unexpected("a frame of a subscription");
        let (kind, rest) = value.items()?.split_first().ok_or_else(fault)?;
        let end = match (kind.text()?, rest) {
            ("subscribe", [id, count]) => {
                let (subscription_id, count) = (id.uuid()?, count.number()?);
                return Ok(Self::Subscribed { subscription_id, count });
            }
            ("message" | "event", [id, cursor, event]) => {
                let event = Box::new(Event::read(event)?);
                let (subscription_id, cursor) = (id.uuid()?, cursor.number()?);
                return Ok(Self::Event { subscription_id, cursor, event });
            }
            ("ahead", [id, cursor, ends]) => {
                let (subscription_id, next_cursor) = (id.uuid()?, cursor.number()?);
                let ends = read_positions(ends)?;
                return Ok(Self::Ahead { subscription_id, next_cursor, ends });
            }
            ("trimmed", [id, cursor, counts]) => {
                let (subscription_id, next_cursor) = (id.uuid()?, cursor.number()?);
                let counts = read_positions(counts)?;
                return Ok(Self::Trimmed { subscription_id, next_cursor, counts });
            }
            ("error", _) => FrameEnd::Error,
            ("end", _) => FrameEnd::End,
            _ => return Err(fault()),
        };
        let [id, next_cursor, why] = rest else { return Err(fault()) };
        let (word, text) = why.text()?.split_once(' ').ok_or_else(fault)?;
        Ok(Self::Ended {
            end,
            subscription_id: id.uuid()?,
            next_cursor: next_cursor.number()?,
            code: ErrorCode::from_word(word).ok_or_else(fault)?,
            text: text.to_owned(),
        })
    }
}

impl PushKind {
    /// Returns the type name that event frames start with.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Suited | Self::Message => "message",
            Self::Event => "event",
        }
    }
}

impl FrameEnd {
    /// Returns the type name that the final frame starts with.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::End => "end",
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reply::event::tests::any_event;
    use crate::reply::fields::to_resp2;

    const ID: Uuid = Uuid::from_u128(0x17c9_74b9_da4e_49d9_84c3_ba53_7f91_1e12);

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn event_frames_round_trip(event in any_event(), cursor in 0..u64::MAX >> 1) {
            for kind in [PushKind::Message, PushKind::Event] {
                let value = Value::collect(|sink| {
                    write_event_frame(sink, kind, ID, cursor, event.view());
                });
                let event = Box::new(event.clone());
                let frame = Frame::Event { subscription_id: ID, cursor, event };
                prop_assert_eq!(Frame::read(&value), Ok(frame.clone()));
                prop_assert_eq!(Frame::read(&to_resp2(value)), Ok(frame));
            }
        }
    }

    #[test]
    fn subscribe_error_and_end_frames_round_trip() {
        let value = Value::collect(|sink| write_subscribed(sink, ID, 1));
        assert_eq!(Frame::read(&value), Ok(Frame::Subscribed { subscription_id: ID, count: 1 }));
        for end in [FrameEnd::Error, FrameEnd::End] {
            let text = "server is shutting down";
            let value =
                Value::collect(|sink| write_end(sink, end, ID, 12, ErrorCode::TryAgain, text));
            let text = text.to_owned();
            let subscription_id = ID;
            let frame = Frame::Ended {
                end,
                subscription_id,
                next_cursor: 12,
                code: ErrorCode::TryAgain,
                text,
            };
            assert_eq!(Frame::read(&value), Ok(frame));
            let Value::Push(items) = value else { panic!("a push") };
            assert_eq!(items[3], Value::Bulk("TRYAGAIN server is shutting down".into()));
        }
    }

    #[test]
    fn ahead_frames_round_trip() {
        let ends: Vec<(Bytes, u64)> = vec![("user-1".into(), 0), ("7".into(), 3_951)];
        let value = Value::collect(|sink| write_ahead(sink, ID, 12, ends.clone().into_iter()));
        let frame = Frame::Ahead { subscription_id: ID, next_cursor: 12, ends };
        assert_eq!(Frame::read(&value).as_ref(), Ok(&frame));
        assert_eq!(Frame::read(&to_resp2(value)), Ok(frame));
    }

    #[test]
    fn trimmed_frames_round_trip() {
        let value = Value::collect(|sink| write_trimmed(sink, ID, 2, "s".into(), 3));
        let counts = vec![("s".into(), 3)];
        let frame = Frame::Trimmed { subscription_id: ID, next_cursor: 2, counts };
        assert_eq!(Frame::read(&value).as_ref(), Ok(&frame));
        assert_eq!(Frame::read(&to_resp2(value)), Ok(frame));
    }

    #[test]
    fn malformed_and_unknown_frames_are_rejected() {
        let word = |word: &str| Value::Simple(word.into());
        for value in [
            Value::Null,
            Value::Push(vec![]),
            Value::Push(vec![word("subscribe")]),
            Value::Push(vec![word("pmessage"), Value::Null, Value::Null, Value::Null]),
            Value::Push(vec![word("end"), Value::Null, Value::Null, word("NEVER heard")]),
        ] {
            assert!(Frame::read(&value).is_err(), "{value:?}");
        }
    }
}

//! The replies of `EERASE` and `ERETAIN`.

use crate::command::RetentionRule;
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::group::{nullable, write_number};
use crate::value::{Sink, Value};

/// The reply of `EERASE`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erased {
    /// The events that are erased now, including those that an earlier command erased.
    pub erased: u64,
    /// The other events. Reads show them as erased, but their 1 to 3 bytes of content stay on disk.
    pub skipped: u64,
    /// The nodes whose files may still hold the content. Repeat the command until this is 0.
    pub pending: u64,
}

impl Erased {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(3);
        write_number(sink, "erased", self.erased);
        write_number(sink, "skipped", self.skipped);
        write_number(sink, "pending", self.pending);
    }

    /// Reads the reply.
    ///
    /// # Errors
    ///
    /// If it is another one, or a refusal.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            erased: fields.get("erased")?.number()?,
            skipped: fields.get("skipped")?.number()?,
            pending: fields.get("pending")?.number()?,
        })
    }
}

/// The reply of `ERETAIN SET … DRYRUN`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetentionEstimate {
    /// The visible events that exceed the rule now, whether or not a consumer group holds them back.
    pub events: u64,
    /// The size of their content.
    pub bytes: u64,
}

impl RetentionEstimate {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(2);
        write_number(sink, "events", self.events);
        write_number(sink, "bytes", self.bytes);
    }

    /// Reads the reply.
    ///
    /// # Errors
    ///
    /// If it is another one, or a refusal.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self { events: fields.get("events")?.number()?, bytes: fields.get("bytes")?.number()? })
    }
}

/// One item of the reply of `ERETAIN LIST`, which is an array.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedRule {
    /// The rule.
    pub rule: RetentionRule,
    /// The consumer groups that kept it from trimming an event when it was last applied.
    pub held_by: Vec<String>,
}

impl ListedRule {
    /// Creates the item from its fields.
    pub fn new(rule: RetentionRule, held_by: Vec<String>) -> Self {
        Self { rule, held_by }
    }

    /// Writes the item.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        let RetentionRule { prefix, age_ms, count, bytes } = &self.rule;
        sink.map(5);
        sink.word("prefix");
        sink.bulk(prefix.as_bytes());
        for (name, limit) in [("age_ms", age_ms), ("count", count), ("bytes", bytes)] {
            sink.word(name);
            match limit {
                Some(limit) => sink.integer(*limit),
                None => sink.null(),
            }
        }
        sink.word("held_by");
        sink.array(self.held_by.len());
        self.held_by.iter().for_each(|group| sink.bulk(group.as_bytes()));
    }

    /// Reads the whole reply.
    ///
    /// # Errors
    ///
    /// If it is another one, or a refusal.
    pub fn read_all(value: &Value) -> Result<Vec<Self>, ReplyError> {
        let read = |value: &Value| {
            let fields = Fields::of(value)?;
            let limit = |name| nullable(&fields, name)?.map(Value::number).transpose();
            let rule = RetentionRule {
                prefix: fields.get("prefix")?.text()?.to_owned(),
                age_ms: limit("age_ms")?,
                count: limit("count")?,
                bytes: limit("bytes")?,
            };
            let groups = fields.get("held_by")?.items()?.iter();
            let held_by = groups.map(|it| it.text().map(str::to_owned));
            Ok(Self { rule, held_by: held_by.collect::<Result<_, _>>()? })
        };
        value.items()?.iter().map(read).collect()
    }
}

//! The filter options of `EREAD`, `EALL` and `EPSUB`, and the selectors that they share with `CHECK`.

use bytes::Bytes;

use crate::args::{Args, parse_number, set_once};
use crate::command::spec::{Argument, ArgumentKind as Kind};
use crate::command::words::Words;
use crate::filter::{Filter, FilterError, Selector, check_value};
use crate::limits::{ALTERNATIVES_MAX, SELECTOR_VALUES_MAX, TAGS_MAX, TIMESTAMP_MAX_MS};
use crate::parse_error::ParseError;

pub(super) const NAME: Argument = Argument::new("event_name", Kind::String).with_token("NAME");

pub(super) const PREFIX: Argument = Argument::new("text", Kind::String).with_token("PREFIX");

pub(super) const TAG: Argument = Argument::new("tag", Kind::String).with_token("TAG");

pub(super) const FILTER: Argument = Argument::new(
    "filter",
    Kind::OneOf(&[
        NAME,
        PREFIX,
        TAG,
        Argument::token("OR", "or"),
        Argument::new("timestamp", Kind::UnixTime).with_token("SINCE"),
        Argument::token("NOPAYLOAD", "nopayload"),
    ]),
)
.optional()
.multiple();

#[derive(Debug, Default)]
pub(super) struct FilterOptions {
    /// The selectors that precede the most recent `OR`.
    ended: Vec<Selector>,
    current: Selector,
    since_ms: Option<u64>,
    no_payload: Option<()>,
}

impl FilterOptions {
    /// Parses the upper-case keyword `option` and its value, if it has one. Returns false if `option` is not a filter
    /// option.
    pub(super) fn parse_option(
        &mut self,
        option: &[u8],
        args: &mut Args<'_>,
    ) -> Result<bool, ParseError> {
        match option {
            b"OR" => self.end_alternative()?,
            b"SINCE" => {
                let read = |word: &[u8]| parse_number(word).filter(|ms| *ms <= TIMESTAMP_MAX_MS);
                let fault = |word| ParseError::InvalidTimestamp { word };
                set_once(&mut self.since_ms, "SINCE", args.read("SINCE", read, fault)?)?;
            }
            b"NOPAYLOAD" => set_once(&mut self.no_payload, "NOPAYLOAD", ())?,
            _ => return take_selector_option(&mut self.current, option, args),
        }
        Ok(true)
    }

    /// Returns the filter. It is empty if and only if the request has no filter option.
    pub(super) fn finish(self) -> Result<Filter, ParseError> {
        let Self { ended: mut alternatives, current, since_ms, no_payload } = self;
        if !current.is_empty() {
            alternatives.push(current);
        } else if !alternatives.is_empty() {
            return Err(FilterError::EmptyAlternative.into());
        }
        Ok(Filter { alternatives, since_ms, omits_payload: no_payload.is_some() })
    }

    fn end_alternative(&mut self) -> Result<(), FilterError> {
        if self.current.is_empty() {
            return Err(FilterError::EmptyAlternative);
        }
        self.ended.push(std::mem::take(&mut self.current));
        // Another alternative must follow this `OR`, so reaching the maximum here means that the filter would exceed
        // it.
        if self.ended.len() == ALTERNATIVES_MAX {
            return Err(FilterError::TooManyAlternatives);
        }
        Ok(())
    }
}

/// If the upper-case argument `upper` is a filter keyword, returns that keyword as a static string.
pub(super) fn filter_keyword(upper: &[u8]) -> Option<&'static str> {
    ["NAME", "PREFIX", "TAG", "OR", "SINCE", "NOPAYLOAD"]
        .into_iter()
        .find(|it| it.as_bytes() == upper)
}

/// Parses the value of the upper-case keyword `option` and adds it to `selector`. Returns false if `option` is not
/// `NAME`, `PREFIX` or `TAG`.
pub(super) fn take_selector_option(
    selector: &mut Selector,
    option: &[u8],
    args: &mut Args<'_>,
) -> Result<bool, ParseError> {
    match option {
        b"NAME" => take_value(&mut selector.names, "NAME", SELECTOR_VALUES_MAX, args)?,
        b"PREFIX" => take_value(&mut selector.prefixes, "PREFIX", SELECTOR_VALUES_MAX, args)?,
        b"TAG" => take_value(&mut selector.tags, "TAG", TAGS_MAX, args)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses the value of the option `word` and adds it to `values`. Fails if `values` already has `limit` entries.
pub(super) fn take_value(
    values: &mut Vec<Bytes>,
    word: &'static str,
    limit: usize,
    args: &mut Args<'_>,
) -> Result<(), ParseError> {
    if values.len() >= limit {
        return Err(FilterError::TooMany { word, limit }.into());
    }
    let value = args.value(word)?;
    check_value(word, &value)?;
    values.push(value.to_bytes());
    Ok(())
}

pub(super) fn encode_selector(selector: &Selector, words: &mut Words) {
    words.repeat_option("NAME", &selector.names);
    words.repeat_option("PREFIX", &selector.prefixes);
    words.repeat_option("TAG", &selector.tags);
}

pub(super) fn encode_filter(filter: &Filter, words: &mut Words) {
    for (index, selector) in filter.alternatives.iter().enumerate() {
        if index > 0 {
            words.keyword("OR");
        }
        encode_selector(selector, words);
    }
    words.option("SINCE", filter.since_ms);
    words.flag("NOPAYLOAD", filter.omits_payload);
}

#[cfg(test)]
mod tests;

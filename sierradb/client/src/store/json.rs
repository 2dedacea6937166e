//! Stores the variants of a serde enum as events with JSON payloads.

mod aliases;
mod integers;
mod shape;

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, VariantAccess, Visitor,
};
use serde::{Deserializer, Serialize};
use serde_json::Error;
use serde_json::de::SliceRead;

use super::codec::Codec;
use super::event::NOTICE_TYPE;
use super::event_types::EventTypes;
use crate::base::error::BoxError;
pub(super) use integers::LargeIntegers;
use shape::Shape;

const NOT_AN_ENUM: &str = "the events must be an enum without #[serde(tag)] or #[serde(untagged)]: change it, or use another codec";

/// The default [`Codec`], for an enum with serde's default representation.
///
/// The name of a variant is the event's type, and its content is the payload. So `Deposited { amount: 5 }` has the
/// payload `{"amount":5}`, and a unit variant has `{}`. `#[serde(rename)]` and `#[serde(alias)]` apply, and a variant with
/// `#[serde(other)]` stands for all unknown types. Data that would be read back differently, such as a NaN or `Some(None)`,
/// is refused.
///
/// An alias works like [`Upgrades::rename`](super::Upgrades::rename), except that an erased event keeps its stored name.
#[derive(Debug, Clone, Copy, Default)]
pub struct Json;

impl<E: Serialize + DeserializeOwned> Codec<E> for Json {
    fn encode(&self, data: &E) -> Result<(String, Vec<u8>), BoxError> {
        let json = serde_json::to_vec(data)?;
        let (event_type, payload) = split_variant(&json).ok_or(NOT_AN_ENUM)?;
        // An unreadable event would fail every later load of its stream.
        let decoded = match Codec::<E>::decode(self, &event_type, &payload) {
            Ok(decoded) => decoded.ok_or("its variant cannot be deserialized")?,
            Err(error) => return Err(unreadable(&Shape::of(data)?, &error)),
        };
        // Only `null` stands for several values, so equal JSON without it needs no slower comparison.
        if str::from_utf8(&json)?.contains("null") || serde_json::to_vec(&decoded)? != json {
            check_unchanged(&Shape::of(data)?, &decoded)?;
        }
        Ok((event_type, payload))
    }

    fn decode(&self, event_type: &str, payload: &[u8]) -> Result<Option<E>, BoxError> {
        let payload = or_empty(payload);
        let mut variant = VariantDeserializer { event_type, payload, is_unknown: false };
        match E::deserialize(&mut variant) {
            Err(_) if variant.is_unknown => Ok(None),
            data => Ok(Some(data?)),
        }
    }

    fn decode_notice(&self, payload: &[u8]) -> Result<Option<E>, BoxError> {
        self.decode(NOTICE_TYPE, payload)
    }

    fn event_types(&self) -> Result<EventTypes, BoxError> {
        Ok(aliases::event_types::<E>())
    }
}

pub(super) fn or_empty(payload: &[u8]) -> &[u8] {
    if payload.is_empty() { b"{}" } else { payload }
}

fn check_unchanged(shape: &Shape, decoded: &impl Serialize) -> Result<(), BoxError> {
    let Some(path) = shape.difference(&Shape::of(decoded)?) else { return Ok(()) };
    Err(format!(
        "{} would be read back as another value: avoid numbers that are not finite, a Some whose content is null, and attributes that apply in one direction only",
        describe(&path)
    )
    .into())
}

/// Explains why JSON cannot be decoded. Most messages of serde would quote a value.
fn unreadable(shape: &Shape, error: &BoxError) -> BoxError {
    let text = error.to_string();
    if let Some(path) = shape.non_finite() {
        let path = describe(&path);
        format!("{path} is not finite, which JSON cannot express: use an Option or a string").into()
    } else if [NOT_AN_ENUM, "missing field", "recursion limit"]
        .iter()
        .any(|it| text.starts_with(it))
    {
        text.into()
    } else {
        let place = text.rsplit_once(" at line 1").map_or("", |it| it.1);
        format!("its JSON cannot be deserialized (line 1{place}): check that Serialize and Deserialize agree").into()
    }
}

/// Returns the message of an error, unless it can quote the payload.
pub(super) fn without_content(error: &Error) -> String {
    let text = error.to_string();
    if !error.is_data() || [NOT_AN_ENUM, "missing field"].iter().any(|it| text.starts_with(it)) {
        return text;
    }
    format!("a value does not fit its type at line {} column {}", error.line(), error.column())
}

fn describe(path: &str) -> String {
    path.strip_prefix('.').map_or_else(|| "the value".to_owned(), |it| format!("`{it}`"))
}

/// Splits `{"Name":content}` or `"Name"`. A `serde_json::Value` would reorder the fields and refuse 128-bit numbers.
fn split_variant(json: &[u8]) -> Option<(String, Vec<u8>)> {
    let Some(entry) = json.strip_prefix(b"{") else {
        return Some((serde_json::from_slice(json).ok()?, b"{}".to_vec()));
    };
    let mut values = serde_json::Deserializer::from_slice(entry).into_iter();
    let name = values.next()?.ok()?;
    let content = entry.get(values.byte_offset()..)?.strip_prefix(b":")?.strip_suffix(b"}")?;
    Some((name, content.to_vec()))
}

pub(super) fn encode_state<S: Serialize + DeserializeOwned + PartialEq>(
    state: &S,
) -> Result<Vec<u8>, BoxError> {
    let payload = serde_json::to_vec(state)?;
    let (shape, shared) = Shape::with_sharing(state)?;
    if let Some(path) = shared {
        return Err(format!(
            "{} may share a mutable value with another part of the state, and JSON would split it: store the value once, and refer to it by an id",
            describe(&path)
        )
        .into());
    }
    let decoded = decode_state::<S>(&payload).map_err(|error| unreadable(&shape, &error))?;
    check_unchanged(&shape, &decoded)?;
    if decoded != *state {
        return Err("JSON changes the state: check its skipped fields and untagged enums".into());
    }
    Ok(payload)
}

pub(super) fn decode_state<S: DeserializeOwned>(payload: &[u8]) -> Result<S, BoxError> {
    Ok(serde_json::from_slice(payload)?)
}

/// Presents a stored event to serde as the variant of an enum.
struct VariantDeserializer<'de> {
    event_type: &'de str,
    payload: &'de [u8],
    is_unknown: bool,
}

impl<'de> VariantDeserializer<'de> {
    fn parse_content<T>(
        &self,
        read: impl FnOnce(&mut serde_json::Deserializer<SliceRead<'de>>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut json = serde_json::Deserializer::from_slice(self.payload);
        let content = read(&mut json)?;
        json.end().map(|()| content)
    }
}

impl<'de> Deserializer<'de> for &mut VariantDeserializer<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(NOT_AN_ENUM))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for &mut VariantDeserializer<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let name = seed.deserialize(StrDeserializer::<Error>::new(self.event_type));
        self.is_unknown = name.is_err();
        Ok((name?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut VariantDeserializer<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        self.parse_content(|json| seed.deserialize(json))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.parse_content(|json| json.deserialize_seq(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.parse_content(|json| json.deserialize_map(visitor))
    }
}

#[cfg(test)]
mod tests;

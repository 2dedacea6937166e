//! Stores the variants of a serde enum as events with JSON payloads.

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, VariantAccess, Visitor,
};
use serde::{Deserializer, Serialize};
use serde_json::Error;
use serde_json::de::SliceRead;

use super::codec::Codec;
use super::error::BoxError;

const NOT_AN_ENUM: &str = "the events must be an enum without #[serde(tag)] or #[serde(untagged)]: change it, or use another codec";

/// The default [`Codec`], for an enum with serde's default representation.
///
/// The name of a variant is the event's type, and its content is the payload. So `Deposited { amount: 5 }` has the
/// payload `{"amount":5}`, and a unit variant has `{}`. `#[serde(rename)]` and `#[serde(alias)]` apply, and a variant with
/// `#[serde(other)]` stands for all unknown types. Data that could not be read back, such as a NaN, is refused.
#[derive(Debug, Clone, Copy, Default)]
pub struct Json;

impl<E: Serialize + DeserializeOwned> Codec<E> for Json {
    fn encode(&self, data: &E) -> Result<(String, Vec<u8>), BoxError> {
        let (event_type, payload) = split_variant(&serde_json::to_vec(data)?).ok_or(NOT_AN_ENUM)?;
        // An unreadable event would fail every later load of its stream.
        Codec::<E>::decode(self, &event_type, &payload)?
            .ok_or("its variant cannot be deserialized")?;
        Ok((event_type, payload))
    }

    fn decode(&self, event_type: &str, payload: &[u8]) -> Result<Option<E>, BoxError> {
        let payload = if payload.is_empty() { b"{}" } else { payload };
        let mut variant = VariantDeserializer { event_type, payload, is_unknown: false };
        match E::deserialize(&mut variant) {
            Err(_) if variant.is_unknown => Ok(None),
            data => Ok(Some(data?)),
        }
    }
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
    if decode_state::<S>(&payload)? != *state {
        return Err(
            "JSON changes the state: check its skipped fields and floating-point numbers".into()
        );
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
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shop {
        Opened,
        #[serde(alias = "Charged")]
        Paid {
            to: Option<String>,
            amount: Option<u128>,
        },
        #[serde(rename = "\"weighed\":")]
        Weighed(f64),
        Moved(u8, u8),
        Nested(Box<Shop>),
    }

    fn decode(event_type: &str, payload: &str) -> Result<Option<Shop>, BoxError> {
        Json.decode(event_type, payload.as_bytes())
    }

    #[test]
    fn a_variant_is_stored_as_its_name_and_content() {
        let paid = Shop::Paid { to: Some("é".into()), amount: Some(1 << 64) };
        for (data, name, payload) in [
            (Shop::Opened, "Opened", "{}"),
            (paid, "Paid", r#"{"to":"é","amount":18446744073709551616}"#),
            (Shop::Weighed(1.5), "\"weighed\":", "1.5"),
            (Shop::Moved(1, 2), "Moved", "[1,2]"),
        ] {
            assert_eq!(Json.encode(&data).unwrap(), (name.into(), payload.into()));
            assert_eq!(decode(name, payload).unwrap(), Some(data));
        }
        assert_eq!(decode("Charged", "").unwrap(), Some(Shop::Paid { to: None, amount: None }));
    }

    #[test]
    fn an_unknown_type_has_no_data_but_an_invalid_payload_is_an_error() {
        assert_eq!(decode("Closed", "not JSON").unwrap(), None);
        for (name, payload) in [("Paid", "{} {}"), ("Paid", "[]"), ("Nested", "\"Closed\"")] {
            assert!(decode(name, payload).is_err(), "{payload}");
        }
    }

    #[test]
    fn a_catch_all_variant_takes_unknown_types() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum Lenient {
            #[serde(other)]
            Other,
        }
        assert_eq!(Json.decode("Closed", b"\xff").unwrap(), Some(Lenient::Other));
    }

    #[test]
    fn data_that_cannot_be_read_back_is_refused() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Opened,
        }
        assert_eq!(Json.encode(&Tagged::Opened).unwrap_err().to_string(), NOT_AN_ENUM);
        assert!(Json.encode(&Shop::Weighed(f64::NAN)).is_err());
        assert!(encode_state(&Some(None::<u8>)).is_err());
    }
}

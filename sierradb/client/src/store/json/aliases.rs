//! Finds the names of an enum's variants, and which of them `#[serde(alias)]` joins.
//!
//! Serde lists all names, but not their variants. So each name is parsed to the identifier that the derived code uses, and
//! the identifiers are compared. No event is built.

use std::collections::BTreeMap;

use serde::Deserializer;
use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, Visitor,
};

use super::VariantDeserializer;
use crate::store::event_types::EventTypes;

pub(super) fn event_types<E: DeserializeOwned>() -> EventTypes {
    let mut types = EventTypes::default();
    let Probe { names: Some(names), variant: first, .. } = Probe::run::<E>(Identifier::Index(0))
    else {
        return types;
    };
    if first.is_none() || first == Probe::run::<E>(Identifier::Index(1)).variant {
        // The code is not derived, so its identifiers may be no enum, and its list may be incomplete.
        return types;
    }
    types.known = Some(names.iter().map(|it| (*it).to_owned()).collect());
    let mut variants = BTreeMap::new();
    for name in names {
        if let Some(variant) = Probe::run::<E>(Identifier::Name(name)).variant
            && let Some(other) = variants.insert(variant, name)
        {
            types.add_alias(name, other);
        }
    }
    types
}

#[derive(Clone, Copy)]
enum Identifier {
    Index(u64),
    Name(&'static str),
}

/// A deserializer that fails as soon as it has learned the variant of an identifier.
struct Probe {
    identifier: Identifier,
    names: Option<&'static [&'static str]>,
    /// The discriminant, as text because its type cannot be named.
    variant: Option<String>,
}

impl Probe {
    fn run<E: DeserializeOwned>(identifier: Identifier) -> Self {
        let mut probe = Self { identifier, names: None, variant: None };
        // The error is the probe's own.
        drop(E::deserialize(&mut probe));
        probe
    }
}

impl<'de> Deserializer<'de> for &mut Probe {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Self::Error::custom("the events are no enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.names = Some(names);
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for &mut Probe {
    type Error = serde_json::Error;
    type Variant = &'de mut VariantDeserializer<'de>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), Self::Error> {
        let parsed: Result<_, Error> = match self.identifier {
            Identifier::Index(index) => seed.deserialize(index.into_deserializer()),
            Identifier::Name(name) => seed.deserialize(name.into_deserializer()),
        };
        self.variant = parsed.ok().map(|it| format!("{:?}", std::mem::discriminant(&it)));
        Err(serde_json::Error::custom("the probe has no content"))
    }
}

//! Reads the JSON of requests only in the forms that are documented.
//!
//! A derived deserializer accepts more than its type says: an array of values for a struct, in the order in
//! which its fields are declared, and `{"SET": null}` for `"SET"`. A client's mistake would then be executed.
//! Every struct and every enum in a body is therefore read as an [`Object`] or a [`StringEnum`], and has
//! `deny_unknown_fields`; a member that may be missing, but not `null`, is [`non_null`].

use std::{borrow::Cow, fmt, marker::PhantomData};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{
    Deserialize, Deserializer,
    de::{
        Error, Expected, IntoDeserializer as _, MapAccess, Unexpected, Visitor, value::MapAccessDeserializer,
    },
};

/// Returns the error of a visitor that has met a string. serde's own would quote all of it, escaped, in
/// several times the memory of the body.
pub fn unexpected_string<E: Error>(expected: &dyn Expected) -> E {
    E::invalid_type(Unexpected::Other("string"), expected)
}

/// Deserializes a member that may be missing, but not `null`: for `#[serde(default, deserialize_with)]`.
pub fn non_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(member: D) -> Result<Option<T>, D::Error> {
    T::deserialize(member).map(Some)
}

/// Deserializes a whole number or `null`. `17.0` is accepted, too: JSON Schema does not distinguish it
/// from `17`, and some clients write it.
pub fn integer<'de, D: Deserializer<'de>>(member: D) -> Result<Option<u64>, D::Error> {
    member.deserialize_any(Integer)
}

struct Integer;

impl Visitor<'_> for Integer {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a non-negative integer")
    }

    fn visit_unit<E: Error>(self) -> Result<Option<u64>, E> {
        Ok(None)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<u64>, E> {
        Ok(Some(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Option<u64>, E> {
        /// The first whole number whose successor has no float of its own.
        const INEXACT: f64 = 9_007_199_254_740_992.0;
        if number.fract() == 0.0 && (0.0..INEXACT).contains(&number) {
            Ok(Some(number as u64))
        } else {
            Err(E::invalid_value(Unexpected::Float(number), &self))
        }
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Option<u64>, E> {
        Err(unexpected_string(&self))
    }
}

/// A struct that is written as an object.
#[derive(Debug)]
pub struct Object<T>(pub T);

/// An enum without fields that is written as a string.
#[derive(Debug)]
pub struct StringEnum<T>(pub T);

impl<T: JsonSchema> JsonSchema for Object<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

struct StrictVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictVisitor::<Self>(PhantomData))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for StrictVisitor<Object<T>> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Object<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(members)).map(Object)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Object<T>, E> {
        Err(unexpected_string(&self))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for StringEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(StrictVisitor::<Self>(PhantomData))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for StrictVisitor<StringEnum<T>> {
    type Value = StringEnum<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<StringEnum<T>, E> {
        T::deserialize(word.into_deserializer()).map(StringEnum)
    }
}

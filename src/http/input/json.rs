//! JSON bodies of requests, accepted only in the forms that are documented ([`quoring_api::strict`]).

use std::{borrow::Cow, fmt, marker::PhantomData};

pub(crate) use quoring_api::strict::{Object, StringEnum, integer, non_null, unexpected_string};
use quoring_api::text::{self, Unreadable, printable::shortened};
use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeOwned, IntoDeserializer as _, value::MapAccessDeserializer},
};

use crate::http::error::Problem;

/// Parses a whole body; `what` says what it should be.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8], what: &str) -> Result<T, Problem> {
    let invalid =
        |why: &dyn fmt::Display| Problem::invalid(format!("the body is not {what}: {}", shortened(&why)));
    let text = text::decode(body).map_err(|why| invalid(&why))?;
    serde_json::from_slice(&text).map_err(|error| match str::from_utf8(&text) {
        Ok(_) => invalid(&error),
        Err(_) => invalid(&Unreadable::NotUtf8),
    })
}

/// Deserializes an array of at most `most` objects, which are `what`. Each is read as a `J`, and becomes a
/// `T`. An error begins with the `name` of its object's index, and with the member that has a wrong form.
pub(crate) fn list<'de, D: Deserializer<'de>, J: Deserialize<'de>, T: TryFrom<J, Error = String>>(
    array: D,
    what: &'static str,
    most: usize,
    name: fn(usize) -> String,
) -> Result<Vec<T>, D::Error> {
    array.deserialize_any(List { what, most, name, items: PhantomData::<(J, T)> })
}

struct List<J, T> {
    what: &'static str,
    most: usize,
    name: fn(usize) -> String,
    items: PhantomData<(J, T)>,
}

impl<'de, J: Deserialize<'de>, T: TryFrom<J, Error = String>> de::Visitor<'de> for List<J, T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an array of {}", self.what)
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<Vec<T>, E> {
        Err(unexpected_string(&self))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut array: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::new();
        loop {
            let index = items.len();
            let wrong = |why: &dyn fmt::Display| {
                de::Error::custom(format_args!("{}: {}", (self.name)(index), shortened(&why)))
            };
            let Some(parsed) =
                array.next_element_seed(Item::<J>(PhantomData)).map_err(|error| wrong(&error))?
            else {
                return Ok(items);
            };
            if index == self.most {
                return Err(de::Error::custom(format_args!("more than {} {}", self.most, self.what)));
            }
            items.push(T::try_from(parsed).map_err(|why| wrong(&why))?);
        }
    }
}

/// Reads an item of a list as an [`Object`], and names the member whose value is wrong.
struct Item<J>(PhantomData<J>);

impl<'de, J: Deserialize<'de>> de::DeserializeSeed<'de> for Item<J> {
    type Value = J;

    fn deserialize<D: Deserializer<'de>>(self, item: D) -> Result<J, D::Error> {
        item.deserialize_any(self)
    }
}

impl<'de, J: Deserialize<'de>> de::Visitor<'de> for Item<J> {
    type Value = J;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, members: A) -> Result<J, A::Error> {
        J::deserialize(MapAccessDeserializer::new(Members { members, name: Cow::Borrowed("") }))
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<J, E> {
        Err(unexpected_string(&self))
    }
}

/// The members of an object, and the name of the one that is being read.
struct Members<'de, A> {
    members: A,
    name: Cow<'de, str>,
}

impl<'de, A: de::MapAccess<'de>> de::MapAccess<'de> for Members<'de, A> {
    type Error = A::Error;

    fn next_key_seed<K: de::DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        #[derive(Deserialize)]
        #[serde(transparent)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);
        let Some(Name(name)) = self.members.next_key()? else { return Ok(None) };
        self.name = name;
        seed.deserialize((*self.name).into_deserializer()).map(Some)
    }

    fn next_value_seed<V: de::DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        let value = self.members.next_value_seed(seed);
        value.map_err(|error| de::Error::custom(format_args!("'{}': {}", self.name, shortened(&error))))
    }
}

/// Deserializes a string or `null`. The error for any other type says that the member needs this `form`.
pub(crate) fn text<'de, D: Deserializer<'de>>(
    member: D,
    form: &'static str,
) -> Result<Option<String>, D::Error> {
    member.deserialize_any(Text(form))
}

struct Text(&'static str);

impl de::Visitor<'_> for Text {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_unit<E: de::Error>(self) -> Result<Option<String>, E> {
        Ok(None)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Option<String>, E> {
        Ok(Some(text.into()))
    }
}

/// Deserializes a whole number with a sign, or `null`. As for [`integer`], `17.0` is accepted.
pub(crate) fn signed<'de, D: Deserializer<'de>>(member: D) -> Result<Option<i64>, D::Error> {
    member.deserialize_any(Signed)
}

struct Signed;

impl de::Visitor<'_> for Signed {
    type Value = Option<i64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a signed integer of 64 bits")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Option<i64>, E> {
        Ok(None)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Option<i64>, E> {
        Ok(Some(number))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Option<i64>, E> {
        number.try_into().map(Some).map_err(|_| E::invalid_value(de::Unexpected::Unsigned(number), &self))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Option<i64>, E> {
        let is_exact = number.fract() == 0.0 && number.abs() < (1_u64 << f64::MANTISSA_DIGITS) as f64;
        if is_exact {
            Ok(Some(number as i64))
        } else {
            Err(E::invalid_value(de::Unexpected::Float(number), &self))
        }
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<Option<i64>, E> {
        Err(unexpected_string(&self))
    }
}

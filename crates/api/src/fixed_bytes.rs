//! Compares messages and records with their bytes, as given in docs/internals/formats.md. For tests only.
//!
//! The notation of the bytes is that of `raft-store`, and the tests of each crate compile both files.

use std::fmt::Debug;

use serde::{
    Deserializer, Serialize,
    de::{DeserializeOwned, Error as _, Visitor, value::Error},
    forward_to_deserialize_any,
};

#[path = "../../../raft-store/src/codec/fixed_bytes.rs"]
mod notation;

pub(crate) use self::notation::{check, parse};

/// Checks that postcard encodes a value as these bytes and decodes it from them.
#[track_caller]
pub(crate) fn check_message<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, text: &str) {
    check(&postcard::to_stdvec(value).expect("plain data serializes"), text);
    assert_eq!(postcard::from_bytes::<T>(&parse(text)).as_ref(), Ok(value), "{text}");
}

/// Checks an enum as [`check_message`] does, with one row for each variant, in the order of their numbers.
/// A variant without a row fails the test.
#[track_caller]
pub(crate) fn check_variants<T: Serialize + DeserializeOwned + PartialEq + Debug>(rows: &[(T, &str)]) {
    let mut variants: &'static [&'static str] = &[];
    // Ends with an error once the variants are known.
    let _ = T::deserialize(Variants(&mut variants));
    assert_eq!(rows.len(), variants.len(), "one row for each of {variants:?}");
    for (number, (value, text)) in rows.iter().enumerate() {
        check_message(value, text);
        assert_eq!(usize::from(parse(text)[0]), number, "the number of {value:?}");
    }
}

/// A deserializer that only records the variants of the enum it is asked for.
struct Variants<'v>(&'v mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Variants<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("not an enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = variants;
        Err(Error::custom("the variants are known"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[test]
#[should_panic(expected = "one row for each of")]
fn a_variant_without_a_row_fails() {
    check_variants(&[(Ok::<(), ()>(()), "00")]);
}

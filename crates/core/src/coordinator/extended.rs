//! A released enum together with its additions, and their common encoding.
//!
//! A released value keeps its bytes. An added one is encoded as if the released enum had a variant number 127
//! that holds it. For example, the third added proposal begins with `7f 02`. A release fails to decode that
//! variant, and never takes it for one of its own.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{
        DeserializeSeed, EnumAccess, IntoDeserializer as _, VariantAccess, Visitor,
        value::EnumAccessDeserializer,
    },
};

/// The highest variant number that postcard writes as one byte. No released enum has as many variants.
const ADDED_VARIANT: u32 = 127;

/// A value of the released enum `R`, or of the enum `A` of its additions. Only postcard can carry it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extended<R, A> {
    Released(R),
    Added(A),
}

impl<R, A> Extended<R, A> {
    /// Returns the released value as `Ok`, or the added one as `Err`, for a caller that expects no added one.
    pub fn into_released(self) -> Result<R, A> {
        match self {
            Extended::Released(released) => Ok(released),
            Extended::Added(added) => Err(added),
        }
    }

    /// Works as [`Extended::into_released`], by reference.
    pub fn released(&self) -> Result<&R, &A> {
        match self {
            Extended::Released(released) => Ok(released),
            Extended::Added(added) => Err(added),
        }
    }
}

impl<R: Serialize, A: Serialize> Serialize for Extended<R, A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Extended::Released(released) => released.serialize(serializer),
            Extended::Added(added) => {
                serializer.serialize_newtype_variant("Extended", ADDED_VARIANT, "Added", added)
            }
        }
    }
}

impl<'de, R: Deserialize<'de>, A: Deserialize<'de>> Deserialize<'de> for Extended<R, A> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_enum("Extended", &[], ByVariant(PhantomData))
    }
}

/// Chooses one of the two enums by the variant's number.
struct ByVariant<R, A>(PhantomData<(R, A)>);

impl<'de, R: Deserialize<'de>, A: Deserialize<'de>> Visitor<'de> for ByVariant<R, A> {
    type Value = Extended<R, A>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a released or an added variant")
    }

    fn visit_enum<E: EnumAccess<'de>>(self, data: E) -> Result<Self::Value, E::Error> {
        match data.variant()? {
            (ADDED_VARIANT, fields) => fields.newtype_variant().map(Extended::Added),
            (number, fields) => {
                R::deserialize(EnumAccessDeserializer::new(Begun { number, fields })).map(Extended::Released)
            }
        }
    }
}

/// A variant whose number has been read already.
struct Begun<V> {
    number: u32,
    fields: V,
}

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for Begun<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(self.number.into_deserializer())?, self.fields))
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::{
        command::{Proposal, Query},
        format::{decode_plain, encode_plain},
        ids::PinId,
    };

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Later {
        Nothing,
        Named { name: String },
    }

    #[test]
    fn a_released_value_keeps_its_bytes() {
        let proposals: [Proposal; 2] = [Proposal::Maintenance, Proposal::Pin(PinId(7))];
        for proposal in proposals {
            let bytes = encode_plain(&proposal, &[]);
            let extended = Extended::<_, Later>::Released(proposal);
            assert_eq!(encode_plain(&extended, &[]), bytes);
            assert_eq!(decode_plain(&bytes), Ok(extended));
        }
        let query = Query::Row { table: "t".into(), row: "r".into() };
        let bytes = encode_plain(&(1_u8, &query, 2_u8), &[]);
        assert_eq!(decode_plain(&bytes), Ok((1_u8, Extended::<_, Later>::Released(query), 2_u8)));
    }

    #[test]
    fn an_added_value_has_bytes_that_a_release_refuses() {
        let added = Extended::<Query, _>::Added(Later::Named { name: "a".into() });
        let bytes = encode_plain(&added, &[]);
        assert_eq!(bytes, [0x7f, 1, 1, b'a']);
        assert_eq!(decode_plain(&bytes), Ok(added));
        assert!(decode_plain::<Query>(&bytes).is_err() && decode_plain::<Proposal>(&bytes).is_err());
        assert_eq!(decode_plain(&[0x7f, 0]), Ok(Extended::<Query, _>::Added(Later::Nothing)));
    }

    #[test]
    fn an_unknown_variant_of_either_enum_is_an_error() {
        for bytes in [&[0x7e][..], &[0x7f, 2], &[0x7f], &[0x80, 1], &[]] {
            assert!(decode_plain::<Extended<Query, Later>>(bytes).is_err(), "{bytes:?}");
        }
    }
}

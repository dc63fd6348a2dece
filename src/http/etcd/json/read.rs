//! Turns requests in JSON into protobuf. Values stay text until their field is known, so no id of a lease
//! passes through a float.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Deserializer, from_str, value::RawValue};

use super::schema::{Field, Kind, Schema};
use crate::http::etcd::status::Status;

/// The most levels of a request. A level of a transaction takes two.
const MAX_ETCD_JSON_DEPTH: usize = 40;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Returns the messages of a body in gRPC's framing. An empty body is one empty message.
pub(in crate::http::etcd) fn frames(body: &[u8], schema: &Schema) -> Result<Bytes, Status> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
    let mut frames = Vec::with_capacity(body.len());
    for text in Deserializer::from_slice(if body.is_empty() { b"{}" } else { body }).into_iter::<&RawValue>()
    {
        let text = text.map_err(|error| Status::INVALID.because(format!("the body is no JSON: {error}")))?;
        let message = object(text.get(), schema, "the body", 1)?;
        frames.push(0);
        frames.extend((message.len() as u32).to_be_bytes());
        frames.extend(message);
    }
    Ok(frames.into())
}

fn wrong(name: &str, wanted: &str) -> Status {
    Status::INVALID.because(format!("{name} must be {wanted}"))
}

fn object(text: &str, schema: &Schema, name: &str, depth: usize) -> Result<Vec<u8>, Status> {
    if depth > MAX_ETCD_JSON_DEPTH {
        return Err(Status::INVALID.because("the request is nested too deeply"));
    }
    let mut members: BTreeMap<String, &RawValue> = from_str(text).map_err(|_| wrong(name, "an object"))?;
    let field = |name: &str| schema.0.iter().find(|field| is_named(field, name));
    members.retain(|name, text| text.get() != "null" && field(name).is_some());
    let mut message = Vec::new();
    for (field, text) in members.iter().filter_map(|(name, text)| Some((field(name)?, text.get()))) {
        if field.is_list {
            for item in from_str::<Vec<&RawValue>>(text).map_err(|_| wrong(field.name, "a list"))? {
                value(item.get(), field, depth, &mut message)?;
            }
        } else {
            value(text, field, depth, &mut message)?;
        }
    }
    Ok(message)
}

/// Accepts `prev_kv` and `prevKv`.
fn is_named(field: &Field, name: &str) -> bool {
    let pairs = field.name.bytes().zip([0].into_iter().chain(field.name.bytes()));
    let camel = pairs.map(|(own, before)| if before == b'_' { own.to_ascii_uppercase() } else { own });
    field.name == name || camel.filter(|byte| *byte != b'_').eq(name.bytes())
}

fn value(text: &str, field: &Field, depth: usize, to: &mut Vec<u8>) -> Result<(), Status> {
    let (string, must_be) = (|| from_str::<String>(text).ok(), |wanted: &str| wrong(field.name, wanted));
    let mut write = |wire_type, number: u64, bytes: &[u8]| {
        encode_key(field.tag, wire_type, to);
        encode_varint(number, to);
        to.extend_from_slice(bytes);
        Ok(())
    };
    let mut number = |number: Option<i64>, wanted: &str| {
        write(WireType::Varint, number.ok_or_else(|| must_be(wanted))? as u64, &[])
    };
    let bytes = match field.kind {
        Kind::Signed | Kind::Unsigned => {
            return number(integer(text.trim_matches('"')), "an integer of 64 bits");
        }
        Kind::Flag => return number(from_str::<bool>(text).ok().map(i64::from), "true or false"),
        Kind::Choice(names) => {
            let named =
                |(at, name): &(i64, &&str)| **name == text.trim_matches('"') || integer(text) == Some(*at);
            return number((0..).zip(names).find(named).map(|(at, _)| at), &names.join(" or "));
        }
        Kind::Text => string().ok_or_else(|| must_be("a string"))?.into_bytes(),
        Kind::Binary => string().and_then(binary).ok_or_else(|| must_be("a string in base64"))?,
        Kind::Nested(schema) => object(text, schema, field.name, depth + 1)?,
    };
    write(WireType::LengthDelimited, bytes.len() as u64, &bytes)
}

/// Decodes either alphabet. The program `base64` breaks its lines.
fn binary(text: String) -> Option<Vec<u8>> {
    let mut text = text.into_bytes();
    text.retain_mut(|byte| {
        match byte {
            b'-' => *byte = b'+',
            b'_' => *byte = b'/',
            _ => {}
        }
        !matches!(byte, b'\r' | b'\n')
    });
    BASE64.decode(text).ok()
}

/// Reads a whole number exactly, also in the form `1.0e+14`.
fn integer(text: &str) -> Option<i64> {
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let number: i128 = [whole, fraction].concat().parse().ok()?;
    let exponent = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
    let number =
        if exponent < 0 { (number % power == 0).then(|| number / power) } else { number.checked_mul(power) };
    number?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_exact_or_refused() {
        let read = ["9223372036854775807", "-1", "1.0e+14", "4.611686018427387905E18", "250e-1", "30.0"];
        assert_eq!(read.map(integer), [i64::MAX, -1, 10_i64.pow(14), (1 << 62) + 1, 25, 30].map(Some));
        assert_eq!(["9223372036854775808", "1.5", "", "1e99", "0x10", "true"].map(integer), [None; 6]);
    }
}

//! The parts of gRPC framing and protobuf that [`super::etcd`] needs.

use bytes::{BufMut as _, Bytes, BytesMut};

/// Length of the header before a message: a flag for compression (0: none) and the message's length.
pub(super) const FRAME_BYTES: usize = 5;

/// Field tags: the field's number and its wire type (0: a number, 2: length-prefixed bytes).
pub(super) const KEY: u8 = 1 << 3 | 2;
pub(super) const PUT_VALUE: u8 = 2 << 3 | 2;
pub(super) const RANGE_END: u8 = 2 << 3 | 2;
pub(super) const RANGE_LIMIT: u8 = 3 << 3;
pub(super) const RANGE_KEYS_ONLY: u8 = 8 << 3;
pub(super) const RANGE_RESPONSE_KVS: u64 = 2 << 3 | 2;
const KV_MOD_REVISION: u64 = 3 << 3;
const KV_VALUE: u64 = 5 << 3 | 2;
const TXN_COMPARE: u8 = 1 << 3 | 2;
pub(super) const TXN_SUCCESS: u8 = 2 << 3 | 2;
pub(super) const TXN_FAILURE: u8 = 3 << 3 | 2;
pub(super) const TXN_RESPONSE_SUCCEEDED: u64 = 2 << 3;
pub(super) const TXN_RESPONSE_RESPONSES: u64 = 3 << 3 | 2;
const RESPONSE_HEADER: u64 = 1 << 3 | 2;
const HEADER_REVISION: u64 = 3 << 3;
const COMPARE_RESULT: u8 = 1 << 3;
const COMPARE_TARGET: u8 = 2 << 3;
const COMPARE_KEY: u8 = 3 << 3 | 2;
const COMPARE_MOD_REVISION: u8 = 6 << 3;
const COMPARE_RANGE_END: u64 = 64 << 3 | 2;
const REQUEST_OP_RANGE: u8 = 1 << 3 | 2;
const REQUEST_OP_PUT: u8 = 2 << 3 | 2;
const RESPONSE_OP_RANGE: u64 = 1 << 3 | 2;

/// The target of a comparison that is the revision of a key's last change.
const TARGET_MOD: u8 = 2;
/// The result of a comparison whose target must be below the given value.
const RESULT_LESS: u8 = 2;

pub(super) fn begin(message: &mut BytesMut) {
    message.clear();
    message.put_bytes(0, FRAME_BYTES);
}

pub(super) fn finish(message: &mut BytesMut) -> Bytes {
    let length = u32::try_from(message.len() - FRAME_BYTES).unwrap_or(u32::MAX);
    message[1..FRAME_BYTES].copy_from_slice(&length.to_be_bytes());
    message.split().freeze()
}

/// Appends a `RequestOp` to a `TxnRequest`, in the branch for success. Without comparisons, this branch is
/// always taken.
pub(super) fn push_put_op(message: &mut BytesMut, key: &[u8], value: &[u8]) {
    let put_bytes = field_bytes(key.len()) + field_bytes(value.len());
    message.put_u8(TXN_SUCCESS);
    push_varint(message, field_bytes(put_bytes) as u64);
    message.put_u8(REQUEST_OP_PUT);
    push_varint(message, put_bytes as u64);
    push_bytes(message, KEY, key);
    push_bytes(message, PUT_VALUE, value);
}

/// Appends the read of a key to a branch of a `TxnRequest`.
pub(super) fn push_get_op(message: &mut BytesMut, branch: u8, key: &[u8]) {
    let range_bytes = field_bytes(key.len());
    message.put_u8(branch);
    push_varint(message, field_bytes(range_bytes) as u64);
    message.put_u8(REQUEST_OP_RANGE);
    push_varint(message, range_bytes as u64);
    push_bytes(message, KEY, key);
}

/// Appends to a `TxnRequest` the condition that a key was last changed at a revision.
pub(super) fn push_comparison(message: &mut BytesMut, key: &[u8], revision: u64) {
    let mut comparison = BytesMut::new();
    comparison.put_slice(&[COMPARE_TARGET, TARGET_MOD]);
    push_bytes(&mut comparison, COMPARE_KEY, key);
    comparison.put_u8(COMPARE_MOD_REVISION);
    push_varint(&mut comparison, revision);
    push_bytes(message, TXN_COMPARE, &comparison);
}

/// Appends the read of a range to a `TxnRequest`, in the branch for success.
pub(super) fn push_range_op(message: &mut BytesMut, from: &[u8], to: &[u8]) {
    let range_bytes = field_bytes(from.len()) + field_bytes(to.len());
    message.put_u8(TXN_SUCCESS);
    push_varint(message, field_bytes(range_bytes) as u64);
    message.put_u8(REQUEST_OP_RANGE);
    push_varint(message, range_bytes as u64);
    push_bytes(message, KEY, from);
    push_bytes(message, RANGE_END, to);
}

/// Appends to a `TxnRequest` the condition that no key of a range was written after a revision. Unlike
/// Quoring's digest, it does not notice a delete.
pub(super) fn push_range_comparison(message: &mut BytesMut, from: &[u8], to: &[u8], revision: u64) {
    let mut comparison = BytesMut::new();
    comparison.put_slice(&[COMPARE_RESULT, RESULT_LESS, COMPARE_TARGET, TARGET_MOD]);
    push_bytes(&mut comparison, COMPARE_KEY, from);
    comparison.put_u8(COMPARE_MOD_REVISION);
    push_varint(&mut comparison, revision.saturating_add(1));
    push_varint(&mut comparison, COMPARE_RANGE_END);
    push_varint(&mut comparison, to.len() as u64);
    comparison.put_slice(to);
    push_bytes(message, TXN_COMPARE, &comparison);
}

/// Returns the encoded size of a field of `bytes` bytes.
fn field_bytes(bytes: usize) -> usize {
    let varint_bytes = (usize::BITS - bytes.max(1).leading_zeros()).div_ceil(7) as usize;
    1 + varint_bytes + bytes
}

pub(super) fn push_bytes(message: &mut BytesMut, tag: u8, bytes: &[u8]) {
    message.put_u8(tag);
    push_varint(message, bytes.len() as u64);
    message.put_slice(bytes);
}

pub(super) fn push_varint(message: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        message.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    message.put_u8(value as u8);
}

/// Counts the occurrences of a field in a message; `None` if the message is invalid.
pub(super) fn count_fields(mut message: &[u8], tag: u64) -> Option<u64> {
    let mut count = 0;
    while !message.is_empty() {
        count += u64::from(take_field(&mut message)?.0 == tag);
    }
    Some(count)
}

/// Returns the value and the revision of each key that a `TxnResponse` has read; `None` if a key is missing.
pub(super) fn values_read(mut message: &[u8]) -> Option<Vec<(&[u8], u64)>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let (tag, response) = take_field(&mut message)?;
        if tag == TXN_RESPONSE_RESPONSES {
            let found = field(field(response, RESPONSE_OP_RANGE)?, RANGE_RESPONSE_KVS)?;
            values.push((field(found, KV_VALUE)?, take_varint(&mut field(found, KV_MOD_REVISION)?)?));
        }
    }
    Some(values)
}

/// Returns the revision of the store at which a response was made.
pub(super) fn revision(message: &[u8]) -> Option<u64> {
    take_varint(&mut field(field(message, RESPONSE_HEADER)?, HEADER_REVISION)?)
}

/// Returns the number of keys that the first operation of a `TxnResponse` has found.
pub(super) fn keys_listed(message: &[u8]) -> Option<u64> {
    count_fields(field(field(message, TXN_RESPONSE_RESPONSES)?, RESPONSE_OP_RANGE)?, RANGE_RESPONSE_KVS)
}

/// Returns the content of the first field with a tag. Protobuf omits a field that is zero or false.
pub(super) fn field(mut message: &[u8], tag: u64) -> Option<&[u8]> {
    std::iter::from_fn(|| take_field(&mut message)).find(|(found, _)| *found == tag).map(|(_, bytes)| bytes)
}

/// Takes the tag and the content of a field. A number stays encoded.
fn take_field<'m>(message: &mut &'m [u8]) -> Option<(u64, &'m [u8])> {
    let tag = take_varint(message)?;
    let length = match tag & 7 {
        0 => message.iter().position(|byte| byte & 0x80 == 0)? + 1,
        1 => 8,
        2 => usize::try_from(take_varint(message)?).ok()?,
        5 => 4,
        _ => return None,
    };
    let (content, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some((tag, content))
}

fn take_varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        value |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are protoc's output for `key: "k" value: <300 bytes>`.
    #[test]
    fn a_put_is_encoded_as_protobuf_does() {
        let mut message = BytesMut::new();
        begin(&mut message);
        push_bytes(&mut message, KEY, b"k");
        push_bytes(&mut message, PUT_VALUE, &[b'v'; 300]);
        let bytes = finish(&mut message);
        assert_eq!(bytes[..5], [0, 0, 0, 1, 50]);
        assert_eq!(bytes[5..11], [0x0A, 1, b'k', 0x12, 0xAC, 0x02]);
        assert_eq!(bytes.len(), 5 + 3 + 3 + 300);
    }

    /// The bytes are protoc's output for `success { request_put { key: "k" value: <300 bytes> } }`.
    #[test]
    fn an_operation_of_a_transaction_is_encoded_as_protobuf_does() {
        let mut message = BytesMut::new();
        push_put_op(&mut message, b"k", &[b'v'; 300]);
        assert_eq!(message[..6], [0x12, 0xB5, 0x02, 0x12, 0xB2, 0x02]);
        assert_eq!(message[6..12], [0x0A, 1, b'k', 0x12, 0xAC, 0x02]);
        assert_eq!(message.len(), 3 + 0x135);
        assert_eq!([0, 127, 128, 16_383, 16_384].map(|bytes| field_bytes(bytes) - bytes), [2, 2, 3, 3, 4]);
    }

    #[test]
    fn a_comparison_and_a_read_are_encoded_and_its_result_is_decoded() {
        let mut message = BytesMut::new();
        push_comparison(&mut message, b"k", 300);
        push_get_op(&mut message, TXN_FAILURE, b"k");
        // compare { target: MOD key: "k" mod_revision: 300 } failure { request_range { key: "k" } }
        assert_eq!(message[..10], [0x0A, 8, 0x10, 2, 0x1A, 1, b'k', 0x30, 0xAC, 0x02]);
        assert_eq!(message[10..], [0x1A, 5, 0x0A, 3, 0x0A, 1, b'k']);
        // header {} responses { response_range { kvs { mod_revision: 300 value: "7" } } }
        let response = [0x0A, 0, 0x1A, 10, 0x0A, 8, 0x12, 6, 0x18, 0xAC, 0x02, 0x2A, 1, b'7'];
        assert_eq!(values_read(&response), Some(vec![(&b"7"[..], 300)]));
        assert_eq!(field(&response, TXN_RESPONSE_SUCCEEDED), None);
        // responses { response_range {} }
        assert_eq!(values_read(&[0x1A, 2, 0x0A, 0]), None);
    }

    #[test]
    fn a_range_is_compared_and_read_in_a_transaction() {
        let mut message = BytesMut::new();
        push_range_comparison(&mut message, b"a", b"b", 6);
        push_range_op(&mut message, b"a", b"b");
        // compare { result: LESS target: MOD key: "a" mod_revision: 7 range_end: "b" }
        assert_eq!(message[..15], [0x0A, 13, 0x08, 2, 0x10, 2, 0x1A, 1, b'a', 0x30, 7, 0x82, 0x04, 1, b'b']);
        // success { request_range { key: "a" range_end: "b" } }
        assert_eq!(message[15..], [0x12, 8, 0x0A, 6, 0x0A, 1, b'a', 0x12, 1, b'b']);
        // header { revision: 9 } responses { response_range { kvs {} kvs {} } }
        let response = [0x0A, 2, 0x18, 9, 0x1A, 6, 0x0A, 4, 0x12, 0, 0x12, 0];
        assert_eq!((revision(&response), keys_listed(&response)), (Some(9), Some(2)));
    }

    #[test]
    fn keys_found_are_counted() {
        // header { cluster_id: 300 } kvs { key: "a" } kvs {} more: true count: 2
        let message = [0x0A, 3, 0x08, 0xAC, 0x02, 0x12, 3, 0x0A, 1, b'a', 0x12, 0, 0x18, 1, 0x20, 2];
        assert_eq!(count_fields(&message, RANGE_RESPONSE_KVS), Some(2));
        assert_eq!(count_fields(&[], RANGE_RESPONSE_KVS), Some(0));
        for end in [1, 3, 6, 8, 9, 13] {
            assert_eq!(count_fields(&message[..end], RANGE_RESPONSE_KVS), None, "{end}");
        }
        assert_eq!(count_fields(&[0xFF; 20], RANGE_RESPONSE_KVS), None);
    }
}

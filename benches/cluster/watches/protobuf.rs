//! The parts of protobuf that a few messages of etcd need (its rpc.proto and v3lock.proto).

/// Field tags: the field's number and its wire type (0: a number, 2: length-prefixed bytes).
pub(super) const PUT_KEY: u8 = 1 << 3 | 2;
pub(super) const PUT_VALUE: u8 = 2 << 3 | 2;
pub(super) const WATCH_CREATE: u8 = 1 << 3 | 2;
pub(super) const WATCH_KEY: u8 = 1 << 3 | 2;
pub(super) const WATCH_RANGE_END: u8 = 2 << 3 | 2;
pub(super) const WATCH_RESPONSE_CREATED: u8 = 3 << 3;
pub(super) const WATCH_RESPONSE_CANCELED: u8 = 4 << 3;
pub(super) const WATCH_RESPONSE_EVENTS: u8 = 11 << 3 | 2;
pub(super) const GRANT_TTL: u8 = 1 << 3;
pub(super) const GRANT_RESPONSE_ID: u8 = 2 << 3;
pub(super) const KEEP_ALIVE_ID: u8 = 1 << 3;
pub(super) const KEEP_ALIVE_RESPONSE_TTL: u8 = 3 << 3;
pub(super) const LOCK_NAME: u8 = 1 << 3 | 2;
pub(super) const LOCK_LEASE: u8 = 2 << 3;
pub(super) const LOCK_RESPONSE_HEADER: u8 = 1 << 3 | 2;
pub(super) const LOCK_RESPONSE_KEY: u8 = 2 << 3 | 2;
pub(super) const HEADER_REVISION: u8 = 3 << 3;
pub(super) const UNLOCK_KEY: u8 = 1 << 3 | 2;

/// A message that is being written.
#[derive(Debug, Default)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    pub(super) fn number(mut self, tag: u8, mut value: u64) -> Self {
        self.0.push(tag);
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }

    pub(super) fn bytes(self, tag: u8, bytes: &[u8]) -> Self {
        let mut message = self.number(tag, bytes.len() as u64);
        message.0.extend_from_slice(bytes);
        message
    }
}

/// Returns the content of the first field with a tag. Protobuf omits a field that is zero or false.
pub(super) fn field(mut message: &[u8], tag: u8) -> Option<&[u8]> {
    std::iter::from_fn(|| take_field(&mut message)).find(|(found, _)| *found == tag).map(|(_, bytes)| bytes)
}

/// Returns the number in the first field with a tag.
pub(super) fn number(message: &[u8], tag: u8) -> Option<u64> {
    take_varint(&mut field(message, tag)?)
}

/// Takes the tag and the content of a field. A number stays encoded.
pub(super) fn take_field<'m>(message: &mut &'m [u8]) -> Option<(u8, &'m [u8])> {
    let tag = u8::try_from(take_varint(message)?).ok()?;
    let length = match tag & 7 {
        0 => message.iter().position(|byte| byte & 0x80 == 0)? + 1,
        2 => usize::try_from(take_varint(message)?).ok()?,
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

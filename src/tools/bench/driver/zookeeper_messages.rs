//! The parts of ZooKeeper's protocol that [`super::zookeeper`] needs: frames of big-endian numbers, with
//! texts and buffers after their length (github.com/apache/zookeeper,
//! zookeeper-jute/src/main/resources/zookeeper.jute; the codes are from `ZooDefs.OpCode` and
//! `KeeperException.Code`).

use bytes::{Buf as _, BufMut as _};

use crate::tools::bench::data::push_key;

/// The parent of all keys' znodes.
pub(super) const PARENT: &[u8] = b"/bench";

/// The request number of pings, which sessions use for nothing else.
pub(super) const PING_XID: i32 = -2;

pub(super) const CREATE: i32 = 1;
pub(super) const GET_DATA: i32 = 4;
pub(super) const SET_DATA: i32 = 5;
pub(super) const SYNC: i32 = 9;
pub(super) const PING: i32 = 11;
pub(super) const MULTI: i32 = 14;
pub(super) const CLOSE_SESSION: i32 = -11;
/// The type of a failed operation in the response to a [`MULTI`].
const ERROR: i32 = -1;

/// The error code of a success.
pub(super) const OK: i32 = 0;
pub(super) const UNIMPLEMENTED: i32 = -6;
pub(super) const NO_NODE: i32 = -101;
pub(super) const NODE_EXISTS: i32 = -110;

/// Size of a `Stat`, in bytes: a znode's versions, times and counts.
const STAT_BYTES: usize = 68;

/// Any version of a znode.
const ANY_VERSION: i32 = -1;

/// All permissions of an ACL.
const ALL_PERMISSIONS: i32 = 31;

/// Returns what an error code means, with its name.
pub(super) fn describe(error: i32) -> String {
    let text = match error {
        UNIMPLEMENTED => "ZooKeeper has no such request (Unimplemented)",
        NO_NODE => "the znode does not exist (NoNode)",
        -102 => "the znode's ACL does not allow it (NoAuth)",
        NODE_EXISTS => "the znode exists (NodeExists)",
        -112 => "the session has expired (SessionExpired)",
        -115 => "authentication has failed (AuthFailed)",
        -124 => "the servers require SASL authentication (SessionClosedRequireSaslAuth)",
        -125 => "a quota is exceeded (QuotaExceeded)",
        -127 => "the server has too many requests (Throttled)",
        _ => return format!("ZooKeeper's error {error} (KeeperException.Code)"),
    };
    text.to_owned()
}

/// Appends what `write` appends, after its length.
pub(super) fn push_sized(to: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = to.len();
    to.put_i32(0);
    write(to);
    let length = u32::try_from(to.len() - start - size_of::<i32>()).unwrap_or(u32::MAX);
    to[start..start + size_of::<i32>()].copy_from_slice(&length.to_be_bytes());
}

fn push_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    push_sized(to, |to| to.put_slice(bytes));
}

/// Appends a `ConnectRequest` for a new session.
pub(super) fn push_connect(to: &mut Vec<u8>, timeout_ms: i32) {
    push_sized(to, |to| {
        to.put_i32(0); // protocolVersion
        to.put_i64(0); // lastZxidSeen
        to.put_i32(timeout_ms);
        to.put_i64(0); // sessionId
        push_bytes(to, &[0; 16]); // passwd
        to.put_u8(0); // readOnly, which servers since 3.4 expect
    });
}

/// Appends a request: its header, and what `body` appends.
pub(super) fn push_request(to: &mut Vec<u8>, xid: i32, code: i32, body: impl FnOnce(&mut Vec<u8>)) {
    push_sized(to, |to| {
        to.put_i32(xid);
        to.put_i32(code);
        body(to);
    });
}

/// Appends the path of a key's znode.
pub(super) fn push_path(to: &mut Vec<u8>, key: u64) {
    push_sized(to, |to| {
        to.put_slice(PARENT);
        to.put_u8(b'/');
        push_key(to, key);
    });
}

/// Appends what follows the path in a `CreateRequest`, for a znode that everyone may use.
pub(super) fn push_new(to: &mut Vec<u8>, value: &[u8]) {
    push_bytes(to, value);
    to.put_i32(1); // Length of the ACL.
    to.put_i32(ALL_PERMISSIONS);
    push_bytes(to, b"world");
    push_bytes(to, b"anyone");
    to.put_i32(0); // Flags: neither ephemeral nor sequential.
}

/// Appends the body of a request that writes a value: a [`CREATE`] or a [`SET_DATA`].
pub(super) fn push_write(to: &mut Vec<u8>, code: i32, key: u64, value: &[u8]) {
    push_path(to, key);
    if code == CREATE {
        push_new(to, value);
    } else {
        push_bytes(to, value);
        to.put_i32(ANY_VERSION);
    }
}

/// Appends the body of a [`MULTI`] that writes several values, all of them with a [`CREATE`] or a
/// [`SET_DATA`].
pub(super) fn push_writes(to: &mut Vec<u8>, code: i32, cells: &[(u64, &str)]) {
    let push_header = |to: &mut Vec<u8>, code: i32, is_end: bool| {
        to.put_i32(code);
        to.put_u8(is_end.into());
        to.put_i32(-1); // err, which requests do not use
    };
    for (key, value) in cells {
        push_header(to, code, false);
        push_write(to, code, *key, value.as_bytes());
    }
    push_header(to, -1, true);
}

/// Returns the session's timeout in ms, from a `ConnectResponse`; `None` if it is invalid.
pub(super) fn take_timeout_ms(mut response: &[u8]) -> Option<u32> {
    let _protocol_version = response.try_get_i32().ok()?;
    let timeout_ms = response.try_get_i32().ok()?;
    let _session = response.try_get_i64().ok()?;
    u32::try_from(timeout_ms).ok()
}

/// Takes the header of a response, and returns the number of its request and its error code.
pub(super) fn take_header(response: &mut &[u8]) -> Option<(i32, i32)> {
    let xid = response.try_get_i32().ok()?;
    let _zxid = response.try_get_i64().ok()?;
    Some((xid, response.try_get_i32().ok()?))
}

/// Returns the number of operations that a [`MULTI`] has applied, or the code of the error that kept it from
/// applying any; `None` if the response is invalid.
pub(super) fn take_results(mut response: &[u8]) -> Option<Result<usize, i32>> {
    let mut applied = 0;
    loop {
        let code = response.try_get_i32().ok()?;
        let is_end = response.try_get_u8().ok()? != 0;
        let error = response.try_get_i32().ok()?;
        if is_end {
            return Some(Ok(applied));
        }
        let body_bytes = match code {
            // The operations before the failed one have no error, those after it another.
            ERROR if error != OK => return Some(Err(error)),
            ERROR => size_of::<i32>(),
            SET_DATA => STAT_BYTES,
            CREATE => usize::try_from(response.try_get_i32().ok()?).ok()?,
            _ => return None,
        };
        response = response.get(body_bytes..)?;
        applied += 1;
    }
}

/// The expected bytes are those of ZooKeeper 3.8's own classes.
#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes of a text of hexadecimal digits.
    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<_> = hex.chars().filter_map(|digit| digit.to_digit(16)).collect();
        digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
    }

    /// Returns what `push` appends.
    fn pushed(push: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut to = Vec::new();
        push(&mut to);
        to
    }

    /// "/bench/k000000000007", with its length.
    const PATH: &str = "00000014 2f62656e63682f 6b303030303030303030303037";
    /// The value "v", with its length.
    const VALUE: &str = "00000001 76";
    /// One entry with all permissions, "world" and "anyone"; and no flags.
    const OPEN_ACL: &str = "00000001 0000001f 00000005 776f726c64 00000006 616e796f6e65 00000000";

    #[test]
    fn requests_are_encoded_as_zookeeper_does() {
        let connect = "0000002d 00000000 0000000000000000 00007530 0000000000000000 \
                       00000010 00000000000000000000000000000000 00";
        assert_eq!(pushed(|to| push_connect(to, 30_000)), bytes(connect));
        let ping = "00000008 fffffffe 0000000b";
        assert_eq!(pushed(|to| push_request(to, PING_XID, PING, |_| {})), bytes(ping));
        let sync = format!("00000020 00000004 00000009 {PATH}");
        assert_eq!(pushed(|to| push_request(to, 4, SYNC, |to| push_path(to, 7))), bytes(&sync));
        let set = format!("00000029 00000002 00000005 {PATH} {VALUE} ffffffff");
        let write = |code| pushed(|to| push_request(to, 2, code, |to| push_write(to, code, 7, b"v")));
        assert_eq!(write(SET_DATA), bytes(&set));
        assert_eq!(write(CREATE), bytes(&format!("00000044 00000002 00000001 {PATH} {VALUE} {OPEN_ACL}")));
    }

    #[test]
    fn several_writes_are_encoded_as_zookeeper_does() {
        let set = format!("00000005 00 ffffffff {PATH} {VALUE} ffffffff");
        let end = "ffffffff 01 ffffffff";
        let writes = |code, cells| pushed(|to| push_writes(to, code, cells));
        assert_eq!(writes(SET_DATA, &[(7, "v"), (7, "v")]), bytes(&format!("{set} {set} {end}")));
        let create = format!("00000001 00 ffffffff {PATH} {VALUE} {OPEN_ACL} {end}");
        assert_eq!(writes(CREATE, &[(7, "v")]), bytes(&create));
    }

    #[test]
    fn responses_are_decoded_and_broken_ones_are_none() {
        let connected = bytes("00000000 00007530 0102030405060708 00000010 00000000000000000000000000000000");
        assert_eq!(take_timeout_ms(&connected), Some(30_000));
        assert_eq!(take_timeout_ms(&connected[..15]), None);
        let missing = bytes("00000003 0000000000000007 ffffff9b");
        assert_eq!(take_header(&mut missing.as_slice()), Some((3, NO_NODE)));
        assert_eq!(take_header(&mut &missing[..15]), None);
        let set = format!("00000005 00 00000000 {}", "00".repeat(STAT_BYTES));
        let create = "00000001 00 00000000 00000008 2f62656e63682f6b";
        let applied = bytes(&format!("{set} {create} ffffffff 01 ffffffff"));
        assert_eq!(take_results(&applied), Some(Ok(2)));
        for end in [0, 5, 9, 40, applied.len() - 1] {
            assert_eq!(take_results(&applied[..end]), None, "{end}");
        }
        let refused = "ffffffff 00 00000000 00000000 ffffffff 00 ffffff9b ffffff9b \
                       ffffffff 00 fffffffe fffffffe ffffffff 01 ffffffff";
        assert_eq!(take_results(&bytes(refused)), Some(Err(NO_NODE)));
        assert_eq!(take_results(&bytes("00000004 00 00000000 ffffffff 01 ffffffff")), None);
    }
}

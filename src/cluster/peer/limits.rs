//! The limits of connections that depend on each other, and how.

use std::time::Duration;

use quoring_api::command::{MAX_BATCH_BYTES, MAX_READ_BYTES};

use crate::runtime::distance::{CONNECTION_ROUND_TRIPS, FIRST_CALL_TIMEOUT, round_trips};

/// The longest frame, bytes: the most that one answer may read (64 MiB), with room for the rest of it.
pub(super) const MAX_FRAME_BYTES: usize = 96 << 20;

/// The longest body in one frame on the wire, bytes. At 1 Mbit/s it takes half a second, which is the longest
/// that a small frame waits for a large one.
pub(super) const MAX_FRAGMENT_BYTES: usize = 64 << 10;

/// Limit on the bytes of requests that wait for the socket of one connection. Beyond it calls fail as
/// `CallError::Busy`: a slow peer costs its callers an error, not this node its memory.
pub(super) const MAX_QUEUED_BYTES: usize = 128 << 20;

/// Limit on the bytes of answers and requests that wait for a peer which does not read. Beyond it the
/// connection is closed.
pub(super) const MAX_UNREAD_BYTES: usize = 512 << 20;

/// Limit on the bytes of answers to reads that wait for the socket of one connection. Further reads wait, so
/// a peer that asks for much is not taken for one that does not read.
pub(super) const MAX_READ_REPLY_BYTES: usize = 32 << 20;

// The largest answer fits into a frame, the largest frame finds room in an empty queue, and a full queue of
// requests does not close the connection.
const _: () = assert!(MAX_READ_BYTES + MAX_BATCH_BYTES <= MAX_FRAME_BYTES);
const _: () = assert!(MAX_FRAME_BYTES <= MAX_QUEUED_BYTES && MAX_QUEUED_BYTES < MAX_UNREAD_BYTES);

/// Timeout for opening a connection. Packets that are lost are sent again by the next attempt.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest that a caller waits for a connection, beside its round trips. Most connections that succeed at
/// all take less; on a slow link the connection is ready for a later call.
pub(super) const MAX_CONNECT_WAIT: Duration = Duration::from_millis(1_100);

/// Timeout for the handshake: its round trips, and the search for a clone or a link that others have filled.
pub(super) const HANDSHAKE_TIMEOUT: Duration =
    round_trips(CONNECTION_ROUND_TRIPS).saturating_add(Duration::from_secs(2));

// A caller learns why a node cannot be reached, and a slow handshake goes on for later callers.
const _: () = assert!(round_trips(1).as_millis() < CONNECT_TIMEOUT.as_millis());
const _: () = assert!(FIRST_CALL_TIMEOUT.as_millis() < HANDSHAKE_TIMEOUT.as_millis());
const _: () = assert!(CONNECT_TIMEOUT.as_millis() < MAX_CONNECT_WAIT.as_millis());
const _: () = assert!(MAX_CONNECT_WAIT.as_millis() < HANDSHAKE_TIMEOUT.as_millis());

/// Interval at which a connection is checked for silence. The limits below are counted in checks, so that a
/// process which was itself stalled does not blame its peers.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

/// A peer is unresponsive if calls wait and it has answered nothing on any connection for this long. Calls
/// that another node can answer then go there.
pub(super) const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(750);

/// A silent connection is closed after this time. Without this limit, a healed partition would last until
/// TCP's next retransmission.
pub(super) const CLOSE_AFTER: Duration = Duration::from_secs(3);

/// The same limit while the peer answers on other connections. On a full link packets are lost, and sent
/// again after seconds.
pub(super) const CLOSE_ALONE_AFTER: Duration = Duration::from_secs(15);

// The ping of the first check returns in time from the most distant peer.
const _: () =
    assert!(KEEPALIVE_INTERVAL.as_millis() + round_trips(1).as_millis() < UNRESPONSIVE_AFTER.as_millis());

// Calls go elsewhere before the connection is closed, and one bad connection is given the most time.
const _: () = assert!(KEEPALIVE_INTERVAL.as_millis() < UNRESPONSIVE_AFTER.as_millis());
const _: () = assert!(UNRESPONSIVE_AFTER.as_millis() < CLOSE_AFTER.as_millis());
const _: () = assert!(CLOSE_AFTER.as_millis() < CLOSE_ALONE_AFTER.as_millis());

//! The bytes that h2 is given to send. h2 accepts any amount, so only their release shows that a client
//! reads.

use bytes::{Buf, Bytes};
use tokio::sync::oneshot;

use crate::http::allowance::Permit;

/// Bytes of a response, and what is dropped with them.
pub(crate) struct Piece {
    bytes: Bytes,
    _report: Option<oneshot::Sender<()>>,
    _permit: Option<Permit>,
}

impl Piece {
    /// Returns a piece, and a future that is ready once h2 has let go of it.
    pub(crate) fn watched(bytes: Bytes) -> (Self, oneshot::Receiver<()>) {
        let (report, released) = oneshot::channel();
        (Self { bytes, _report: Some(report), _permit: None }, released)
    }

    /// Returns a piece that nobody waits for. It counts against a limit instead.
    pub(crate) fn counted(bytes: Bytes, permit: Permit) -> Self {
        Self { bytes, _report: None, _permit: Some(permit) }
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

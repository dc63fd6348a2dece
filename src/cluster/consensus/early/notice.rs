//! The notice of a synced entry.

use std::time::Duration;

use bytes::Bytes;
use quoring_api::{
    format::{decode_plain, encode_plain},
    ids::{GroupId, NodeId},
};
use raft_store::types::leader_vote;
use serde::{Deserialize, Serialize};

use crate::cluster::consensus::types::LogId;

/// The method of a [`Notice`]. The layer above handles it, because it knows the replies.
pub(crate) const NOTICE: u8 = 253;

/// The time after which a follower that lags leaves the answers to the leader.
pub(crate) const NOTICE_PATIENCE: Duration = Duration::from_secs(1);

/// Says that the sender has synced its entry, and that the receiver and the sender are a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(crate) group: GroupId,
    pub(super) term: u64,
    pub(super) index: u64,
    /// The places ascend.
    pub(crate) tickets: Vec<Ticket>,
}

/// A command of the entry, and the receiver's call that has brought it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) place: u32,
    pub(crate) call: u64,
}

impl Notice {
    pub(super) fn encode(&self) -> Bytes {
        encode_plain(self, &[]).into()
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        decode_plain(body).ok()
    }

    pub(crate) fn log_id(&self, sender: NodeId) -> LogId {
        LogId::new(leader_vote(self.term, sender.0).leader_id, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn a_notice_has_fixed_bytes() {
        let notice =
            Notice { group: GroupId(2), term: 3, index: 300, tickets: vec![Ticket { place: 1, call: 9 }] };
        check(&notice.encode(), "02 03 ac02 | 01 | 01 09");
        assert_eq!(Notice::decode(&notice.encode()), Some(notice));
    }
}

//! The replies that a follower takes from its own state machine, for early answers (`consensus::early`).

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use crate::cluster::{
    consensus::{early::NOTICE_PATIENCE, group::Group, types::LogId},
    rpc::shard::{is_locked, is_wrong_shard},
};

/// The entries whose replies are awaited. An entry has several waits only after a new connection.
#[derive(Default)]
pub(crate) struct AwaitedReplies(Mutex<BTreeMap<LogId, Vec<Awaited>>>);

/// Some replies of one entry.
pub(crate) struct Awaited {
    /// The places of their commands, in ascending order.
    places: Vec<u32>,
    replies: Vec<Bytes>,
    sender: oneshot::Sender<Vec<Bytes>>,
}

impl AwaitedReplies {
    /// Commits and applies the entry of a notice, and returns the replies at these places. A reply is `None`
    /// or missing if only the leader can answer.
    pub(crate) async fn collect(&self, group: &Group, entry: LogId, places: Vec<u32>) -> Vec<Option<Bytes>> {
        let (sender, replies) = oneshot::channel();
        self.0.lock().entry(entry).or_default().push(Awaited { places, replies: Vec::new(), sender });
        let replies = async {
            let is_committed = group.reader().applied() < Some(entry) && group.commit_early(entry).await;
            if is_committed { replies.await.ok() } else { None }
        };
        let replies = timeout(NOTICE_PATIENCE, replies).await.ok().flatten().unwrap_or_default();
        self.0.lock().remove(&entry);
        // The leader proposes a locked write again, and knows the epoch that goes with a wrong shard.
        let is_final = |reply: &Bytes| !is_locked(reply) && !is_wrong_shard(reply);
        replies.into_iter().map(|reply| is_final(&reply).then_some(reply)).collect()
    }

    /// Returns the waits for an entry that is about to be applied.
    pub(super) fn take(&self, entry: Option<LogId>) -> Vec<Awaited> {
        entry.and_then(|entry| self.0.lock().remove(&entry)).unwrap_or_default()
    }
}

impl Awaited {
    /// Keeps the reply of the command at this place if it is awaited. Call it for each command in order.
    pub(super) fn note(&mut self, place: usize, reply: impl FnOnce() -> Bytes) {
        if self.places.get(self.replies.len()).is_some_and(|next| *next as usize == place) {
            self.replies.push(reply());
        }
    }

    /// Hands the replies over. Call it once the entry's writes can be read.
    pub(super) fn send(self) {
        // The wait may have ended.
        let _ = self.sender.send(self.replies);
    }
}

//! The open streams of appends of one group, so that a purge can end those that hold it up, and the members
//! that get no stream because their disks are full.
//!
//! openraft postpones a purge while any stream still has to send one of its entries. A member that is slow
//! but answers keeps its stream open for ever. Once that stream has failed, openraft purges, finds that the
//! member lacks purged entries, and sends it a snapshot. To Raft, this is a broken connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use quoring_api::ids::NodeId;
use tokio::sync::oneshot;

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Streams {
    open: Arc<Mutex<BTreeMap<NodeId, oneshot::Sender<()>>>>,
    paused: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Streams {
    /// Registers the stream to a member. The future ends when that stream has to, as when a newer one has
    /// taken its place.
    pub(super) fn open(&self, member: NodeId) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let mut streams = self.open.lock();
        streams.retain(|_, sender| !sender.is_closed());
        streams.insert(member, sender);
        async move {
            let _ = receiver.await;
        }
    }

    /// Pauses exactly these members, and returns whether that ends the pause of another one.
    pub(crate) fn pause(&self, members: BTreeSet<NodeId>) -> bool {
        let mut paused = self.paused.lock();
        let before = std::mem::replace(&mut *paused, members);
        for member in &*paused {
            self.end(*member);
        }
        !before.is_subset(&paused)
    }

    /// Returns whether a member is to get no entries and no new snapshot.
    pub(crate) fn is_paused(&self, member: NodeId) -> bool {
        self.paused.lock().contains(&member)
    }

    /// Ends the streams of a group that has stopped. openraft would wait for their answers, and meanwhile
    /// keep the store open.
    pub(crate) fn end_all(&self) {
        self.open.lock().clear();
    }

    /// Ends the stream to a member, and returns whether there was one.
    pub(crate) fn end(&self, member: NodeId) -> bool {
        let stream = self.open.lock().remove(&member);
        stream.is_some_and(|stream| stream.send(()).is_ok())
    }
}

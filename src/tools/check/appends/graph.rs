//! The graph of the dependencies between committed transactions. Its size is linear in that of the history.

use petgraph::graph::{DiGraph, NodeIndex};

use super::{
    history::{Element, Ending, Transaction},
    orders::{Order, Orders},
};

/// Why one transaction precedes another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason<'a> {
    /// The second appended this element to the key after an element of the first.
    Followed(&'a str, Element),
    /// The second saw this element of the first in the key.
    Seen(&'a str, Element),
    /// The first read the key without this element of the second.
    Missed(&'a str, Element),
    /// The first returned before the second was called.
    Returned,
}

/// An edge means that its source precedes its target in every order that explains the history.
///
/// The first nodes are the transactions, by their index. The others are junctions, which connect many
/// transactions to many by few edges. An edge has a reason if it ends at a transaction.
#[derive(Debug)]
pub(super) struct Dependencies<'a>(pub DiGraph<(), Option<Reason<'a>>>);

impl<'a> Dependencies<'a> {
    /// Returns the dependencies that the data show.
    pub(super) fn new(history: &[Transaction], orders: &Orders<'a>) -> Self {
        let mut graph = Self(DiGraph::new());
        for _ in history {
            graph.0.add_node(());
        }
        for (key, order) in &orders.keys {
            graph.add_seen(key, order);
            graph.add_unseen(key, order);
        }
        graph
    }

    fn add(&mut self, from: usize, to: usize, reason: Option<Reason<'a>>) {
        // A transaction reads before it writes, so it may miss its own appends, but not see them.
        if from != to || matches!(reason, Some(Reason::Seen(..))) {
            self.0.add_edge(NodeIndex::new(from), NodeIndex::new(to), reason);
        }
    }

    fn add_junction(&mut self) -> usize {
        self.0.add_node(()).index()
    }

    fn add_seen(&mut self, key: &'a str, Order { reads, seen, .. }: &Order<'_>) {
        for pair in seen.windows(2) {
            self.add(pair[0].by, pair[1].by, Some(Reason::Followed(key, pair[1].element)));
        }
        for read in reads {
            let (shown, missed) = seen.split_at(read.list.len());
            if let Some(last) = shown.last() {
                self.add(last.by, read.by, Some(Reason::Seen(key, last.element)));
            }
            if let Some(next) = missed.first() {
                self.add(read.by, next.by, Some(Reason::Missed(key, next.element)));
            }
        }
    }

    /// Puts the appends that no read shows after the last one that is shown, and after the longest reads.
    fn add_unseen(&mut self, key: &'a str, Order { reads, seen, unseen }: &Order<'_>) {
        if unseen.is_empty() {
            return;
        }
        // Both lists are in the order of the history.
        let readers: Vec<_> =
            reads.iter().filter(|read| read.list.len() == seen.len()).map(|read| read.by).collect();
        // A junction would lead a reader that also appends back to itself. As that reader must precede the
        // other appends and follow the other readers, it takes the junction's place.
        let (middle, reason) = match unseen.iter().find(|write| readers.binary_search(&write.by).is_ok()) {
            Some(write) => (write.by, Some(Reason::Missed(key, write.element))),
            None => (self.add_junction(), None),
        };
        for reader in readers {
            self.add(reader, middle, reason);
        }
        for write in unseen {
            self.add(middle, write.by, Some(Reason::Missed(key, write.element)));
            if let Some(last) = seen.last() {
                self.add(last.by, write.by, Some(Reason::Followed(key, write.element)));
            }
        }
    }

    /// Adds the order of real time, as a chain of one junction for each return. A transaction leads to its
    /// own return, and is reached from the last return before its call.
    pub(super) fn add_real_time(&mut self, history: &[Transaction], orders: &Orders<'_>) {
        let mut answered: Vec<_> =
            (0..history.len()).filter(|id| history[*id].ending == Ending::Ok).collect();
        answered.sort_by_key(|id| history[*id].returned);
        let returns: Vec<_> = answered.iter().map(|_| self.add_junction()).collect();
        for (&id, &junction) in answered.iter().zip(&returns) {
            self.add(id, junction, None);
        }
        for pair in returns.windows(2) {
            self.add(pair[0], pair[1], None);
        }
        for (id, transaction) in history.iter().enumerate().filter(|(id, _)| orders.is_committed[*id]) {
            let earlier = answered.partition_point(|other| history[*other].returned < transaction.called);
            if let Some(&junction) = returns[..earlier].last() {
                self.add(junction, id, Some(Reason::Returned));
            }
        }
    }
}

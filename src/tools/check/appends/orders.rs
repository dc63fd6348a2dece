//! Infers from the reads which transactions committed, and the order of each key's appends. Finds the
//! anomalies that show without a cycle.

use std::collections::{BTreeMap, HashMap, HashSet, hash_map::Entry};

use super::{
    anomaly::{Anomaly, Kind},
    history::{Element, Ending, Transaction},
};

/// An element, and the index of the transaction that appended it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    pub element: Element,
    pub by: usize,
}

/// A list, and the index of the transaction that saw it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read<'a> {
    pub list: &'a [Element],
    pub by: usize,
}

/// What the committed transactions did to one key.
#[derive(Debug, Default)]
pub(super) struct Order<'a> {
    /// Each is a prefix of `seen`.
    pub reads: Vec<Read<'a>>,
    /// The appends in the longest read, in its order.
    pub seen: Vec<Write>,
    /// The other appends. They follow `seen`, in an unknown order.
    pub unseen: Vec<Write>,
}

/// What the reads of a history prove.
#[derive(Debug)]
pub(super) struct Orders<'a> {
    /// Whether each transaction has certainly taken effect.
    pub is_committed: Vec<bool>,
    /// The keys, but for those that have an anomaly by themselves.
    pub keys: BTreeMap<&'a str, Order<'a>>,
}

impl<'a> Orders<'a> {
    /// Returns the orders, and the first anomaly of each kind that a single key shows.
    pub(super) fn infer(history: &'a [Transaction]) -> (Self, Vec<Anomaly>) {
        let mut evidence = match Evidence::new(history) {
            Ok(evidence) => evidence,
            Err(unfit) => {
                let nothing = Self { is_committed: vec![false; history.len()], keys: BTreeMap::new() };
                return (nothing, vec![unfit]);
            }
        };
        let is_committed = evidence.find_commits();
        let mut keys = BTreeMap::<&str, Order<'_>>::new();
        for (by, transaction) in history.iter().enumerate().filter(|(id, _)| is_committed[*id]) {
            for (key, list) in &transaction.reads {
                keys.entry(key).or_default().reads.push(Read { list, by });
            }
            for (key, element) in &transaction.appends {
                keys.entry(key).or_default().unseen.push(Write { element: *element, by });
            }
        }
        let mut found = BTreeMap::new();
        keys.retain(|key, order| {
            let Err(anomaly) = evidence.arrange(key, order) else { return true };
            found.entry(anomaly.kind).or_insert(anomaly);
            false
        });
        (Self { is_committed, keys }, found.into_values().collect())
    }
}

struct Evidence<'a> {
    history: &'a [Transaction],
    writers: HashMap<(&'a str, Element), usize>,
    /// For each transaction of unknown outcome, the answered one that was the first to show an element of it.
    witnesses: HashMap<usize, usize>,
}

impl<'a> Evidence<'a> {
    fn new(history: &'a [Transaction]) -> Result<Self, Anomaly> {
        let mut writers = HashMap::new();
        for (id, transaction) in history.iter().enumerate() {
            for (key, element) in &transaction.appends {
                if let Some(other) = writers.insert((key.as_str(), *element), id) {
                    let step = format!("T{other} and T{id} both append {element} to {key}.");
                    return Err(Anomaly::new(Kind::ReusedElement, vec![step], &[other, id], history));
                }
            }
        }
        Ok(Self { history, writers, witnesses: HashMap::new() })
    }

    /// Returns whether each transaction is committed. One of unknown outcome is if a committed one saw an
    /// element of it. Its conditions then held, which may prove further commits.
    fn find_commits(&mut self) -> Vec<bool> {
        let history = self.history;
        let mut is_committed: Vec<_> = history.iter().map(|it| it.ending == Ending::Ok).collect();
        let mut readers: Vec<_> = (0..history.len()).filter(|id| is_committed[*id]).collect();
        while let Some(reader) = readers.pop() {
            let reads = history[reader].reads.iter();
            let shown = reads.flat_map(|(key, list)| list.iter().map(|element| (key.as_str(), *element)));
            let writers = shown.filter_map(|append| self.writers.get(&append).copied());
            for writer in writers.filter(|writer| history[*writer].ending == Ending::Unknown) {
                if !std::mem::replace(&mut is_committed[writer], true) {
                    readers.push(writer);
                }
                match self.witnesses.entry(writer) {
                    _ if history[reader].ending != Ending::Ok => {}
                    Entry::Occupied(first) if history[*first.get()].returned <= history[reader].returned => {}
                    entry => drop(entry.insert_entry(reader)),
                }
            }
        }
        is_committed
    }

    /// Moves the appends that the reads show from `unseen` to `seen`.
    fn arrange(&self, key: &str, order: &mut Order<'_>) -> Result<(), Anomaly> {
        let Some(&longest) = order.reads.iter().max_by_key(|read| read.list.len()) else { return Ok(()) };
        order.seen = self.writes(key, longest)?;
        for &read in &order.reads {
            if let Some((ours, theirs)) = read.list.iter().zip(longest.list).find(|(a, b)| a != b) {
                // A wrong element is the better explanation.
                self.writes(key, read)?;
                let (a, b) = (read.by, longest.by);
                let step = format!("In {key}, T{a} saw {ours} at the place where T{b} saw {theirs}.");
                return Err(self.anomaly(Kind::IncompatibleOrder, step, &[a, b]));
            }
        }
        let shown: HashSet<_> = longest.list.iter().collect();
        order.unseen.retain(|write| !shown.contains(&write.element));
        self.check_runs(key, longest.by, &order.seen)?;
        self.check_losses(key, order)
    }

    /// Returns the appends that a read shows, if each may have taken effect and appears once.
    fn writes(&self, key: &str, Read { list, by: reader }: Read<'_>) -> Result<Vec<Write>, Anomaly> {
        let mut shown = HashSet::new();
        let write = |&element: &Element| {
            let saw = |rest: &str| format!("T{reader} saw {element} in {key}{rest}.");
            let Some(&by) = self.writers.get(&(key, element)) else {
                return Err(self.anomaly(Kind::GarbageRead, saw(", which nobody appended"), &[reader]));
            };
            if self.history[by].ending == Ending::Failed {
                return Err(self.anomaly(
                    Kind::AbortedRead,
                    saw(&format!(", but T{by} failed")),
                    &[reader, by],
                ));
            }
            if !shown.insert(element) {
                let step = saw(&format!(" twice, but T{by} appended it once"));
                return Err(self.anomaly(Kind::Duplicate, step, &[reader, by]));
            }
            Ok(Write { element, by })
        };
        list.iter().map(write).collect()
    }

    /// Checks that the appends of each transaction to a key are complete, adjacent and in their order.
    fn check_runs(&self, key: &str, reader: usize, seen: &[Write]) -> Result<(), Anomaly> {
        for run in seen.chunk_by(|a, b| a.by == b.by) {
            let by = run[0].by;
            if !run.iter().map(|write| write.element).eq(self.history[by].appended(key)) {
                let step = format!("T{reader} did not see T{by}'s appends to {key} together and in order.");
                return Err(self.anomaly(Kind::FracturedRead, step, &[reader, by]));
            }
        }
        Ok(())
    }

    /// Checks that no read began after an append that no read shows was known to have committed.
    fn check_losses(&self, key: &str, order: &Order<'_>) -> Result<(), Anomaly> {
        let readers = order.reads.iter().map(|read| read.by);
        let Some(last) = readers.max_by_key(|id| self.history[*id].called) else { return Ok(()) };
        let is_before = |id: usize| self.history[id].returned < self.history[last].called;
        for &Write { element, by } in &order.unseen {
            let missed = || format!("No read shows its {element} in {key}, not even the later T{last}.");
            if self.history[by].ending == Ending::Ok && is_before(by) {
                let step = format!("T{by} was acknowledged. {}", missed());
                return Err(self.anomaly(Kind::LostAppend, step, &[by, last]));
            }
            if let Some(&witness) = self.witnesses.get(&by).filter(|witness| is_before(**witness)) {
                let step = format!("T{by} committed, as T{witness} saw a part of it. {}", missed());
                return Err(self.anomaly(Kind::PartialCommit, step, &[by, witness, last]));
            }
        }
        Ok(())
    }

    fn anomaly(&self, kind: Kind, step: String, named: &[usize]) -> Anomaly {
        Anomaly::new(kind, vec![step], named, self.history)
    }
}

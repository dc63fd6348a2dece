//! The workloads, and the stream of operations that each session draws from one. Pure and seeded: the same
//! seed and session give the same stream.
//!
//! The workloads A to F are those of YCSB (Cooper, Silberstein, Tam, Ramakrishnan, Sears, "Benchmarking
//! cloud serving systems with YCSB", SoCC 2010, and its `workloads/` files).
//!
//! Not here: how an operation is sent (`driver`), and when (`pacer`).

use clap::ValueEnum;
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};
use serde::Serialize;

use super::{
    data::{Layout, PREFIX_KEYS},
    zipf::{Permutation, Zipfian},
};

/// Maximum length of a scan, in rows; lengths are uniform from 1 to this (YCSB's `maxscanlength`).
const MAX_SCAN_ROWS: u32 = 100;

/// Number of accounts between which transfers are made.
const ACCOUNTS: usize = 10;
/// The same for transfers by functions.
const FUNCTION_ACCOUNTS: usize = 1_000;

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Read,
    Update,
    Insert,
    Scan,
    ReadModifyWrite,
    Batch,
    List,
    RingList,
    Txn,
    Transfer,
    Increment,
    TransferFunction,
    RangeTxn,
    RangeFunction,
}

impl Kind {
    pub(super) const ALL: [Kind; 14] = [
        Kind::Read,
        Kind::Update,
        Kind::Insert,
        Kind::Scan,
        Kind::ReadModifyWrite,
        Kind::Batch,
        Kind::List,
        Kind::RingList,
        Kind::Txn,
        Kind::Transfer,
        Kind::Increment,
        Kind::TransferFunction,
        Kind::RangeTxn,
        Kind::RangeFunction,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Kind::Read => "read",
            Kind::Update => "update",
            Kind::Insert => "insert",
            Kind::Scan => "scan",
            Kind::ReadModifyWrite => "read-modify-write",
            Kind::Batch => "batch",
            Kind::List => "list",
            Kind::RingList => "ring-list",
            Kind::Txn => "txn",
            Kind::Transfer => "transfer",
            Kind::Increment => "increment",
            Kind::TransferFunction => "transfer-function",
            Kind::RangeTxn => "range-txn",
            Kind::RangeFunction => "range-function",
        }
    }
}

/// The distribution by which keys are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Distribution {
    /// All alike
    Uniform,
    /// Few keys often, most hardly ever (θ = 0.99), and the popular ones not side by side
    Zipfian,
    /// Zipfian by age: the newest key most often
    Latest,
}

/// The named workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Preset {
    /// YCSB A: 50 % reads, 50 % updates, zipfian
    A,
    /// YCSB B: 95 % reads, 5 % updates, zipfian
    B,
    /// YCSB C: reads, zipfian
    C,
    /// YCSB D: 95 % reads, 5 % inserts, the latest keys
    D,
    /// YCSB E: 95 % scans of 1 to 100 rows, 5 % inserts, zipfian
    E,
    /// YCSB F: 50 % reads, 50 % read-modify-writes, zipfian
    F,
    /// Writes over existing keys, uniform
    Put,
    /// Reads of existing keys, uniform
    Get,
    /// POST /batch of writes over existing keys, uniform; of etcd and ZooKeeper, transactions of as many
    Batch,
    /// Lists by name of the 10 keys that share a prefix, without values, uniform
    List,
    /// The same in ring order; etcd lists by name
    RingList,
    /// Transactions that write two existing keys, or --txn-keys, uniform
    Txn,
    /// Transfers among 10 accounts, whose balances are checked afterwards; etcd reads and compares
    Transfer,
    /// Increments of one counter, which is checked afterwards; etcd reads and compares
    Counter,
    /// Functions that read two of 1,000 accounts and commit a transfer, and run again after a conflict
    TransferFunction,
    /// Transactions that read the 10 keys that share a prefix and write one of them, in one request, uniform
    RangeTxn,
    /// The same as functions, whose write commits only if the range is unchanged
    RangeFunction,
}

/// The weight of each kind of operation, relative to the sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mix {
    pub(crate) read: u32,
    pub(crate) update: u32,
    pub(crate) insert: u32,
    pub(crate) scan: u32,
    pub(crate) read_modify_write: u32,
    pub(crate) batch: u32,
    pub(crate) list: u32,
    pub(crate) ring_list: u32,
    pub(crate) txn: u32,
    pub(crate) transfer: u32,
    pub(crate) increment: u32,
    pub(crate) transfer_function: u32,
    pub(crate) range_txn: u32,
    pub(crate) range_function: u32,
}

impl Mix {
    pub(super) fn weight(&self, kind: Kind) -> u32 {
        match kind {
            Kind::Read => self.read,
            Kind::Update => self.update,
            Kind::Insert => self.insert,
            Kind::Scan => self.scan,
            Kind::ReadModifyWrite => self.read_modify_write,
            Kind::Batch => self.batch,
            Kind::List => self.list,
            Kind::RingList => self.ring_list,
            Kind::Txn => self.txn,
            Kind::Transfer => self.transfer,
            Kind::Increment => self.increment,
            Kind::TransferFunction => self.transfer_function,
            Kind::RangeTxn => self.range_txn,
            Kind::RangeFunction => self.range_function,
        }
    }

    /// Returns the number of accounts that the operations change, if they change any. A counter is one.
    pub(crate) fn accounts(&self) -> Option<usize> {
        [(self.transfer_function, FUNCTION_ACCOUNTS), (self.transfer, ACCOUNTS), (self.increment, 1)]
            .into_iter()
            .find_map(|(weight, accounts)| (weight > 0).then_some(accounts))
    }

    pub(crate) fn reads_ranges(&self) -> bool {
        [self.scan, self.list, self.ring_list, self.range_txn, self.range_function]
            .iter()
            .any(|weight| *weight > 0)
    }

    pub(crate) fn total(&self) -> u64 {
        Kind::ALL.into_iter().map(|kind| u64::from(self.weight(kind))).sum()
    }
}

/// A mix of operations over keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) mix: Mix,
    pub(crate) distribution: Distribution,
}

impl From<Preset> for Workload {
    fn from(name: Preset) -> Self {
        use Distribution::{Latest, Uniform, Zipfian};
        let none = Mix::default();
        let (mix, distribution) = match name {
            Preset::A => (Mix { read: 50, update: 50, ..none }, Zipfian),
            Preset::B => (Mix { read: 95, update: 5, ..none }, Zipfian),
            Preset::C => (Mix { read: 100, ..none }, Zipfian),
            Preset::D => (Mix { read: 95, insert: 5, ..none }, Latest),
            Preset::E => (Mix { scan: 95, insert: 5, ..none }, Zipfian),
            Preset::F => (Mix { read: 50, read_modify_write: 50, ..none }, Zipfian),
            Preset::Put => (Mix { update: 100, ..none }, Uniform),
            Preset::Get => (Mix { read: 100, ..none }, Uniform),
            Preset::Batch => (Mix { batch: 100, ..none }, Uniform),
            Preset::List => (Mix { list: 100, ..none }, Uniform),
            Preset::RingList => (Mix { ring_list: 100, ..none }, Uniform),
            Preset::Txn => (Mix { txn: 100, ..none }, Uniform),
            Preset::Transfer => (Mix { transfer: 100, ..none }, Uniform),
            Preset::Counter => (Mix { increment: 100, ..none }, Uniform),
            Preset::TransferFunction => (Mix { transfer_function: 100, ..none }, Uniform),
            Preset::RangeTxn => (Mix { range_txn: 100, ..none }, Uniform),
            Preset::RangeFunction => (Mix { range_function: 100, ..none }, Uniform),
        };
        Workload { mix, distribution }
    }
}

/// Chooses keys, which are numbers from 0. It is computed once and copied to every session.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyChooser {
    Uniform,
    Zipfian(Zipfian, Permutation),
    Latest(Zipfian),
}

impl KeyChooser {
    /// Creates a chooser over `keys` keys, at least 1. `Zipfian` never chooses keys that are inserted
    /// later; with `Latest` the newest key is always the most popular.
    pub(super) fn new(distribution: Distribution, keys: u64) -> Self {
        match distribution {
            Distribution::Uniform => KeyChooser::Uniform,
            Distribution::Zipfian => KeyChooser::Zipfian(Zipfian::new(keys), Permutation::new(keys)),
            Distribution::Latest => KeyChooser::Latest(Zipfian::new(keys)),
        }
    }
}

/// One operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Read(u64),
    Update(u64),
    /// Writes a new key; the session that runs it takes the next free one.
    Insert,
    Scan {
        from: u64,
        rows: u32,
    },
    ReadModifyWrite(u64),
    /// Writes several keys, which [`Generator::key`] draws.
    Batch,
    /// Lists the keys that share a prefix with this one.
    List(u64),
    RingList(u64),
    /// Writes two different keys.
    Txn(u64, u64),
    /// Moves 1 from an account to another.
    Transfer {
        from: u64,
        to: u64,
    },
    /// Adds 1 to the first account.
    Increment,
    TransferFunction {
        from: u64,
        to: u64,
    },
    /// Reads the keys that share a prefix with this one, and writes this one.
    RangeTxn(u64),
    RangeFunction(u64),
}

impl Op {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Op::Read(_) => Kind::Read,
            Op::Update(_) => Kind::Update,
            Op::Insert => Kind::Insert,
            Op::Scan { .. } => Kind::Scan,
            Op::ReadModifyWrite(_) => Kind::ReadModifyWrite,
            Op::Batch => Kind::Batch,
            Op::List(_) => Kind::List,
            Op::RingList(_) => Kind::RingList,
            Op::Txn(..) => Kind::Txn,
            Op::Transfer { .. } => Kind::Transfer,
            Op::Increment => Kind::Increment,
            Op::TransferFunction { .. } => Kind::TransferFunction,
            Op::RangeTxn(_) => Kind::RangeTxn,
            Op::RangeFunction(_) => Kind::RangeFunction,
        }
    }
}

/// Generates the operations of one session.
#[derive(Debug)]
pub(super) struct Generator {
    mix: Mix,
    total: u64,
    key_chooser: KeyChooser,
    layout: Layout,
    rng: Xoshiro256PlusPlus,
}

impl Generator {
    /// Creates a generator. The weights of the mix must add up to at least 1.
    pub(super) fn new(mix: Mix, key_chooser: KeyChooser, seed: u64, session: u64) -> Self {
        // Makes the streams of sessions with one seed, and of one session with neighbouring seeds, differ
        // widely.
        let seed = seed ^ session.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self { mix, total: mix.total(), key_chooser, layout: Layout::Flat, rng }
    }

    /// Sets the layout, which decides whether a transaction stays within a folder.
    pub(super) fn with_layout(self, layout: Layout) -> Self {
        Self { layout, ..self }
    }

    /// Returns the next operation, given that the keys `0..existing_keys` exist.
    pub(super) fn next(&mut self, existing_keys: u64) -> Op {
        let mut drawn = self.rng.random_range(0..self.total);
        let chosen = Kind::ALL.into_iter().find(|kind| {
            let weight = u64::from(self.mix.weight(*kind));
            let found = drawn < weight;
            drawn = drawn.wrapping_sub(weight);
            found
        });
        match chosen.expect("what was drawn is less than the sum of all weights") {
            Kind::Read => Op::Read(self.key(existing_keys)),
            Kind::Update => Op::Update(self.key(existing_keys)),
            Kind::Insert => Op::Insert,
            Kind::Scan => {
                Op::Scan { from: self.key(existing_keys), rows: self.rng.random_range(1..=MAX_SCAN_ROWS) }
            }
            Kind::ReadModifyWrite => Op::ReadModifyWrite(self.key(existing_keys)),
            Kind::Batch => Op::Batch,
            Kind::List => Op::List(self.key(existing_keys)),
            Kind::RingList => Op::RingList(self.key(existing_keys)),
            Kind::Txn if self.layout == Layout::Folders => self.txn_within_folder(existing_keys),
            Kind::Txn => {
                let (one, other) = (self.key(existing_keys), self.key(existing_keys));
                Op::Txn(one, if other == one { (one + 1) % existing_keys } else { other })
            }
            Kind::Transfer => {
                let (from, to) = self.two_accounts(ACCOUNTS as u64);
                Op::Transfer { from, to }
            }
            Kind::Increment => Op::Increment,
            Kind::TransferFunction => {
                let (from, to) = self.two_accounts(FUNCTION_ACCOUNTS as u64);
                Op::TransferFunction { from, to }
            }
            Kind::RangeTxn => Op::RangeTxn(self.key(existing_keys)),
            Kind::RangeFunction => Op::RangeFunction(self.key(existing_keys)),
        }
    }

    fn two_accounts(&mut self, accounts: u64) -> (u64, u64) {
        let one = self.rng.random_range(0..accounts);
        (one, (one + self.rng.random_range(1..accounts)) % accounts)
    }

    /// Returns a transaction of two different keys of one folder. At least two keys must exist.
    fn txn_within_folder(&mut self, existing_keys: u64) -> Op {
        // The last folder may hold a single key, which has no partner.
        let paired_keys = existing_keys - u64::from(existing_keys % PREFIX_KEYS == 1);
        let one = self.key(existing_keys).min(paired_keys - 1);
        let first = one - one % PREFIX_KEYS;
        let folder_keys = PREFIX_KEYS.min(paired_keys - first);
        Op::Txn(one, first + (one - first + self.rng.random_range(1..folder_keys)) % folder_keys)
    }

    /// Returns a key in `0..existing_keys`, which includes at least the keys that the chooser was created
    /// for.
    pub(super) fn key(&mut self, existing_keys: u64) -> u64 {
        match &self.key_chooser {
            KeyChooser::Uniform => self.rng.random_range(0..existing_keys),
            KeyChooser::Zipfian(zipfian, permutation) => permutation.apply(zipfian.rank(self.rng.random())),
            KeyChooser::Latest(zipfian) => existing_keys - 1 - zipfian.rank(self.rng.random()),
        }
    }

    /// Returns a random number below `bound`, which must be at least 1.
    pub(super) fn random_index(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const KEYS: u64 = 10_000;
    const DRAWS: usize = 200_000;

    fn generator(name: Preset, seed: u64, session: u64) -> Generator {
        let Workload { mix, distribution } = name.into();
        Generator::new(mix, KeyChooser::new(distribution, KEYS), seed, session)
    }

    fn draw(mut generator: Generator, count: usize) -> Vec<Op> {
        std::iter::repeat_with(|| generator.next(KEYS)).take(count).collect()
    }

    fn key(op: &Op) -> Option<u64> {
        match op {
            Op::Read(key) | Op::Update(key) | Op::ReadModifyWrite(key) | Op::Scan { from: key, .. } => {
                Some(*key)
            }
            Op::List(key)
            | Op::RingList(key)
            | Op::Txn(key, _)
            | Op::RangeTxn(key)
            | Op::RangeFunction(key) => Some(*key),
            Op::Insert | Op::Batch | Op::Transfer { .. } | Op::TransferFunction { .. } | Op::Increment => {
                None
            }
        }
    }

    /// Returns how often each key was drawn, the most popular first.
    fn popularity(ops: &[Op]) -> Vec<(u64, usize)> {
        let mut counts = BTreeMap::<u64, usize>::new();
        for key in ops.iter().filter_map(key) {
            *counts.entry(key).or_default() += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        counts
    }

    #[test]
    fn operations_depend_on_seed_and_session_only() {
        let ops = draw(generator(Preset::E, 7, 3), 1_000);
        assert_eq!(draw(generator(Preset::E, 7, 3), 1_000), ops);
        assert_ne!(draw(generator(Preset::E, 7, 4), 1_000), ops);
        assert_ne!(draw(generator(Preset::E, 8, 3), 1_000), ops);
    }

    #[test]
    fn mixes_are_as_they_say() {
        for name in Preset::value_variants() {
            let Workload { mix, .. } = (*name).into();
            assert_eq!(mix.total(), 100, "{name:?}");
            let ops = draw(generator(*name, 1, 0), DRAWS);
            for kind in Kind::ALL {
                let share = ops.iter().filter(|op| op.kind() == kind).count() as f64 / DRAWS as f64;
                let weight = f64::from(mix.weight(kind)) / 100.0;
                assert!((share - weight).abs() < 0.01, "{name:?} {kind:?}: {share}");
                assert!(weight > 0.0 || share == 0.0, "{name:?} {kind:?}: {share}");
            }
            assert!(ops.iter().filter_map(key).all(|key| key < KEYS), "{name:?}");
        }
    }

    #[test]
    fn uniform_chooses_all_keys_equally() {
        let popularity = popularity(&draw(generator(Preset::Get, 1, 0), DRAWS));
        assert_eq!(popularity.len() as u64, KEYS);
        // Each key is drawn 20 times on average, with a standard deviation of 4.5.
        assert!(popularity[0].1 < 60, "{}", popularity[0].1);
    }

    #[test]
    fn zipfian_favors_few_scattered_keys() {
        let popularity = popularity(&draw(generator(Preset::C, 1, 0), DRAWS));
        let first = popularity[0].1 as f64 / DRAWS as f64;
        // 1 / zeta(10,000) = 0.098.
        assert!((first - 0.098).abs() < 0.01, "{first}");
        let hundred: usize = popularity.iter().take(100).map(|(_, count)| count).sum();
        assert!((0.48..0.58).contains(&(hundred as f64 / DRAWS as f64)), "{hundred}");
        let hottest: Vec<_> = popularity.iter().take(10).map(|(key, _)| *key).collect();
        assert!(hottest.iter().any(|key| *key > KEYS / 2) && hottest.iter().any(|key| *key < KEYS / 2));
    }

    #[test]
    fn latest_favors_the_newest_keys_after_inserts() {
        let mut generator = generator(Preset::D, 1, 0);
        for existing_keys in [KEYS, 3 * KEYS] {
            let keys: Vec<_> = std::iter::repeat_with(|| generator.key(existing_keys)).take(DRAWS).collect();
            let newest = keys.iter().filter(|key| **key == existing_keys - 1).count() as f64 / DRAWS as f64;
            assert!((newest - 0.098).abs() < 0.01, "{newest}");
            assert!(keys.iter().all(|key| (existing_keys - KEYS..existing_keys).contains(key)));
        }
    }

    #[test]
    fn transactions_and_transfers_have_two_different_keys() {
        let (mut txns, mut transfers) = (generator(Preset::Txn, 1, 0), generator(Preset::Transfer, 1, 0));
        for _ in 0..1_000 {
            assert!(matches!(txns.next(2), Op::Txn(0, 1) | Op::Txn(1, 0)));
            let op = transfers.next(KEYS);
            assert!(matches!(op, Op::Transfer { from, to } if from != to && from.max(to) < 10), "{op:?}");
        }
    }

    #[test]
    fn a_transaction_stays_within_a_folder_even_if_the_last_one_is_not_full() {
        let mut txns = generator(Preset::Txn, 1, 0).with_layout(Layout::Folders);
        for keys in [2, 10, 11, 12, KEYS] {
            for _ in 0..1_000 {
                let Op::Txn(one, other) = txns.next(keys) else { panic!("the mix has only transactions") };
                assert!(one != other && one.max(other) < keys, "{one} and {other} of {keys}");
                assert_eq!(one / PREFIX_KEYS, other / PREFIX_KEYS);
            }
        }
    }

    #[test]
    fn scans_have_every_length() {
        let lengths: std::collections::BTreeSet<_> = draw(generator(Preset::E, 1, 0), DRAWS)
            .into_iter()
            .filter_map(|op| if let Op::Scan { rows, .. } = op { Some(rows) } else { None })
            .collect();
        assert_eq!(lengths, (1..=MAX_SCAN_ROWS).collect());
    }
}

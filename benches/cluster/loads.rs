//! The compared loads, as arguments for `quoring bench`. Keys and values are its defaults: 100,000 keys and
//! 256 bytes.

/// The most operations in a transaction of Consul, and its largest value in bytes.
const CONSUL_TXN_OPS: u32 = 64;
const CONSUL_VALUE_BYTES: u32 = 512 << 10;

/// The flag of the loads that have large values.
const VALUE_BYTES: &str = "--value-bytes=";

/// One line of the comparison.
pub(crate) struct Load {
    pub(crate) name: &'static str,
    words: &'static [&'static str],
    /// Runs at a fixed rate: half of etcd's highest.
    pub(crate) open: bool,
    /// For a load that only etcd runs: the line that has the other side of the ratio.
    pub(crate) against: Option<&'static str>,
}

impl Load {
    /// Returns the arguments for a system; `None` if it cannot run this load.
    pub(crate) fn words(&self, system: &str) -> Option<&'static [&'static str]> {
        let is_above = |flag, limit| self.number(flag).is_some_and(|number| number > limit);
        let is_too_large = system == "consul"
            && (is_above("--batch-ops=", CONSUL_TXN_OPS) || is_above(VALUE_BYTES, CONSUL_VALUE_BYTES));
        (!is_too_large && (system == "etcd" || self.against.is_none())).then_some(self.words)
    }

    /// Returns the size of the values, if they are large ones.
    pub(crate) fn large_value_bytes(&self) -> Option<u32> {
        self.number(VALUE_BYTES)
    }

    fn number(&self, flag: &str) -> Option<u32> {
        self.words.iter().find_map(|word| word.strip_prefix(flag)?.parse().ok())
    }
}

const fn both(name: &'static str, words: &'static [&'static str]) -> Load {
    Load { name, words, open: false, against: None }
}

/// The etcd results whose highest rate determines that of the open loop.
pub(crate) const PUT_RATES: [&str; 4] = ["put, 1", "put, 16", "put, 64", "put, 256"];

/// All loads, in the order in which they run.
pub(crate) const LOADS: [Load; 17] = [
    both("put, 1", &["put", "--connections", "1"]),
    both("put, 16", &["put", "--connections", "16"]),
    both("put, 64", &["put", "--connections", "64"]),
    both("put, 256", &["put", "--connections", "256"]),
    // On 32 shards, each shard then has as many writers as 64 connections give each of three.
    both("put, 683", &["put", "--connections", "683"]),
    both("get, 1", &["get", "--connections", "1"]),
    both("get, 64", &["get", "--connections", "64"]),
    both("get, 256", &["get", "--connections", "256"]),
    both("mixed 50/50, zipfian, 64", &["a", "--connections", "64"]),
    both("mixed 95/5, zipfian, 64", &["b", "--connections", "64"]),
    Load { open: true, ..both("put, open loop, 256", &["put", "--connections", "256"]) },
    // etcd runs transactions of 100 puts.
    both("batch of 100 puts, 16", &["batch", "--batch-ops=100", "--connections", "16"]),
    Load {
        against: Some("put, 256"),
        ..both("put, 256 in flight on 16", &["put", "--connections", "16", "--multiplex", "16"])
    },
    Load {
        against: Some("get, 256"),
        ..both("get, 256 in flight on 16", &["get", "--connections", "16", "--multiplex", "16"])
    },
    // Last, as they leave large values behind. Each has keys for 256 MiB.
    both("put of 4 KiB, 16", &["put", "--connections=16", "--value-bytes=4096", "--keys=65536"]),
    both("put of 64 KiB, 16", &["put", "--connections=16", "--value-bytes=65536", "--keys=4096"]),
    both("put of 512 KiB, 16", &["put", "--connections=16", "--value-bytes=524288", "--keys=512"]),
];

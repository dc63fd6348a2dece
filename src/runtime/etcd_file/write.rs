//! Writes a file as a stream. Its first pages name its size and its root, so a [`Plan`] bounds the size, and
//! the root is the last page. bbolt takes the unused pages before the root for free ones.

use prost::Message as _;
use quoring_core::shard::etcd::{Entry, LeaseId, Place, Revision};
use quoring_etcd::{KeyValue, internal::StoredLease};
use ring::digest::{Context, SHA256};

use super::format::{
    BRANCH, CHECKSUM_BYTES, COMPACTION_KEYS, HEADER_BYTES, LEAF, MAGIC, META, REVISION_BYTES, VERSION, fnv,
};

const PAGE_BYTES: usize = 4_096;
/// The size at which a leaf ends. It leaves at most one page partly empty.
const LEAF_BYTES: usize = 16 * PAGE_BYTES;
/// The most children of a branch, which then fits into a page.
const BRANCH_CHILDREN: usize = 120;
/// The pages for the small buckets, the ends of the large ones, and the meta pages.
const FIXED_PAGES: usize = 24;
const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];

type Item = (Vec<u8>, Vec<u8>);

fn revision_key((revision, number): Place) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &u64::from(number).to_be_bytes()].concat()
}

fn key_value(Entry { key, record, value, .. }: &Entry) -> KeyValue {
    let (create_revision, mod_revision, version) = (record.create_revision, record.place.0, record.version);
    let (key, value, lease) = (key.clone(), value.clone().unwrap_or_default(), record.lease);
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

/// Appends numbers, each with its width in bytes.
fn push(to: &mut Vec<u8>, numbers: &[(u64, usize)]) {
    numbers.iter().for_each(|(number, width)| to.extend_from_slice(&number.to_le_bytes()[..*width]));
}

/// A bound on the size of a file.
#[derive(Default)]
pub(crate) struct Plan {
    bytes: usize,
    leaves: f64,
}

impl Plan {
    /// Counts a key, whose value may be missing.
    pub(crate) fn add(&mut self, entry: &Entry) {
        /// The most bytes of a value's tag and length.
        const FRAME_BYTES: usize = 5;
        let missing = if entry.value.is_none() { FRAME_BYTES + entry.record.value_bytes as usize } else { 0 };
        self.add_item(REVISION_BYTES + key_value(entry).encoded_len() + missing);
    }

    fn add_item(&mut self, bytes: usize) {
        self.bytes += HEADER_BYTES + bytes;
        self.leaves += ((HEADER_BYTES + bytes) as f64 / LEAF_BYTES as f64).min(1.0);
    }

    fn pages(&self) -> u64 {
        let leaves = self.leaves as usize + 1;
        ((self.bytes + leaves * HEADER_BYTES) / PAGE_BYTES
            + leaves
            + 2 * leaves / BRANCH_CHILDREN
            + FIXED_PAGES) as u64
    }
}

#[derive(Default)]
pub(crate) struct Writer {
    /// The bytes that have not been taken.
    out: Vec<u8>,
    digest: Option<Context>,
    next_page: u64,
    pages: u64,
    /// The items of the next leaf, and their size.
    leaf: (Vec<Item>, usize),
    /// The first key and the page of each leaf of the present bucket.
    leaves: Vec<Item>,
    buckets: Vec<Item>,
    /// The file's revision, until a key has it.
    unnamed: Option<Revision>,
}

impl Writer {
    /// Begins a file that is compacted at its revision.
    pub(crate) fn new(mut plan: Plan, revision: Revision, leases: &[(LeaseId, i64)]) -> Self {
        let lease = |&(id, ttl): &(LeaseId, i64)| {
            (id.to_be_bytes().to_vec(), StoredLease { id, ttl }.encode_to_vec())
        };
        let mut leases: Vec<Item> = leases.iter().map(lease).collect();
        leases.sort_unstable();
        leases.iter().for_each(|(key, value)| plan.add_item(key.len() + value.len()));
        let pages = plan.pages();
        let mut writer = Self {
            pages,
            unnamed: (revision > 1).then_some(revision),
            digest: Some(Context::new(&SHA256)),
            ..Self::default()
        };
        for transaction in 0..2 {
            let mut meta = Vec::new();
            push(&mut meta, &[MAGIC, VERSION, PAGE_BYTES as u64, 0].map(|number| (number, 4)));
            // The highest number stands for a file without a list of free pages.
            push(&mut meta, &[pages - 1, 0, u64::MAX, pages, transaction].map(|number| (number, 8)));
            meta.extend(fnv(&meta).to_le_bytes());
            writer.page(META, 0, &meta);
        }
        for name in BUCKETS {
            match name {
                "key" => continue,
                "lease" => leases.drain(..).for_each(|item| writer.item(item)),
                "meta" => COMPACTION_KEYS
                    .into_iter()
                    .for_each(|key| writer.item((key.into(), revision_key((revision, 0))))),
                _ => {}
            }
            writer.end_bucket(name);
        }
        writer
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64 + CHECKSUM_BYTES
    }

    /// Adds a key of the plan with its value. The keys come in the order of their places.
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.unnamed.take_if(|revision| *revision == entry.record.place.0);
        self.item((revision_key(entry.record.place), key_value(entry).encode_to_vec()));
    }

    /// Returns the next bytes of the file.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.digest.iter_mut().for_each(|digest| digest.update(&self.out));
        std::mem::take(&mut self.out)
    }

    /// Returns the rest of the file in pieces; `None` if it has got more keys than its plan.
    pub(crate) fn finish(mut self) -> Option<impl Iterator<Item = Vec<u8>>> {
        // etcdutl shows and raises the revision of the last change, so an absent key is deleted there.
        if let Some(revision) = self.unnamed {
            let absent =
                KeyValue { key: format!("\0end of snapshot {revision}").into(), ..KeyValue::default() };
            self.item(([revision_key((revision, 0)), b"t".into()].concat(), absent.encode_to_vec()));
        }
        self.end_bucket("key");
        self.buckets.sort_unstable();
        (self.next_page < self.pages).then_some(std::iter::from_fn(move || {
            match (self.pages - self.next_page).checked_sub(1) {
                None => return Some(self.digest.take()?.finish().as_ref().to_vec()),
                Some(0) => _ = self.node(LEAF, &self.buckets.clone(), true),
                Some(unused) => {
                    let count = unused.min((LEAF_BYTES / PAGE_BYTES) as u64);
                    self.out.resize(self.out.len() + count as usize * PAGE_BYTES, 0);
                    self.next_page += count;
                }
            }
            Some(self.take())
        }))
    }

    fn item(&mut self, item: Item) {
        self.leaf.1 += HEADER_BYTES + item.0.len() + item.1.len();
        self.leaf.0.push(item);
        if self.leaf.1 >= LEAF_BYTES {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let (items, _) = std::mem::take(&mut self.leaf);
        let leaf = self.node(LEAF, &items, false);
        self.leaves.push(leaf);
    }

    fn end_bucket(&mut self, name: &str) {
        if self.leaves.is_empty() || !self.leaf.0.is_empty() {
            self.end_leaf();
        }
        let mut level = std::mem::take(&mut self.leaves);
        while level.len() > 1 {
            // bbolt cannot delete below a branch with one child, so all get about equally many.
            let (all, parts) = (level.len(), level.len().div_ceil(BRANCH_CHILDREN));
            level = (0..parts)
                .map(|at| self.node(BRANCH, &level[all * at / parts..all * (at + 1) / parts], false))
                .collect();
        }
        self.buckets.push((name.into(), [&level[0].1[..], &[0; 8]].concat()));
    }

    /// Writes a branch or a leaf, and returns its item in its parent.
    fn node(&mut self, kind: u64, items: &[Item], has_buckets: bool) -> Item {
        let (mut headers, mut texts) = (Vec::new(), Vec::new());
        for (at, (key, value)) in items.iter().enumerate() {
            let offset = HEADER_BYTES * (items.len() - at) + texts.len();
            let numbers =
                [has_buckets.into(), offset, key.len(), value.len()].map(|number| (number as u64, 4));
            push(&mut headers, if kind == LEAF { &numbers } else { &numbers[1..3] });
            texts.extend_from_slice(key);
            if kind == LEAF { &mut texts } else { &mut headers }.extend_from_slice(value);
        }
        let own = (
            items.first().map(|(key, _)| key.clone()).unwrap_or_default(),
            self.next_page.to_le_bytes().into(),
        );
        self.page(kind, items.len(), &[headers, texts].concat());
        own
    }

    fn page(&mut self, kind: u64, items: usize, content: &[u8]) {
        let count = (HEADER_BYTES + content.len()).div_ceil(PAGE_BYTES) as u64;
        push(&mut self.out, &[(self.next_page, 8), (kind, 2), (items as u64, 2), (count - 1, 4)]);
        self.out.extend_from_slice(content);
        self.out.resize(self.out.len().next_multiple_of(PAGE_BYTES), 0);
        self.next_page += count;
    }
}

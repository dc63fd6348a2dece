//! What a gateway asks of a datacenter, and the answers. Logs keep a [`Write`], so variants are only
//! appended.

use bytes::Bytes;
use quoring_api::{command::Version, format::ClusterVersion, ids::PinId, names::NameRange};
use serde::{Deserialize, Serialize};

use crate::auth::TokenId;

/// The most sessions of a datacenter.
pub const MAX_CONSUL_SESSIONS: u32 = 10_000;
/// The most keys that one session holds. One entry frees them all.
pub const MAX_SESSION_KEYS: u32 = 10_000;
/// The most keys in the trees that one write reads or deletes. Every replica walks them in one entry.
pub const MAX_WRITE_TREE_KEYS: usize = 50_000;

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Write {
    pub datacenter: String,
    pub access: Access,
    pub change: Change,
}

impl Write {
    pub fn new(datacenter: &str, access: Access, change: Change) -> Self {
        Self { datacenter: datacenter.to_owned(), access, change }
    }
}

/// A query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Read {
    pub datacenter: String,
    pub access: Access,
    pub question: Question,
    /// The answer is [`Answer::Unchanged`] unless its index is higher.
    pub known_index: Version,
}

impl Read {
    pub fn new(datacenter: &str, access: Access, question: Question, known_index: Version) -> Self {
        Self { datacenter: datacenter.to_owned(), access, question, known_index }
    }
}

/// What a request may use. The gateway has checked the rights to single keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Access {
    /// If this is set, only the sessions of this token, and those of none.
    pub sessions_of: Option<TokenId>,
    /// If this is set, a prefix shows only these keys: disjoint ranges, in ascending order.
    pub visible: Option<Vec<NameRange>>,
    /// The bytes of memory that the gateway has for the keys or sessions that are read.
    pub room: u64,
}

impl Access {
    /// Returns an access without room.
    pub fn new(sessions_of: Option<TokenId>, visible: Option<Vec<NameRange>>) -> Self {
        Self { sessions_of, visible, room: 0 }
    }

    pub fn with_room(&self, room: u64) -> Self {
        Self { room, ..self.clone() }
    }
}

/// What a [`Write`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// Applies all operations or none. Each sees those before it.
    Transact(Vec<Op>),
    /// Begins the session with this id.
    Create(String, Box<SessionSpec>),
    /// Renews the session with this id.
    Renew(String),
    /// Ends the session with this id.
    Destroy(String),
    /// Ends the session with this id, if its last renewal has this version.
    Expire(String, Version),
    /// Deletes the keys with this prefix, however many they are, and leaves their cells to [`Self::Sweep`].
    DeleteLargeTree(String),
    /// Removes some of those cells. The answer is [`Answer::Unchanged`] if none was left.
    Sweep,
    /// Gives the session with this id to a token.
    HandOver(String, TokenId),
}

impl Change {
    /// Returns the cluster version from which every replica can apply it.
    pub(crate) fn since(&self) -> ClusterVersion {
        match self {
            Self::Transact(ops) => since(ops),
            Self::Create(..) | Self::Renew(_) | Self::Destroy(_) | Self::Expire(..) => ClusterVersion::CONSUL,
            Self::DeleteLargeTree(_) | Self::Sweep | Self::HandOver(..) => ClusterVersion::SERVED_TIME,
        }
    }
}

/// What a [`Read`] asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Question {
    Key(String),
    /// The entries with this prefix.
    Tree(String),
    /// The keys with a prefix, each cut behind the first separator that follows it, unless that is empty.
    Names {
        prefix: String,
        separator: String,
    },
    /// The sessions whose ids are in a range.
    Sessions(NameRange),
    /// A transaction in which no operation writes.
    Transact(Vec<Op>),
    /// A list that may be too long for one answer.
    List(List, Part),
    /// The names of the keys that the session with this id holds.
    HeldKeys(String),
}

impl Question {
    /// Returns the cluster version from which every replica can answer it.
    pub(crate) fn since(&self) -> ClusterVersion {
        match self {
            Self::Transact(ops) => since(ops),
            Self::Key(_) | Self::Tree(_) | Self::Names { .. } | Self::Sessions(_) => ClusterVersion::CONSUL,
            Self::List(..) | Self::HeldKeys(_) => ClusterVersion::SERVED_TIME,
        }
    }
}

fn since(ops: &[Op]) -> ClusterVersion {
    let is_new = ops.iter().any(|op| op.verb == Verb::CheckFree);
    if is_new { ClusterVersion::SERVED_TIME } else { ClusterVersion::CONSUL }
}

/// The keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct List {
    pub prefix: String,
    /// If this is set, the list has only names, as in [`Question::Names`].
    pub separator: Option<String>,
}

impl List {
    pub fn new(prefix: &str, separator: Option<&str>) -> Self {
        Self { prefix: prefix.to_owned(), separator: separator.map(str::to_owned) }
    }
}

/// What a query reads of a [`List`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Part {
    /// All of it. The answer is [`Answer::Exceeds`] if the list needs pages.
    Whole,
    /// The index of some keys from this one on, in a view. The query for the empty key makes that view.
    Index(PinId, String),
    /// The items from this key on, in a view, as far as there is room.
    Items(PinId, String),
}

/// The answer for a [`Part`] in a view.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    pub index: Version,
    pub entries: Vec<Entry>,
    pub names: Vec<String>,
    /// The key at which the next page begins.
    pub next: Option<String>,
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Op {
    /// A key, or the prefix of a tree.
    pub key: String,
    pub verb: Verb,
}

impl Op {
    pub fn new(key: impl Into<String>, verb: Verb) -> Self {
        Self { key: key.into(), verb }
    }
}

/// The verbs of a transaction. A text is the id of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Verb {
    Set(Content),
    /// The index 0 stands for an absent key.
    Cas(Content, Version),
    Lock(Content, String),
    Unlock(Content, String),
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex(Version),
    CheckSession(String),
    CheckNotExists,
    Delete,
    DeleteCas(Version),
    DeleteTree,
    /// The key exists, and no session holds it. Clients write it as `check-session` without a session.
    CheckFree,
}

impl Verb {
    /// Returns the name that clients use.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Set(_) => "set",
            Self::Cas(..) => "cas",
            Self::Lock(..) => "lock",
            Self::Unlock(..) => "unlock",
            Self::Get => "get",
            Self::GetOrEmpty => "get-or-empty",
            Self::GetTree => "get-tree",
            Self::CheckIndex(_) => "check-index",
            Self::CheckSession(_) | Self::CheckFree => "check-session",
            Self::CheckNotExists => "check-not-exists",
            Self::Delete => "delete",
            Self::DeleteCas(_) => "delete-cas",
            Self::DeleteTree => "delete-tree",
        }
    }

    /// Returns what the verb stores.
    pub fn content(&self) -> Option<&Content> {
        match self {
            Self::Set(content)
            | Self::Cas(content, _)
            | Self::Lock(content, _)
            | Self::Unlock(content, _) => Some(content),
            _ => None,
        }
    }

    /// Returns whether the verb may change a key.
    pub fn writes(&self) -> bool {
        self.content().is_some() || matches!(self, Self::Delete | Self::DeleteCas(_) | Self::DeleteTree)
    }
}

/// What a client stores under a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Content {
    pub value: Bytes,
    pub flags: u64,
}

impl Content {
    pub fn new(value: impl Into<Bytes>, flags: u64) -> Self {
        Self { value: value.into(), flags }
    }
}

/// A key as a client sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    pub key: String,
    pub value: Bytes,
    pub flags: u64,
    pub create_index: Version,
    pub modify_index: Version,
    /// The number of times that a session has acquired the key.
    pub lock_index: u64,
    pub session: Option<String>,
}

/// What a session is made with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionSpec {
    pub name: String,
    /// The TTL as the client has written it.
    pub ttl: String,
    /// The TTL; 0 if the session lasts until it is destroyed.
    pub ttl_ms: u64,
    pub lock_delay_ns: u64,
    /// Whether its end deletes its keys, instead of releasing them.
    pub deletes: bool,
    /// Whether it names the check of the node, which always passes.
    pub has_check: bool,
    pub owner: Option<TokenId>,
}

/// A session as a client sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Session {
    pub id: String,
    pub spec: SessionSpec,
    pub create_index: Version,
}

/// The answer to a [`Write`] or a [`Read`]. The first three have the index of a read, or 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    Entries(Version, Vec<Entry>),
    Names(Version, Vec<String>),
    /// The sessions that were read, or the one that was changed.
    Sessions(Version, Vec<Session>),
    /// See [`Read::known_index`].
    Unchanged,
    /// The operations with these positions have failed. Nothing is applied, here and below.
    Failed(Vec<(u32, Failure)>),
    /// The request names the session of another token.
    Forbidden,
    /// The answer needs this much [`Access::room`].
    NeedsRoom(u64),
    Exceeds(Limit),
    /// The request has to wait until the cells of a deleted tree are removed.
    Sweeping,
    Page(Page),
}

/// Why an operation has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Failure {
    Missing,
    Exists,
    OtherIndex,
    /// Another session holds the key.
    Held,
    /// A lock delay lies on the key.
    Delayed,
    NotHolder,
    UnknownSession,
}

impl Failure {
    /// Says why an operation on a key has failed. Clients look for the words "invalid session".
    pub fn explain(self, key: &str) -> String {
        match self {
            Self::Missing => format!("the key {key:?} does not exist"),
            Self::Exists => format!("the key {key:?} exists"),
            Self::OtherIndex => format!("the key {key:?} has another ModifyIndex"),
            Self::Held => format!("another session holds the key {key:?}"),
            Self::Delayed => format!("the lock delay of the key {key:?} is not over"),
            Self::NotHolder => format!("the session does not hold the key {key:?}"),
            Self::UnknownSession => {
                format!("invalid session for the key {key:?}: it has ended, or never existed")
            }
        }
    }
}

/// A limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Limit {
    /// The bytes or the keys of an answer.
    Answer,
    /// [`MAX_WRITE_TREE_KEYS`].
    Trees,
    /// [`MAX_CONSUL_SESSIONS`].
    Sessions,
    /// [`MAX_SESSION_KEYS`].
    SessionKeys,
}

//! The call by which a gateway waits for changes in all its quiet shards at one node. It needs cluster
//! version 10.

use quoring_api::{
    changes::Scope,
    command::Version,
    ids::{GroupId, KeyRange},
};
use serde::{Deserialize, Serialize};

use super::calls;

calls! {
    235 AwaitNews => News;
}

/// Waits until a query would show something for one of the readers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AwaitNews {
    pub(crate) scopes: Vec<Scope>,
    pub(crate) shards: Vec<QuietShard>,
    /// After this many milliseconds, the node confirms that it leads the shards, and answers.
    pub(crate) wait_ms: u32,
}

/// The readers of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuietShard {
    pub(crate) group: GroupId,
    pub(crate) key_range: KeyRange,
    /// A log index at which none of the readers had news. While the shard stays there, it need not be read.
    pub(crate) examined: Option<u64>,
    /// The index of each one's scope, and the number that it has reached.
    pub(crate) readers: Vec<(usize, Version)>,
}

/// The answer to [`AwaitNews`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct News {
    /// Whether the findings follow a read barrier, and so cover every acknowledged write.
    pub(crate) is_confirmed: bool,
    /// One for each shard; `None` if the node cannot answer for that shard.
    pub(crate) findings: Vec<Option<Finding>>,
}

/// What the leader of one shard has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// See [`QuietShard::examined`]. It holds for the readers without news.
    pub(crate) examined: Option<u64>,
    /// The number that these readers have reached; 0 if the shard was not read.
    pub(crate) reached: Version,
    /// The indexes of the other readers.
    pub(crate) with_news: Vec<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::rpc::tests::row;

    #[test]
    fn calls_have_fixed_bytes() {
        let shard = QuietShard {
            group: GroupId(3),
            key_range: KeyRange::FULL,
            examined: Some(4),
            readers: vec![(0, 5)],
        };
        let call = AwaitNews {
            scopes: vec![Scope { table: "t".into(), prefix: "p".into() }],
            shards: vec![shard],
            wait_ms: 6,
        };
        let finding = Finding { examined: Some(7), reached: 8, with_news: vec![0] };
        let news = News { is_confirmed: true, findings: vec![None, Some(finding)] };
        let asked = "01 01 't' 01 'p' | 01 | 03 00 00 01 04 01 00 05 | 06";
        assert_eq!([row(call, asked, &news, "01 | 02 | 00 | 01 01 07 08 01 00")], METHODS);
        assert_eq!(METHODS, [235]);
    }
}

//! A leader's fair shares of its shard's watched tables ([`fair_share`]).
//!
//! Only the leader's memory says who has asked for a table, and when it was last read. A new leader learns
//! the first from renewals, and the second from reads. Any choice is safe: the watchers of a table that gives
//! way are told that they are lost.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quoring_core::{auth::TokenId, fair_share, shard::changes::MAX_WATCHED_TABLES};
use tokio::time::Instant;

/// A table counts as unused after this time without a read. A feed reads it more often.
const UNUSED_AFTER: Duration = Duration::from_secs(5);

/// The most tables that are remembered. Some of them may no longer be watched.
const MAX_REMEMBERED_TABLES: usize = 2 * MAX_WATCHED_TABLES as usize;

/// What one replica knows about the watched tables.
#[derive(Default)]
pub(super) struct WatchedTables {
    uses: Mutex<BTreeMap<String, Use>>,
    /// Held from the choice of a table until it has given way, so that no table is chosen twice.
    pub(super) choosing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy)]
struct Use {
    owner: Option<TokenId>,
    at: Instant,
}

impl WatchedTables {
    /// Notes that a watched table is in use. The first token that is named for it becomes its owner.
    pub(super) fn note(&self, table: &str, owner: Option<TokenId>) {
        let (mut uses, at) = (self.uses.lock(), Instant::now());
        if let Some(known) = uses.get_mut(table) {
            *known = Use { owner: known.owner.or(owner), at };
            return;
        }
        if uses.len() >= MAX_REMEMBERED_TABLES
            && let Some(oldest) =
                uses.iter().min_by_key(|(_, known)| known.at).map(|(table, _)| table.clone())
        {
            uses.remove(&oldest);
        }
        uses.insert(table.to_owned(), Use { owner, at });
    }

    /// Returns the one of the watched tables that gives way to a token, and forgets it.
    pub(super) fn choose(&self, mut tables: Vec<String>, newcomer: Option<TokenId>) -> Option<String> {
        let mut uses = self.uses.lock();
        tables.sort_by_cached_key(|table| uses.get(table).map(|known| known.at));
        let place = |table: &String| {
            uses.get(table).map_or((None, true), |known| (known.owner, known.at.elapsed() >= UNUSED_AFTER))
        };
        let places: Vec<_> = tables.iter().map(place).collect();
        let table = tables.swap_remove(fair_share::giving_way(&newcomer, &places)?);
        uses.remove(&table);
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_table_gives_way_to_its_own_token_only_when_it_is_unused() {
        let (watched, tables) = (WatchedTables::default(), || ["a", "b", "c"].map(String::from).to_vec());
        let [flooder, other] = [1, 2].map(|id| Some(TokenId(id)));
        tables().iter().for_each(|table| watched.note(table, flooder));
        assert_eq!(watched.choose(tables(), flooder), None);
        tokio::time::advance(UNUSED_AFTER).await;
        ["a", "c"].iter().for_each(|table| watched.note(table, None));
        assert_eq!(watched.choose(tables(), flooder).as_deref(), Some("b"));
        watched.note("b", flooder);
        assert_eq!(watched.choose(tables(), other).as_deref(), Some("a"));
    }
}

//! Watches, as their gateway serves them. [`quoring_core::shard::changes`] says why the logs of the shards
//! miss nothing.
//!
//! A [`Watch`] has a position, and moves it only over changes that it has returned or does not select. It
//! reads the shards itself while it is behind. Otherwise it reads a *feed*: one loop for each shard, which
//! all watchers of a scope on this node share. No watcher has a queue, so none can overflow or delay another.
//! One that has missed the feed's cache reads the shards again. Loops without changes share one call to each
//! node (`quiet.rs`).
//!
//! # Example: a slow client whose gateway crashes
//!
//! A client watches a prefix that has rows in the shards A and B. A position is written as (A's number, B's
//! number). The watch and its feed both begin at (10, 20).
//!
//! ```text
//! step  event                                                                feed          watch
//! 1     A logs change 11. The feed publishes it, and the watch returns it.   (11, 20)      (11, 20)
//! 2     The client stops reading. B logs the changes 21 to 900. The feed     (11, 900)     (11, 20)
//!       publishes them to other watchers, and its full cache drops 21.
//! 3     The client reads again. The cache lacks the watch's next batch,      (11, 900)     (11, 20)
//!       so the watch is behind, and aims at (11, 900).
//! 4     The watch asks B for all above 20, and returns a page that ends      (11, 900)     (11, 500)
//!       at 500. The client gets these changes and the position.
//! 5     The gateway crashes, with its feed. A logs change 12.
//! 6     The client sends (11, 500) to another gateway. The new watch asks                  (11, 500)
//!       both shards for their present numbers, and aims at (12, 900).
//! 7     The watch reads 12 from A, and 501 to 900 from B. The stream sends   (12, 900)     (12, 900)
//!       "synced", and the watch joins a feed of the new gateway.
//! ```
//!
//! The rule for positions prevents the wrong result at steps 3 and 4: the feed's position is only a target,
//! and the watch's position follows the changes that the watch has returned. If the watch took (11, 900) at
//! step 3, or sent it to the client at step 4, the client would miss changes without being told. The crash
//! loses nothing, because the client has the position and the shards have the changes.

mod ask;
mod catch_up;
mod cursor;
mod feed;
pub(super) mod feeds;
mod follow;
mod parked;
mod quiet;
mod selection;
mod sizes;
mod stream;
#[cfg(test)]
mod tests;
mod waker;

pub(crate) use self::sizes::EVENT_MEMBERS_BYTES;
pub(super) use self::{
    ask::CHANGE_WAIT,
    follow::{BUSY_PAGE_CHANGES, BUSY_PAUSE},
};
pub use self::{
    ask::{MAX_WATCHED_SHARDS, WatchError, Watchable},
    cursor::{Place, Watch},
    feed::Change,
    feeds::Feeds,
    selection::{Rows, Selection},
    stream::{Resume, Start, Step, Stream},
    waker::Waker,
};

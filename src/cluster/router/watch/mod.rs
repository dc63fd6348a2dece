//! Watches, as their gateway serves them. [`quoring_core::shard::changes`] says why the logs of the shards
//! miss nothing.
//!
//! A [`Watch`] has a position, and moves it only over changes that it has returned or does not select. It
//! reads the shards itself while it is behind. Otherwise it reads a *feed*: one loop for each shard, which
//! all watchers of a scope on this node share. No watcher has a queue, so none can overflow or delay another.
//! One that has missed the feed's cache reads the shards again.

mod ask;
mod cursor;
mod feed;
pub(super) mod feeds;
mod follow;
mod selection;
mod stream;
#[cfg(test)]
mod tests;
mod waker;

pub use self::{
    ask::{MAX_WATCHED_SHARDS, WatchError, Watchable},
    cursor::{Place, Watch},
    feed::Change,
    feeds::Feeds,
    selection::{Rows, Selection},
    stream::{Resume, Start, Step, Stream},
    waker::Waker,
};

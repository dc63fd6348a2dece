//! Networks that are cut, in both directions or in one, between processes that all keep running.

mod coordinators;
mod leaders;
mod watches;

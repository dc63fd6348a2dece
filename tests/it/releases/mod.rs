//! The two promises to users, against each release: what it stored opens, and what it offered is still there.
//! `tests/releases/` has the fixtures.

mod births;
mod consul;
mod imports;
mod items;
mod keyspace;
mod migration;
mod recorded;
mod remembered;
mod retries;
mod schedule;
mod stored;
mod surface;

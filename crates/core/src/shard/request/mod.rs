//! All that a shard is asked to do or to tell. This module is not for programs.
//!
//! | | a write | a read |
//! |---|---|---|
//! | what is asked | [`Request`] | [`Query`] |
//! | what the leader has to know about it | [`Request::facts`] | [`Query::facts`] |
//! | which rows it concerns | [`Request::footprint`] | [`Query::footprint`] |
//! | what it means | [`Request::apply`] | [`Query::answer`] |
//! | what comes back | [`Response`] | [`Answer`] |
//!
//! Neither these functions nor the codec match by a wildcard. A new variant therefore does not compile until
//! it has bytes, a cluster version and a meaning.

mod codec;
mod conversions;
mod facts;
mod footprints;
mod query_facts;
#[cfg(test)]
mod tests;
mod types;

pub use self::{
    codec::{encode_command, is_resume, take_work_us},
    facts::{Class, Facts, Locking, Rows, Tenant, Work},
    query_facts::{QueryFacts, Wait},
    types::{Answer, Answered, Asker, Borrowed, Extras, Query, Request, Response},
};
pub use super::{claim::Claim, etcd::draft::Rules as EtcdRules};

//! Takes the proposals and the queries of programs into the shard's own model.

use quoring_api::command::{Proposal, Query as Plain};

use super::types::{Query, Request};

impl<T, B> From<Proposal<T, B>> for Request<T, B> {
    fn from(proposal: Proposal<T, B>) -> Self {
        match proposal {
            Proposal::Command(command) => Self::Command { command, birth: None },
            Proposal::Split(order) => Self::Split(order),
            Proposal::ResetTime => Self::ResetTime,
            Proposal::Maintenance => Self::Maintenance,
            Proposal::Pin(id) => Self::Pin(id),
            Proposal::Recover { version, key_range } => Self::Recover { version, key_range },
            Proposal::Import(key_range, import) => Self::Import(key_range, import),
            Proposal::Merge(step) => Self::Merge(step),
            Proposal::BuildIndex => Self::BuildIndex,
            Proposal::Step(step) => Self::Step { step, extras: None, birth: None },
            Proposal::Subscribe(scope) => Self::Subscribe { scope, asker: None },
        }
    }
}

impl From<Plain> for Query {
    fn from(query: Plain) -> Self {
        match query {
            Plain::Cell { table, row, column } => Self::Cell { table, row, column },
            Plain::Row { table, row } => Self::Row { table, row },
            Plain::HasTable { table } => Self::HasTable { table },
            Plain::Tables { after, limit } => Self::Tables { after, limit },
            Plain::Scan(scan) => Self::Scan(scan),
            Plain::Columns(columns) => Self::Columns(columns),
            Plain::Usage { rows, from } => Self::Usage { rows, from },
            Plain::Names(scan) => Self::Names(scan),
            Plain::Snapshot(writes) => Self::Snapshot { writes, extension: None },
            Plain::Changes(changes) => Self::Changes(changes),
            Plain::Lock { row, lease } => Self::Lock { row, lease },
        }
    }
}

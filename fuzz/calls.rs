//! The fuzz target for the calls between nodes. Each table of calls brings its own parsers, so a new call is
//! fuzzed without a change here.

use std::sync::LazyLock;

use super::{
    Rpc, auth, backup, coordinator, deltas, load, merge, monitoring, names, node, plans, recovery, restore,
    settings, shard, verify, watch,
};
pub(super) use crate::fuzz::codec::Parser;
use crate::fuzz::{Target, codec};

pub(crate) const TARGET: Target = ("calls", |input| codec::check(&ALL, input), || codec::seeds(&ALL));

static ALL: LazyLock<Vec<Parser>> = LazyLock::new(|| {
    [
        auth::PARSERS,
        backup::PARSERS,
        coordinator::PARSERS,
        load::PARSERS,
        deltas::PARSERS,
        merge::PARSERS,
        monitoring::PARSERS,
        names::PARSERS,
        node::PARSERS,
        plans::PARSERS,
        recovery::PARSERS,
        restore::PARSERS,
        settings::PARSERS,
        shard::PARSERS,
        verify::PARSERS,
        watch::PARSERS,
    ]
    .concat()
});

/// Returns the parser of a request or its reply.
pub(super) const fn call<R: Rpc>() -> Parser {
    codec::message::<Result<R, R::Reply>>()
}

//! Keeps one view of a shard for all pages of a long list of Consul's keys, or for a keyspace's export.
//!
//! The first page makes the view behind its read barrier, so the list is linearizable. Only that leader has
//! the view. A later page that does not find it fails, and never shows another state.

use quoring_api::error::Error;
use quoring_core::shard::{
    consul::{Part, Question, Read},
    etcd,
    request::Query,
};

use super::{
    shard::{LocalShards, ShardReplica, unavailable},
    view::AppliedView,
};
use crate::cluster::consensus::host::Host;

/// The most views of one shard. A further one replaces the one that has been unused for longest.
const MAX_LIST_VIEWS: usize = 256;

/// Returns the view of a query that reads a page.
pub(super) fn view_of(
    host: &Host,
    group: &ShardReplica,
    query: &Query,
) -> Result<Option<AppliedView>, Error> {
    let (id, may_begin) = match query {
        Query::Consul(Read { question: Question::List(_, part), .. }) => match part {
            Part::Index(id, from) => (id, from.is_empty()),
            Part::Items(id, _) => (id, false),
            _ => return Ok(None),
        },
        // Its parts name their revision, so any later view will do.
        Query::Etcd(etcd::Read { question: etcd::Question::Export(id, _), .. }) => (id, true),
        _ => return Ok(None),
    };
    let views = &LocalShards::of(host).list_views;
    // A late repeat of the first query must not replace the view.
    if may_begin && views.get(group.id(), *id).is_none() {
        views.add(group.id(), *id, group.reader().view().map_err(unavailable)?, MAX_LIST_VIEWS);
    }
    let lost = || Error::Refused("the list has lost its view, as after a change of leader; ask again".into());
    let mut view = AppliedView::over(views.get(group.id(), *id).ok_or_else(lost)?);
    // An export would fill the whole cache with blocks that nobody reads again.
    view.fills_cache = !matches!(query, Query::Etcd(_));
    Ok(Some(view))
}

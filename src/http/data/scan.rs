//! The list of rows that releases offered here. New code calls [`scan::page`].

use quoring_api::error::Error;
use tokio::time::Instant;

#[doc(hidden)]
pub use crate::cluster::router::across::scan::RowPage;
use crate::{
    cluster::router::{
        Consistency, Router,
        across::scan::{self, Selection},
    },
    http::backend::Link,
};

/// Returns up to `limit` rows of a table after a position and row, as its list shows them.
#[doc(hidden)]
pub async fn list(
    router: Router,
    table: &str,
    after: Option<(u64, String)>,
    limit: u32,
    consistency: Consistency,
    deadline: Instant,
) -> Result<RowPage, Error> {
    let selection = Selection::all(table, consistency);
    let page = scan::page(&Link::Router(router), &selection, after, limit, deadline).await;
    page.map_err(|error| match error {
        Error::Invalid(_) => error,
        _ => Error::Unavailable(error.to_string()),
    })
}

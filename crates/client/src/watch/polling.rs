//! Learning of changes without a stream: pages of events, and the long poll of a cell.

use std::time::Duration;

use http::{Method, StatusCode};
use quoring_api::{bodies::watch::Events, command::Version, error::Outcome};

use super::options::WatchOptions;
use crate::{Client, Error, GetResponse, Key, Request, wait::Wait};

/// # Polling for changes
impl Client {
    /// Returns the changes [after](WatchOptions::after) a position, and waits up to `wait` for the first. A
    /// position that is lost is [`Error::is_gone`].
    ///
    /// Without a position, it returns only the present one: take that, list, and then poll.
    pub async fn poll_changes(
        &self,
        table: &str,
        options: &WatchOptions,
        wait: Duration,
    ) -> Result<Events, Error> {
        let Some(mut after) = options.after.clone() else {
            return self.detached().json(Method::GET, options.path(table, None)).await;
        };
        let mut wait = Wait::new(self, wait);
        loop {
            let path = options.path(table, Some(&after));
            let response = wait.ask(&path, |path| Request::strict(Method::GET, path.finish())).await?;
            let page: Events = self.parse(&response, Outcome::None)?;
            if !page.events.is_empty() || !wait.goes_on().await {
                return Ok(page);
            }
            after = page.position;
        }
    }

    /// Waits up to `wait` until a cell differs from what the caller knows: a version, or `None` for a missing
    /// cell. Returns `None` if nothing has changed. A cell that has vanished is [`Error::is_not_found`].
    /// Values may be skipped.
    pub async fn wait_for(
        &self,
        key: Key<'_>,
        known: Option<Version>,
        wait: Duration,
    ) -> Result<Option<GetResponse>, Error> {
        match Wait::new(self, wait).for_change(&key.unfinished_path(), known).await {
            Ok(response) if response.status == StatusCode::NOT_MODIFIED => Ok(None),
            Ok(response) => self.value_in(response).map(Some),
            Err(error) if error.is_not_found() && known.is_none() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

//! Requests that a node holds back until something happens: how long each may take, and their retries.

use std::time::Duration;

use http::{HeaderValue, Method, StatusCode, header::IF_NONE_MATCH};
use quoring_api::{error::Outcome, units::format_duration_ms};
use tokio::time::{Instant, sleep_until};

use super::{
    Client, Error, Request, Response,
    connection::ENDLESS_TIMEOUT,
    retry::{FIRST_PAUSE, Rotation},
    url::Path,
};

/// A longer wait takes several requests. A node that hangs looks like one that waits, until this has passed.
const WAIT_PER_REQUEST: Duration = Duration::from_secs(20);

/// Formats a duration as the API reads it.
pub(super) fn duration_text(duration: Duration) -> String {
    format_duration_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// A wait of any length, which consists of requests that are safe to repeat.
pub(super) struct Wait {
    client: Client,
    until: Instant,
    /// When the last request was sent.
    sent: Instant,
}

impl Wait {
    pub(super) fn new(client: &Client, wait: Duration) -> Self {
        let now = Instant::now();
        Self { client: client.detached(), until: now + wait.min(ENDLESS_TIMEOUT), sent: now }
    }

    /// Gets one answer from any server. `request` receives `path` with the parameter `wait`.
    pub(super) async fn ask(
        &mut self,
        path: &Path,
        request: impl Fn(Path) -> Request,
    ) -> Result<Response, Error> {
        let (client, pool) = (&self.client, self.client.pool());
        let deadline = self.until + client.timeout();
        client.follow_zone().await;
        let (mut rotation, mut outcome) = (Rotation::new(client), Outcome::None);
        loop {
            self.sent = Instant::now();
            // The text has whole milliseconds, and an answer that comes too early would cost another request.
            let left = (self.until + Duration::from_micros(999)).saturating_duration_since(self.sent);
            let wait = left.min(WAIT_PER_REQUEST);
            let request = request(path.clone().query(&[("wait", Some(duration_text(wait)))]));
            let (server, is_write) = (&client.servers()[rotation.index()], !request.method.is_safe());
            let limit = wait + client.patience().min(deadline.saturating_duration_since(self.sent + wait));
            let result = tokio::select! {
                biased;
                result = client.attempt(&pool, server, request, is_write, self.sent + limit, limit) => result,
                () = client.renewed_elsewhere(rotation.index()) => {
                    (rotation, outcome) = (Rotation::new(client), if is_write { Outcome::Unknown } else { outcome });
                    continue;
                }
            };
            let error = match result {
                Ok(response) => {
                    client.set_current(rotation.index());
                    return Ok(response);
                }
                Err(error) => error,
            };
            if error.status().is_some() && !error.is_transient() {
                client.set_current(rotation.index());
            }
            if is_write && error.may_have_been_applied() {
                outcome = Outcome::Unknown;
            }
            if !rotation.advance(client, &error, error.remedy()) || rotation.not_before() >= deadline {
                return Err(error.with_outcome(outcome));
            }
            sleep_until(rotation.not_before()).await;
        }
    }

    /// Returns whether time is left for another request. A node that stops answers at once, so requests keep
    /// a distance.
    pub(super) async fn goes_on(&self) -> bool {
        if Instant::now() >= self.until {
            return false;
        }
        sleep_until(self.until.min(self.sent + FIRST_PAUSE)).await;
        true
    }

    /// Reads a resource as soon as its entity tag is not the `known` one, where `None` stands for its
    /// absence. Without a change, the result is 304 or 404.
    pub(super) async fn for_change(mut self, path: &Path, known: Option<u64>) -> Result<Response, Error> {
        let tag = known.map(|tag| HeaderValue::try_from(format!("\"{tag}\"")).expect("quotes and digits"));
        let request = |path: Path| {
            let mut request = Request::strict(Method::GET, path.finish());
            request.headers.extend(tag.clone().map(|tag| (IF_NONE_MATCH, tag)));
            request
        };
        loop {
            let result = self.ask(path, &request).await;
            let is_unchanged = match &result {
                Ok(response) => response.status == StatusCode::NOT_MODIFIED,
                Err(error) => error.is_not_found() && known.is_none(),
            };
            if !is_unchanged || !self.goes_on().await {
                return result;
            }
        }
    }
}

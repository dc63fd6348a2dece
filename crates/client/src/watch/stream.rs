//! A watch as a stream: its connection, and the next one when that fails.

use std::{fmt, pin::Pin, time::Duration};

use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCEPT, CONTENT_TYPE},
};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quoring_api::error::Outcome;
use serde_json::Value;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{
    delivery::{Delivery, WatchEvent},
    framing::{Frame, Frames, Oversized},
    options::WatchOptions,
};
use crate::{
    Client, Error, Request, Response, Server,
    error::Remedy,
    home::Home,
    liveness::FIRST_PROBE_DELAY,
    message::text,
    retry::{LONGEST_PAUSE, Rotation},
};

const EVENT_STREAM: &str = "text/event-stream";

/// The interval of `progress` that a node keeps unless it is asked for another.
const USUAL_PROGRESS: Duration = Duration::from_secs(10);

/// A synced stream is given up once its `progress` is this late, even if its node answers probes.
const PROGRESS_GRACE: Duration = Duration::from_secs(5);

/// The least silence that ends a stream before `synced`, while a snapshot may wait for its turn.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// The changes of a table, from [`Client::watch`]. Dropping it closes its connection.
#[must_use = "a watch connects only when it is asked for an event"]
pub struct Watch {
    client: Client,
    table: String,
    options: WatchOptions,
    delivery: Delivery,
    link: Link,
    /// Where the link was opened.
    home: Option<Home>,
    rotation: Rotation,
    has_connected: bool,
    /// When the watch began to look for a connection, or last warned that it has none that works.
    troubled_since: Option<Instant>,
}

enum Link {
    Closed,
    /// The attempt is kept here, so that a caller who cancels [`Watch::next`] often does not restart it.
    Opening(Pin<Box<dyn Future<Output = Result<Incoming, Error>> + Send>>),
    Open(Box<Connection>),
}

struct Connection {
    server: Server,
    body: Incoming,
    frames: Frames,
    opened: Instant,
    is_synced: bool,
    /// When the wait for more bytes began. The time that the caller spends on events is no silence.
    waits_since: Option<Instant>,
    /// Ends if the server fails a probe during that wait.
    silence: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

/// What a stream has brought.
pub(super) enum Step {
    Event(WatchEvent),
    /// The stream has caught up, and all its shards still answer.
    Progress,
}

/// # Watching
impl Client {
    /// Watches a table, which need not exist. Flat keys are the table `kv`.
    ///
    /// Each change comes exactly once, or else [`WatchEvent::Reset`] does, also when the watch has to move to
    /// another server. The changes of a row are in order. Only within a snapshot may cells repeat or step
    /// back.
    ///
    /// ```no_run
    /// # use quoring_client::{Client, Error, WatchEvent, WatchOptions};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let mut copy = std::collections::BTreeMap::new();
    /// let mut watch = client.watch("kv", &WatchOptions::prefix("config/").snapshot());
    /// loop {
    ///     match watch.next().await? {
    ///         WatchEvent::Put(change) => drop(copy.insert(change.row, change.cell)),
    ///         WatchEvent::Delete(change) | WatchEvent::Expire(change) => drop(copy.remove(&change.row)),
    ///         WatchEvent::Reset => copy.clear(),
    ///         _ => {}
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self, table: &str, options: &WatchOptions) -> Watch {
        Watch {
            client: self.detached(),
            table: table.to_owned(),
            options: options.clone(),
            delivery: Delivery::new(options.has_snapshot, options.after.clone()),
            link: Link::Closed,
            home: None,
            rotation: Rotation::new(self),
            has_connected: false,
            troubled_since: None,
        }
    }
}

impl Watch {
    /// Waits for the next event. It is safe to cancel, as in `select!`.
    ///
    /// It fails if the cluster refuses the watch, as it does after the token is revoked, or if the first
    /// connection is not made within the client's timeout. After an error, another call goes on at the same
    /// place.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Step::Event(event) = self.step().await? {
                return Ok(event);
            }
        }
    }

    /// Works as [`Watch::next`], and also returns the signs of progress.
    pub(super) async fn step(&mut self) -> Result<Step, Error> {
        let mut has_progress = false;
        loop {
            if let Some(event) = self.delivery.take() {
                return Ok(Step::Event(event));
            }
            if has_progress {
                return Ok(Step::Progress);
            }
            // Only the link's own runtime drives its connection and its timers.
            if self.home.take_if(|home| home.is_other_runtime()).is_some() {
                (self.link, self.troubled_since) = (Link::Closed, None);
                self.delivery.interrupt();
                continue;
            }
            self.follow_zone().await;
            match &mut self.link {
                Link::Closed => self.begin_opening(),
                Link::Opening(opening) => match opening.await {
                    Ok(body) => self.opened(body),
                    Err(error) => self.failed(error.remedy(), error)?,
                },
                Link::Open(connection) => match connection.next(&self.client, self.options.progress).await {
                    Ok(frame) => {
                        has_progress = connection.is_synced && frame.name == "progress";
                        self.receive(frame)?;
                    }
                    Err(error) => self.failed(error.remedy(), error)?,
                },
            }
        }
    }

    /// Returns the position right after the last event, for [`WatchOptions::after`]. Not every event has one,
    /// but the last before a pause does. A position lasts ten minutes, and is renewed while `next` waits.
    pub fn position(&self) -> Option<&str> {
        self.delivery.position()
    }

    /// Returns whether the watch has a connection that has caught up. Without one, a copy may be stale.
    pub fn is_synced(&self) -> bool {
        matches!(&self.link, Link::Open(connection) if connection.is_synced)
            && self.home.as_ref().is_some_and(|home| !home.is_inherited() && !home.is_other_runtime())
    }

    fn server(&self) -> &Server {
        &self.client.servers()[self.rotation.index()]
    }

    /// Lets the watch begin in the client's zone, or return there. It moves only from a position, so it
    /// neither loses nor repeats an event. After a failure, the rotation chooses the server.
    async fn follow_zone(&mut self) {
        let Some(zone) = &self.client.zone else { return };
        self.client.follow_zone().await;
        let moves = match &self.link {
            Link::Closed => self.troubled_since.is_none(),
            Link::Opening(_) => false,
            Link::Open(open) => {
                open.is_synced && self.delivery.can_resume() && zone.calls_back(self.rotation.index())
            }
        };
        if moves {
            self.link = Link::Closed;
            self.delivery.interrupt();
            self.rotation = Rotation::new(&self.client);
        }
    }

    fn begin_opening(&mut self) {
        let path = self.options.path(&self.table, self.delivery.resume_at());
        let mut request = Request::strict(Method::GET, path.finish());
        request.headers.insert(ACCEPT, HeaderValue::from_static(EVENT_STREAM));
        let (client, server, at) = (self.client.clone(), self.server().clone(), self.rotation.not_before());
        self.troubled_since.get_or_insert_with(Instant::now);
        self.home = Some(Home::here());
        self.link = Link::Opening(Box::pin(async move {
            sleep_until(at).await;
            tokio::select! {
                biased;
                opened = timeout(client.patience(), open(&client, &server, request)) => {
                    opened.unwrap_or_else(|_| Err(Error::timed_out(&server, client.patience(), false)))
                }
                () = client.until_silent(&server, FIRST_PROBE_DELAY) => Err(Error::silent(&server, false)),
            }
        }));
    }

    fn opened(&mut self, body: Incoming) {
        self.client.set_current(self.rotation.index());
        self.link = Link::Open(Box::new(Connection {
            server: self.server().clone(),
            body,
            frames: Frames::default(),
            opened: Instant::now(),
            is_synced: false,
            waits_since: None,
            silence: None,
        }));
    }

    fn receive(&mut self, Frame { name, id, data }: Frame) -> Result<(), Error> {
        // A node refuses a watch that resumes by an event, and not by a status.
        self.has_connected |= name != "problem";
        let change = |event: fn(_) -> WatchEvent| serde_json::from_slice(&data).map(event).map(Some);
        let event = match &*name {
            "put" => change(WatchEvent::Put),
            "delete" => change(WatchEvent::Delete),
            "expire" => change(WatchEvent::Expire),
            "synced" => {
                self.set_synced(true);
                self.troubled_since = None;
                Ok(Some(WatchEvent::Synced))
            }
            "reset" => {
                self.set_synced(false);
                self.delivery.reset();
                return Ok(());
            }
            "problem" => return self.ended_by_problem(data),
            // `progress` has only its position, and so has an event of a later release for this client.
            _ => Ok(None),
        };
        match event {
            Ok(Some(event)) => self.delivery.receive(event, data.len()),
            Ok(None) => {}
            Err(error) => {
                let error = Error::unexpected_response(self.server(), error, Outcome::None);
                return self.failed(Remedy::AvoidServer, error);
            }
        }
        if let Some(position) = id {
            self.delivery.reach(position);
        }
        Ok(())
    }

    fn set_synced(&mut self, is_synced: bool) {
        if let Link::Open(connection) = &mut self.link {
            connection.is_synced = is_synced;
        }
    }

    fn ended_by_problem(&mut self, data: Vec<u8>) -> Result<(), Error> {
        let problem = serde_json::from_slice::<Value>(&data).unwrap_or_default();
        let status = problem["status"].to_string().parse().unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        let response = Response { status, headers: HeaderMap::new(), body: data.into() };
        let remedy = match status {
            // The next connection finds out whether there is a new secret.
            StatusCode::UNAUTHORIZED if self.client.has_rotating_token() => Remedy::RestServer,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Remedy::None,
            StatusCode::TOO_MANY_REQUESTS => Remedy::SlowDown,
            _ => Remedy::RestServer,
        };
        self.failed(remedy, Error::from_response(self.server(), &response, false))
    }

    /// Closes the connection, and returns the error unless another connection is to be tried.
    fn failed(&mut self, remedy: Remedy, error: Error) -> Result<(), Error> {
        // Servers that end every stream at once must meet growing pauses.
        let has_lasted = matches!(&self.link, Link::Open(open) if open.opened.elapsed() > LONGEST_PAUSE);
        if has_lasted && remedy != Remedy::AvoidServer {
            self.rotation.forget();
        }
        self.link = Link::Closed;
        self.delivery.interrupt();
        let goes_on = self.rotation.advance(&self.client, &error, remedy);
        let since = *self.troubled_since.get_or_insert_with(Instant::now);
        let is_overdue = self.rotation.not_before() > since + self.client.timeout();
        // A cluster that has never answered may have another address.
        if !goes_on || (is_overdue && !self.has_connected) {
            self.rotation.forget();
            self.troubled_since = None;
            return Err(error.with_outcome(Outcome::None));
        }
        if is_overdue {
            tracing::warn!("the watch is still trying to reconnect: {error}");
            self.troubled_since = Some(Instant::now());
        }
        Ok(())
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("table", &self.table)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

async fn open(client: &Client, server: &Server, request: Request) -> Result<Incoming, Error> {
    let pool = client.pool();
    let begun = client.begin(&pool, server, request, false).await?;
    if !begun.response.status().is_success() {
        return Err(Error::from_response(server, &begun.collect(server, false).await?, false));
    }
    if !text(begun.response.headers().get(CONTENT_TYPE)).is_some_and(|kind| kind.starts_with(EVENT_STREAM)) {
        return Err(Error::unexpected_response(server, "a watch that is no stream", Outcome::None));
    }
    Ok(begun.response.into_body())
}

impl Connection {
    async fn next(&mut self, client: &Client, progress: Option<Duration>) -> Result<Frame, Error> {
        let server = &self.server;
        let oversized = |Oversized| Error::unexpected_response(server, "an endless event", Outcome::None);
        loop {
            if let Some(frame) = self.frames.pop().map_err(oversized)? {
                return Ok(frame);
            }
            let late = progress.unwrap_or(USUAL_PROGRESS).saturating_add(PROGRESS_GRACE);
            let limit = if self.is_synced { late } else { late.max(SYNC_TIMEOUT) };
            let deadline = *self.waits_since.get_or_insert_with(Instant::now) + limit;
            let silence = self.silence.get_or_insert_with(|| {
                let (client, server) = (client.clone(), server.clone());
                // A caller that wants to leave a frozen node sooner asks for an interval.
                Box::pin(async move {
                    let Some(progress) = progress else { return std::future::pending().await };
                    client.until_silent(&server, progress).await;
                })
            });
            let piece = tokio::select! {
                biased;
                piece = timeout_at(deadline, self.body.frame()) => piece,
                () = silence => return Err(Error::silent(server, false)),
            };
            let piece = match piece {
                Ok(Some(Ok(piece))) => piece,
                Ok(Some(Err(error))) => return Err(Error::stream_ended(server, format!("broke: {error}"))),
                Ok(None) => return Err(Error::stream_ended(server, "has ended")),
                Err(_) => return Err(Error::timed_out(server, limit, false)),
            };
            (self.waits_since, self.silence) = (None, None);
            if let Some(bytes) = piece.data_ref() {
                self.frames.push(bytes);
            }
        }
    }
}

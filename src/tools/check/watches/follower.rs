//! One watcher over HTTP. It records what it gets, breaks its connections, and resumes at any node.

use std::time::Duration;

use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quoring_api::bodies::watch::{CellChange, Events};
use quoring_client::Request;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    history::{Change, ChangeKind, Item, Start, Watcher},
    writers::WATCHED,
};
use crate::tools::check::{
    requests::{Manner, Sender, TransactionWorkload, status},
    streams::{Event, OpenError, Stream},
};

/// Time limit for `synced` in one stream, so that a silent node does not hold a watcher up.
const SYNC_TIMEOUT: Duration = Duration::from_secs(4);

/// Time limit for the last `synced`, with its repeats.
const LAST_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a poll waits for its first event.
const POLL_WAIT: &str = "500ms";

/// The share of events after which a stream is dropped at once, so that some are dropped before their `id`.
const DROP_CHANCE: f64 = 0.01;

/// The share of streams after which a watcher with a snapshot discards its copy.
const ANEW_CHANCE: f64 = 0.25;

/// How a watcher follows the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Stream(Start),
    Poll,
}

/// A watcher with its record.
#[derive(Debug)]
pub(super) struct Follower {
    pub watcher: Watcher,
    /// Why it has not caught up at the end.
    pub doubt: Option<String>,
    position: Option<String>,
}

/// Returns the path of a watch of all watched rows.
pub(super) fn watch_path(workload: &TransactionWorkload) -> String {
    format!("/watch/{}?prefix={}", workload.table, workload.row(WATCHED))
}

/// Returns a `GET` of a path in which everything is encoded.
pub(super) fn get(path: &str) -> Request {
    Request::new(Method::GET, path.parse().expect("the table and the prefix fit into a URL"))
}

impl Follower {
    /// Follows the rows until `stop`, and then catches up once more.
    pub(super) async fn run(sender: &Sender, way: Way, stop: &CancellationToken) -> Self {
        let name = match way {
            Way::Stream(Start::Now) => "the stream",
            Way::Stream(Start::Snapshot) => "the stream with a snapshot",
            Way::Poll => "the poller",
        };
        let watcher = Watcher { name: name.into(), prefix: sender.workload.row(WATCHED), items: Vec::new() };
        let mut follower = Self { watcher, doubt: None, position: None };
        stop.run_until_cancelled(Box::pin(follower.follow(sender, way))).await;
        follower.doubt = Box::pin(follower.catch_up(sender, way)).await.err();
        follower
    }

    async fn follow(&mut self, sender: &Sender, way: Way) {
        loop {
            let Way::Stream(start) = way else {
                // The sender has noted any error that no fault explains.
                self.poll(sender, true).await.ok();
                sleep(sender.workload.interval).await;
                continue;
            };
            if let Ok(mut stream) = self.sync(sender, start).await {
                // Short streams test positions, and long ones last across faults.
                let life = sender.workload.interval * (1_u32 << rand::random_range(2..10_u32));
                timeout(life, self.read_on(sender, &mut stream)).await.ok();
                if start == Start::Snapshot && rand::random_bool(ANEW_CHANCE) {
                    drop(stream);
                    // What the old copy has missed shows only at a further `synced`.
                    if self.sync(sender, start).await.is_ok() {
                        self.position = None;
                    }
                }
            }
            sleep(sender.workload.interval).await;
        }
    }

    async fn catch_up(&mut self, sender: &Sender, way: Way) -> Result<(), String> {
        let deadline = Instant::now() + LAST_SYNC_TIMEOUT;
        loop {
            let result = match way {
                Way::Stream(start) => self.sync(sender, start).await.map(drop),
                Way::Poll => self.poll(sender, false).await,
            };
            match result {
                Err(error) if error.is_transient && Instant::now() < deadline => {}
                result => return result.map_err(|error| error.reason),
            }
            sleep(sender.workload.interval).await;
        }
    }

    /// Records a request that is about to be sent, and returns its path.
    fn connect(&mut self, sender: &Sender, start: Start) -> String {
        self.record(sender, Item::Connect { start, resumes: self.position.is_some() });
        let mut path = watch_path(&sender.workload);
        if start == Start::Snapshot {
            path.push_str("&start=snapshot");
        }
        if let Some(position) = &self.position {
            path = format!("{path}&after={}", utf8_percent_encode(position, NON_ALPHANUMERIC));
        }
        path
    }

    async fn poll(&mut self, sender: &Sender, waits: bool) -> Result<(), OpenError> {
        let mut path = self.connect(sender, Start::Now);
        if waits && self.position.is_some() {
            path = format!("{path}&wait={POLL_WAIT}");
        }
        let response = match sender.send(get(&path), Manner::Read, &[410]).await.answer {
            Ok(response) => response,
            Err(error) if status(&error) == 410 => {
                self.reset(sender);
                return Ok(());
            }
            Err(error) => {
                let is_transient = error.is_transient() || matches!(status(&error), 0 | 401);
                return Err(OpenError { reason: error.to_string(), is_transient });
            }
        };
        let page: Events =
            serde_json::from_slice(&response.body).map_err(|error| malformed(sender, &error))?;
        for event in page.events {
            self.record(sender, change(event.event, event.change));
        }
        self.reach(sender, Item::Position, page.position);
        Ok(())
    }

    /// Opens a stream at a random node, and reads it up to `synced`.
    async fn sync(&mut self, sender: &Sender, start: Start) -> Result<Stream, OpenError> {
        let gateways = &sender.workload.gateways;
        let gateway = &gateways[rand::random_range(0..gateways.len())];
        let (path, deadline) = (self.connect(sender, start), Instant::now() + SYNC_TIMEOUT);
        let ended = || OpenError { reason: "a stream has not reached synced".into(), is_transient: true };
        let mut stream = timeout_at(deadline, gateway.stream(&path)).await.map_err(|_| ended())??;
        loop {
            let event = timeout_at(deadline, stream.next()).await.ok().flatten().ok_or_else(ended)?;
            let is_synced = event.name == "synced";
            self.take(sender, event)?;
            if is_synced {
                return Ok(stream);
            }
        }
    }

    async fn read_on(&mut self, sender: &Sender, stream: &mut Stream) {
        while let Some(event) = stream.next().await {
            if self.take(sender, event).is_err() || rand::random_bool(DROP_CHANCE) {
                return;
            }
        }
    }

    fn take(&mut self, sender: &Sender, Event { name, id, data }: Event) -> Result<(), OpenError> {
        let mut changed = |kind| match serde_json::from_str(&data) {
            Ok(cell) => {
                self.record(sender, change(kind, cell));
                Ok(Item::Position)
            }
            Err(error) => Err(malformed(sender, &error)),
        };
        let reached = match name.as_str() {
            "put" => changed(ChangeKind::Put)?,
            "delete" => changed(ChangeKind::Delete)?,
            "expire" => changed(ChangeKind::Expire)?,
            "synced" => Item::Synced,
            "progress" => Item::Progress,
            "reset" => {
                self.reset(sender);
                return Ok(());
            }
            "problem" => return Err(OpenError { reason: data, is_transient: true }),
            _ => Item::Position,
        };
        match id.filter(|id| !id.is_empty()) {
            Some(position) => self.reach(sender, reached, position),
            // In a snapshot, progress has no id.
            None if matches!(reached, Item::Position | Item::Progress) => {}
            None => return Err(malformed(sender, &format!("{name} has no id"))),
        }
        Ok(())
    }

    fn reach(&mut self, sender: &Sender, item: Item, position: String) {
        self.record(sender, item);
        self.position = Some(position);
    }

    fn reset(&mut self, sender: &Sender) {
        self.record(sender, Item::Reset);
        self.position = None;
    }

    fn record(&mut self, sender: &Sender, item: Item) {
        self.watcher.items.push((sender.workload.clock.moment(), item));
    }
}

fn change(kind: ChangeKind, CellChange { row, column, cell, .. }: CellChange) -> Item {
    // Only a damaged value is no text.
    Item::Change(Change { kind, row, column, version: cell.version, value: cell.value.or(cell.base64) })
}

/// Notes an answer that the contract does not allow.
fn malformed(sender: &Sender, error: &impl std::fmt::Display) -> OpenError {
    let reason = format!("/watch sent something malformed: {error}");
    sender.refusal.get_or_init(|| reason.clone());
    OpenError { reason, is_transient: false }
}
